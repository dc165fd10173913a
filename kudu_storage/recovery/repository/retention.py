"""Decides how many of a service's newest backups a policy keeps. Pure."""
import itertools
import statistics
from collections.abc import Sequence
from typing import NamedTuple


class Retention(NamedTuple):
    """Keep `backup_count` backups, and all that a restore needs within `within_s` before the newest one."""

    backup_count: int = 1
    within_s: float = 0

    def kept_count(self, times_s: Sequence[float]) -> int | None:
        """Return how many of these backups, the newest first, fulfil the policy, or None if all together do not.

        The present time plays no part, so a service that has stopped keeps its backups. The span is a sum of intervals.
        One that is longer than the whole span does not count unless that is usual, because a wrong clock looks the
        same, and would otherwise expire all earlier backups at once.
        """
        intervals = [newer - older for newer, older in itertools.pairwise(times_s)]
        is_sparse = bool(intervals) and statistics.median_low(map(abs, intervals)) > self.within_s
        counted = (interval if is_sparse or abs(interval) <= self.within_s else 0 for interval in intervals)
        spans = list(itertools.accumulate(counted, initial=0.0))
        # A date that was too early must not hide the older backups that are still within the span.
        count = max([self.backup_count, *(place + 2 for place, span in enumerate(spans)
                                          if self.within_s and span < self.within_s)])
        return count if count <= len(times_s) else None
