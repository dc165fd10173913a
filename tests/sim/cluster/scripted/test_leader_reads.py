"""A client that only reads follows the leader, and misses no acknowledged write unless it asks for less."""
from __future__ import annotations

import asyncio
import itertools
import random
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

import pytest
from support.commands import run_ours, succeeds
from support.servers.counters import Counter, create_counter
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage import schema_of
from kudu_storage.client import aio
from kudu_storage.client.cluster.masters import Masters
from kudu_storage.errors import InvalidArgument, KuduTimedOut
from kudu_storage.table.sql.source import ReadPoint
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
    "ordered": lambda table: lambda: prices_of(table.scanner().ordered()),
    "frame": lambda table: lambda: [row["price"] for row in table.to_dicts()],
    "token": lambda table: token_reader(table, "latest"),
    "token of a snapshot": lambda table: lambda: [
        price for token in table.scan_token_builder().set_read_mode("snapshot").build()
        for _, price in token.into_kudu_scanner()],
    "token for its own writes": lambda table: token_reader(table, "read_your_writes"),
    "snapshot": lambda table: lambda: prices_of(table.scanner().set_read_mode("snapshot").read_all_tuples()),
}
# A token is of one tablet, which is chosen when the reader is made.
OF_TABLES = [kind for kind in READERS if kind not in ("token", "token for its own writes")]
# Each takes a table of either client and a read's options. It returns a result, and what that must be for one price.
LOCAL_READS = {
    "get": lambda table, price, **options: (table.get(1, **options), (1, price)),
    "get_many": lambda table, price, **options: (table.get_many([1, 2], **options), [(1, price), None]),
    "get_range": lambda table, price, **options: (table.get_range(**options), [(1, price)]),
    "get_object": lambda table, price, **options: (table.get_object(Price, 1, **options), Price(1, price)),
    "contains": lambda table, price, **options: (table.contains(1, **options), True),
    "count": lambda table, price, **options: (table.count(**options), 1),
    "scanner": lambda table, price, **options: (table.scanner(**options).to_rows(), [(1, price)]),
    "scan": lambda table, price, **options: (table.scan(columns="price", **options).to_rows(), [(price,)]),
}


class Price(NamedTuple):
    id: int
    price: int


@contextmanager
def readers_of(cluster, kinds=READERS):
    """One reader of each kind, with a client of its own. Yields a function that returns what each reads."""
    with ExitStack() as stack:
        readers = {kind: READERS[kind](stack.enter_context(cluster.connect()).table("prices")) for kind in kinds}
        yield lambda: {kind: read() for kind, read in readers.items()}


def each(price, kinds=READERS):
    return {kind: [price] for kind in kinds}


def scan_command(cluster, *options):
    return run_ours("table", "scan", cluster.master_addresses, "prices", "--timeout_ms=4000", *options)


def test_each_kind_of_reader_leaves_a_leader_that_has_stepped_down(cluster, client):
    table = create_prices(client)
    with readers_of(cluster) as read:
        assert read() == each(0)
        former = hand_over(cluster, table)
        cluster.partition(former)       # so that it never has the next write
        table.upsert((1, 1))
        assert read() == each(1)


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


@pytest.mark.parametrize("kind", READERS)
def test_no_reader_gets_the_rows_of_a_leader_that_has_just_been_replaced(cluster, client, kind):
    table = create_prices(client)
    with readers_of(cluster, [kind]) as read:
        assert read() == each(0, [kind])
        _replace_at_once(cluster, table)
        with cluster.connect() as writer:
            writer.table("prices").upsert((1, 1))
        assert read() == each(1, [kind])


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "survivor", "has_master"), [("kill", "leader", True), ("pause", "follower", False)])
def test_without_a_majority_a_read_fails_with_advice_that_works(cluster, client, fault, survivor, has_master):
    table = create_prices(client)
    with asyncio.Runner() as runner:
        reader = runner.run(aio.connect(cluster.master_addresses).start())
        tables = {"blocking": table, "asyncio": runner.run(reader.table("prices"))}
        local = client.table("prices", consistency="local")
        assert runner.run(tables["asyncio"].get(1)) == (1, 0)
        time.sleep(2)       # The followers learn that the write is committed.
        kept = cluster.leader(table) if survivor == "leader" else others(cluster, cluster.leader(table))[0]
        getattr(cluster, fault)(*others(cluster, kept), *([] if has_master else cluster.masters))
        for (client_kind, opened), read in itertools.product(tables.items(), LOCAL_READS.values()):
            def is_right(opened=opened, read=read, client_kind=client_kind, **options):
                found, expected = read(opened, 0, **options)
                return (runner.run(found) if client_kind == "asyncio" else found) == expected

            with pytest.raises(KuduTimedOut, match="no majority has confirmed a leader") as raised:
                is_right()
            assert is_right(consistency=re.search(r'consistency="(\w+)"', str(raised.value))[1])
        assert local.to_dicts() == [{"id": 1, "price": 0}] and local.get(1) == (1, 0)
        for options in ({"linearizable": True}, {"consistency": "linearizable"}):
            with pytest.raises(KuduTimedOut):
                local.get(1, **options)
        cluster.restore()
        table.upsert((1, 1))
        assert runner.run(tables["asyncio"].get(1)) == (1, 1)
        runner.run(reader.close())


@pytest.mark.slow
def test_the_lazy_frames_and_datasets_of_a_local_table_need_no_majority(cluster, client):
    table, local = create_prices(client), client.table("prices", consistency="local")
    time.sleep(2)       # The followers learn that the write is committed.
    assert local.count() == 1
    cluster.kill(cluster.leader(table), others(cluster, cluster.leader(table))[0], *cluster.masters)
    source = local._frame_source()      # Their engines' threads cannot run on the simulated kernel.
    for part in source, *source.split(()):
        assert [row for block in part.scan(["price"], (), None, ReadPoint()) for row in block.to_tuples()] == [(0,)]
    with pytest.raises(KuduTimedOut):
        list(local._scan_source().scan(["price"], (), None, ReadPoint()))


@pytest.mark.slow
def test_without_a_majority_only_the_commands_that_read_rows_fail(cluster, client):
    table = create_prices(client)
    cluster.kill(*others(cluster, cluster.leader(table)))
    failed = scan_command(cluster)
    assert failed.returncode and "price=0" not in failed.stdout and "no majority" in failed.stderr
    done = scan_command(cluster, re.search(r"--replica_selection=\w+", failed.stderr)[0])
    assert (done.returncode, done.stderr) == (0, "") and "price=0" in done.stdout
    assert "UNAVAILABLE" in run_ours("cluster", "ksck", cluster.master_addresses).stdout
    assert "unsafe_change_config" in run_ours("cluster", "doctor", cluster.master_addresses).stdout


@pytest.mark.parametrize("kind", LOCAL_READS)
def test_a_local_read_has_the_clients_own_writes_also_at_a_follower(cluster, client, kind):
    table = create_prices(client)
    for price in (1, 2):
        table.upsert((1, price))
        if price == 2:
            cut_off_clients(cluster.leader(table))
        found, expected = LOCAL_READS[kind](table, price, consistency="local")
        assert found == expected


def test_a_consistency_that_cannot_take_effect_is_refused(client):
    table = create_prices(client)
    for read in LOCAL_READS.values():
        with pytest.raises(InvalidArgument, match='"linearizable" or "local"'):
            read(table, 0, consistency="eventual")
    with pytest.raises(InvalidArgument, match='"linearizable" or "local"'):
        client.table("prices", consistency="eventual")
    for refused in (lambda: table.count(1, consistency="local"), lambda: table.get(1, at=1, consistency="local"),
                    lambda: table.get_range(linearizable=True, consistency="local")):
        with pytest.raises(InvalidArgument, match="cannot be combined"):
            refused()


@pytest.mark.slow
@pytest.mark.parametrize("ahead", range(2))
def test_a_snapshot_has_the_writes_of_a_leader_whose_clock_is_ahead(cluster, client, ahead, tmp_path):
    client.create_table("prices", schema_of(COLUMNS), kudu.Partitioning().add_hash_partitions("id", 6), n_replicas=1)
    table, keys = client.table("prices"), range(30)

    def export(_):
        return succeeds("table", "export", cluster.master_addresses, "prices").count(",1\n")

    def back_up(reader):
        succeeds("table", "backup", cluster.master_addresses, "prices", str(tmp_path / "backups"))
        client.delete_table("prices")
        succeeds("table", "restore", str(tmp_path / "backups"), cluster.master_addresses)
        return sum(READERS["scan"](reader.client.table("prices"))())

    reads = [lambda reader, kind=kind: sum(READERS[kind](reader)()) for kind in ("ordered", "snapshot")]
    reads += [lambda reader: sum(READERS["token of a snapshot"](reader)()), export,
              lambda reader: sum(prices_of(reader.get_range())), back_up]
    cluster.tservers[ahead].host.set_clock_error(4)
    for read in reads:
        table.upsert_many([(key, 0) for key in keys])
        time.sleep(5)       # The other clocks pass the timestamps that they have seen.
        with cluster.connect() as writer, cluster.connect() as reader:
            writer.table("prices").upsert_many([(key, 1) for key in keys])
            assert read(reader.table("prices")) == len(keys)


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
def test_a_scan_of_the_closest_replica_needs_no_connection_to_the_leader(cluster, client, mode):
    table = create_prices(client)
    cut_off_clients(cluster.leader(table))
    assert table.scanner().set_selection("closest").set_read_mode(mode).read_all_tuples() == [(1, 0)]


@pytest.mark.parametrize("has_ranges", [False, True])
def test_each_reader_sees_a_range_that_was_added_a_moment_ago(cluster, client, has_ranges):
    ranges = kudu.Partitioning().set_range_partition_columns("id").add_range_partition({"id": 0}, {"id": 1})
    client.create_table("prices", schema_of(COLUMNS), ranges, n_replicas=3)

    def alter(method, first):
        getattr(alterer := client.new_table_alterer(client.table("prices")), method)({"id": first}, {"id": first + 1})
        return alterer.alter()

    if not has_ranges:
        alter("drop_range_partition", 0)
    with readers_of(cluster, OF_TABLES[1:]) as read, cluster.connect() as other:
        assert not any(read().values()) and not (opened := other.table("prices")).contains(1)
        alter("add_range_partition", 1).insert((1, 1))
        assert opened.get(1) == (1, 1) and read() == each(1, OF_TABLES[1:])


def test_a_scan_within_the_known_ranges_asks_no_master(client, monkeypatch):
    ranges = kudu.Partitioning().set_range_partition_columns("id").add_range_partition({"id": 0}, {"id": 10})
    client.create_table("prices", schema_of(COLUMNS), ranges, n_replicas=3)
    (table := client.table("prices")).insert((1, 1))
    assert table.count() == 1
    monkeypatch.setattr(Masters, "call", None)
    assert table.get_range(0, 10) == table.scan(table["id"] == 1).to_rows() == [(1, 1)]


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
