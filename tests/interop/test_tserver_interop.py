"""Our tablet server under a real master, beside two real ones, driven by the real tool. All tests share one cluster."""
import asyncio
import errno
import json
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from support.real_kudu import oracle
from support.waiting import wait_until

from kudu_servers.tserver.server import TabletServer
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.superblock import read_superblock

FLAGS = ("--raft_heartbeat_interval_ms=100", "--leader_failure_max_missed_heartbeat_periods=40",
         "--heartbeat_interval_ms=100", "--update_tablet_stats_interval_ms=100", "--flush_threshold_secs=0",
         "--maintenance_manager_polling_interval_ms=50")
COLUMNS = [{"column_name": "key", "column_type": "INT64", "is_nullable": False},
           {"column_name": "text", "column_type": "STRING", "is_nullable": True}]


class Table:
    """A table of one tablet with a replica on each server, and the real tool."""

    def __init__(self, cluster: oracle.MiniCluster, name: str) -> None:
        self.cluster, self.name, self.master, self.rows = cluster, name, cluster.master_address, 0
        cluster.create_table(name, COLUMNS, ["key"], replicas=3)
        (self.tablet,) = cluster.tablet_ids(name)
        self.load()

    def tool(self, line: str) -> str:
        """Until it succeeds: leaders may change at any time on a loaded machine."""
        def attempt() -> str | None:
            done = self.cluster.binaries.run(*line.split())
            print(done.stdout + done.stderr if done.returncode else "", end="")
            return None if done.returncode else done.stdout

        return wait_until(attempt, f"kudu {line}")

    def load(self) -> None:
        self.cluster.loadgen(f"--table_name={self.name}", "--num_threads=1", "--num_rows_per_thread=500",
                             f"--seq_start={self.rows * 10}", timeout_s=120)
        self.rows += 500

    def replica(self, server: oracle.Server) -> dict[str, Any]:
        """As ksck sees it; empty if the master does not count it."""
        text = self.cluster.binaries.run("cluster", "ksck", self.master, "-ksck_format=json_compact",
                                         f"-tables={self.name}").stdout
        return next((replica for tablet in json.loads(text).get("tablet_summaries", [])
                     for replica in tablet["replicas"] if replica["ts_uuid"] == server.uuid), {})

    def lead(self, server: oracle.Server) -> None:
        self.cluster.hand_over(self.tablet, server, lambda: (
            self.replica(server).get("consensus_state", {}).get("leader_uuid") == server.uuid))

    def flushed(self, server: oracle.Server) -> Any:
        """Its superblock, once that has a rowset."""
        path = server.root / "tablet-meta" / self.tablet
        wait_until(lambda: path.exists() and bool(read_superblock(path).rowsets), "a flush")
        return read_superblock(path).message

    def checksum(self) -> int:
        """Of all three replicas, once they are healthy."""
        self.tool(f"cluster ksck {self.master} -tables={self.name}")
        text = self.tool(f"cluster ksck {self.master} -tables={self.name} -checksum_scan -ksck_format=json_compact")
        assert text.count('"checksum":') == 3
        return oracle.parse_checksums(text)[self.tablet]


@pytest.fixture(scope="module")
def shared(kudu: oracle.KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[oracle.MiniCluster]:
    with oracle.MiniCluster(kudu, tmp_path_factory.mktemp("mixed"), tservers=2, ours=1, tserver_flags=FLAGS) as cluster:
        yield cluster
    for path in cluster.folder.glob("*/our-tserver.*.log"):
        assert "Traceback" not in path.read_text()


@pytest.fixture
def table(shared: oracle.MiniCluster, request: pytest.FixtureRequest) -> Table:
    shared.start()
    return Table(shared, request.node.name)


def test_the_real_tool_finds_nothing_amiss_whether_ours_leads_or_follows(table: Table) -> None:
    real, _, ours = table.cluster.tservers
    assert re.search(r"actual rows\s*: 2000", table.cluster.loadgen("--run_scan", "--table_num_replicas=3",
                                                                   "--table_num_hash_partitions=3"))
    for column, leader in (("a", real), ("b", ours)):
        table.lead(leader)
        table.load()
        table.tool(f"table add_column {table.master} {table.name} {column} INT32 -default_value=[7]")
    table.checksum()
    dumps = [table.tool(f"remote_replica dump {server.address} {table.tablet}") for server in (real, ours)]
    assert dumps[0] == dumps[1] and dumps[0].count("int32 b=7") == table.rows
    assert "All tablet replicas are running" in table.tool(f"remote_replica check {ours.address}")
    assert f"Table name: {table.name}" in table.tool(f"remote_replica list {ours.address}")
    wait_until(lambda: f"live row count: {table.rows}" in table.tool(
        f"table statistics {table.master} {table.name}"), "statistics")
    table.tool(f"tserver quiesce start {ours.address} -error_if_not_fully_quiesced")
    table.tool(f"tserver quiesce stop {ours.address}")
    table.tool(f"tserver set_flag {ours.address} flush_threshold_mb 77")
    assert re.search(r"flush_threshold_mb\s*\| 77", table.tool(f"tserver get_flags {ours.address}"))
    table.tool(f"table delete {table.master} {table.name}")
    wait_until(lambda: not list(ours.root.glob(f"*/{table.tablet}")), "the replica's deletion")


def test_replicas_are_evicted_and_copied_both_ways(table: Table) -> None:
    real, _, ours = table.cluster.tservers
    expected = table.checksum()
    for source, target, copied in ((real, ours, "finished tablet copy from"), (ours, real, "Tablet Copy complete")):
        table.lead(source)
        table.flushed(source)
        for line in (f"tablet change_config remove_replica {table.master} {table.tablet} {target.uuid}",
                     f"remote_replica delete {target.address} {table.tablet} test",
                     f"remote_replica copy {table.tablet} {source.address} {target.address} -force_copy"):
            before = target.log_text().count(copied)
            table.tool(line)
            if "remote_replica" in line:    # the master may add an evicted replica again before it is tombstoned
                wait_until(lambda: target.log_text().count(copied) > before, "a copy")  # noqa: B023
            assert table.checksum() == expected


def test_directories_are_taken_over_in_both_directions(table: Table) -> None:
    cluster = table.cluster
    real, other, ours = cluster.tservers
    for server in (real, ours):
        table.flushed(server)
        table.tool(f"tserver set_flag {server.address} flush_threshold_secs 1000")
    table.load()        # these rows are in the logs only
    expected = table.checksum()
    cluster.tservers = [oracle.Server(cluster.binaries, "kudu-tserver", ours.folder, FLAGS), other,
                        oracle.OurTabletServer(cluster.binaries, real.folder, FLAGS)]
    for new, old in zip(cluster.tservers[::2], (ours, real), strict=True):
        old.kill()
        new.address = old.address
    cluster.master.kill()       # its successor has to ask for registrations and full reports
    cluster.start()
    assert [server.uuid for server in cluster.tservers] == [ours.uuid, other.uuid, real.uuid]
    assert table.checksum() == expected
    table.load()
    assert table.checksum() != expected
    assert not any(re.search("finished tablet copy|Tablet Copy complete",
                             server.log_text()) for server in cluster.tservers[::2])


@contextmanager
def in_this_process(server: oracle.Server, master: str, disk: RecordingDisk) -> Iterator[None]:
    """A stopped server's directory and port, over a disk that can fail."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    ours = TabletServer(*FLAGS, fs_wal_dir=server.root, rpc_bind_addresses=server.address, tserver_master_addrs=master,
                        log_force_fsync_all=True, enable_maintenance_manager=False, disk=disk)
    try:
        asyncio.run_coroutine_threadsafe(ours.start(), loop).result()
        asyncio.run_coroutine_threadsafe(ours.ready(), loop).result()
        yield
    finally:
        asyncio.run_coroutine_threadsafe(ours.stop(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def test_a_replica_fails_alone_and_is_re_replicated_from_its_peers(table: Table,
                                                                   caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    ours, other, disk = table.cluster.ours[0], Table(table.cluster, "bystander"), RecordingDisk()

    def reported(what: str) -> None:
        wait_until(lambda: re.search(f"{table.tablet}.* {what}", caplog.text), what)

    def repaired() -> None:
        reported("finished tablet copy from")
        table.checksum()
        assert not re.search(f"{other.tablet}.* has failed", caplog.text)
        caplog.clear()

    table.flushed(ours)
    for each in (table, other):
        each.lead(table.cluster.tservers[0])
    ours.stop()
    corrupt_a_column(ours, table.flushed(ours))
    with in_this_process(ours, table.master, disk):
        wait_until(lambda: table.cluster.binaries.run(
            "remote_replica", "dump", str(ours.address), table.tablet) and "has failed" in caplog.text,
                   "a scan that meets the damage")
        reported("has failed: .*checksum")
        repaired()

        disk.fail("sync", 1, errno.EIO)
        table.load()
        reported("has failed: .*Input/output error")
        repaired()

        disk.fail("write", 1, errno.ENOSPC, onwards=True)
        table.load()
        reported("has failed: .*space")
        assert other.tool(f"remote_replica dump {ours.address} {other.tablet}").count("\n") == other.rows
        disk.fail("write", 0, 0)
        repaired()
    assert "Traceback" not in caplog.text


def corrupt_a_column(server: oracle.Server, superblock: Any) -> None:
    """Flip a bit in the first page of a key column."""
    with open_block_manager([server.root], read_only=True) as blocks, \
            blocks.open_block(next(live_references(superblock)).block_id) as block:
        path, offset = block.path, block.offset
    with open(path, "r+b") as file:
        file.seek(offset + 50)
        byte = file.read(1)[0]
        file.seek(offset + 50)
        file.write(bytes([byte ^ 1]))
