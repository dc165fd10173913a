"""Converts Arrow timestamps from a zone's local time to UTC, by the intervals that text files use too. Needs pyarrow.

pyarrow's own assume_timezone() knows only the changes that a zone's file lists, which end in 2037 at the latest.
"""
from bisect import bisect_right
from operator import attrgetter
from typing import Any, Final

import pyarrow
from pyarrow import compute

from kudu_storage._native.row_files import CYCLE_END_S, CYCLE_S
from kudu_storage.errors import RowFileError
from kudu_storage.table.row_files.causes import CAUSE_WORDS, asks_for_zone
from kudu_storage.table.row_files.zones import local_time

_TICKS_PER_SECOND: Final = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}


class LocalTimes:
    """The timestamps without a time zone of one column of the file at `path`."""

    def __init__(self, zone: str | None, path: str, column: str) -> None:
        self._path, self._column = path, column
        self._intervals = local_time(zone)
        self._firsts_s = pyarrow.array([one.first_s for one in self._intervals], pyarrow.int64())
        self._offsets_s = pyarrow.array([one.offset_s for one in self._intervals], pyarrow.int64())
        self._is_unusual = pyarrow.array([bool(one.kind) for one in self._intervals])

    def to_utc(self, array: Any) -> Any:
        """Raises RowFileError for a time that the zone's clocks skipped or repeated."""
        ticks, per_second = array.cast(pyarrow.int64()), _TICKS_PER_SECOND[array.type.unit]
        places = self._places(_within_cycle(_whole_seconds(ticks, per_second)))
        if (row := compute.index(self._is_unusual.take(places), True).as_py()) >= 0:
            kind = self._intervals[places[row].as_py()].kind
            raise RowFileError(f"{array[row].cast(pyarrow.string())} {CAUSE_WORDS[kind]}", path=self._path,
                               column=self._column, **asks_for_zone(kind))
        return compute.subtract_checked(ticks, compute.multiply(self._offsets_s.take(places), per_second)) \
            .cast(array.type)

    def _places(self, seconds: Any) -> Any:
        """Find the interval of each time by a binary search of all at once, among those that the times span."""
        span = compute.min_max(seconds).as_py()
        first, last = (max(0, bisect_right(self._intervals, bound or 0, key=attrgetter("first_s")) - 1)
                       for bound in (span["min"], span["max"]))
        places = compute.if_else(seconds.is_valid(), first, pyarrow.scalar(None, pyarrow.int64()))
        for bit in reversed(range((last - first).bit_length())):
            later = compute.min_element_wise(compute.add(places, 1 << bit), last, skip_nulls=False)
            places = compute.if_else(compute.less_equal(self._firsts_s.take(later), seconds), later, places)
        return places


def _whole_seconds(ticks: Any, per_second: int) -> Any:
    """Round down, also before 1970, where Arrow's division rounds up."""
    seconds = compute.divide(ticks, per_second)
    return compute.subtract(seconds, compute.greater(compute.multiply(seconds, per_second), ticks).cast(seconds.type))


def _within_cycle(seconds: Any) -> Any:
    """Move the times from CYCLE_END_S on back by whole cycles of the calendar."""
    first_s = CYCLE_END_S - CYCLE_S
    cycles = compute.divide(compute.subtract(compute.max_element_wise(seconds, first_s), first_s), CYCLE_S)
    return compute.subtract(seconds, compute.multiply(cycles, CYCLE_S))
