"""What a log has after a crash at a chosen step of its recovery, a truncation or log GC."""
import errno

import pytest
from support.files.crash_disk import Call, CrashedDirectory, Fate

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import DiskError, LogPoisoned
from kudu_storage.wal.manifest import MANIFEST_NAME


def opened(path, **options):
    return Log.open(path, create=True, segment_size="16KiB", compression="none", **options)


def fill(log):
    """Append six entries, each of which gets a segment."""
    for _ in range(6):
        log.append(bytes(10_000)).wait()


def indexes_after(crashed, fate, target):
    target.mkdir()
    crashed.materialise(fate, target)
    with opened(target) as log:
        return [entry.index for entry in log.read()]


def test_entries_that_an_opening_has_found_survive_a_power_loss(tmp_path):
    path, disk = tmp_path / "log", RecordingDisk()
    with opened(path, disk=disk, durability="os") as log:
        fill(log)
    with opened(path, disk=disk) as log:
        assert log.last.index == 6
        crashed = CrashedDirectory(path, disk.calls())
    assert indexes_after(crashed, Fate("new", "lost"), tmp_path / "after") == [1, 2, 3, 4, 5, 6]


def test_a_log_opens_after_a_crash_in_the_middle_of_a_truncation(tmp_path):
    path, disk = tmp_path / "log", RecordingDisk()
    with opened(path, disk=disk) as log:
        fill(log)
        log.truncate_after(2)
    calls = [Call(*call) for call in disk.calls()]
    end = next(at for at, call in enumerate(calls, 1) if call.kind == "unlink" and b"wal-000000005" in call.data)
    crashed = CrashedDirectory(path, calls[:end])
    assert indexes_after(crashed, Fate("new", "kept"), tmp_path / "after") == [1, 2, 3, 4]


def test_collected_segments_do_not_count_as_lost_after_a_power_loss(tmp_path):
    path, disk = tmp_path / "log", RecordingDisk()
    with opened(path) as log:
        fill(log)
    start = {file.name: file.read_bytes() for file in path.iterdir() if not file.name.startswith("index.")}
    with opened(path, disk=disk) as log:
        log.anchor(5, "audit")
        assert log.gc().segments == 4
        crashed = CrashedDirectory(path, disk.calls(), start)
    assert indexes_after(crashed, Fate("new", "lost"), tmp_path / "after") == [5, 6]


def test_new_segments_survive_a_power_loss_after_sync(tmp_path):
    path, disk = tmp_path / "log", RecordingDisk()
    with opened(path, disk=disk, durability="os") as log:
        fill(log)
        log.sync()
        crashed = CrashedDirectory(path, disk.calls())
    assert indexes_after(crashed, Fate("old", "lost"), tmp_path / "after") == [1, 2, 3, 4, 5, 6]


def test_entries_that_are_recovered_after_a_failed_sync_survive_a_power_loss(tmp_path):
    path, disk = tmp_path / "log", RecordingDisk()
    with opened(path, disk=disk, durability="os") as log:
        log.append(bytes(10_000)).wait()
        log.sync()
        fill(log)
        disk.fail("sync", 3, errno.EIO)     # This is the sync of the third segment.
        with pytest.raises(DiskError):
            log.sync()
        with pytest.raises(LogPoisoned):
            log.close()
    with opened(path, disk=disk) as log:
        assert log.last.index == 7
        crashed = CrashedDirectory(path, disk.calls(), evicts=True)
    assert indexes_after(crashed, Fate("new", "lost"), tmp_path / "after") == [1, 2, 3, 4, 5, 6, 7]


def test_a_power_loss_takes_no_entry_that_the_archive_has(tmp_path):
    path, disk = tmp_path / "log", RecordingDisk()
    with opened(path, disk=disk, durability="os", archive=tmp_path / "archive") as log:
        fill(log)
        log.flush_archive()
        crashed = CrashedDirectory(tmp_path, disk.calls(), {"log/": b"", "archive/": b""})
    (after := tmp_path / "after").mkdir()
    crashed.materialise(Fate("new", "lost"), after)
    with opened(after / "log") as log:
        assert [entry.index for entry in log.read()] == [1, 2, 3, 4, 5, 6]


def test_a_dropped_consumer_stays_dropped_although_a_power_loss_takes_the_manifest(tmp_path):
    path, after, disk = tmp_path / "log", tmp_path / "after", RecordingDisk()
    with opened(path) as log:
        fill(log)
        log.consumer("mail").close()
    start = {file.name: file.read_bytes() for file in path.iterdir() if not file.name.startswith("index.")}
    with opened(path, disk=disk) as log:
        log.drop_consumer("mail")
        crashed = CrashedDirectory(path, disk.calls(), start)
    after.mkdir()
    crashed.materialise(Fate("new", "lost"), after)
    (after / MANIFEST_NAME).unlink()
    with opened(after) as log:
        assert not log.consumers()
