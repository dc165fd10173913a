"""A log whose directory is deleted, moved or made again while it is open notices, and leaves the other log alone."""
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from kudu_storage import Log
from kudu_storage.errors import LogPoisoned

GONE = "directory was deleted or replaced"


def made_again(directory: Path) -> Log:
    """Another log in the place of one whose directory was deleted."""
    shutil.rmtree(directory)
    other = Log.open(directory, create=True, segment_size="16KiB", compression="none")
    other.append(b"the other's").wait()
    return other


def contents(log: Log) -> list[bytes]:
    return [entry.payload for entry in log.read()]


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return tmp_path / "log"


def open_log(directory: Path, durability: str = "fsync") -> Log:
    log = Log.open(directory, create=True, segment_size="16KiB", compression="none", durability=durability)
    log.append(b"first").wait()
    return log


def test_nothing_is_acknowledged_after_the_directory_is_deleted(directory: Path) -> None:
    log = open_log(directory)
    shutil.rmtree(directory)
    with pytest.raises(LogPoisoned, match=GONE):
        log.append(b"lost").wait()
    with pytest.raises(LogPoisoned, match=GONE):
        log.append(b"lost, too")
    with pytest.raises(LogPoisoned):
        log.close()
    assert not directory.exists()


@pytest.mark.parametrize("durability", ["fsync", "interval:1ms", "os"])
def test_a_new_log_at_the_same_path_is_not_touched(durability: str, directory: Path) -> None:
    log = open_log(directory, durability)
    other = made_again(directory)
    with pytest.raises(LogPoisoned, match=GONE):        # without syncs at the next segment
        for _ in range(20):
            log.append(bytes(4000)).wait()
    with pytest.raises(LogPoisoned):
        log.close()
    other.append(b"more").wait()
    other.close()
    with Log.open(directory) as again:
        assert contents(again) == [b"the other's", b"more"]


def test_a_moved_directory_is_detected_at_the_next_segment(directory: Path) -> None:
    log = open_log(directory)
    directory.rename(directory.with_name("moved"))
    with open_log(directory) as other:
        with pytest.raises(LogPoisoned, match=GONE):
            for _ in range(20):
                log.append(bytes(4000)).wait()
        with pytest.raises(LogPoisoned):
            log.close()
        assert contents(other) == [b"first"]
    with Log.open(directory.with_name("moved")) as moved:   # what was acknowledged is there
        assert contents(moved)[0] == b"first" and len(contents(moved)) > 3


@pytest.mark.parametrize("work", [Log.gc, Log.sync, lambda log: log.truncate_after(0)], ids=["gc", "sync", "truncate"])
def test_files_of_another_log_are_not_touched_by_name(work: Callable[[Log], object], directory: Path) -> None:
    log = open_log(directory)
    with made_again(directory) as other:
        with pytest.raises(LogPoisoned, match=GONE):
            work(log)
        assert contents(other) == [b"the other's"]
    assert len(list(directory.glob("wal-*"))) == 1


def test_segments_of_another_log_are_not_read(directory: Path) -> None:
    log = Log.open(directory, create=True, segment_size="16KiB", compression="none", cache_size=0)
    for _ in range(10):
        log.append(bytes(4000)).wait()
    with made_again(directory), pytest.raises(LogPoisoned, match=GONE):
        contents(log)


def test_the_first_segment_is_not_created_in_the_directory_of_another_log(directory: Path) -> None:
    log = Log.open(directory, create=True)
    with made_again(directory) as other:
        with pytest.raises(LogPoisoned, match=GONE):
            log.append(b"first").wait()
        assert contents(other) == [b"the other's"]


def test_close_raises_nothing_if_every_entry_was_acknowledged(directory: Path) -> None:
    log = open_log(directory)
    shutil.rmtree(directory)
    log.close()
    assert not directory.exists()


@pytest.mark.parametrize("durability", ["fsync", "os"])
def test_no_segment_is_preallocated_in_the_directory_of_another_log(durability: str, directory: Path) -> None:
    lost = open_log(directory, durability)
    shutil.rmtree(directory)
    payloads = [bytes([n]) * 100_000 for n in range(6)]
    with Log.open(directory, create=True, segment_size="256KiB", compression="none", durability=durability) as other:
        other.append(payloads[0]).wait()
        assert other.writer.prepare()
        assert not lost.writer.prepare()
        for payload in payloads[1:]:
            other.append(payload).wait()
        assert other.stats()["segments_made_ahead"] >= 1
    lost.close()
    with Log.open(directory) as again:
        assert contents(again) == payloads
