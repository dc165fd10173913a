"""A histogram of durations that is cheap enough for the write path. Pure; one thread adds to it."""
from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from typing import Final

# Upper bounds, from 16 us to 17 s, each twice the one before. A log counts in the same (_native/wal/state.pxd).
BOUNDS_S: Final = tuple((16 << doubling) / 1e6 for doubling in range(21))
_NONE: Final = (0,) * (len(BOUNDS_S) + 1)


class Durations:
    """counts: one for each bound, then one for all that took longer."""

    __slots__ = ("counts", "total_s")

    def __init__(self, counts: Iterable[int] = _NONE, total_s: float = 0.0) -> None:
        self.counts, self.total_s = list(counts), total_s

    def add(self, seconds: float) -> None:
        self.counts[bisect_left(BOUNDS_S, seconds)] += 1
        self.total_s += seconds

    def add_growth(self, before: Durations, now: Durations) -> None:
        """What another one has counted between two of its copies."""
        self.counts = [own + new - old for own, old, new in zip(self.counts, before.counts, now.counts, strict=True)]
        self.total_s += now.total_s - before.total_s

    def copy(self) -> Durations:
        return Durations(self.counts, self.total_s)

    @property
    def count(self) -> int:
        return sum(self.counts)

    def bound_s(self, share: float) -> float | None:
        """The least bound that this share of them kept. None: there are none, or no bound is so high."""
        left = share * self.count
        for bound, count in zip(BOUNDS_S, self.counts, strict=False):
            left -= count
            if count and left <= 0:
                return bound
        return None
