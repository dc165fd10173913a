"""Ranges that are added while their tablets cannot be created. Such a tablet would make its whole table unavailable."""
import threading

import pytest
from support.commands import succeeds
from support.servers.ranged_tables import create_ranged, keys_of, write_keys
from support.servers.timed_tables import change_policy, create_timed, row_days, write_days
from support.waiting import wait_until

from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.protos import pb
from kudu_storage.errors import KuduTimedOut
from sim.cluster.scripted.test_retention import page_of, skip_days, span, until_ranges
from sim.cluster.scripted.test_safe_restarts import only, rolling_restart


def with_new_range(client):
    alterer = client.new_table_alterer(client.table("t"))
    alterer.add_range_partition({"id": 10}, {"id": 20})
    return alterer


def add_range(client):
    return with_new_range(client).alter()


def add_range_without_waiting(client):
    async def alter():
        await client.cluster.masters.call("AlterTable", request, Deadline(3), features)

    request = pb.AlterTableRequestPB(table={"table_name": "t"})
    features = with_new_range(client).put(request)
    client.run(alter())


def reserve(cluster, servers, size_bytes):
    for server in servers:
        cluster.set_flag(server, "fs_data_dirs_reserved_bytes", size_bytes)


def lose_a_server(cluster):
    cluster.kill(cluster.tservers[0])
    skip_days(0.01)


def fill_two_disks(cluster):
    reserve(cluster, cluster.tservers[:2], 1 << 62)
    skip_days(0.01)


@pytest.mark.parametrize(("fault", "reason"), [(lose_a_server, "not enough live"), (fill_two_disks, "disk space")])
def test_a_range_waits_for_servers_and_its_table_stays_available(cluster, client, fault, reason):
    write_keys(create_ranged(client, "t", [(0, 10)]), [1])
    fault(cluster)
    with cluster.connect(admin_timeout_ms=3000) as other:
        with pytest.raises(KuduTimedOut, match=reason):
            add_range(other)
        assert keys_of(other.table("t")) == [1]
    cluster.restore()
    write_keys(add_range(client), [11])


def test_the_range_of_a_kudu_client_is_accepted_at_once_and_starts_later(cluster, client):
    create_ranged(client, "t", [(0, 10)])
    lose_a_server(cluster)
    add_range_without_waiting(client)
    cluster.restore()
    write_keys(client.table("t"), [1, 11])
    assert keys_of(client.table("t")) == [1, 11]


def test_a_table_is_not_created_while_most_disks_are_full(cluster, client):
    fill_two_disks(cluster)
    with cluster.connect(admin_timeout_ms=3000) as other, pytest.raises(KuduTimedOut, match="disk space"):
        create_ranged(other, "t", [(0, 10)])
    write_keys(create_ranged(client, "t", [(0, 10)], replicas=1), [1])


@pytest.mark.slow
def test_an_alteration_that_drops_a_range_does_not_wait_for_the_space_that_it_frees(cluster, client):
    write_keys(create_ranged(client, "t", [(0, 10)]), [1])
    fill_two_disks(cluster)
    with cluster.connect(admin_timeout_ms=1000) as other, pytest.raises(KuduTimedOut, match="tablets are not ready"):
        alterer = with_new_range(other)
        alterer.drop_range_partition({"id": 0}, {"id": 10})
        alterer.alter()
    reserve(cluster, cluster.tservers[:2], 0)
    write_keys(client.table("t"), [11])
    assert keys_of(client.table("t")) == [11]


def test_one_full_disk_of_three_does_not_hold_a_range_back(cluster, client):
    create_ranged(client, "t", [(0, 10)])
    reserve(cluster, cluster.tservers[:1], 1 << 62)
    skip_days(0.01)
    write_keys(add_range(client), [11])


@pytest.mark.slow
def test_a_rolling_restart_ends_although_a_range_is_added_meanwhile(cluster, client):
    def restart(server):
        adding.start()
        cluster.restart(server)

    create_ranged(client, "t", [(0, 10)])
    with cluster.connect() as other:
        adding = threading.Thread(target=lambda: write_keys(add_range(other), [11]))
        done = rolling_restart(cluster, restart, only(cluster.tservers[0]))
        adding.join()
    assert done.returncode == 0, done
    assert keys_of(client.table("t")) == [11]
    succeeds("cluster", "doctor", cluster.master_addresses)


@pytest.mark.slow
def test_a_policy_adds_no_range_while_most_disks_are_full(cluster, client):
    day = skip_days(0.5)
    table = create_timed(client, replicas=3, unit="day", ahead=1)
    write_days(table, day)
    fill_two_disks(cluster)
    skip_days(1)
    wait_until(lambda: "disk space" in (page_of(cluster, table)["range_policy"].get("error") or ""), "the refusal")
    assert row_days(table) == [day]
    reserve(cluster, cluster.tservers[:2], 0)
    until_ranges(client, span(day, day + 2))


@pytest.mark.slow
def test_a_policy_is_changed_while_its_ranges_cannot_start(cluster, client):
    day = skip_days(0.5)
    write_days(create_timed(client, replicas=3, unit="day", ahead=1), day)
    lose_a_server(cluster)
    change_policy(client, ahead=2)
    assert row_days(client.table("t")) == [day]
    cluster.restore()
    until_ranges(client, span(day, day + 2))
