"""Conditional writes, increments and atomic batches while leaders are lost."""
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.models.table_histories import altered
from support.servers.both_engines import wait_for_ksck
from support.servers.counters import Counter, create_counter, errors_of
from support.servers.raw_writes import RawWrite

import kudu_storage.client as kudu
from kudu_storage.table.conditions import INCREMENT
from sim.cluster.workloads.raw_rpcs import Unserved


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "stop", "pause", "partition"])
def test_a_counter_is_linearizable_through_failovers_and_alterations(cluster, client, fault):
    table, counter = create_counter(client), Counter()
    with counter.running([cluster.connect().table("counter") for _ in range(4)], pause_s=0.3):
        for number in range(3):
            counter.wait_for_progress()
            getattr(cluster, fault)(cluster.leader(table))
            counter.wait_for_progress()
            cluster.restore()
            altered(table, lambda it, number=number: it.add_column(f"added{number}", kudu.int8))
    counter.check(table)
    assert all(call.result >= 0 for call in counter.history.calls)
    wait_for_ksck(cluster, "--checksum_scan")


@pytest.mark.slow
def test_a_retry_gets_the_same_verdicts_from_another_leader_and_after_a_restart(cluster, client):
    table = create_counter(client)
    increment = table.new_update({"id": 0, "n": 5})
    increment.condition = INCREMENT
    write = RawWrite(table, table.new_insert({"id": 0}), table.new_delete({"id": 0}, expect={"n": 5}), increment,
                     table.new_delete({"id": 1}))
    first = write.repeat(cluster.leader(table).address)
    assert first.errors == [(0, 6), (1, 11), (3, 1)] and first.values == {1: {"n": 0}, 2: {"n": 5}}
    cluster.kill_leader(table)
    assert write.repeat(cluster.leader(table).address) == first
    cluster.kill(*cluster.tservers)
    cluster.restore()
    assert write.repeat(cluster.leader(table).address) == first
    assert table.increment(0, {"n": 1}) == {"n": 6}


@pytest.mark.slow
def test_a_leader_that_is_cut_off_gives_no_verdict(cluster, client):
    table = create_counter(client)
    write, leader = RawWrite(table, table.new_delete({"id": 0}, expect={"n": 1})), cluster.leader(table)
    cluster.partition(leader)
    with pytest.raises(Unserved):
        write.send(leader.address)
    assert table.increment(0, {"n": 1}) == {"n": 1}
    cluster.restore()
    assert write.repeat(cluster.leader(table).address).errors == [] and table.get(0) is None


@pytest.mark.slow
def test_a_version_column_holds_after_all_servers_have_restarted(cluster, client):
    unaware = create_counter(client)
    altered(unaware, lambda it: it.set_version_column("n"))
    cluster.kill(*cluster.servers)
    cluster.restore()
    assert not errors_of(unaware, unaware.new_upsert((0, 2, "new")), unaware.new_upsert((0, 1, "late")))
    assert unaware.get(0)["note"] == "new" and client.table("counter").version_column == "n"


@pytest.mark.slow
def test_a_version_column_is_set_although_a_server_registers_late_with_a_restarted_master(cluster, client):
    table, late = create_counter(client), cluster.tservers[0]
    cluster.kill(late, *cluster.masters)
    cluster.restart(*cluster.masters, wait=False)
    with ThreadPoolExecutor() as pool:
        altering = pool.submit(altered, table, lambda it: it.set_version_column("n"))
        time.sleep(10)
        cluster.restart(late)
        altering.result()
    assert client.table("counter").version_column == "n"
