"""A client that only reads follows the leader, and its linearizable lookups miss no write."""
from __future__ import annotations

import asyncio
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from support.commands import run_ours
from support.servers.counters import Counter, create_counter
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage import schema_of
from kudu_storage.client import aio
from kudu_storage.client.cluster.masters import Masters
from kudu_storage.errors import KuduTimedOut
from sim.cluster.admin import call_server
from sim.cluster.local_cluster import Machines, SimulatedCluster

COLUMNS = {"id": "int64 key", "price": "int64"}
ELECTION_TIMEOUT_S = 1.5


def create_prices(client, name="prices"):
    table = create_table(client, name, COLUMNS, replicas=3)
    table.insert((1, 0))
    return table


def tablet_id_of(table):
    return table.scan_token_builder().build()[0].tablet().id()


def hand_over(cluster, table):
    """Move the leadership of the table's only tablet, and return the former leader."""
    leader = cluster.leader(table)
    successor = others(cluster, leader)[0]

    def has_moved():
        if cluster.leader(table) is not successor:
            done = run_ours("tablet", "leader_step_down", cluster.master_addresses, tablet_id_of(table),
                            f"--new_leader_uuid={successor.uuid}")
            # The transfer of the last try lasts for an election timeout if the successor is still catching up.
            assert done.returncode == 0 or "a leadership transfer is in progress" in done.stderr, done.stderr
        return cluster.leader(table) is successor

    wait_until(has_moved, "another leader")
    return leader


def others(cluster, leader):
    return [server for server in cluster.tservers if server is not leader]


def cut_off_clients(*servers):
    world = Machines.current.world
    for server in servers:
        world.cut(world.own_host, server.host)
        world.cut(server.host, world.own_host)


def prices_of(rows):
    return [price for _, price in rows]


def token_reader(table, mode):
    """The token names the leader of now."""
    token = table.scan_token_builder().set_read_mode(mode).build()[0].serialize()
    return lambda: prices_of(table.client.deserialize_token_into_scanner(token).read_all_tuples())


# Each takes a table, and returns a function that reads its prices.
READERS = {
    "get": lambda table: lambda: prices_of([table.get(1)]),
    "get_many": lambda table: lambda: prices_of(filter(None, table.get_many([1, 2]))),
    "get_range": lambda table: lambda: prices_of(table.get_range(1, limit=5)),
    "scan": lambda table: lambda: prices_of(table.scanner().read_all_tuples()),
    "count": lambda table: lambda: [price for price in (0, 1, 2) if table.scan(table["price"] == price).count()],
    "token": lambda table: token_reader(table, "latest"),
    "token for its own writes": lambda table: token_reader(table, "read_your_writes"),
    "snapshot": lambda table: lambda: prices_of(table.scanner().set_read_mode("snapshot").read_all_tuples()),
}


@contextmanager
def readers_of(cluster, name="prices"):
    """One reader of each kind, with a client of its own. Yields a function that returns what each reads."""
    with ExitStack() as stack:
        readers = {kind: make(stack.enter_context(cluster.connect()).table(name)) for kind, make in READERS.items()}
        yield lambda: {kind: read() for kind, read in readers.items()}


def each(price):
    return {kind: [price] for kind in READERS}


def test_each_kind_of_reader_leaves_a_leader_that_has_stepped_down(cluster, client):
    table = create_prices(client)
    with readers_of(cluster) as read:
        assert read() == each(0)
        former = hand_over(cluster, table)
        cluster.partition(former)       # so that it never has the next write
        table.upsert((1, 1))
        assert read() == each(1)


@pytest.mark.sampled
@pytest.mark.parametrize("is_idle", [False, True])
def test_readers_leave_a_leader_that_is_cut_off_long_before_it_steps_down(cluster, client, is_idle):
    table = create_prices(client)
    with readers_of(cluster) as read:
        time.sleep(20 * is_idle)
        assert read() == each(0)
        former, began = cluster.leader(table), time.monotonic()
        cluster.partition(former)
        time.sleep(2 * ELECTION_TIMEOUT_S)
        table.upsert((1, 1))
        assert read() == each(1)
        assert time.monotonic() - began < 9


@pytest.mark.slow
def test_an_asyncio_reader_and_a_change_by_predicate_follow_the_leader(cluster, client):
    table = create_prices(client)
    with asyncio.Runner() as runner, cluster.connect() as other:
        reader, changed = aio.connect(cluster.master_addresses), other.table("prices")
        runner.run(reader.start())
        read = runner.run(reader.table("prices"))
        assert runner.run(read.get(1)) == changed.get(1) == (1, 0)
        former = hand_over(cluster, table)
        former.host.set_clock_error(-2)     # Its snapshot would be before the next write.
        table.upsert((1, 1))
        assert runner.run(read.get(1)) == runner.run(read.get(1, linearizable=True)) == (1, 1)
        assert changed.delete_where(changed["price"] == 1) == 1
        assert not runner.run(read.contains(1))
        runner.run(reader.close())


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_a_reader_finds_the_new_leader_without_a_master(cluster, client, fault):
    table = create_prices(client)
    with cluster.connect() as reader:
        read = reader.table("prices")
        assert read.get(1) == (1, 0)
        former = hand_over(cluster, table)
        getattr(cluster, fault)(*cluster.masters)
        cluster.partition(former)
        table.upsert((1, 1))
        assert read.get(1, timeout=1) == read.get(1, timeout=1, linearizable=True) == (1, 1)


@pytest.mark.slow
def test_a_reader_finds_a_new_leader_that_the_master_does_not_know(cluster, client):
    table = create_prices(client)
    with cluster.connect() as reader:
        read, former = reader.table("prices"), cluster.leader(table)
        assert read.get(1) == (1, 0)
        cluster.partition([former, *cluster.masters], others(cluster, former))
        time.sleep(20)
        table.upsert((1, 1))
        assert read.get(1) == (1, 1)


def test_lookups_at_a_steady_leader_ask_no_master(cluster, client, monkeypatch):
    table = create_prices(client)
    hand_over(cluster, table)
    assert table.get(1) == (1, 0)
    monkeypatch.setattr(Masters, "call", None)
    for _ in range(5):
        time.sleep(3)
        assert table.get(1) == table.get(1, linearizable=True) == (1, 0)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_a_tablet_without_a_majority_stays_readable_at_its_former_leader(cluster, client, fault):
    table = create_prices(client)
    with cluster.connect() as reader:
        read, former = reader.table("prices"), cluster.leader(table)
        assert read.get(1) == (1, 0)
        getattr(cluster, fault)(*others(cluster, former))
        for _ in range(30):
            time.sleep(1)
            assert read.get(1, timeout=0.5) == table.get(1, timeout=0.5) == (1, 0)
        assert read.count() == 1
        with pytest.raises(KuduTimedOut):
            read.get(1, timeout=3, linearizable=True)
        cluster.restore()
        table.upsert((1, 1))
        assert read.get(1, linearizable=True) == (1, 1)


@pytest.mark.slow
@pytest.mark.parametrize("reaches_master", [False, True])
def test_a_reader_on_the_side_of_the_former_leader_gets_no_old_rows(cluster, client, reaches_master):
    table = create_prices(client)
    with cluster.connect() as reader:
        read, former = reader.table("prices"), cluster.leader(table)
        assert read.get(1) == (1, 0)
        cluster.partition(former)
        table.upsert((1, 1))
        time.sleep(2 * ELECTION_TIMEOUT_S)
        cut_off_clients(*others(cluster, former), *([] if reaches_master else cluster.masters))
        for _ in range(3):
            with pytest.raises(KuduTimedOut):
                read.get(1, timeout=8)


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["snapshot", "read_your_writes"])
def test_a_scan_that_a_follower_can_serve_needs_no_connection_to_the_leader(cluster, client, mode):
    table = create_prices(client)
    cut_off_clients(cluster.leader(table))
    assert table.scanner().set_read_mode(mode).read_all_tuples() == [(1, 0)]


@pytest.mark.slow
def test_a_linearizable_lookup_sees_a_range_that_was_added_a_moment_ago(cluster, client):
    ranges = kudu.Partitioning().set_range_partition_columns("id").add_range_partition({"id": 0}, {"id": 1})
    client.create_table("prices", schema_of(COLUMNS), ranges, n_replicas=3)
    with cluster.connect() as reader:
        read = reader.table("prices")
        assert read.get(1) is None
        alterer = client.new_table_alterer(client.table("prices"))
        alterer.add_range_partition({"id": 1}, {"id": 2})
        alterer.alter().insert((1, 1))
        assert read.get(1, linearizable=True) == (1, 1)
        alterer = client.new_table_alterer(client.table("prices"))
        alterer.add_range_partition({"id": 2}, {"id": 3})
        alterer.alter().insert((2, 2))
        assert read.get_range(linearizable=True) == [(1, 1), (2, 2)]


def _replace_at_once(cluster, table):
    """The leader is cut off, and has a successor before it can suspect that."""
    cluster.partition(leader := cluster.leader(table))
    for successor in others(cluster, leader):
        call_server(successor, "kudu.consensus.ConsensusService", "RunLeaderElection",
                    dest_uuid=successor.uuid.encode(), tablet_id=tablet_id_of(table).encode())
        time.sleep(0.05)


def _replace_while_paused(cluster, table):
    cluster.partition(leader := cluster.leader(table))
    cluster.pause(leader)
    cluster.leader(table)
    cluster.resume(leader)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_history_of_clients_that_only_read_is_linearizable(cluster, client, seed):
    table, counter, rng, ended = create_counter(client, replicas=3), Counter(), random.Random(seed), threading.Event()
    faults = [_replace_at_once, _replace_while_paused, hand_over, SimulatedCluster.kill_leader,
              lambda cluster, table: cluster.partition(cluster.leader(table))] * 2

    def read(pause_s, as_range):
        with cluster.connect() as reader:
            opened = reader.table("counter")
            while not ended.wait(pause_s):
                counter.read(opened, as_range=as_range)

    with ThreadPoolExecutor(6) as pool, counter.running([table], pause_s=2):
        readers = [pool.submit(read, pause_s, as_range) for pause_s in (0.1, 0.4, 2) for as_range in (False, True)]
        try:
            for fault in rng.sample(faults, len(faults)):
                fault(cluster, table)
                with cluster.connect() as writer:       # A new client does not wait for the former leader.
                    for _ in range(3):
                        counter.step(writer.table("counter"), rng)
                time.sleep(rng.uniform(1, 4))
                cluster.restore()
                time.sleep(rng.uniform(1, 2))
        finally:
            ended.set()
        for reader in readers:
            reader.result()
    assert sum(not call.is_add for call in counter.history.calls) > 100
    counter.check(table)
