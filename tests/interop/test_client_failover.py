"""A client beside a real cluster whose leaders are killed, stopped and asked to step down while it writes and reads."""
import itertools
import random
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pyarrow
import pytest
from support.models.mirror import Mirror
from support.real_kudu.oracle import MiniCluster, Server, require_kudu
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage.changes import Checkpoint
from kudu_storage.errors import ServerTooBusy
from kudu_storage.rpc.proxy import Proxy

pytestmark = pytest.mark.interop


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MiniCluster]:
    with MiniCluster(require_kudu(), tmp_path_factory.mktemp("cluster"), tservers=3) as found:
        yield found


@pytest.fixture
def client(cluster: MiniCluster) -> kudu.Client:
    return kudu.connect(cluster.master_address)


def new_table(client: kudu.Client, name: str, replicas: int = 3) -> kudu.Table:
    builder = kudu.schema_builder()
    builder.add_column("id").type("int64").nullable(False).primary_key()
    builder.add_column("v", "int64")
    client.create_table(name, builder.build(), kudu.Partitioning().set_range_partition_columns("id"),
                        n_replicas=replicas)
    return client.table(name)


def leader_of(cluster: MiniCluster, table: kudu.Table) -> Server:
    """The server that leads the table's one tablet."""
    def found() -> Server | None:
        replicas = table.scan_token_builder().build()[0].tablet().replicas()
        uuid = next((replica.ts().uuid() for replica in replicas if replica.is_leader()), None)
        return next((server for server in cluster.tservers if server.uuid == uuid), None)

    return wait_until(found, "a leader")


class Writer:
    """Inserts rows one by one, and notes when each was acknowledged."""

    def __init__(self, client: kudu.Client, table: kudu.Table) -> None:
        self.acknowledged: list[float] = []
        self.failure: BaseException | None = None
        self._session, self._table = client.new_session(timeout_ms=30_000), table
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        try:
            while not self._stop.is_set():
                # An insert that is sent again and carried out twice would find its own row.
                self._session.apply(self._table.new_insert((len(self.acknowledged), 1)))
                self._session.flush()
                self.acknowledged.append(time.monotonic())
        except BaseException as error:
            self.failure = error

    def __enter__(self) -> Writer:
        self._thread.start()
        self.wait_for_more()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def wait_for_more(self, rows: int = 20) -> None:
        wanted = len(self.acknowledged) + rows
        wait_until(lambda: len(self.acknowledged) >= wanted or self.failure is not None, "rows to be written", 60)
        assert self.failure is None, (self.failure, self._session.get_pending_errors())

    @property
    def longest_gap_s(self) -> float:
        return max(b - a for a, b in zip(self.acknowledged, self.acknowledged[1:], strict=False))


def test_rows_are_written_once_and_none_is_lost_when_the_leader_is_killed(cluster: MiniCluster,
                                                                          client: kudu.Client) -> None:
    table = new_table(client, "killed")
    with Writer(client, table) as writer:
        leader = leader_of(cluster, table)
        leader.kill()
        writer.wait_for_more()
        leader.start(f"--tserver_master_addrs={cluster.master_address}")
        writer.wait_for_more()
    assert sorted(table.scanner().read_all_tuples()) == [(i, 1) for i in range(len(writer.acknowledged))]


def test_a_writer_leaves_a_leader_that_hangs_when_there_is_another(cluster: MiniCluster, client: kudu.Client) -> None:
    table = new_table(client, "stopped")
    with Writer(client, table) as writer:
        leader = leader_of(cluster, table)
        assert leader.process is not None
        leader.process.send_signal(signal.SIGSTOP)
        try:
            writer.wait_for_more()
        finally:
            leader.process.send_signal(signal.SIGCONT)
        writer.wait_for_more()
    assert sorted(table.scanner().read_all_tuples()) == [(i, 1) for i in range(len(writer.acknowledged))]


def test_a_scan_by_key_goes_on_at_another_replica(cluster: MiniCluster, client: kudu.Client) -> None:
    table = new_table(client, "scanned")
    rows = [(i, i * 2) for i in range(20_000)]
    table.insert_arrow(pyarrow.table({"id": [row[0] for row in rows], "v": [row[1] for row in rows]}))
    scanner = table.scanner().set_fault_tolerant().set_batch_size_bytes(10_000).open()
    found = scanner.next_batch().as_tuples()
    victim = next(s for s in cluster.tservers if s.uuid == scanner.get_current_server().uuid())
    victim.kill()
    try:
        found += scanner.read_all_tuples()
    finally:
        victim.start(f"--tserver_master_addrs={cluster.master_address}")
    assert found == rows


def test_an_unordered_scan_reports_that_it_cannot_fail_over(cluster: MiniCluster, client: kudu.Client,
                                                            tmp_path: Path) -> None:
    table = new_table(client, "unordered")
    table.insert_arrow(pyarrow.table({"id": range(200_000), "v": [1] * 200_000}))
    scanner = table.scanner().set_batch_size_bytes(10_000).open()
    scanner.next_batch()
    victim = next(s for s in cluster.tservers if s.uuid == scanner.get_current_server().uuid())
    victim.kill()
    try:
        with pytest.raises(kudu.KuduBadStatus, match="set_fault_tolerant"):
            scanner.read_all_tuples()
    finally:
        victim.start(f"--tserver_master_addrs={cluster.master_address}")


@pytest.mark.parametrize("selection", ["leader", "closest"])
def test_a_scan_by_key_leaves_a_server_that_hangs(cluster: MiniCluster, client: kudu.Client, selection: str) -> None:
    table = new_table(client, f"hanging_{selection}")
    table.insert_arrow(pyarrow.table({"id": range(100_000), "v": [1] * 100_000}))
    scanner = table.scanner().set_fault_tolerant().set_selection(selection).set_batch_size_bytes(10_000)
    scanner.set_timeout_ms(20_000).open()
    rows = len(scanner.next_batch())
    victim = next(s for s in cluster.tservers if s.uuid == scanner.get_current_server().uuid())
    assert victim.process is not None
    victim.process.send_signal(signal.SIGSTOP)
    try:
        rows += len(scanner.read_all_tuples())
    finally:
        victim.process.send_signal(signal.SIGCONT)
    assert rows == 100_000


def test_a_scan_sees_the_last_rows_when_their_leader_is_killed(cluster: MiniCluster, client: kudu.Client) -> None:
    table = new_table(client, "latest")
    session = client.new_session(timeout_ms=30_000)
    for i in range(4):
        leader = leader_of(cluster, table)
        for key in range(i * 100, i * 100 + 100):
            session.apply(table.new_insert((key, 1)))
            session.flush()
        leader.kill()
        try:
            assert len(table.scanner().read_all_tuples()) == i * 100 + 100
        finally:
            leader.start(f"--tserver_master_addrs={cluster.master_address}")


def test_a_scan_in_no_order_outlasts_a_busy_server(client: kudu.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    table = new_table(client, "busy")
    table.insert_arrow(pyarrow.table({"id": range(50_000), "v": [1] * 50_000}))
    call, calls = Proxy.call, []

    async def every_third_is_refused(self: Proxy, method: str, *args: Any) -> Any:
        calls.append(method)
        if len(calls) % 3 == 0:
            raise ServerTooBusy("ERROR_SERVER_TOO_BUSY: the queue is full", code=4)
        return await call(self, method, *args)

    scanner = table.scanner().set_batch_size_bytes(10_000).open()
    monkeypatch.setattr(Proxy, "call", every_third_is_refused)
    assert sorted(scanner.read_all_tuples()) == [(i, 1) for i in range(50_000)]
    assert len(calls) > 6


def test_a_token_is_read_after_its_tablet_moved(cluster: MiniCluster, client: kudu.Client) -> None:
    table = new_table(client, "moved", replicas=1)
    session = client.new_session()
    session.apply(table.new_insert((1, 1)))
    session.flush()
    [token] = table.scan_token_builder().build()
    source = leader_of(cluster, table)
    target = next(server for server in cluster.tservers if server is not source)
    assert source.uuid is not None and target.uuid is not None
    cluster.binaries.run("tablet", "change_config", "move_replica", cluster.master_address, token.tablet().id(),
                         source.uuid, target.uuid, check=True)
    wait_until(lambda: leader_of(cluster, table) is target, "the tablet to move")
    assert token.into_kudu_scanner().read_all_tuples() == [(1, 1)]


def test_a_change_stream_holds_each_snapshot_while_leaders_and_its_consumer_are_killed(cluster, client) -> None:
    table = create_table(client, "followed", {"id": "int64 key", "v": "int64"}, buckets=3, replicas=3)
    written, mirror, rng, stop = {}, Mirror(), random.Random(0), threading.Event()

    def write() -> None:
        own, keys_rng = kudu.connect(cluster.master_address).table("followed"), random.Random(1)
        for value in itertools.count():
            keys = keys_rng.sample(range(200), 10)
            own.upsert_arrow(pyarrow.table({"id": keys[:5], "v": [value] * 5}))
            own.apply_arrow(pyarrow.table({"id": keys[5:]}), "delete_ignore")
            written.update(dict.fromkeys(keys[:5], value) | dict.fromkeys(keys[5:]))
            if stop.wait(0.02):
                client.cluster.observe(own.client.cluster.latest_timestamp)
                return

    def consume(checkpoint_count: int, victim: Server | None = None) -> None:
        while checkpoint_count > 0:
            with table.changes(mirror.checkpoint, poll_interval=0.05) as stream:
                for event in map(mirror.apply, itertools.islice(stream, rng.randint(2, 12))):
                    if isinstance(event, Checkpoint):
                        scanner = table.scanner().set_snapshot(event.timestamp).set_fault_tolerant()
                        assert mirror.rows() == sorted(scanner.read_all_tuples())
                        checkpoint_count -= 1
                    elif victim is not None:
                        victim.kill()       # within a round
                        victim = None

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            consume(4)
            for _ in range(2):
                leader = leader_of(cluster, table)
                consume(8, leader)
                leader.kill()
                leader.start(f"--tserver_master_addrs={cluster.master_address}")
                consume(4)
        finally:
            stop.set()
        writer.result()
    mirror.catch_up(table)
    assert mirror.rows() == sorted(row for row in written.items() if row[1] is not None)


def test_a_change_stream_sends_no_diff_scan_that_could_crash_kudu(client) -> None:
    """See docs/differences.md: "A diff scan after the newest column was dropped"."""
    table, mirror = new_table(client, "narrowed", replicas=1), Mirror()
    table.insert_arrow(pyarrow.table({"id": [1, 2], "v": [1, 2]}))
    mirror.catch_up(table)
    table = client.new_table_alterer(table).drop_column("v").alter()
    table.delete_arrow(pyarrow.table({"id": [1]}))
    with pytest.raises(kudu.KuduNotSupported, match="add any nullable column"):
        mirror.catch_up(table)
    alterer = client.new_table_alterer(table)
    alterer.add_column("v", "int64", default=7)
    mirror.catch_up(alterer.alter())
    assert mirror.rows() == [(2, 7)]
