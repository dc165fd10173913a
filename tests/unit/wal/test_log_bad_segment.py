"""A missing or corrupt old segment of an open log fails only the readers of its entries."""
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from kudu_storage import Log, Tablet, schema_of
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, DiskError, KuduStorageError

TABLET_ID = "a" * 32
OPTIONS = {"segment_size": "16KiB", "compression": "none"}


def overwrite(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset, os.SEEK_END if offset < 0 else os.SEEK_SET)
        file.write(data)


def make_unreadable(path: Path) -> None:
    path.unlink()
    path.symlink_to(path.name)      # Permissions do not bind root.


FAULTS: dict[str, Callable[[Path], object]] = {
    "deleted": Path.unlink,
    "emptied": lambda path: os.truncate(path, 0),
    "header": lambda path: overwrite(path, 0, b"x" * 64),
    "tablet id": lambda path: overwrite(path, path.read_bytes().index(TABLET_ID.encode()), b"b" * 32),
    "end": lambda path: overwrite(path, -9000, b"x" * 9000),
    "footer": lambda path: overwrite(path, -4, b"\xff" * 4),
    "unreadable": make_unreadable,
}


def fill(log: Log, count: int = 10) -> None:
    """Each segment gets two entries."""
    for _ in range(count):
        log.append(bytes(7000)).wait()


def segment(directory: Path, sequence: int) -> Path:
    return directory / f"wal-{sequence:09d}"


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("was_inspected", [False, True])
@pytest.mark.parametrize("sequence", [1, 3])
@pytest.mark.parametrize("fault", FAULTS)
def test_only_the_readers_of_its_entries_fail(fault, sequence, was_inspected, shared, tmp_path):
    first, last = 2 * sequence - 1, 2 * sequence
    with Log.open(tmp_path, create=True, tablet_id=TABLET_ID, shared=shared, cache_size=0, **OPTIONS) as log:
        fill(log)
        if was_inspected:
            log.segments()
        FAULTS[fault](segment(tmp_path, sequence))
        assert (log.first_index, log.stats()["segments"]) == (1, 5)
        assert [entry.index for entry in log.read(last + 1)] == list(range(last + 1, 11))
        assert all(log.get(index).index == index for index in range(1, first))
        for read in lambda: log.get(last), lambda: list(log.read()):
            with pytest.raises(DiskError if fault == "unreadable" else CorruptionError) as raised:
                read()
            assert f"operations {first} to {last} cannot be read" in str(raised.value) or fault == "end"
        with log.anchor(last, "a reader that needs it"):
            assert (log.gc().segments, log.first_index) == (sequence - 1, first)
        assert (log.gc().segments, log.first_index) == (5 - sequence, 9)
        fill(log, 1)
    with Log.open(tmp_path) as log:
        assert [entry.index for entry in log.read()] == [9, 10, 11]


def test_a_consumer_retains_bad_segments_until_they_are_restored(tmp_path):
    with Log.open(path := tmp_path / "log", create=True, cache_size=0, **OPTIONS) as log:
        fill(log)
        for sequence in 1, 2:
            shutil.move(segment(path, sequence), tmp_path)
        with log.consumer("slow") as consumer, pytest.raises(CorruptionError, match="operations 1 to 4"):
            next(iter(consumer))
        assert log.gc().segments == 0 and log.consumers()["slow"].position == 1
        for sequence in 1, 2:
            shutil.move(segment(tmp_path, sequence), path)
        assert len(list(log.read())) == 10


@pytest.mark.parametrize("shared", [False, True])
def test_the_entries_that_a_bad_segment_has_replaced_do_not_come_back(shared, tmp_path):
    with Log.open(tmp_path, create=True, cache_size=0, shared=shared, **OPTIONS) as log:
        fill(log, 4)
        log.flush()
        for index in 5, 4:
            message = pb.ReplicateMsg(id={"term": 2, "index": index}, timestamp=1, op_type=1,
                                      noop_request={"payload_for_tests": bytes(7000)})
            log.append_replicate(message, replace=True).wait()
        fill(log, 4)
        segment(tmp_path, 3).unlink()
        with pytest.raises(CorruptionError):
            log.get(4)
        assert log.get(8).index == 8


@pytest.mark.parametrize("durability", ["fsync", "os"])
@pytest.mark.parametrize("fault", ["deleted", "emptied", "header", "footer"])
def test_a_tablet_flushes_and_collects_past_it(fault, durability, tmp_path):
    with Tablet.create(tmp_path, schema_of({"id": "int64 key", "text": "string"}), maintenance="manual",
                       durability=durability, **OPTIONS) as tablet:
        for key in range(9):
            tablet.insert((key, "x" * 7000))
        FAULTS[fault](segment(Path(tablet.log.path), 3))
        tablet.stats()
        tablet.flush()
        tablet.log.gc()
    with Tablet.open(tmp_path) as tablet:
        assert tablet.count() == 9


@pytest.mark.parametrize("sequence", [1, 3])
@pytest.mark.parametrize("fault", ["deleted", "header"])
def test_log_gc_removes_nothing_that_the_archive_lacks(fault, sequence, tmp_path, caplog):
    (archive := tmp_path / "archive").touch()       # Archiving fails until it is a directory.
    with Log.open(path := tmp_path / "log", create=True, archive=archive, **OPTIONS) as log:
        fill(log)
        FAULTS[fault](segment(path, sequence))
        archive.unlink()
        archive.mkdir()
        if (fault, sequence) == ("deleted", 1):
            log.flush_archive()
            assert "begins with segment 2" in caplog.text and len(list(archive.glob("*/wal-*"))) == 4
            return
        with pytest.raises(KuduStorageError):
            log.flush_archive()
        assert "archive" in log.gc().blocked_by and log.stats()["archive"]["last_error"]
        assert log.first_index <= 2 * sequence - 1
