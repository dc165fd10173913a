"""The clock by which ranges and rows expire. No step of a wall clock can advance it (docs/decisions/0030)."""
import time
from typing import Final, NamedTuple, Self

from kudu_storage.common.linux import CLOCK_BOOTTIME

STORE_INTERVAL_S: Final = 300.0     # A restart sets a clock back by up to this much.


def elapsed_s() -> float:
    """Read a clock that cannot be set, and that runs from the machine's start, also while it is suspended."""
    return time.clock_gettime(CLOCK_BOOTTIME)


class RetentionClock(NamedTuple):
    """The time at which the clock was set, in seconds since 1970, and its offset from `elapsed_s()`."""

    start_s: float
    offset_s: float

    @classmethod
    def showing(cls, start_s: float, now_s: float) -> Self:
        return cls(start_s, now_s - elapsed_s())

    def now_s(self) -> float:
        return elapsed_s() + self.offset_s
