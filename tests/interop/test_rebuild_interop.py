"""Replicas that `replay --rebuild` wrote, started by a real tablet server: the same rows, and it goes on from there."""
import random
import shutil
import subprocess
from pathlib import Path

import pytest
from support.files import stopped
from support.models.recovery_model import Life
from support.real_kudu import oracle
from support.waiting import wait_until

from kudu_storage import rebuild
from kudu_storage.client import connect
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.files.layout import find_tablets
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.recovery.rebuilds.new_tablet import rebuild_as_new_tablet
from kudu_storage.recovery.rebuilds.rebuild import digest_of, rebuild_checked
from kudu_storage.replay import replay
from kudu_storage.tablet.bootstrap.log_replay import replay_files

REPLAY = Path(__file__).resolve().parents[1] / "golden" / "replay"


def test_a_real_server_starts_on_what_the_log_alone_gave_back(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    out = tmp_path / "ours" / "fs"
    out.parent.mkdir()
    directory = next(path for path in (REPLAY / "s08_alter_schema").iterdir() if (path / "wals").is_dir())
    sums = {}
    for files in find_tablets(directory):
        before = replay_files(files)
        sums[files.tablet_id] = before.report.checksum
        rebuild_checked(files, out, digest_of(before))
    check = kudu.run("fs", "check", f"--fs_wal_dir={out}", f"--fs_data_dirs={out}", check=True).stdout
    assert "0 (0 repaired)" in check
    with oracle.cluster_on_replica(kudu, out, tmp_path / "c") as cluster:
        assert cluster.checksums() == sums


def test_a_real_cluster_serves_a_tablet_that_was_made_from_segments_alone(kudu: oracle.KuduBinaries,
                                                                          tmp_path: Path) -> None:
    segments = shutil.copytree(min((REPLAY / "r03_replaced_ops/t1/wals").iterdir()), tmp_path / "segments")
    [files] = find_tablets(segments)
    new = rebuild_as_new_tablet(files, tmp_path / "new", table_name="recovered").rebuilt
    with oracle.cluster_on_replica(kudu, tmp_path / "new", tmp_path / "c") as cluster:
        assert cluster.table_names() == ["recovered"]
        assert cluster.checksums() == {new.tablet_id: replay_files(files).report.checksum}


def rebuilt(name: str, tmp_path: Path) -> dict[str, tuple[int, int]]:
    """A stored server's replicas in tmp_path/ours/fs: (checksum, pending operations) of each."""
    server = next(s for s in stopped.golden_servers() if s.name == name)
    source, out = server.unpack(tmp_path / "source"), tmp_path / "ours" / "fs"
    out.parent.mkdir()
    found = {}
    with open_block_manager([source / "data"], read_only=True) as blocks:
        for files in find_tablets(source / "wal"):
            before = replay_files(files, blocks=blocks)
            rebuild_checked(files, out, digest_of(before), blocks=blocks)
            found[files.tablet_id] = before.report.checksum, len(before.report.pending)
    return found


def test_a_real_server_starts_on_a_whole_replica(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    found = rebuilt("many-rowsets-part", tmp_path)
    with oracle.cluster_on_replica(kudu, tmp_path / "ours" / "fs", tmp_path / "c") as cluster:
        assert cluster.checksums() == {tablet: checksum for tablet, (checksum, _) in found.items()}


def test_a_real_server_finds_the_operations_that_were_pending(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    found = rebuilt("leader-pending-kill9", tmp_path)
    server = oracle.Server(kudu, "kudu-tserver", tmp_path / "ours", ["--tserver_master_addrs=127.0.0.1:1"])
    try:
        server.start()
        for tablet, (_, pending) in found.items():
            log = oracle.ReplicaServer(kudu, server).bootstrap(tablet)
            assert log.complete, log.failure
            assert log.stats["pending"] == pending
    finally:
        server.stop()
    assert sum(pending for _, pending in found.values()) == 1


@pytest.mark.parametrize("is_within_history", [False, True])
def test_a_real_cluster_serves_a_tablet_that_was_rebuilt_as_of_a_time(kudu: oracle.KuduBinaries, tmp_path: Path,
                                                                      is_within_history: bool) -> None:
    life = Life.begin(tmp_path, 0)
    with life.open() as tablet:
        tablet.set_history_seconds(3600)
        life.run(tablet, 40)
        tablet.flush()
        tablet.log.flush_archive()
        tablet.log.gc()
        backup = tablet.backup(tmp_path / "backup").path
        life.run(tablet, 40)
        at, checksum = tablet.now(), tablet.checksum()
        life.write(tablet)
        tablet.flush()
    sources = {"source": life.live} if is_within_history else {"source": backup, "archive": life.archive}
    [new] = rebuild(out=tmp_path / "new", at=at, **sources)
    with oracle.cluster_on_replica(kudu, tmp_path / "new", tmp_path / "c") as cluster:
        assert cluster.checksums() == {new.tablet_id: checksum}


BUSY = ["--flush_threshold_mb=0", "--flush_threshold_secs=1", "--maintenance_manager_polling_interval_ms=20",
        "--log_segment_size_mb=1", "--log_min_segments_to_retain=1000", "--log_max_segments_to_retain=1000"]


def test_a_real_servers_stopped_copy_with_its_later_segments_has_its_rows(kudu: oracle.KuduBinaries,
                                                                          tmp_path: Path) -> None:
    luck = random.Random(1)

    def change_rows_until_flushed(times: int) -> None:
        with connect(cluster.master_address) as client:
            table = client.table("t")
            for _ in range(times):
                flushed = read_superblock(superblock).last_durable_mrs_id
                for kind in ("upsert", "update_ignore", "delete_ignore"):
                    session = client.new_session()
                    for key in luck.sample(range(3000), 600):
                        text = {} if kind == "delete_ignore" else {"text": luck.randbytes(200).hex()}
                        session.apply(getattr(table, f"new_{kind}")({"id": key, **text}))
                    session.flush()
                wait_until(lambda flushed=flushed: read_superblock(superblock).last_durable_mrs_id > flushed, "a flush")

    def restarted() -> None:
        cluster.start()
        cluster.wait_healthy()

    def with_later_segments(name: str) -> Path:
        mixed = shutil.copytree(tmp_path / "copy", tmp_path / name)
        shutil.copytree(server.root / "wals", mixed / "wals", dirs_exist_ok=True)
        return mixed

    with oracle.MiniCluster(kudu, tmp_path / "c", tserver_flags=BUSY) as cluster:
        [server] = cluster.tservers
        cluster.create_table("t", [{"column_name": "id", "column_type": "INT64"},
                                   {"column_name": "text", "column_type": "STRING", "is_nullable": True}], ["id"])
        [superblock] = (server.root / "tablet-meta").iterdir()
        change_rows_until_flushed(2)
        server.stop()
        subprocess.run(["cp", "-a", "--sparse=always", server.root, tmp_path / "copy"], check=True)
        restarted()
        change_rows_until_flushed(4)
        [checksum] = cluster.checksums().values()
        server.stop()

        mixed = with_later_segments("mixed")
        assert replay(mixed, data_dirs=[mixed]).report.has_older_superblock
        rebuild(mixed, tmp_path / "same")
        rebuild(tmp_path / "copy", tmp_path / "new", archive=server.root / "wals")
        for source in mixed, tmp_path / "same", tmp_path / "new":
            assert replay(source, data_dirs=[source]).report.checksum == checksum

        # Another start marks all of those changes as flushed.
        restarted()
        server.stop()
        mixed = with_later_segments("marked")
        report = replay(mixed, data_dirs=[mixed]).report
        assert [problem.kind for problem in report.problems] == ["outdated_superblock"]
        assert replay(server.root, data_dirs=[server.root]).report.problems == []
    with oracle.cluster_on_replica(kudu, tmp_path / "same", tmp_path / "again") as cluster:
        assert list(cluster.checksums().values()) == [checksum]
