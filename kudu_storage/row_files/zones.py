"""A time zone's local time, as intervals with a constant offset from UTC. Pure.

Setting clocks forward skips some local times, and setting them back repeats some. Those are intervals of their own.
"""
from __future__ import annotations

import datetime
import zoneinfo
from collections.abc import Iterator
from functools import cache
from typing import Final, Literal, NamedTuple

from kudu_storage.row_files.options import zone_named

_FIRST: Final = datetime.datetime(1900, 1, 1, tzinfo=datetime.UTC)
_YEARS: Final = 200
# Clocks were never changed twice within so many days and back again.
_STEP: Final = datetime.timedelta(days=7)
_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_LONG_AGO: Final = -1 << 62


class ZoneInterval(NamedTuple):
    """An interval that starts at this local time, in seconds since 1970 as the local clocks show it."""

    first_s: int
    offset_s: int
    kind: Literal["", "skipped", "twice"]


@cache
def local_time(name: str) -> tuple[ZoneInterval, ...]:
    """Return a zone's intervals, or none for UTC. Raises InvalidArgument for an unknown zone."""
    zone = zone_named(name)
    if isinstance(zone, int):
        return (ZoneInterval(_LONG_AGO, zone, ""),) if zone else ()
    before = _offset(zone, _FIRST)
    pieces = [ZoneInterval(_LONG_AGO, before, "")]
    for change_s, after in _changes(zone):
        first, end = sorted((change_s + before, change_s + after))
        pieces += [ZoneInterval(first, 0, "skipped" if after > before else "twice"), ZoneInterval(end, after, "")]
        before = after
    return tuple(pieces)


def _offset(zone: zoneinfo.ZoneInfo, moment: datetime.datetime) -> int:
    offset = moment.astimezone(zone).utcoffset()
    assert offset is not None
    return int(offset.total_seconds())


def _changes(zone: zoneinfo.ZoneInfo) -> Iterator[tuple[int, int]]:
    """The seconds since 1970 at which clocks were changed, and how far they were from UTC then."""
    moment, offset = _FIRST, _offset(zone, _FIRST)
    while moment.year < _FIRST.year + _YEARS:
        later = moment + _STEP
        if (changed := _offset(zone, later)) != offset:
            low, high = (int((edge - _EPOCH).total_seconds()) for edge in (moment, later))
            while high - low > 1:
                middle = (low + high) // 2
                if _offset(zone, _EPOCH + datetime.timedelta(seconds=middle)) == offset:
                    low = middle
                else:
                    high = middle
            yield high, changed
            offset = changed
        moment = later
