"""The log's support for asyncio. It imports log_waiters.py, and so asyncio, only when the first token is awaited."""
import _thread
import functools
import weakref
from collections.abc import Awaitable, Callable
from typing import Any

from kudu_storage._native.wal import Append, LogWriter
from kudu_storage.common.process.event_loop import running_loop
lazy from kudu_storage.wal import log_waiters
lazy from kudu_storage.wal.blocking_waits import WriterHolder
lazy from kudu_storage.wal.log_waiters import LoopWaiters, append_in_line


@functools.cache
def line_appender() -> Callable[[WriterHolder, list[Any], float | None], Awaitable[Append]]:
    """Return `log_waiters.append_in_line()`. An import statement in each call would cost as much as the append."""
    return append_in_line


async def within[T](timeout_s: float | None, start: Callable[[], Awaitable[T]], what: str) -> T:
    """Await what `start` returns, or raise a WaitTimeout that names what it has waited for."""
    running_loop()
    return await log_waiters.within(timeout_s, start(), what)


async def sleep(seconds: float) -> None:
    await log_waiters.sleep(seconds)


class Awaiting:
    """The lazily created waiters of one log, which serve its current writer."""

    def __init__(self, writer: LogWriter) -> None:
        self._mutex = _thread.RLock()           # guards making the waiters, and which writer they serve
        self._waiters: LoopWaiters | None = None
        self.serve(writer)

    def serve(self, writer: LogWriter) -> None:
        """Switch to the log's new writer."""
        self._writer = writer
        writer.waiter_factory = _factory(weakref.ref(self))
        with self._mutex:
            if self._waiters is not None:
                self._waiters.attach(writer)

    def make(self, waited_on: LogWriter) -> None:
        """Create the waiters for a writer whose token is awaited. Threads with different loops may call it
        concurrently.
        """
        with self._mutex:
            if self._waiters is None:
                self._waiters = LoopWaiters(self._writer)
            if waited_on is self._writer:
                self._waiters.attach(waited_on)
            else:
                waited_on.set_async(-1, self._waiters)      # a writer that a truncation has closed

    def close(self) -> None:
        """Close the waiters, after the writer was closed."""
        if self._waiters is not None:
            self._waiters.close()


def _factory(awaiting: weakref.ref[Awaiting]) -> Callable[[LogWriter], None]:
    """Return the callback with which a writer creates its waiters. The reference is weak to avoid a cycle."""
    def make_waiters(waited_on: LogWriter) -> None:
        found = awaiting()
        if found is not None:
            found.make(waited_on)
            return
        LoopWaiters(waited_on)          # the log is gone: its writer is closed, and no token waits

    return make_waiters
