"""The fields of Kudu's histograms, estimated from buckets whose bounds double. Pure.

The count, the sum and the mean are exact. Every other field is a value from the right bucket, so it is off by less than
a factor of two, unless it is below 16 microseconds or above 17 seconds.
"""
from bisect import bisect_left
from itertools import accumulate
from math import ceil
from typing import Final

from kudu_storage._native.base import BOUNDS_S, Durations

# The JSON field of each quantile.
QUANTILES: Final = {"min": 0, "percentile_75": 0.75, "percentile_95": 0.95, "percentile_99": 0.99,
                    "percentile_99_9": 0.999, "percentile_99_99": 0.9999, "max": 1}
PER_SECOND: Final = {"microseconds": 1e6, "milliseconds": 1e3, "seconds": 1.0}
_RANGES_S: Final = tuple(zip((0.0, *BOUNDS_S), BOUNDS_S, strict=False))
_NO_QUANTILES: Final = dict.fromkeys(QUANTILES, 0.0)


def estimates_s(durations: Durations) -> list[tuple[float, int]]:
    """Return a duration and the count for each bucket that is not empty, in ascending order.

    All durations are at the same position within their buckets, which is chosen so that they add up to the known sum.
    So a single duration is reported exactly, and the mean is between the lowest and the highest.
    """
    *counts, overflow_count = durations.counts
    used = [(low, high, count) for (low, high), count in zip(_RANGES_S, counts, strict=True) if count]
    least_s = sum(low * count for low, _, count in used)
    room_s = sum((high - low) * count for low, high, count in used)
    position = 0.5 if overflow_count or not used else min(max((durations.total_s - least_s) / room_s, 0), 1)
    found = [(low + position * (high - low), count) for low, high, count in used]
    if overflow_count:
        rest_s = durations.total_s - least_s - position * room_s
        found.append((max(rest_s / overflow_count, BOUNDS_S[-1]), overflow_count))
    return found


def quantiles_s(durations: Durations) -> dict[str, float]:
    """Return the quantiles by field. As in Kudu, those of an empty histogram are 0."""
    if not durations.total_s:
        return _NO_QUANTILES
    found = estimates_s(durations)
    ranks = list(accumulate(count for _, count in found))
    if not ranks:       # copied while its first duration was being added
        return _NO_QUANTILES
    return {field: found[bisect_left(ranks, ceil(share * ranks[-1]))][0] for field, share in QUANTILES.items()}
