"""Segments that are made before they are needed: used by the roll, harmless when they fail, gone when the log rests."""
import contextlib
import errno
import gc
import os
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from support.waiting import wait_until
from support.wal.fast_logs import pretend_cores

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage._native.wal import LogWriter
from kudu_storage.errors import LogClosed, LogPoisoned, NoSpace
from kudu_storage.wal.tools.verify import verify

KIB = 1024
SEGMENT_BYTES = 256 * KIB
AHEAD = ".kudutmp.newsegmentahead"
DEADLINE_S = 60
# What the pool does by itself, or what this thread does at once; nothing else may differ.
PREPARED = ["pool", "caller"]


def opened(path: Path, disk: RecordingDisk | None = None, **options: Any) -> Log:
    return Log.open(path, create=True, compression="none", segment_size=SEGMENT_BYTES, disk=disk, **options)


def is_ahead(log: Log) -> bool:
    return bool(log.stats()["segment_ahead"])


def roll(log: Log) -> None:
    """Append until a new segment begins; one entry is in it then."""
    sequence = log.stats()["sequence"]
    while log.stats()["sequence"] == sequence:
        log.append(os.urandom(16 * KIB)).wait()


def fill(log: Log, part: float) -> None:
    while log.stats()["offset"] < part * SEGMENT_BYTES:
        log.append(os.urandom(16 * KIB)).wait()


def make_ahead(log: Log, how: str) -> None:
    """A log that is busy, and has its next segment."""
    fill(log, 0.9)
    roll(log)
    if how == "caller":
        assert log._writer.prepare()
    fill(log, 0.5)
    wait_until(lambda: is_ahead(log))


def calls_since(disk: RecordingDisk, mark: int) -> list[tuple[str, str]]:
    """(kind, file) of calls; of a rename the new name."""
    names: dict[int, str] = {}
    found = []
    for number, (kind, fd, status, _, _, _, data) in enumerate(disk.calls()):
        names_one = kind in ("open", "rename", "unlink", "sync_dir")
        name = os.fsdecode(data.split(b"\0")[-1]) if names_one else names.get(fd, "")
        if kind == "open" and status >= 0:
            names[fd] = name
        if number >= mark:
            found.append((kind, os.path.basename(name)))
    return found


# -- used --------------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("how", PREPARED)
@pytest.mark.parametrize("durability", ["fsync", "os", "interval:3600s"])
def test_a_roll_only_renames_the_preallocated_segment(durability: str, how: str, tmp_path: Path,
                                                      monkeypatch: pytest.MonkeyPatch) -> None:
    pretend_cores(monkeypatch, 1)       # A fast log would begin the segment after the next right after the roll.
    disk = RecordingDisk()
    with opened(tmp_path, disk, durability=durability) as log:
        make_ahead(log, how)
        assert (tmp_path / AHEAD).stat().st_size == SEGMENT_BYTES
        fill(log, 0.93)
        mark, used = len(disk), log.stats()["segments_made_ahead"]
        roll(log)
        assert log.stats()["segments_made_ahead"] == used + 1
        calls = calls_since(disk, mark)
        renamed = [name for kind, name in calls if kind == "rename"]
        assert renamed == [f"wal-{log.stats()['sequence']:09d}"]
        assert ("open", AHEAD) not in calls and not [kind for kind, _ in calls if kind == "allocate"]
        at = calls.index(("rename", renamed[0]))
        assert [kind for kind, _ in calls[at:at + 2]] == ["rename", "write" if durability == "os" else "sync_dir"]
        assert not (tmp_path / AHEAD).exists()
        count = log.last.index
    with opened(tmp_path) as log:
        assert [e.index for e in log.read()] == list(range(1, count + 1))
    assert verify(tmp_path).problems == ()


def test_a_preallocated_segment_is_ready_only_when_it_is_fully_durable(tmp_path: Path) -> None:
    disk = RecordingDisk()
    with opened(tmp_path, disk) as log:
        mark = len(disk)
        assert log._writer.prepare()
        kinds = [kind for kind, _ in calls_since(disk, mark)]
        assert kinds == ["unlink", "open", "write", "allocate", "sync"]


def test_an_idle_log_preallocates_no_segment(tmp_path: Path) -> None:
    disk = RecordingDisk()
    with opened(tmp_path, disk) as log:
        fill(log, 0.9)                      # whether it will ever roll is not known
        assert not is_ahead(log)
        roll(log)
        assert log.stats()["segments_made_ahead"] == 0
    assert AHEAD not in {name for _, name in calls_since(disk, 0)}
    with Log.open(tmp_path / "small", create=True, segment_size="64KiB", disk=disk) as log:
        for _ in range(40):
            log.append(os.urandom(16 * KIB)).wait()
        assert log.stats()["sequence"] > 5
    assert AHEAD not in {name for _, name in calls_since(disk, 0)}


def test_a_roll_does_not_wait_for_an_unfinished_preallocation(tmp_path: Path) -> None:
    disk = RecordingDisk()
    with opened(tmp_path, disk) as log:
        fill(log, 0.5)
        disk.hold("unlink", calls=1)
        made: list[bool] = []
        maker = threading.Thread(target=lambda: made.append(log._writer.prepare()))
        maker.start()
        wait_until(lambda: disk.waiting == 1)
        roll(log)
        assert disk.waiting == 1 and log.stats()["segments_made_ahead"] == 0
        disk.release()
        maker.join(DEADLINE_S)
        assert made == [False]                  # its number was taken
        assert not (tmp_path / AHEAD).exists()
        assert log._writer.prepare()
        count = log.last.index
    with opened(tmp_path) as log:
        assert [e.index for e in log.read()] == list(range(1, count + 1))


@pytest.mark.parametrize("others", [3, 4])
def test_no_log_waits_for_a_thread_that_preallocates_a_segment(others: int, tmp_path: Path) -> None:
    """Of four threads one at most makes segments, and only while another one is free."""
    disk = RecordingDisk()
    busy = [opened(tmp_path / f"busy{i}", disk) for i in range(3)]
    for log in busy:
        fill(log, 0.9)
        roll(log)
    disk.hold("unlink")
    for log in busy:
        fill(log, 0.3)
    wait_until(lambda: disk.waiting == 1)
    served = [Log.open(tmp_path / f"served{i}", create=True) for i in range(others)]
    for log in served:
        log.append(b"left to the pool")
    wait_until(lambda: all(log.durable.index == 1 for log in served))
    assert disk.waiting == 1
    disk.release()
    for log in (*busy, *served):
        log.close()


# -- failures ----------------------------------------------------------------------------------------------------------
def kinds_of_making(durability: str, tmp_path: Path) -> list[str]:
    disk = RecordingDisk()
    with opened(tmp_path / "trial", disk, durability=durability) as log:
        mark = len(disk)
        assert log._writer.prepare()
        return [kind for kind, _ in calls_since(disk, mark)]


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC], ids=lambda n: errno.errorcode[n])
@pytest.mark.parametrize("durability", ["fsync", "os"])
def test_any_file_operation_of_a_preallocation_may_fail(durability: str, number: int, tmp_path: Path) -> None:
    kinds = kinds_of_making(durability, tmp_path)
    assert set(kinds) >= {"unlink", "open", "write", "allocate"}
    for number_of_call, kind in enumerate(kinds):
        attempt = kinds[:number_of_call + 1].count(kind)
        disk = RecordingDisk()
        directory = tmp_path / f"{kind}-{attempt}"
        with opened(directory, disk, durability=durability) as log:
            log.append(b"before").wait()
            disk.fail(kind, attempt, number, partial=7)
            made = log._writer.prepare()
            # Without an old one to remove, or without space set aside, it is as good.
            assert made == (kind == "unlink" or (kind == "allocate" and number == errno.EIO))
            assert (directory / AHEAD).exists() == made
            roll(log)
            assert log.stats()["segments_made_ahead"] == made
            assert not log.stats()["poisoned"]
            count = log.last.index
        with opened(directory) as log:
            assert log.last.index == count


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC], ids=lambda n: errno.errorcode[n])
def test_a_roll_that_cannot_rename_the_preallocated_segment_creates_its_own(number: int, tmp_path: Path) -> None:
    disk = RecordingDisk()
    with opened(tmp_path, disk) as log:
        assert log._writer.prepare()
        disk.fail("rename", 1, number)
        log.append(b"first").wait()
        assert log.stats()["segments_made_ahead"] == 0
        assert not (tmp_path / AHEAD).exists()
        assert [bytes(e) for e in log.read()] == [b"first"]


def test_a_failed_directory_sync_after_the_rename_poisons_the_log(tmp_path: Path) -> None:
    disk = RecordingDisk()
    log = opened(tmp_path, disk)
    assert log._writer.prepare()
    disk.fail("sync_dir", 1, errno.EIO)
    with pytest.raises(LogPoisoned):
        log.append(b"first").wait()
    with pytest.raises(LogPoisoned):
        log.close()
    with opened(tmp_path) as log:
        assert log.last.index == 0


def test_a_full_disk_reclaims_the_space_of_the_preallocated_segment(tmp_path: Path) -> None:
    disk = RecordingDisk()
    with opened(tmp_path, disk) as log:
        make_ahead(log, "caller")
        disk.fail("write", 1, errno.ENOSPC)
        with pytest.raises(NoSpace):
            log.append(b"refused").wait()
        assert not (tmp_path / AHEAD).exists()
        log.append(b"goes on").wait()


# -- who ends it -------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("end", ["close", "del", "truncate", "poison"])
def test_a_closed_log_leaves_no_preallocated_segment(end: str, tmp_path: Path) -> None:
    disk = RecordingDisk()
    log = opened(tmp_path, disk)
    log.append_many([b"1", b"2", b"3"]).wait()
    assert log._writer.prepare()
    assert (tmp_path / AHEAD).exists()
    if end == "close":
        log.close()
    elif end == "del":
        del log
        gc.collect()
    elif end == "truncate":
        log.truncate_after(1)
        assert not is_ahead(log)
    else:
        disk.fail("sync", 1, errno.EIO)
        with pytest.raises(LogPoisoned):
            log.append(b"unknown").wait()
        assert not log._writer.prepare()
    assert not (tmp_path / AHEAD).exists()


@pytest.mark.parametrize("call", ["open", "write", "allocate", "sync"])
def test_close_waits_for_a_preallocation_in_progress(call: str, tmp_path: Path) -> None:
    disk = RecordingDisk()
    log = opened(tmp_path, disk)
    log.append(b"kept").wait()
    disk.hold(call)
    made: list[bool] = []
    maker = threading.Thread(target=lambda: made.append(log._writer.prepare()))
    maker.start()
    wait_until(lambda: disk.waiting == 1)
    closer = threading.Thread(target=log.close)
    closer.start()
    accepted: list[bytes] = []      # Appends succeed until the other thread has begun to close the log.
    # join() paces the appends, which would otherwise fill the log's queue before a late thread starts.
    wait_until(lambda: closer.join(0.01) or _refuses(log, accepted))
    assert closer.is_alive()
    disk.release()
    closer.join(DEADLINE_S)
    maker.join(DEADLINE_S)
    assert len(made) == 1           # who was faster does not matter
    assert not (tmp_path / AHEAD).exists()
    calls = calls_since(disk, 0)
    assert calls.count(("open", AHEAD)) == 1
    with opened(tmp_path) as again:
        assert [bytes(e) for e in again.read()] == [b"kept", *accepted]


def _refuses(log: Log, accepted: list[bytes]) -> bool:
    try:
        log.append(b"late")
    except LogClosed:
        return True
    accepted.append(b"late")
    return False


def test_open_removes_a_preallocated_segment_left_by_a_crash(tmp_path: Path) -> None:
    with opened(tmp_path) as log:
        log.append(b"kept").wait()
    (tmp_path / AHEAD).write_bytes(bytes(100_000))
    with opened(tmp_path) as log:
        assert not (tmp_path / AHEAD).exists()
        assert [bytes(e) for e in log.read()] == [b"kept"]


@pytest.mark.real_kernel
def test_a_forked_child_does_not_touch_the_preallocated_segment(tmp_path: Path) -> None:
    with opened(tmp_path) as log:
        log.append(b"before").wait()
        assert log._writer.prepare()
        child = os.fork()
        if child == 0:
            try:
                log._writer.prepare()
            except LogClosed:
                log.close()
                del log
                os._exit(0)
            os._exit(1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert (tmp_path / AHEAD).exists() and is_ahead(log)
        roll(log)
        assert log.stats()["segments_made_ahead"] == 1


# -- rest --------------------------------------------------------------------------------------------------------------
@pytest.fixture
def resting(tmp_path: Path) -> Iterator[Callable[[RecordingDisk], LogWriter]]:
    """Makes writers that count as idle at once."""
    from kudu_storage.wal.segment_header import OPAQUE_SCHEMA, SegmentHeader, schema_fields

    made: list[LogWriter] = []

    def make(disk: RecordingDisk) -> LogWriter:
        before, after = SegmentHeader(b"a" * 32, 1, schema_fields(OPAQUE_SCHEMA, 0)).parts()
        made.append(LogWriter(str(tmp_path), header_before=before, header_after=after, segment_bytes=SEGMENT_BYTES,
                              idle_s=0.0, disk=disk))
        return made[-1]

    yield make
    for writer in made:
        writer.close()


def held_bytes(path: Path) -> int:
    """What the log's segments take, also one that is being made."""
    total = 0
    for file in path.iterdir():
        if not file.name.startswith("index."):
            with contextlib.suppress(FileNotFoundError):        # it went meanwhile
                total += file.stat().st_size
    return total


def test_an_idle_log_holds_at_most_64_kib(resting: Callable[[RecordingDisk], LogWriter], tmp_path: Path) -> None:
    writer = resting(RecordingDisk())
    for _ in range(5):
        for _ in range(9):
            writer.append_many([os.urandom(16 * KIB)]).wait()       # more than half a segment: busy
        written = writer.state["bytes_written"] + 9 * 100
        writer.prepare()
        wait_until(lambda: not (tmp_path / AHEAD).exists())
        wait_until(lambda: held_bytes(tmp_path) <= written + 64 * KIB)      # noqa: B023
        writer.append_many([b"little"]).wait()
        wait_until(lambda: held_bytes(tmp_path) <= written + 64 * KIB)      # noqa: B023
    writer.close()
    assert verify(tmp_path).problems == ()


def test_an_idle_log_survives_a_failure_to_release_its_space(resting: Callable[[RecordingDisk], LogWriter],
                                                             tmp_path: Path) -> None:
    disk = RecordingDisk()
    disk.fail("truncate", 1, errno.EIO, onwards=True)
    writer = resting(disk)
    for _ in range(9):
        writer.append_many([os.urandom(16 * KIB)]).wait()
    wait_until(lambda: disk.attempts("truncate") > 0)
    writer.append_many([b"goes on"]).wait()
    assert not writer.state["poisoned"]
    disk.fail("truncate", 0, 0)


def test_a_roll_does_not_split_a_small_synced_group(tmp_path: Path) -> None:
    with Log.open(tmp_path, create=True, compression="none", segment_size="64KiB") as log:
        log.writer.write_by_hand()
        for _ in range(150):
            for _ in range(10):
                log.append(bytes(100))
            log.flush()
        assert log.writer.state["groups"] == 150
        assert [facts.bytes > 62 << 10 for facts in log.segments()] == [True, True, True, False]
