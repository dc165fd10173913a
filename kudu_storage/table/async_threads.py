"""The threads of one table for asyncio in one process. They are its own, so no call waits for a program's jobs.

- Reads never queue behind writes, which may wait for a transaction for any time.
- A write that was given up begins no further batch, and has ended before any later write of any event loop begins. One
  that is reading a stream's source counts as ended, because that may never return.
- A call that was given up stops waiting for the owner or for a transaction, so it does not delay the program's exit.
"""
import asyncio
import threading
import time
from collections.abc import Callable
from concurrent import futures  # Its ThreadPoolExecutor cannot be imported after the main thread has ended.
from typing import Any, Final

from kudu_storage.common import time_limits
from kudu_storage.common.background.blocking import in_thread_anyway, withdrawable
from kudu_storage.errors import WaitTimeout

# Threads start on demand. Each event loop has one write at a time, besides those that were given up.
_WRITERS_MAX: Final = 1024


class Threads:
    """Any event loop may use it."""

    def __init__(self) -> None:
        self._readers = futures.ThreadPoolExecutor(thread_name_prefix="kudu-storage read")
        self.writers = futures.ThreadPoolExecutor(_WRITERS_MAX, "kudu-storage write")
        # For each write that has begun, the event of its end, whether it is given up, and whether it reads a source.
        self._writes: dict[threading.Event, tuple[Callable[[], bool], Callable[[], bool]]] = {}

    def read[T](self, function: Callable[..., T], *arguments: Any) -> asyncio.Future[T]:
        return withdrawable(function, *arguments, executor=self._readers)

    async def write[T](self, function: Callable[[], T], timeout_s: float | None,
                       is_given_up: Callable[[], bool] = lambda: False, executor: futures.Executor | None = None,
                       is_reading: Callable[[], bool] = lambda: False) -> T:
        """A cancellation gives the write up too."""
        def is_unwanted() -> bool:
            return is_cancelled or is_given_up()

        def run() -> T:
            try:
                for ended, reads in earlier:
                    _wait_for(ended, reads, timeout_s)
                return function()
            finally:
                has_ended.set()
                self._writes.pop(has_ended, None)

        is_cancelled, has_ended = False, threading.Event()
        earlier = [(ended, reads) for ended, (is_abandoned, reads) in self._writes.copy().items() if is_abandoned()]
        self._writes[has_ended] = is_unwanted, is_reading
        try:
            running = withdrawable(run, executor=executor or self.writers, is_given_up=is_unwanted,
                                   start=in_thread_anyway)
        except BaseException:
            self._writes.pop(has_ended, None)
            raise
        try:
            return await running
        except asyncio.CancelledError:
            is_cancelled = True
            raise


def _wait_for(ended: threading.Event, is_reading: Callable[[], bool], timeout_s: float | None) -> None:
    began = time.monotonic()
    while not is_reading() and not ended.wait(time_limits.GIVE_UP_POLL_S):
        time_limits.require_wanted()
        if timeout_s is not None and time.monotonic() - began >= timeout_s:
            raise WaitTimeout("an earlier write that was cancelled has not ended", intact="nothing was written")
    time_limits.require_wanted()
