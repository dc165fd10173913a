"""The threads of one AsyncTablet in one process. It has its own, so that its calls never wait for a program's jobs.

A1  Reads never queue behind writes, which may wait for a transaction for any time.
A2  A write whose caller was cancelled begins no further batch, and has ended before any later write begins.
"""
from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent import futures  # Its ThreadPoolExecutor cannot be imported after the main thread has ended.
from typing import Any, Final, TypeVar

from kudu_storage.background.blocking import in_thread
from kudu_storage.background.tasks import shielded
from kudu_storage.errors import WaitTimeout

_T = TypeVar("_T")
# Threads start on demand. Each frame that is being written has one, and so have all single rows of an event loop.
_WRITERS_MAX: Final = 1024


class Threads:
    """Any event loop may use it."""

    def __init__(self) -> None:
        self._readers = futures.ThreadPoolExecutor(thread_name_prefix="kudu-storage read")
        self.writers = futures.ThreadPoolExecutor(_WRITERS_MAX, "kudu-storage write")
        self._abandoned: set[threading.Event] = set()       # Each is set at the end of a cancelled write.

    def read(self, function: Callable[..., _T], *arguments: Any) -> asyncio.Future[_T]:
        return in_thread(function, *arguments, executor=self._readers)

    async def write(self, function: Callable[[Callable[[], bool]], _T], timeout_s: float | None) -> _T:
        """Call the function with one that tells whether the caller was cancelled."""
        self._abandoned.difference_update([ended for ended in self._abandoned.copy() if ended.is_set()])
        earlier, cancelled, has_ended = self._abandoned.copy(), threading.Event(), threading.Event()

        def run() -> _T:
            try:
                if not all(ended.wait(timeout_s) for ended in earlier):
                    raise WaitTimeout("an earlier write that was cancelled has not ended", intact="nothing was written")
                return function(cancelled.is_set)
            finally:
                has_ended.set()

        running = in_thread(run, executor=self.writers)
        try:
            return await shielded(running)
        except asyncio.CancelledError:
            cancelled.set()
            self._abandoned.add(has_ended)
            running.add_done_callback(lambda done: done.cancelled() or done.exception())    # No caller gets its error.
            raise
