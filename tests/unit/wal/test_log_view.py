"""A log opened with read_only=True: a fixed view of files that another one may write, collect and cut."""
import asyncio
import os
import shutil
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.files.descriptors import open_files

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import (
    Collected,
    CorruptionError,
    InvalidArgument,
    LogClosed,
    NotFound,
    NotYetWritten,
    ReadOnly,
)


@pytest.fixture
def log(tmp_path: Path) -> Iterator[Log]:
    """Thirty entries in two segments."""
    with Log.open(tmp_path / "log", create=True, segment_size="16KiB", compression="none", durability="os",
                  disk=RecordingDisk()) as opened:
        for i in range(1, 31):
            opened.append(b"%0600d" % i).wait()
        assert len(opened.segments()) == 2
        yield opened


def numbers(entries: Any) -> list[int]:
    return [int(bytes(entry)) for entry in entries]


def files_of(directory: str) -> dict[str, tuple[int, int]]:
    return {entry.name: (entry.stat().st_size, entry.stat().st_mtime_ns) for entry in os.scandir(directory)}


def test_a_read_only_log_is_a_snapshot_until_it_is_refreshed(log: Log) -> None:
    with Log.open(log.path, read_only=True) as view:
        began = view.payloads()
        assert int(next(began)) == 1
        log.append_many([b"31", b"32"]).wait()
        assert numbers(view.read()) == list(range(1, 31)) and view.last.index == 30
        assert numbers(view.read(29)) == [29, 30] and numbers(view.payloads(1, max_bytes=1)) == [1]
        with pytest.raises(NotYetWritten, match="refresh"):
            view.get(31)
        view.refresh()
        assert numbers(view.read(30)) == [30, 31, 32] and numbers([view.get(31)]) == [31]
        assert numbers(began) == list(range(2, 31))
        assert (view.first_index, len(view.segments()), view.stats()["last"]) == (1, 2, "1.32")
    with pytest.raises(LogClosed):
        view.read()


def test_a_read_only_log_reports_entries_collected_or_truncated_meanwhile(log: Log) -> None:
    view = Log.open(log.path, read_only=True)
    began = view.read()
    assert numbers([next(began)]) == [1]
    log.gc()
    with pytest.raises(Collected):
        list(view.read())
    assert numbers(view.read(28)) == [28, 29, 30]
    view.refresh()
    assert view.first_index > 1
    log.truncate_after(29)
    log.append(b"%0600d" % 300).wait()
    for call in (lambda: list(view.read(28)), lambda: view.get(30), lambda: view.get(28)):
        with pytest.raises(NotYetWritten, match="truncated"):
            call()
    view.refresh()
    assert numbers(view.read(28)) == [28, 29, 300]


def test_entries_rolled_back_in_place_are_not_mistaken_for_their_successors(log: Log) -> None:
    """As a writer does whose disk was full in the middle of a group."""
    view = Log.open(log.path, read_only=True)
    path = Path(log.path) / "wal-000000002"
    data = path.read_bytes()
    at = data.rindex(b"%030d" % 30)
    path.write_bytes(data[:at] + b"%030d" % 31 + data[at + 30:])
    with pytest.raises(NotYetWritten):
        view.get(30)


def test_a_read_only_log_writes_and_locks_nothing(log: Log, tmp_path: Path) -> None:
    before = files_of(log.path)
    views = [Log.open(log.path, read_only=True) for _ in range(2)]
    assert numbers(views[1].read()) == list(range(1, 31))
    assert files_of(log.path) == before
    log.close()
    os.unlink(tmp_path / "log" / ".kudu-storage.lock")
    before = files_of(log.path)
    assert numbers(Log.open(log.path, read_only=True).read()) == list(range(1, 31))
    assert files_of(log.path) == before


@pytest.mark.real_kernel
@pytest.mark.as_root
def test_a_read_only_log_needs_no_write_permission(log: Log) -> None:
    with tempfile.TemporaryDirectory() as place:        # other users come to it, but not to tmp_path
        shutil.copytree(log.path, place + "/log")
        os.chmod(place, 0o555)
        os.chmod(place + "/log", 0o555)
        child = os.fork()
        if child == 0:
            code = 1
            try:
                os.setuid(65534)
                code = 0 if len(list(Log.open(place + "/log", read_only=True).payloads())) == 30 else 2
            finally:
                os._exit(code)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


def test_a_read_only_log_refuses_all_changes(log: Log) -> None:
    view = Log.open(log.path, read_only=True)
    calls: list[Any] = [
        lambda: view.append(b"x"), lambda: view.append_many([b"x"]), lambda: view.append_replicate(b"x"),
        lambda: view.append_commit(b"x"), lambda: view.append_entries(b"x"), lambda: view.truncate_after(1), view.gc,
        view.gc_plan, view.flush, view.sync, view.tail, lambda: view.anchor(1, "me"), lambda: setattr(view, "term", 5),
        lambda: view.writer]
    for call in calls:
        with pytest.raises(ReadOnly):
            call()
    assert "read only" in repr(view)
    view.close()
    with pytest.raises(LogClosed):
        view.append(b"x")


def test_a_read_only_open_creates_no_log(tmp_path: Path) -> None:
    with pytest.raises(NotFound, match="does not exist"):
        Log.open(tmp_path / "none", read_only=True)
    with pytest.raises(NotFound, match="is empty"):
        Log.open(tmp_path, read_only=True)
    with pytest.raises(InvalidArgument):
        Log.open(tmp_path, read_only=True, create=True)
    assert os.listdir(tmp_path) == []
    Log.open(tmp_path / "empty", create=True).close()
    view = Log.open(tmp_path / "empty", read_only=True)
    assert list(view.read()) == [] and view.last.index == 0 and view.first_index == 1


def test_a_crashed_log_is_read_as_recovery_would_leave_it(log: Log, tmp_path: Path) -> None:
    log.close()
    path = tmp_path / "log" / "wal-000000002"
    data = path.read_bytes()
    at = data.index(b"%0600d" % 30)
    path.write_bytes(data[:at + 100])
    assert numbers(Log.open(log.path, read_only=True).read())[-1] == 29
    assert path.read_bytes() == data[:at + 100]
    path.write_bytes(data[:at - 700] + b"x" + data[at - 699:])
    with pytest.raises(CorruptionError, match="checksum"):
        list(Log.open(log.path, read_only=True).read())


@pytest.mark.real_time
def test_views_of_a_busy_log_hold_the_same_entries_each_time(log: Log) -> None:
    stop = threading.Event()

    def write() -> None:
        count = 30
        while not stop.is_set():
            log.append_many([b"%0600d" % (count + i) for i in range(1, 6)]).wait()
            count += 5
            if count % 100 == 0:
                log.gc()

    writer = threading.Thread(target=write)
    writer.start()
    try:
        view = Log.open(log.path, read_only=True)
        for _ in range(30):
            try:
                found = numbers(view.read())
                assert found == list(range(view.first_index, view.last.index + 1))
            except Collected:
                pass
            view.refresh()
    finally:
        stop.set()
        writer.join()


def test_a_read_only_open_does_not_block_the_event_loop(log: Log) -> None:
    async def main() -> None:
        async with await Log.aopen(log.path, read_only=True) as view:
            assert numbers(view.read(30)) == [30]

    asyncio.run(main())


def test_a_closed_view_holds_files_only_for_its_unfinished_iterators(log: Log) -> None:
    before = open_files(log.path)
    with Log.open(log.path, read_only=True) as view:
        assert numbers([view.get(1), view.get(30)]) == [1, 30]
        entries = view.read()
    assert open_files(log.path) != before
    assert numbers(entries) == list(range(1, 31))
    assert open_files(log.path) == before
    assert (view.first_index, view.last.index, view.stats()["segments"]) == (1, 30, 2)
