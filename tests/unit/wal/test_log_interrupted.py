"""Ctrl-C at every line of a call that changes a log: afterwards the log can be used, or opened again, whole."""
import gc
import os
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any

import pytest
from support.effort import EFFORT
from support.interrupts import take_what_waits

import kudu_storage
from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import KuduStorageError
from kudu_storage.wal.anchors import Anchor

PACKAGE = os.path.dirname(kudu_storage.__file__)


def interrupted_at(line: int, call: Callable[[], Any]) -> BaseException | bool | None:
    """Calls, with a Ctrl-C at that line of the package: what came out of it; True: the call has fewer lines."""
    left = line

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal left
        if not frame.f_code.co_filename.startswith(PACKAGE):
            return None
        if event == "line":
            left -= 1
            if left == 0:
                sys.settrace(None)
                signal.raise_signal(signal.SIGINT)
        return trace

    # Unlike a signal, a trace function can raise between an `except` block and its clean-up. sys.exception() would then
    # stay set for all later tests, unless the call runs in a generator, which has an exception state of its own.
    def isolated() -> Iterator[object]:
        yield call()

    before = sys.gettrace()
    gc.disable()        # or the Ctrl-C may land in what another test left, where it is dropped
    try:
        sys.settrace(trace)
        list(isolated())
        take_what_waits()
    except BaseException as error:      # the traceback stays, as a notebook keeps it
        return error
    finally:
        sys.settrace(before)
        gc.enable()
    return True if left > 0 else None


def options(disk: RecordingDisk) -> dict[str, Any]:
    return {"segment_size": "16KiB", "compression": "none", "durability": "os", "disk": disk}


HELD: list[Anchor] = []


def hold(log: Log) -> Anchor:
    HELD.append(log.anchor(1, "me"))
    return HELD[-1]


CALLS: dict[str, Callable[[Log], Any]] = {
    "append": lambda log: log.append(b"new").wait(),
    "append_many": lambda log: log.append_many(b"%d" % i for i in range(3)).wait(),
    "truncate_after": lambda log: log.truncate_after(12),
    "truncate into an earlier segment": lambda log: log.truncate_after(3),
    "gc": lambda log: log.gc(),
    "close": lambda log: log.close(),
    "anchor": lambda log: hold(log).release(),
    "anchor moved": lambda log: (hold(log).move_to(2), HELD[-1].release()),
    "read": lambda log: [log.get(2), *log.read(), log.stats()],
}


@pytest.mark.parametrize("call", CALLS)
def test_a_log_is_intact_after_ctrl_c_at_any_line(call: str, tmp_path: Path) -> None:
    line, step = 1, 1
    while True:
        directory = tmp_path / str(line)
        disk = RecordingDisk()
        log = Log.open(directory, create=True, **options(disk))
        log.append_many([b"%0500d" % i for i in range(1, 11)]).wait()
        log.append_many([b"%0500d" % i for i in range(11, 41)]).wait()
        came = interrupted_at(line, lambda: CALLS[call](log))  # noqa: B023
        assert came is True or isinstance(came, KeyboardInterrupt), (line, came)
        if log._closed:
            assert call == "close"
        else:
            entries = [bytes(e) for e in log.read()]
            log.append(b"goes on").wait()
            assert [bytes(e) for e in log.read()] == [*entries, b"goes on"]
            log.anchor(log.last.index, "another").release()
            while HELD:
                HELD.pop().release()    # what came before it began to release; nobody has any other
            log.anchors.check()
            assert len(log.anchors) == 0, line
            log.close()
        with Log.open(directory, **options(disk)) as again:
            assert again.append(b"and again").wait().last.index == again.last.index
            assert len(list(again.read())) == again.last.index - again.first_index + 1
        if came is True:
            break
        line += step * max(1, round(1 / EFFORT))
        if line > 150:
            step = 7            # by then the same few lines come again, once an entry or a segment
    assert line > 1 or call.startswith("append")        # which has no lines: it is native


@pytest.mark.slow
def test_the_directory_is_unlocked_after_ctrl_c_at_any_line_of_open(tmp_path: Path) -> None:
    disk = RecordingDisk()
    with Log.open(tmp_path / "log", create=True, **options(disk)) as log:
        log.append_many([b"%0500d" % i for i in range(1, 41)]).wait()
    line = 1
    while True:
        kept: list[Log] = []
        came = interrupted_at(line, lambda: kept.append(Log.open(tmp_path / "log", **options(disk))))  # noqa: B023
        assert came is None or came is True or isinstance(came, KeyboardInterrupt), (line, came)
        for log in kept:
            log.close()
        Log.open(tmp_path / "log", **options(disk)).close()     # the exception of before is still here
        if came is True:
            break
        line += 1 if line < 100 else 5
    assert sys.exception() is None


@pytest.mark.slow
@pytest.mark.parametrize("outer", ["append_many", "truncate_after", "gc", "close", "anchor"])
@pytest.mark.parametrize("inner", ["append", "truncate_after", "gc", "close", "anchor", "read"])
def test_a_handler_or_finalizer_within_a_call_finishes_or_is_refused(outer: str, inner: str, tmp_path: Path) -> None:
    """In each line: a finalizer that the collector runs there, which calls the same log."""
    line = 1
    while True:
        disk = RecordingDisk()
        log = Log.open(tmp_path / str(line), create=True, **options(disk))
        log.append_many([b"%0500d" % i for i in range(1, 41)]).wait()
        left, reported = line, []

        def trace(frame: FrameType, event: str, _: Any) -> Any:
            nonlocal left
            if not frame.f_code.co_filename.startswith(PACKAGE):
                return None
            if event == "line":
                left -= 1
                if left == 0:
                    sys.settrace(None)
                    try:
                        CALLS[inner](log)  # noqa: B023
                    except KuduStorageError as error:
                        reported.append(error)  # noqa: B023
            return trace

        try:
            sys.settrace(trace)
            CALLS[outer](log)
        except KuduStorageError as error:
            reported.append(error)
        finally:
            sys.settrace(None)
        log.close()
        with Log.open(tmp_path / str(line), **options(disk)) as again:
            again.append(b"goes on").wait()
            assert len(list(again.read())) == again.last.index - again.first_index + 1
        if left > 0:
            break
        line += 1 if line < 25 else 13
    gc.collect()
