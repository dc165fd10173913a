"""Dates as Kudu's backup job stores them: those before 1582-10-15 are counted in the Julian calendar. Pure.

A date keeps its year, month and day, so its number of days since 1970 moves by up to ten. Spark calls this rebasing.
The arguments and results are pyarrow arrays of dates.
"""
import datetime
from typing import Any, Final

lazy import pyarrow
lazy from pyarrow import compute


def _days(year: int, month: int, day: int) -> int:
    return (datetime.date(year, month, day) - datetime.date(1970, 1, 1)).days


_REFORM: Final = _days(1582, 10, 15)
# The ten days before the reform exist only in Kudu's calendar. They are stored beyond the year 9999, from where they
# can be brought back. Kudu's restore job rejects them there; its own backups turn them into 1582-10-15.
_SKIPPED: Final = _days(1582, 10, 5)
_PARKED_DAYS: Final = 4_000_000
# Each span of Kudu's dates, as its first day, its end and the days that are added to it.
_FIRSTS: Final = (_days(1, 1, 1), *(_days(century * 100, 3, 1) for century in range(1, 16)))
_SPANS: Final = (*((first, end, century - century // 4 - 2) for century, (first, end)
                   in enumerate(zip(_FIRSTS, (*_FIRSTS[1:], _SKIPPED), strict=True))),
                 (_SKIPPED, _REFORM, _PARKED_DAYS))
_SPANS_BACK: Final = tuple((first + added, end + added, -added) for first, end, added in _SPANS)


def to_julian(dates: Any) -> Any:
    """Convert Kudu's dates to stored ones."""
    return _moved(dates, _SPANS)


def from_julian(dates: Any) -> Any:
    """Convert stored dates to Kudu's."""
    return _moved(dates, _SPANS_BACK)


def _moved(dates: Any, spans: tuple[tuple[int, int, int], ...]) -> Any:
    days = moved = dates.view(pyarrow.int32())
    extremes = compute.min_max(days).as_py()
    for first, end, added in spans:
        if extremes["min"] is not None and extremes["min"] < end and first <= extremes["max"]:
            is_inside = compute.and_(compute.greater_equal(days, first), compute.less(days, end))
            moved = compute.if_else(is_inside, compute.add(days, pyarrow.scalar(added, days.type)), moved)
    return moved.view(dates.type)
