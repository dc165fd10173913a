"""What a LocalCluster does to its servers is what it says, with our servers and with real ones."""
import asyncio
import os
import random
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.real_kudu.oracle import require_kudu
from support.waiting import wait_until

from kudu_servers.local import LocalCluster
from kudu_servers.local.fixtures import table_maker
from kudu_servers.local.tables import create_table
from kudu_storage.client import Table
from kudu_storage.errors import ClusterError, InvalidArgument, KuduNotFound, ServerFailed, Timeout


@pytest.fixture(scope="module", params=["ours", pytest.param("real", marks=pytest.mark.interop)])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "real":
            patch.setenv("KUDU_BIN_DIR", str(require_kudu().home))
        made = LocalCluster(3, masters=3, engine=request.param, partitions=True,
                            flags={"raft_heartbeat_interval_ms": 150}, tserver_flags=["heartbeat_interval_ms=100"])
    with made:
        yield made


@pytest.fixture
def table(cluster: LocalCluster) -> Iterator[Table]:
    with cluster.connect(rpc_timeout_ms=2000) as client:
        made = create_table(client, "t", {"id": "int64 key", "v": "binary"})
        write(made, (0, b""))
        yield made
        cluster.restore()
        client.delete_table("t")


def write(table: Table, *rows: tuple[int, bytes], timeout_ms: int = 60_000) -> None:
    session = table.parent.new_session(timeout_ms=timeout_ms)
    for row in rows:
        session.apply(table.new_upsert(row))
    session.flush()


def rows_of(table: Table) -> list[tuple[int, bytes]]:
    return sorted(table.scanner().set_read_mode("snapshot").read_all_tuples())


def test_killed_leaders_refuse_connections_and_come_back_as_themselves(cluster: LocalCluster, table: Table) -> None:
    killed = [cluster.kill_leader(table), cluster.kill_leader()]
    assert [server.kind for server in killed] == ["tserver", "master"]
    for server in killed:
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", server.port))
    write(table, (1, b"a"))
    assert cluster.leader("t") not in killed and cluster.leader() not in killed
    before = [(server.uuid, server.address) for server in killed]
    cluster.restart(*killed)
    assert [(server.uuid, server.address) for server in killed] == before
    assert rows_of(table) == [(0, b""), (1, b"a")] and not cluster.crashed()


def test_a_paused_leader_is_replaced(cluster: LocalCluster, table: Table) -> None:
    old = cluster.leader(table)
    cluster.pause(old)
    status = Path(f"/proc/{old.pid}/status")
    assert "(stopped)" in status.read_text() and cluster.leader(table) is not old
    cluster.resume(old)
    assert "(stopped)" not in status.read_text()


def test_only_a_majority_goes_on_in_a_partition(cluster: LocalCluster, table: Table,
                                                monkeypatch: pytest.MonkeyPatch) -> None:
    old = cluster.leader(table)
    cluster.partition(old)
    assert cluster.leader(table) is not old
    cluster.partition(*cluster.tservers)
    cluster.restart(old)        # its connections are new ones
    with pytest.raises(ClusterError, match="Timed out"):
        write(table, (1, b"a"), timeout_ms=500)
    with monkeypatch.context() as patch, pytest.raises((Timeout, ClusterError), match=r"no leader|Timed out"):
        patch.setattr(cluster, "timeout", 0.2)
        cluster.leader(table)
    cluster.heal()
    write(table, (1, b"a"))
    assert rows_of(table) == [(0, b""), (1, b"a")]


def test_the_relay_waits_for_a_server_that_does_not_read(cluster: LocalCluster, table: Table) -> None:
    leader = cluster.leader(table)
    slow = next(server for server in cluster.tservers if server is not leader)
    cluster.pause(slow)
    rows = [(number, random.Random(number).randbytes(60_000)) for number in range(100)]
    write(table, *rows)
    cluster.resume(slow)
    cluster.pause(*set(cluster.tservers) - {leader, slow})
    write(table, rows[0])       # needs the slow one to have all before it
    cluster.restore()
    assert rows_of(table) == rows


def test_a_crash_is_reported_once_and_a_failed_start_with_its_reason(cluster: LocalCluster) -> None:
    server = cluster.tservers[0]
    os.kill(server.pid, signal.SIGKILL)
    (crash,) = wait_until(lambda: cluster.crashed() or None, "the end")
    assert str(crash).startswith("tserver-1 has terminated by signal 9") and not cluster.crashed()
    with pytest.raises(ServerFailed, match=r"exit code 1\n.*log_segment_size_mb"):
        cluster.restart(server, flags={"log_segment_size_mb": "many"})
    cluster.restore()
    assert server.pid is not None


def test_restoring_restarts_only_servers_whose_flags_have_changed(cluster: LocalCluster) -> None:
    pids = {server: server.pid for server in cluster.servers}
    cluster.set_flag(cluster.tservers[1], "flush_threshold_mb", 1)
    with pytest.raises(ClusterError, match="NO_SUCH_FLAG"):
        cluster.set_flag(cluster.tservers[2], "colour", "red")
    cluster.restore()
    assert [server for server in pids if server.pid != pids[server]] == [cluster.tservers[1]]


def test_a_local_cluster_can_be_used_inside_a_running_event_loop(cluster: LocalCluster) -> None:
    async def ask() -> str:
        return cluster.leader().kind

    assert asyncio.run(ask()) == "master"


def test_a_fixtures_table_frees_its_name_where_deleted_tables_are_kept() -> None:
    with LocalCluster(1, master_flags={"default_deleted_table_reserve_seconds": 600}) as keeping:
        for make in (one for _ in range(2) for one in table_maker(keeping, "test")):
            assert make({"id": "int64 key"}, name="orders").name == "orders"
            with pytest.raises(InvalidArgument, match="a dict or a Schema"):
                make("orders")


def test_what_is_not_in_the_cluster_is_refused(cluster: LocalCluster, table: Table) -> None:
    first = cluster.tservers[0]
    for call, text in ((lambda: cluster.kill(first, 2), "not a server of this"),
                       *((getattr(cluster, fault), "no servers were given") for fault in
                         ("kill", "stop", "restart", "pause", "resume")),
                       (lambda: cluster.partition(first, [first]), "one side"),
                       (lambda: cluster.kill_leader(table, 1), "has 1 tablet")):
        with pytest.raises(InvalidArgument, match=text):
            call()
    with pytest.raises(KuduNotFound):
        cluster.leader("other")
    assert all(server.pid for server in cluster.servers)
