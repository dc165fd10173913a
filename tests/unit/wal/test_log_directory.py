"""A log whose folder is deleted, moved or made again while it is open: it notices, and leaves the other log alone."""
from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from kudu_storage import Log
from kudu_storage.errors import LogPoisoned

GONE = "directory was deleted or replaced"


def made_again(folder: Path) -> Log:
    """Another log in the place of one whose folder was deleted."""
    shutil.rmtree(folder)
    other = Log.open(folder, create=True, segment_size="16KiB", compression="none")
    other.append(b"the other's").wait()
    return other


def contents(log: Log) -> list[bytes]:
    return [entry.payload for entry in log.read()]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return tmp_path / "log"


def open_log(folder: Path, durability: str = "fsync") -> Log:
    log = Log.open(folder, create=True, segment_size="16KiB", compression="none", durability=durability)
    log.append(b"first").wait()
    return log


def test_nothing_is_acknowledged_after_the_directory_is_deleted(folder: Path) -> None:
    log = open_log(folder)
    shutil.rmtree(folder)
    with pytest.raises(LogPoisoned, match=GONE):
        log.append(b"lost").wait()
    with pytest.raises(LogPoisoned, match=GONE):
        log.append(b"lost, too")
    with pytest.raises(LogPoisoned):
        log.close()
    assert not folder.exists()


@pytest.mark.parametrize("durability", ["fsync", "interval:1ms", "os"])
def test_a_new_log_at_the_same_path_is_not_touched(durability: str, folder: Path) -> None:
    log = open_log(folder, durability)
    other = made_again(folder)
    with pytest.raises(LogPoisoned, match=GONE):        # without syncs at the next segment
        for _ in range(20):
            log.append(bytes(4000)).wait()
    with pytest.raises(LogPoisoned):
        log.close()
    other.append(b"more").wait()
    other.close()
    with Log.open(folder) as again:
        assert contents(again) == [b"the other's", b"more"]


def test_a_moved_directory_is_detected_at_the_next_segment(folder: Path) -> None:
    log = open_log(folder)
    folder.rename(folder.with_name("moved"))
    with open_log(folder) as other:
        with pytest.raises(LogPoisoned, match=GONE):
            for _ in range(20):
                log.append(bytes(4000)).wait()
        with pytest.raises(LogPoisoned):
            log.close()
        assert contents(other) == [b"first"]
    with Log.open(folder.with_name("moved")) as moved:      # what was acknowledged is there
        assert contents(moved)[0] == b"first" and len(contents(moved)) > 3


@pytest.mark.parametrize("work", [Log.gc, Log.sync, lambda log: log.truncate_after(0)], ids=["gc", "sync", "truncate"])
def test_files_of_another_log_are_not_touched_by_name(work: Callable[[Log], object], folder: Path) -> None:
    log = open_log(folder)
    with made_again(folder) as other:
        with pytest.raises(LogPoisoned, match=GONE):
            work(log)
        assert contents(other) == [b"the other's"]
    assert len(list(folder.glob("wal-*"))) == 1


def test_segments_of_another_log_are_not_read(folder: Path) -> None:
    log = Log.open(folder, create=True, segment_size="16KiB", compression="none", cache_size=0)
    for _ in range(10):
        log.append(bytes(4000)).wait()
    with made_again(folder), pytest.raises(LogPoisoned, match=GONE):
        contents(log)


def test_the_first_segment_is_not_created_in_the_directory_of_another_log(folder: Path) -> None:
    log = Log.open(folder, create=True)
    with made_again(folder) as other:
        with pytest.raises(LogPoisoned, match=GONE):
            log.append(b"first").wait()
        assert contents(other) == [b"the other's"]


def test_close_raises_nothing_if_every_entry_was_acknowledged(folder: Path) -> None:
    log = open_log(folder)
    shutil.rmtree(folder)
    log.close()
    assert not folder.exists()


@pytest.mark.parametrize("durability", ["fsync", "os"])
def test_no_segment_is_preallocated_in_the_directory_of_another_log(durability: str, folder: Path) -> None:
    lost = open_log(folder, durability)
    shutil.rmtree(folder)
    payloads = [bytes([n]) * 100_000 for n in range(6)]
    with Log.open(folder, create=True, segment_size="256KiB", compression="none", durability=durability) as other:
        other.append(payloads[0]).wait()
        assert other.writer.prepare()
        assert not lost.writer.prepare()
        for payload in payloads[1:]:
            other.append(payload).wait()
        assert other.stats()["segments_made_ahead"] >= 1
    lost.close()
    with Log.open(folder) as again:
        assert contents(again) == payloads
