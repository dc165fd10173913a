"""Deadlines of operations, and the backoff between their attempts. Pure except for the random backoff.

- No attempt, lookup or backoff lasts beyond the operation's deadline.
- The backoff doubles from PAUSE_S_MIN to PAUSE_S_MAX, with a jitter of up to half, so that clients that failed together
  do not retry together.
"""
import asyncio
import random
from collections.abc import Callable
from typing import Final

from kudu_storage.common.backoff import backoff_s
from kudu_storage.errors import KuduTimedOut

PAUSE_S_MIN: Final = 0.01
PAUSE_S_MAX: Final = 1.0


class Deadline:
    """The deadline of one operation, by the clock of the running event loop. By default the operation begins now.

    Once `is_given_up()`, it is over too, except for the RPCs that are in flight.
    """

    __slots__ = ("_loop", "_pauses", "at", "began_at", "is_given_up", "last_trouble", "timeout_s")

    def __init__(self, timeout_s: float, began_at: float | None = None,
                 is_given_up: Callable[[], bool] | None = None) -> None:
        self.is_given_up = is_given_up or _never
        self._loop = asyncio.get_running_loop()
        self._pauses = 0
        self.timeout_s = timeout_s
        self.began_at = self._loop.time() if began_at is None else began_at
        self.at = self.began_at + timeout_s
        # Why the last attempt did not do: what a caller reads whose time is over.
        self.last_trouble: object = None

    @property
    def left_s(self) -> float:
        """The remaining time. It is always positive, so an RPC that starts too late times out by itself."""
        return max(self.at - self._loop.time(), 0.001)

    @property
    def is_over(self) -> bool:
        return self._loop.time() >= self.at or self.is_given_up()

    def expired(self, what: str) -> KuduTimedOut:
        """Return the timeout error, which includes the last attempt's error."""
        trouble = f": {self.last_trouble}" if self.last_trouble is not None else ""
        return KuduTimedOut(f"Timed out: {what} took longer than {self.timeout_s:g} s{trouble}",
                            status="Timed out", code=14)

    async def pause(self, trouble: object, what: str, *, at_most_s: float = PAUSE_S_MAX) -> None:
        """Back off before the next attempt. Raises KuduTimedOut if that would pass the deadline."""
        self.last_trouble = trouble
        wait_s = backoff_s(PAUSE_S_MIN, self._pauses, at_most_s) * random.uniform(0.5, 1.0)
        self._pauses += 1
        if self._loop.time() + wait_s >= self.at or self.is_given_up():
            raise self.expired(what)
        await asyncio.sleep(wait_s)

    def note(self, trouble: object, what: str) -> None:
        """Record a failed attempt that is retried without backoff. Raises KuduTimedOut if the deadline has passed."""
        self.last_trouble = trouble
        if self.is_over:
            raise self.expired(what)


def _never() -> bool:
    return False
