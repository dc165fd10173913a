"""The threads that read rows for scans. They start on demand. All methods must be called on the event loop.

A cancelled future says nothing about its thread, so the jobs of each tablet are tracked until they have ended.
"""
import asyncio
import functools
from collections.abc import Callable
from typing import Any

from kudu_servers.tserver.scans.refusals import READ_ERRORS
from kudu_storage.common.background.loop_pool import LoopPool
from kudu_storage.common.process.tracebacks import drop_tracebacks


class Workers:
    """A thread pool. Its queue holds at most one job for each scanner, and one more for each that has ended."""

    def __init__(self, thread_count_max: int) -> None:
        self._loop = asyncio.get_running_loop()
        self._pool = LoopPool(self._loop, "scan", thread_count_max)
        self._unfinished: dict[asyncio.Future[Any], str] = {}       # the tablet of each job
        self._one_finished = asyncio.Event()

    def run[Result](self, tablet_id: str, work: Callable[[], Result]) -> asyncio.Future[Result]:
        """Queue work for a tablet. It is skipped if its future is cancelled before it starts."""
        future: asyncio.Future[Result] = self._loop.create_future()
        self._unfinished[future] = tablet_id
        self._pool.submit(functools.partial(_unless_cancelled, work, future), functools.partial(self._finish, future))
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
        self._pool.close()

    def _finish(self, future: asyncio.Future[Any], result: object) -> None:
        del self._unfinished[future]
        self._one_finished.set()
        if future.cancelled():
            return
        if isinstance(result, BaseException):
            future.set_exception(result)
        else:
            future.set_result(result)


def _unless_cancelled(work: Callable[[], object], future: asyncio.Future[Any]) -> object:
    try:
        return None if future.cancelled() else work()
    except READ_ERRORS as error:
        drop_tracebacks(error)
        return error
