"""Scans while the replica that a client would read is cut off from the others and lacks acknowledged rows."""
import asyncio
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
from support.commands import run_ours
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.changes import Upserted
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.tablet_scan import TabletScan
from kudu_storage.client.cluster.tablets import TabletServer

pytestmark = pytest.mark.simulated_servers


class Lagging(NamedTuple):
    cluster: LocalCluster
    table: kudu.Table
    uuid: str           # of the server that was the leader until it was cut off, and lacks the second row
    old_token: bytes    # names it as the leader
    checkpoint: str     # begins a change stream's round with the first row, which that server can serve


def insert(table: kudu.Table, key: int) -> None:
    table.client.new_session("sync", timeout_ms=60_000).apply(table.new_insert({"id": key}))


@pytest.fixture(scope="module")
def lagging() -> Iterator[Lagging]:
    with LocalCluster(3, partitions=True, flags={"raft_heartbeat_interval_ms": 150},
                      tserver_flags={"heartbeat_interval_ms": 100, "scanner_max_wait_ms": 100}) as cluster:
        table = create_table(cluster.connect(), "t", {"id": "int64 key", "v": "int64"}, replicas=3)
        *_, empty = table.changes(follow=False)
        insert(table, 1)
        checkpoint, *_ = table.changes(empty, follow=False)
        [token] = table.scan_token_builder().set_read_mode("read_your_writes").build()
        cut_off = cluster.leader(table)
        cluster.partition(cut_off, [server for server in cluster.tservers if server is not cut_off])
        insert(table, 2)
        wait_until(lambda: any(
            replica.is_leader() and replica.ts().uuid() != cut_off.uuid
            for replica in table.scan_token_builder().build()[0].tablet().replicas()),
                   "the master to know the new leader")
        yield Lagging(cluster, table, cut_off.uuid, token.serialize(), checkpoint)


@pytest.fixture
def is_closest(lagging: Lagging, monkeypatch: pytest.MonkeyPatch) -> None:
    def by_distance(_: Cluster, servers: list[TabletServer]) -> list[TabletServer]:
        return sorted(servers, key=lambda server: server.uuid != lagging.uuid)

    monkeypatch.setattr(Cluster, "by_distance", by_distance)


@pytest.mark.usefixtures("is_closest")
@pytest.mark.parametrize("mode", ["snapshot", "read_your_writes"])
def test_a_scan_moves_on_to_a_replica_that_has_caught_up(lagging: Lagging, mode: str) -> None:
    assert lagging.table.scanner().set_selection("closest").count() < 2
    assert lagging.table.scanner().set_selection("closest").set_read_mode(mode).count() == 2


@pytest.mark.usefixtures("is_closest")
def test_a_scan_leaves_a_replica_that_keeps_waiting_for_the_snapshot(lagging: Lagging,
                                                                     monkeypatch: pytest.MonkeyPatch) -> None:
    async def waits_there(scan: TabletScan, server: TabletServer, *args: Any) -> Any:
        return await (asyncio.Future() if server.uuid == lagging.uuid else ask(scan, server, *args))

    ask = TabletScan._ask
    monkeypatch.setattr(TabletScan, "_ask", waits_there)
    assert lagging.table.scanner().set_selection("closest").set_read_mode("snapshot").count() == 2


def test_a_scan_of_the_leader_finds_the_new_one(lagging: Lagging) -> None:
    scanner = lagging.table.client.deserialize_token_into_scanner(lagging.old_token)
    assert scanner.count() == 2


@pytest.mark.usefixtures("is_closest")
def test_a_read_your_writes_token_sees_the_writes_of_its_builder(lagging: Lagging) -> None:
    [token] = lagging.table.scan_token_builder().set_read_mode("read_your_writes").set_selection("closest").build()
    assert lagging.cluster.connect().deserialize_token_into_scanner(token.serialize()).count() == 2


def test_the_snapshot_of_tokens_has_the_writes_of_the_new_leader(lagging: Lagging) -> None:
    builder = lagging.cluster.connect().table("t").scan_token_builder().set_read_mode("snapshot")
    assert [token.into_kudu_scanner().count() for token in builder.build()] == [2]


@pytest.mark.usefixtures("is_closest")
def test_a_copy_has_all_rows(lagging: Lagging) -> None:
    masters = lagging.cluster.master_addresses
    done = run_ours("table", "copy", masters, "t", masters, "--dst_table=copy", "--create_table_replication_factor=1")
    assert done.returncode == 0 and lagging.table.client.table("copy").count() == 2


@pytest.mark.usefixtures("is_closest")
def test_table_scan_reads_the_leader_unless_it_is_asked_for_the_closest_replica(lagging: Lagging) -> None:
    scan = ("table", "scan", lagging.cluster.master_addresses, "t", "--row_count_only")
    done = run_ours(*scan)
    assert done.lines[0].startswith("Total count 2 ") and not done.stderr
    done = run_ours(*scan, "--replica_selection=CLOSEST")
    assert done.returncode == 0 and not done.lines[0].startswith("Total count 2 ")


@pytest.mark.slow
def test_the_last_replica_of_a_tablet_can_be_copied() -> None:
    with LocalCluster(3) as source, LocalCluster(1) as target:
        table = create_table(source.connect(), "t", {"id": "int64 key"}, replicas=3)
        insert(table, 1)
        survivor = next(server for server in source.tservers if server is not source.leader(table))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Cluster, "by_distance", lambda _, all_: [one for one in all_ if one.uuid == survivor.uuid])
            wait_until(table.scanner().set_selection("closest").count, "the follower to have the row")
        source.kill(*(server for server in source.tservers if server is not survivor))
        copy = ("table", "copy", source.master_addresses, "t", target.master_addresses,
                "--create_table_replication_factor=1")
        assert run_ours(*copy, "--read_latest").returncode == 0
        assert target.connect().table("t").count() == 1
        done = run_ours(*copy, "--timeout_ms=5000")
        assert done.returncode != 0 and "--read_latest" in done.stderr


def test_a_change_stream_reads_no_replica_that_still_has_a_dropped_column_of_the_same_name(lagging, monkeypatch):
    def lagging_first(scan):
        return tried.pop() if tried else candidate(scan)

    client = lagging.cluster.connect()
    table = client.new_table_alterer(client.table("t")).drop_column("v").alter()
    alterer = client.new_table_alterer(table)
    alterer.add_column("v", "int64", default=7)
    table = alterer.alter()
    [token] = table.scan_token_builder().build()
    tried = [server for server in token.tablet()._tablet.replicas if server.uuid == lagging.uuid]
    candidate = TabletScan._candidate
    monkeypatch.setattr(TabletScan, "_candidate", lagging_first)
    assert tried
    first = next(event for event in table.changes(lagging.checkpoint) if isinstance(event, Upserted))
    assert (list(first.rows.tuples()), tried) == ([(1, 7)], [])
