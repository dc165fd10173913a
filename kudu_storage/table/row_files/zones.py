"""A time zone's local time, as intervals with a constant offset from UTC. Pure.

Setting clocks forward skips some local times, and setting them back repeats some. Those are intervals of their own.
The intervals reach to CYCLE_END_S. A later time has the offset of the time whole cycles of the calendar before it.
"""
import datetime
import zoneinfo
from collections.abc import Iterator
from functools import cache
from itertools import chain, pairwise
from typing import Final, Literal, NamedTuple

from kudu_storage._native.row_files import CYCLE_END_S, CYCLE_S
from kudu_storage.schema.plain_values import is_local_time_utc
from kudu_storage.table.row_files.options import zone_named

_DAY_S: Final = 86_400
# The start of 1840. The time zone database has no change before it.
_FIRST_S: Final = -47_482 * _DAY_S
# Clocks were never changed and changed back within so short a time. In the cycle, they change only with the seasons.
_STEP_S: Final = 3 * _DAY_S
_CYCLE_STEP_S: Final = 30 * _DAY_S
_LONG_AGO: Final = -1 << 62


class ZoneInterval(NamedTuple):
    """An interval that starts at this local time, in seconds since 1970 as the local clocks show it."""

    first_s: int
    offset_s: int
    kind: Literal["", "skipped", "twice", "no zone"]


def local_time(name: str | None) -> tuple[ZoneInterval, ...]:
    """Return a zone's intervals, or none for UTC. Without a name, only a machine in UTC knows what a time means."""
    if name is None:
        return () if is_local_time_utc() else (ZoneInterval(_LONG_AGO, 0, "no zone"),)
    return _intervals(name)


@cache
def _intervals(name: str) -> tuple[ZoneInterval, ...]:
    zone = zone_named(name)
    if isinstance(zone, int):
        return (ZoneInterval(_LONG_AGO, zone, ""),) if zone else ()
    before = _offset(zone, _FIRST_S)
    pieces = [ZoneInterval(_LONG_AGO, before, "")]
    for change_s, after in _changes(zone):
        first, end = sorted((change_s + before, change_s + after))
        pieces += [ZoneInterval(first, 0, "skipped" if after > before else "twice"), ZoneInterval(end, after, "")]
        before = after
    return tuple(pieces)


def _offset(zone: zoneinfo.ZoneInfo, moment_s: int) -> int:
    offset = datetime.datetime.fromtimestamp(moment_s, zone).utcoffset()
    assert offset is not None
    return int(offset.total_seconds())


def _changes(zone: zoneinfo.ZoneInfo) -> Iterator[tuple[int, int]]:
    """The seconds since 1970 at which clocks were changed, and how far they were from UTC then."""
    offset, cycle_first_s = _offset(zone, _FIRST_S), CYCLE_END_S - CYCLE_S
    for low, high in pairwise(chain(range(_FIRST_S, cycle_first_s, _STEP_S),
                                    range(cycle_first_s, CYCLE_END_S + 2 * _CYCLE_STEP_S, _CYCLE_STEP_S))):
        if (changed := _offset(zone, high)) != offset:
            while high - low > 1:
                middle = (low + high) // 2
                if _offset(zone, middle) == offset:
                    low = middle
                else:
                    high = middle
            yield high, changed
            offset = changed
