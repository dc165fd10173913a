"""Converts Arrow timestamps from a time zone's local time to UTC. Needs pyarrow.

pyarrow's own assume_timezone() knows only the changes that a zone's file lists, which end in 2037 at the latest.
"""
import datetime
from functools import lru_cache
from typing import Any, Final

lazy import pyarrow
lazy from pyarrow import compute

from kudu_storage.schema.arrow_types import PER_SECOND
from kudu_storage.schema.cell_rules import DAYS
from kudu_storage.schema.plain_values import is_local_time_utc
from kudu_storage.table.row_files.options import zone_named

_DAY_S: Final = 86_400
_EPOCH: Final = datetime.datetime(1970, 1, 1)


def to_utc(times: Any, name: str | None) -> tuple[Any, dict[int, str]]:
    """Return the times in UTC, and by row the faults of those that name no single instant.

    Without the name of a zone, only a machine in UTC knows what a time means.
    """
    if name is None:
        rows = () if is_local_time_utc() else compute.indices_nonzero(times.is_valid()).to_pylist()
        return times, dict.fromkeys(rows, "no zone")
    if (zone := zone_named(name)) == datetime.UTC:
        return times, {}
    days = _seconds(times, "day").dictionary_encode()
    offsets_s = pyarrow.array([_offset_of_day(zone, first_s) for first_s in days.dictionary.to_pylist()],
                              pyarrow.int64()).take(days.indices)
    is_changing = compute.and_(times.is_valid(), offsets_s.is_null())
    pairs = [_offsets(zone, second) for second in _seconds(times.filter(is_changing), "second").to_pylist()]
    faults = {row: "skipped" if before < after else "twice" for row, (before, after)
              in zip(compute.indices_nonzero(is_changing).to_pylist(), pairs, strict=True) if before != after}
    offsets_s = compute.replace_with_mask(offsets_s, is_changing, pyarrow.array([pair[0] for pair in pairs], "int64"))
    ticks = compute.subtract_checked(times.view("int64"), compute.multiply(offsets_s, PER_SECOND[times.type.unit[0]]))
    return ticks.view(times.type), faults


def _seconds(times: Any, unit: str) -> Any:
    return compute.floor_temporal(times, unit=unit).cast("timestamp[s]").view("int64")


@lru_cache(maxsize=1 << 15)
def _offset_of_day(zone: datetime.tzinfo, first_s: int) -> int | None:
    """Return the offset of an entire local day, or None if the clocks are changed on it."""
    offsets = {*_offsets(zone, first_s), *_offsets(zone, first_s + _DAY_S - 1)}
    return offsets.pop() if len(offsets) == 1 else None


def _offsets(zone: datetime.tzinfo, local_s: int) -> tuple[int, ...]:
    """Return the seconds east of UTC before and after a change of the clocks at a local time."""
    time = _EPOCH + datetime.timedelta(seconds=max(DAYS.start * _DAY_S, min(local_s, DAYS.stop * _DAY_S - 1)))
    offsets = (zone.utcoffset(time.replace(fold=fold)) or datetime.timedelta() for fold in (0, 1))
    return tuple(int(offset.total_seconds()) for offset in offsets)
