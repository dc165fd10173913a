"""The waits of threads and greenlets for entries, and for room in the queue. Those of tasks are in log_waiters.py."""
import contextlib
import math
import time
from collections.abc import Callable
from typing import Final, Protocol

from kudu_storage._native.base import may_yield
from kudu_storage._native.wal import Append, LogWriter
from kudu_storage.common.process.event_waiter import EventWaiter
from kudu_storage.errors import LogBackpressure, RequestWithdrawn, WaitTimeout

# A wait for room looks again after this time, because entries that fail for lack of space never get written.
ROOM_POLL_S: Final = 0.05
_POLL_S: Final = 0.01


class WriterHolder(Protocol):
    """A log's backend. A truncation may replace its writer during a wait."""

    writer: LogWriter


def with_room(log: WriterHolder, append: Callable[[LogWriter], Append], timeout_s: float | None = None) -> Append:
    until = math.inf if timeout_s is None else time.monotonic() + timeout_s
    while True:
        writer = log.writer
        with contextlib.suppress(LogBackpressure):
            return append(writer)
        writer.hurry()
        if (left_s := until - time.monotonic()) <= 0:
            raise no_room(writer, timeout_s)
        with contextlib.suppress(WaitTimeout):
            wait_written(writer, writer.written_index + 1, min(left_s, ROOM_POLL_S))


def no_room(writer: LogWriter, timeout_s: float | None) -> RequestWithdrawn:
    return RequestWithdrawn(f"the log's append queue is still full after {timeout_s:g} s", path=writer.path,
                            intact="nothing was appended")


def wait_written(writer: LogWriter, index: int, timeout_s: float) -> None:
    """Like LogWriter.wait_written(), but other greenlets run meanwhile if gevent or eventlet has patched threads."""
    if not may_yield():
        writer.wait_written(index, timeout_s)
        return
    try:
        waiter = EventWaiter()
    except OSError:     # Descriptors are scarce.
        until = time.monotonic() + timeout_s
        while writer.written_index < index and (left_s := until - time.monotonic()) > 0:
            time.sleep(min(left_s, _POLL_S))
    else:
        with waiter:
            try:
                if not writer.notify_written(waiter.fd, index):
                    waiter.wait(timeout_s)
            finally:
                writer.forget(waiter.fd)
    writer.wait_written(index, 0)
