"""Slows a backup down while its source is being written, so that the writers keep the CPU and the disk.

The writers may be in other processes, so they are recognized by their log's files. An idle source is copied at full
speed.
"""
import contextlib
import os
import time
from collections.abc import Callable, Sequence
from typing import Final

from kudu_storage.wal.reader import list_segments

_REST_PER_WORK: Final = 3.0     # The backup works for a quarter of the time.
_WORK_S: Final = 0.005          # between two rests
_REST_S_MAX: Final = 0.25
_LOOK_EVERY_S: Final = 0.05
_LOOK_SHARE_MAX: Final = 0.02   # of the time, because a server may have thousands of logs
_QUIET_S: Final = 0.5           # after which the writers count as gone


class Throttle:
    """Watches some log directories. `is_busy` says whether one was written lately. One thread uses it."""

    def __init__(self, log_directories: Sequence[str], clock: Callable[[], float] = time.monotonic,
                 sleep: Callable[[float], object] = time.sleep) -> None:
        self._directories, self._clock, self._sleep = log_directories, clock, sleep
        self._rest_per_work = _REST_PER_WORK
        self._state = self._look()
        self._working_since_s = clock()
        self._look_at_s = self._working_since_s + _WORK_S
        self._busy_until_s = 0.0
        self.is_busy = False

    def hurry(self) -> None:
        """Rest half as long from now on, because the writers replace files faster than they are copied."""
        self._rest_per_work /= 2

    def step(self) -> None:
        """Call this after each small piece of work. It may sleep."""
        now_s = self._clock()
        if now_s >= self._look_at_s:
            state, self._state = self._state, self._look()
            if state != self._state:
                self._busy_until_s = now_s + _QUIET_S
            self._look_at_s = now_s + max(_LOOK_EVERY_S, (self._clock() - now_s) / _LOOK_SHARE_MAX)
            self.is_busy = now_s < self._busy_until_s
        worked_s = now_s - self._working_since_s
        if worked_s >= _WORK_S:
            if self.is_busy:
                self._sleep(min(worked_s * self._rest_per_work, _REST_S_MAX))
            self._working_since_s = self._clock()

    def _look(self) -> list[tuple[str, int]]:
        """Return the modification times of the last two segments of each log. The last may be preallocated."""
        state = []
        for directory in self._directories:
            with contextlib.suppress(OSError):
                state += [(file.path, os.stat(file.path).st_mtime_ns) for file in list_segments(directory)[-2:]]
        return state
