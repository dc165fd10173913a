"""Up to which time a replica's rows are complete, and the readers that wait for a later one. Opens nothing.

A time is safe when no operation at or below it can still be committed (R15), and clean once those that were are applied
here. Runs on one loop's thread.
"""
from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

# Safe times that wait for their operations. Beyond this the newest takes the place of the one before it.
_UNAPPLIED_MAX: Final = 64


class CleanTime:
    """`time`: all operations below it are applied; 0: not known yet."""

    __slots__ = ("_unapplied", "_waiting", "time")

    def __init__(self, time: int) -> None:
        self.time = time
        self._unapplied: deque[tuple[int, int]] = deque()       # (commit index, safe time)
        self._waiting: dict[asyncio.Future[bool], int] = {}

    def safe_behind(self, index: int, timestamp: int) -> None:
        """The time is clean once the operation `index` is applied."""
        if len(self._unapplied) == _UNAPPLIED_MAX:
            self._unapplied.pop()
        self._unapplied.append((index, timestamp))

    def applied(self, index: int, timestamp: int) -> None:
        """Operations up to `index` are applied, and none will follow at or below `timestamp`."""
        unapplied = self._unapplied
        while unapplied and unapplied[0][0] <= index:
            timestamp = max(timestamp, unapplied.popleft()[1])
        if timestamp >= self.time and timestamp:
            self.time = timestamp + 1
            for future, wanted in self._waiting.items():
                if wanted <= self.time:
                    _settle(future, True)

    async def reached(self, timestamp: int, timeout_s: float) -> bool:
        """Whether `time` has come so far before the timeout, and before end()."""
        if timestamp <= self.time:
            return True
        loop = asyncio.get_running_loop()
        future: asyncio.Future[bool] = loop.create_future()
        self._waiting[future] = timestamp
        timer = loop.call_later(timeout_s, _settle, future, False)
        try:
            return await future
        finally:
            timer.cancel()
            del self._waiting[future]

    def end(self) -> None:
        for future in self._waiting:
            _settle(future, False)


def _settle(future: asyncio.Future[bool], result: bool) -> None:
    if not future.done():
        future.set_result(result)
