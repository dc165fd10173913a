"""Decides which range partitions a policy adds and drops. Pure.

- New ranges fill exactly what the existing ones leave uncovered, so a changed unit or time zone, or a user's own range,
  causes no gap and no overlap.
- A range is dropped only if it has both bounds, and all of it has expired by the earliest of the given clocks.
- Ranges are added for each of the clocks, since any one may be the right one.
Times are seconds since 1970. Ranges are pairs of encoded range keys, of which an empty one is unbounded.
"""
from collections.abc import Collection, Iterable, Iterator
from datetime import date
from typing import Final

from kudu_storage.client.admin.ranges.policy import RangePolicy
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.partition import PartitionSchema

Bounds = tuple[bytes, bytes]

SKEW_S: Final = 60      # a writer's clock may differ from the planner's by this much
_EPOCH_ORDINAL: Final = date(1970, 1, 1).toordinal()
_LEAD_PERIODS_MAX: Final = 1000


class Planner:
    """A policy applied to one table. Raises InvalidArgument if the table's partitioning does not suit it.

    `cache_s` is the time for which clients may cache that a range does not exist.
    """

    def __init__(self, policy: RangePolicy, rules: PartitionSchema, cache_s: float = 0) -> None:
        columns = [rules.schema.columns[position] for position in rules.range_columns]
        if len(columns) != 1 or columns[0].type.name not in ("UNIXTIME_MICROS", "DATE"):
            found = ", ".join(f"{column.name} {column.type.name}" for column in columns) or "none"
            raise InvalidArgument("a range policy needs exactly one range partition column, of type UNIXTIME_MICROS or "
                                  f"DATE, but the table has {found}")
        self._has_dates = columns[0].type.name == "DATE"
        if self._has_dates and policy.periods.unit == "hour":
            raise InvalidArgument(f"the DATE column {columns[0].name} cannot have a range for each hour")
        self.policy, self.rules, self._periods = policy, rules, policy.periods
        self._lead_s = cache_s + SKEW_S

    def require_bounded(self, ranges: Iterable[Bounds]) -> None:
        """Raise InvalidArgument if a range takes all future rows, so that the policy would have no effect."""
        for lower, upper in ranges:
            if not upper:
                raise InvalidArgument("a range policy cannot add ranges after one without an upper bound: "
                                      + self.rules.describe_range(lower, upper))

    def missing(self, ranges: Collection[Bounds], clocks_s: Iterable[float]) -> list[Bounds]:
        """Return the ranges to add, in order."""
        in_order = sorted(ranges)
        numbers = sorted({number for time_s in clocks_s for number in self._needed(time_s)})
        return [gap for number in numbers for gap in _gaps(in_order, self._key(number), self._key(number + 1))]

    def expired(self, ranges: Collection[Bounds], clocks_s: Iterable[float]) -> list[Bounds]:
        """Return the ranges to drop, in order."""
        if self.policy.keep is None:
            return []
        cutoff = self._key(self._periods.number_at(min(clocks_s) - SKEW_S) - self.policy.keep)
        return sorted((lower, upper) for lower, upper in ranges if lower and b"" < upper <= cutoff)

    def gaps_before(self, ranges: Collection[Bounds], time_s: float, period_count: int) -> list[Bounds]:
        """Return what no range covers of the periods before the current one. A clock that has jumped leaves a gap."""
        number = self._periods.number_at(time_s - SKEW_S)
        return list(_gaps(sorted(ranges), self._key(number - period_count), self._key(number)))

    def next_addition(self, ranges: Collection[Bounds], time_s: float) -> tuple[float, Bounds] | None:
        """Return the next range to add and its time, which may have passed. None if that is in the far future."""
        needed, in_order, start_s = self._needed(time_s), sorted(ranges), self._periods.start_s
        for number in range(needed.start, needed.stop + _LEAD_PERIODS_MAX):
            for gap in _gaps(in_order, self._key(number), self._key(number + 1)):
                return min(start_s(number - self.policy.ahead), start_s(number) - self._lead_s), gap
        return None

    def next_drop(self, ranges: Collection[Bounds], time_s: float) -> tuple[float, Bounds] | None:
        """Return the next range to drop and its time, which may have passed. None if no range will expire soon."""
        keep, oldest = self.policy.keep, min(filter(all, ranges), default=None)
        if keep is not None and oldest is not None:
            current = self._periods.number_at(time_s - SKEW_S)
            for number in range(current - keep, current + _LEAD_PERIODS_MAX):
                if oldest[1] <= self._key(number):
                    return self._periods.start_s(number + keep) + SKEW_S, oldest
        return None

    def _needed(self, time_s: float) -> range:
        """Return the numbers of the periods that must have ranges at this time."""
        number_at = self._periods.number_at
        current = number_at(time_s)
        cached = min(number_at(time_s + self._lead_s), current + _LEAD_PERIODS_MAX)
        return range(number_at(time_s - SKEW_S), max(current + self.policy.ahead, cached) + 1)

    def _key(self, number: int) -> bytes:
        """Return the range key at which a period begins."""
        cells: list[bytes | None] = [None] * self.rules.schema.key_column_count
        value, size_bytes = (self._periods.first_day(number).toordinal() - _EPOCH_ORDINAL, 4) if self._has_dates \
            else (self._periods.start_s(number) * 1_000_000, 8)
        cells[self.rules.range_columns[0]] = value.to_bytes(size_bytes, "little", signed=True)
        return self.rules.encode_range(cells)


def _gaps(in_order: list[Bounds], start: bytes, end: bytes) -> Iterator[Bounds]:
    """Yield the parts of [start, end) that no range covers."""
    for lower, upper in in_order:
        if lower >= end:
            break
        if start < lower:
            yield start, lower
        start = max(start, upper or end)
    if start < end:
        yield start, end
