"""A log's manifest: what it records, and that it never claims more than the disk has."""
import contextlib
import errno
import itertools
import os
import random
import shutil
import sys
from pathlib import Path

import pytest
from support.waiting import wait_until

from kudu_storage import Log, Tablet, rebuild, schema_of
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import (
    CorruptionError,
    InvalidArgument,
    LogPoisoned,
    MissingOperations,
    MissingSegment,
    NoSpace,
)
from kudu_storage.wal.manifest import MANIFEST_NAME, read_log_manifest
from kudu_storage.wal.reader import open_segment
from kudu_storage.wal.survey import survey_log
from kudu_storage.wal.tools.repair import repair
from kudu_storage.wal.tools.verify import verify


def filled(path: Path, count: int = 10, **options) -> Log:
    """Return an open log with three entries in each segment."""
    log = Log.open(path, create=True, segment_size="16KiB", compression="none", **options)
    for _ in range(count):
        log.append(b"x" * 5000).wait()
    return log


def indexes(path: Path, **options) -> list[int]:
    with Log.open(path, **options) as log:
        return [entry.index for entry in log.read()]


def test_an_entry_is_recorded_before_it_is_acknowledged_and_without_a_sync_of_its_own(tmp_path: Path) -> None:
    disk = RecordingDisk()
    with filled(tmp_path, 1, disk=disk) as log:
        before = disk.attempts("sync")
        for index in range(2, 12):
            log.append(b"x").wait()
            assert read_log_manifest(tmp_path).synced[:4] == (1, log.stats()["offset"], 1, index)
        assert disk.attempts("sync") == before + 10 and read_log_manifest(tmp_path).closed is None
    assert read_log_manifest(tmp_path).closed.op_index == 11


@pytest.mark.parametrize("durability", ["os", "interval:1000s"])
def test_unsynced_entries_are_recorded_by_sync(tmp_path: Path, durability: str) -> None:
    with filled(tmp_path, 2, durability=durability) as log:
        assert read_log_manifest(tmp_path).synced.op_index == 0
        log.sync()
        assert read_log_manifest(tmp_path).synced.op_index == 2


@pytest.mark.parametrize(("lost", "named", "left"), [
    ([1], "operations up to 3", range(4, 11)), ([2], "operations 4 to 6", range(1, 4)),
    ([3, 4], "operations 7 to 10", range(1, 7)), ([1, 2, 3, 4], "operations up to 10", range(0))])
def test_the_error_names_the_lost_operations_and_a_way_out(tmp_path: Path, lost, named: str, left: range) -> None:
    filled(tmp_path / "log").close()
    for sequence in lost:
        (tmp_path / f"log/wal-{sequence:09d}").unlink()
    for options in {}, {"create": True}, {"read_only": True}:
        with pytest.raises(MissingSegment, match=named):
            Log.open(tmp_path / "log", **options)
    assert not repair(tmp_path / "log", tmp_path / "repaired").complete
    assert indexes(tmp_path / "repaired", create=True) == list(left)


@pytest.mark.parametrize("read_only", [False, True])
def test_a_log_that_was_closed_without_a_sync_warns_of_its_lost_end(tmp_path: Path, caplog, read_only: bool) -> None:
    filled(tmp_path, durability="os").close()
    (tmp_path / "wal-000000004").unlink()
    with Log.open(tmp_path, **{"read_only": True} if read_only else {"durability": "os"}) as log:
        assert read_only or log.may_have_lost_tail
    wait_until(lambda: "lacks operation 10" in caplog.text)


@pytest.mark.parametrize("kept_bytes", [0, 6000])
def test_no_reader_of_a_closed_tablet_overlooks_its_lost_end(tmp_path: Path, caplog, kept_bytes: int) -> None:
    with Tablet.open(root := tmp_path / "t", create=schema_of({"id": "int64 key", "v": "binary"}), durability="os",
                     segment_size="16KiB", compression="none", maintenance="manual") as tablet:
        for key in range(9):
            tablet.insert((key, bytes(4500)))
    os.truncate(max(root.glob("wals/*/wal-*")), kept_bytes)
    with pytest.raises(CorruptionError, match="acknowledged"):
        rebuild(root, tmp_path / "rebuilt")
    for read_only in True, False:
        caplog.clear()
        Tablet.open(root, read_only=read_only).close()
        wait_until(lambda: "closed without a sync" in caplog.text)


def test_a_truncation_does_not_hide_an_earlier_loss(tmp_path: Path) -> None:
    filled(tmp_path).close()
    with pytest.raises(LogPoisoned), Log.open(tmp_path) as log:
        for sequence in 3, 4:
            (tmp_path / f"wal-{sequence:09d}").unlink()
        with pytest.raises(MissingOperations):
            log.truncate_after(8)
    with pytest.raises(MissingOperations, match="operations 7 to 8"):
        Log.open(tmp_path)


def test_a_record_from_before_a_truncation_does_not_count(tmp_path: Path) -> None:
    with filled(tmp_path) as log:
        delayed = (tmp_path / MANIFEST_NAME).read_bytes()[256:]
        log.truncate_after(2)
    (tmp_path / MANIFEST_NAME).write_bytes((tmp_path / MANIFEST_NAME).read_bytes()[:256] + delayed)
    assert indexes(tmp_path) == [1, 2]


def test_no_corruption_makes_a_manifest_claim_more(tmp_path: Path) -> None:
    with filled(tmp_path) as log:
        log.gc()
    intact, whole, rng = read_log_manifest(tmp_path), (tmp_path / MANIFEST_NAME).read_bytes(), random.Random(0)
    for at in range(512):
        (tmp_path / MANIFEST_NAME).write_bytes(whole[:at] + rng.randbytes(rng.randrange(4)) + whole[at + 2:])
        found = read_log_manifest(tmp_path)
        assert found is None or (found.first_sequence == intact.first_sequence and found.synced <= intact.synced)


def test_a_manifest_that_is_emptied_does_not_kill_its_writer(tmp_path: Path) -> None:
    with filled(tmp_path, 1) as log:
        os.truncate(tmp_path / MANIFEST_NAME, 0)
        log.append(b"x").wait()
    assert indexes(tmp_path) == [1, 2] and read_log_manifest(tmp_path).synced.op_index == 2


def test_a_manifest_that_was_copied_before_later_appends_and_log_gc_only_warns(tmp_path: Path, caplog) -> None:
    filled(tmp_path, 1).close()
    earlier = (tmp_path / MANIFEST_NAME).read_bytes()
    with filled(tmp_path) as log:
        assert log.gc().segments
    (tmp_path / MANIFEST_NAME).write_bytes(earlier)
    assert indexes(tmp_path)[-1] == 11
    wait_until(lambda: "the manifest is older than the segments" in caplog.text)


def test_a_copy_made_of_hard_links_keeps_its_own_manifest(tmp_path: Path) -> None:
    filled(tmp_path / "log", 2).close()
    shutil.copytree(tmp_path / "log", tmp_path / "copy", copy_function=os.link)
    filled(tmp_path / "log").close()
    assert indexes(tmp_path / "copy") == [1, 2]


def test_a_backup_neither_hides_a_loss_nor_decays_unnoticed(tmp_path: Path) -> None:
    with filled(tmp_path / "log", 3) as log:
        log.backup(tmp_path / "backup")
        with open(tmp_path / "log/wal-000000001", "r+b") as file:
            os.pwrite(file.fileno(), bytes(512), 8192)
        with pytest.raises(CorruptionError, match="operations 2 to 3"):
            log.backup(tmp_path / "backup")
    assert indexes(tmp_path / "backup", read_only=True) == [1, 2, 3]
    os.truncate(tmp_path / "backup/wal-000000001", 12000)
    with pytest.raises(CorruptionError, match="operation 3"):
        Log.open(tmp_path / "backup")


@pytest.mark.parametrize("is_full_at_opening", [False, True])
def test_opening_and_log_gc_need_no_space(tmp_path: Path, is_full_at_opening: bool) -> None:
    with filled(tmp_path / "log"):
        killed = shutil.copytree(tmp_path / "log", tmp_path / "killed", ignore=shutil.ignore_patterns("index.*"))
    disk = RecordingDisk()
    disk.fail("write", is_full_at_opening, errno.ENOSPC, partial=5, onwards=True)
    with Log.open(killed, disk=disk) as log:
        disk.fail("write", 1, errno.ENOSPC, onwards=True)
        assert log.gc().segments == 3
        disk.fail("write", 0, 0)
        log.append(b"x").wait()
        assert [entry.index for entry in log.read()] == [10, 11]
    assert indexes(killed) == [10, 11]


@pytest.mark.parametrize("call", ["open", "sync_dir"])
def test_a_lack_of_descriptors_passes_like_a_full_disk(tmp_path: Path, call: str) -> None:
    disk = RecordingDisk()
    with filled(tmp_path, 3, disk=disk) as log:
        disk.fail(call, 1, errno.EMFILE, onwards=True)
        with pytest.raises(NoSpace, match="ulimit"):
            log.append(bytes(5000)).wait()
        disk.fail(call, 0, 0)
        log.append(bytes(5000)).wait()
    assert indexes(tmp_path) == [1, 2, 3, 4]


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("is_closed", [False, True])
def test_no_backup_succeeds_without_unsynced_entries_that_are_known(tmp_path: Path, shared: bool, is_closed) -> None:
    with filled(path := tmp_path / "log", 3, durability="os", shared=shared) as log:
        if is_closed:
            log.close()
        os.truncate(path / "wal-000000001", 12000)
        with pytest.raises(CorruptionError, match="operation 3"):
            (Log.open(path, read_only=True) if is_closed else log).backup(tmp_path / "backup")
        assert not verify(path).ok


@pytest.mark.parametrize("role", ["unshared", "owner", "guest"])
def test_no_backup_of_an_open_tablet_succeeds_without_its_unsynced_rows(tmp_path: Path, role: str) -> None:
    with contextlib.ExitStack() as stack:
        for _ in range(2 if role == "guest" else 1):
            tablet = stack.enter_context(Tablet.open(tmp_path / "t", create=schema_of({"id": "int64 key"}),
                                                     durability="os", shared=role != "unshared", maintenance="manual"))
        tablet.insert((1,))
        tablet.log.flush()
        with open_segment(max(tmp_path.glob("t/wals/*/wal-*"))) as segment:
            os.truncate(segment.path, segment.first_offset + 20)
        with pytest.raises(CorruptionError, match="was acknowledged"):
            tablet.backup(tmp_path / "backup")


def test_a_recovery_among_living_processes_cuts_no_unsynced_entry(tmp_path: Path) -> None:
    with contextlib.suppress(LogPoisoned), filled(tmp_path, 3, durability="os", shared=True) as log:
        os.truncate(tmp_path / "wal-000000001", 8000)
        with pytest.raises(CorruptionError, match="operations 2 to 3"):
            log.truncate_after(2)


def test_no_bit_of_the_first_footer_hides_entries(tmp_path: Path) -> None:
    filled(tmp_path, 4).close()
    whole = (first := tmp_path / "wal-000000001").read_bytes()
    with open_segment(first) as segment:
        for at, bit in itertools.product(range(segment.end_offset + 2, segment.end_offset + 6), range(8)):
            first.write_bytes(whole[:at] + bytes([whole[at] ^ 1 << bit]) + whole[at + 1:])
            with contextlib.suppress(CorruptionError):
                assert indexes(tmp_path) == [1, 2, 3, 4]


@pytest.mark.parametrize("kept_bytes", [0, 30])
def test_a_first_segment_without_entries_is_a_problem_for_all_readers(tmp_path: Path, kept_bytes: int) -> None:
    filled(tmp_path).close()
    with open_segment(tmp_path / "wal-000000001") as segment:
        os.truncate(segment.path, segment.first_offset + kept_bytes)
    with survey_log(tmp_path) as survey:
        assert [problem.kind for problem in survey.problems] == ["truncated"]


def test_a_last_segment_from_another_history_is_refused(tmp_path: Path) -> None:
    filled(tmp_path / "log", 1).close()
    for path in shutil.copytree(tmp_path / "log", tmp_path / "fork"), tmp_path / "log":
        filled(path, 2).close()
    shutil.copy(tmp_path / "fork/wal-000000002", tmp_path / "log")
    with pytest.raises(CorruptionError, match="another history"):
        Log.open(tmp_path / "log")


def test_a_copy_of_a_collected_segment_is_no_member(tmp_path: Path) -> None:
    with filled(path := tmp_path / "log") as log:
        shutil.copy(path / "wal-000000001", path / "wal-000000001.bak")
        log.gc()
    repair(path, tmp_path / "repaired")
    assert indexes(tmp_path / "repaired") == [10]


def test_a_repair_corrects_a_corrupt_tablet_id(tmp_path: Path) -> None:
    filled(tmp_path / "log", tablet_id="a" * 32).close()
    whole = (second := tmp_path / "log/wal-000000002").read_bytes()
    second.write_bytes(whole.replace(b"a" * 32, b"a" * 31 + b"c"))
    assert repair(tmp_path / "log", tmp_path / "repaired").pieces[1].action == "repaired"
    assert (tmp_path / "repaired" / second.name).read_bytes() == whole


def test_an_incomplete_repair_can_be_completed_until_it_is_opened(tmp_path: Path) -> None:
    with filled(tmp_path / "log") as log:
        log.backup(tmp_path / "backup")
    (tmp_path / "log/wal-000000002").unlink()
    assert not repair(tmp_path / "log", tmp_path / "short").complete
    assert repair(tmp_path / "short", tmp_path / "complete", sources=[tmp_path / "backup"]).complete
    assert indexes(tmp_path / "complete") == list(range(1, 11))
    assert indexes(tmp_path / "short") == [1, 2, 3] and not list(tmp_path.glob("short/*.former"))


def test_an_interrupted_repair_leaves_no_log_and_can_be_repeated(tmp_path: Path, monkeypatch) -> None:
    filled(tmp_path / "log").close()
    monkeypatch.setattr("kudu_storage.wal.tools.repair._restrict_files", lambda *_: sys.exit())
    with pytest.raises(SystemExit):
        repair(tmp_path / "log", tmp_path / "out")
    with pytest.raises(CorruptionError, match="unfinished repair"):
        Log.open(tmp_path / "out")

    def require_refusal(why: str) -> None:
        with pytest.raises(InvalidArgument, match=why):
            repair(tmp_path / "log", tmp_path / "out")

    for foreign in (tmp_path / "out/notes", tmp_path / "out/wal-000000001.saved"):
        foreign.touch()
        require_refusal("not empty")
        foreign.unlink()
    monkeypatch.setattr("kudu_storage.wal.tools.repair._restrict_files", lambda *_: require_refusal("in use"))
    assert repair(tmp_path / "log", tmp_path / "out").complete
    require_refusal("not empty")
    assert indexes(tmp_path / "out") == list(range(1, 11))


@pytest.mark.parametrize("is_flushed", [False, True])
def test_a_copy_that_lacks_only_the_last_commit_opens(tmp_path: Path, is_flushed: bool) -> None:
    with Tablet.create(tmp_path / "t", schema_of({"id": "int64 key", "v": "int64"}), maintenance="manual") as tablet:
        tablet.insert((1, 1))
        tablet.flush()
        tablet.update((1, 2))
        tablet.flush() if is_flushed else tablet.log.flush()
        shutil.copytree(tmp_path / "t", tmp_path / "copy", ignore=shutil.ignore_patterns("*newsegment*"))
    with open_segment(max(tmp_path.glob("copy/wals/*/wal-*"))) as segment, open(segment.path, "r+b") as file:
        os.pwrite(file.fileno(), bytes(4096), max(ref[0] for chunk in segment.scan() for ref in chunk.refs()))
    for _ in range(2):
        with Tablet.open(tmp_path / "copy") as copy:
            assert copy.scan().read_all_tuples() == [(1, 2)]
