"""MVCC clean time, below which all operations are applied, and the scans that wait for it to advance. Opens nothing.

A timestamp is safe when no operation at or below it can still be committed (R15), and clean once the committed ones
are applied locally. Runs on one loop's thread.
"""
import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from kudu_servers.tablet_replica._native import CleanTimeBase


class CleanTime(CleanTimeBase):
    """All operations below `time` are applied. It is 0 until it is known, and the tablet's machine advances it."""

    __slots__ = ()

    def _wake(self) -> None:
        for future, is_due in self._waiting.items():
            if is_due():
                _settle(future, True)

    @contextmanager
    def watching(self, is_due: Callable[[], bool], future: asyncio.Future[bool]) -> Iterator[None]:
        """Within the block, set `future` to True if `is_due()` after `time` has advanced, and to False at end()."""
        self._waiting[future] = is_due
        try:
            yield
        finally:
            del self._waiting[future]

    async def reached(self, timestamp: int, timeout_s: float) -> bool:
        """Wait until `time` reaches `timestamp`. Returns False after the timeout or end()."""
        if timestamp <= self.time:
            return True
        loop = asyncio.get_running_loop()
        future: asyncio.Future[bool] = loop.create_future()
        timer = loop.call_later(timeout_s, _settle, future, False)
        try:
            with self.watching(lambda: timestamp <= self.time, future):
                return await future
        finally:
            timer.cancel()

    def end(self) -> None:
        for future in self._waiting:
            _settle(future, False)


def _settle(future: asyncio.Future[bool], result: bool) -> None:
    if not future.done():
        future.set_result(result)
