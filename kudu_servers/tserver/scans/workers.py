"""The threads that read rows for scans. They start on demand. All methods must be called on the event loop.

The standard library's executor costs twice as much for each job, and cannot tell when its threads are done with one
tablet: a cancelled future says nothing about its thread.
"""
from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, TypeVar

from kudu_servers.tserver.scans.refusals import READ_ERRORS
from kudu_storage.process.tracebacks import drop_tracebacks

_Result = TypeVar("_Result")


class Workers:
    """A thread pool. Its queue holds at most one job for each scanner, and one more for each that has ended."""

    def __init__(self, thread_count_max: int) -> None:
        self._loop = asyncio.get_running_loop()
        self._thread_count_max = thread_count_max
        self._threads: list[threading.Thread] = []
        self._jobs: SimpleQueue[tuple[Callable[[], Any], asyncio.Future[Any]] | None] = SimpleQueue()
        self._unfinished: dict[asyncio.Future[Any], str] = {}       # the tablet of each job
        self._one_finished = asyncio.Event()

    def run(self, tablet_id: str, work: Callable[[], _Result]) -> asyncio.Future[_Result]:
        """Queue work for a tablet. It is skipped if its future is cancelled before it starts."""
        if len(self._threads) < min(len(self._unfinished) + 1, self._thread_count_max):
            thread = threading.Thread(target=self._serve, name="kudu-storage scan", daemon=True)
            try:
                thread.start()
            except RuntimeError:    # The process is at its limit on threads, so the pool makes do with those it has.
                if not self._threads:
                    raise
            else:
                self._threads.append(thread)
        future: asyncio.Future[_Result] = self._loop.create_future()
        self._unfinished[future] = tablet_id
        self._jobs.put((work, future))
        return future

    async def until_done_with(self, tablet_id: str) -> None:
        """Wait for the jobs that the tablet has now. Scans that outlive their tablet keep adding others."""
        jobs = {future for future, owner in self._unfinished.items() if owner == tablet_id}
        while not jobs.isdisjoint(self._unfinished):
            self._one_finished.clear()
            await self._one_finished.wait()

    async def close(self) -> None:
        """Wait for the queued work, and stop the threads."""
        while self._unfinished:
            await self.until_done_with(next(iter(self._unfinished.values())))
        for _ in self._threads:
            self._jobs.put(None)
        while self._threads:
            self._threads.pop().join()

    def _serve(self) -> None:
        while self._serve_one():
            pass

    def _serve_one(self) -> bool:
        job = self._jobs.get()
        if job is None:
            return False
        work, future = job
        result, error = None, None
        try:
            result = None if future.cancelled() else work()
        except Exception as raised:
            error = raised
            if isinstance(error, READ_ERRORS):
                drop_tracebacks(error)
        del job, work       # release their references to a tablet before the loop learns that the work is done
        with contextlib.suppress(RuntimeError):     # the loop was closed meanwhile
            self._loop.call_soon_threadsafe(self._finish, future, result, error)
        return True

    def _finish(self, future: asyncio.Future[Any], result: object, error: Exception | None) -> None:
        del self._unfinished[future]
        self._one_finished.set()
        if future.cancelled():
            return
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)
