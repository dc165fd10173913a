"""The partitioning of a new table, with kudu-python's API. Pure.

    Partitioning().add_hash_partitions(["host"], 4).set_range_partition_columns(["time"])
"""
from collections.abc import Sequence
from typing import Any, Final, Self

from kudu_storage.client.cluster.partitioning import HashLevel, KeyRange, Partitions, Row
from kudu_storage.errors import KuduInvalidArgument
from kudu_storage.schema.records import Record
from kudu_storage.schema.row_values import UNSET, Leniency
from kudu_storage.schema.schema import BoundRow, PartialRow, Schema

EXCLUSIVE_BOUND, INCLUSIVE_BOUND = 0, 1
_BOUNDS: Final = {"exclusive": EXCLUSIVE_BOUND, "inclusive": INCLUSIVE_BOUND}


class RangePartition:
    """A range partition, which add_hash_partitions() can give its own hash schema."""

    def __init__(self, lower_bound: PartialRow | Record = None, upper_bound: PartialRow | Record = None,
                 lower_bound_type: str | int = "inclusive", upper_bound_type: str | int = "exclusive") -> None:
        self._lower, self._upper = lower_bound, upper_bound
        self._lower_included = _is_included(lower_bound_type)
        self._upper_included = _is_included(upper_bound_type)
        self._levels: list[HashLevel] = []

    def add_hash_partitions(self, column_names: str | Sequence[str], num_buckets: int, seed: int | None = None) -> Self:
        """Add a hash dimension to this range, which then does not use the table's hash schema."""
        self._levels.append(_level(column_names, num_buckets, seed))
        return self

    def key_range(self, schema: Schema, leniency: Leniency = Leniency.SAME_VALUE) -> KeyRange:
        """Return the range with its bounds encoded for the master. For internal use."""
        return KeyRange(_cells(schema, self._lower, leniency), _cells(schema, self._upper, leniency),
                        self._lower_included, self._upper_included, tuple(self._levels) or None)


class Partitioning:
    """The partitioning of a new table: by hash, by range, or both. Each method returns this object."""

    def __init__(self) -> None:
        self._levels: list[HashLevel] = []
        self._range_columns: tuple[str, ...] | None = None
        self._ranges: list[RangePartition] = []
        self._splits: list[PartialRow | Record] = []

    def add_hash_partitions(self, column_names: str | Sequence[str], num_buckets: int, seed: int | None = None) -> Self:
        """Add a hash dimension that spreads rows over `num_buckets` buckets by these columns."""
        self._levels.append(_level(column_names, num_buckets, seed))
        return self

    def set_range_partition_columns(self, column_names: str | Sequence[str]) -> Self:
        """Set the range partition columns. If no range is added, one range covers all rows."""
        self._range_columns = _names(column_names)
        return self

    def add_range_partition(self, lower_bound: PartialRow | Record = None, upper_bound: PartialRow | Record = None,
                            lower_bound_type: str | int = "inclusive",
                            upper_bound_type: str | int = "exclusive") -> Self:
        """Add a range partition. An omitted bound leaves that side unbounded."""
        return self.add_custom_range_partition(
            RangePartition(lower_bound, upper_bound, lower_bound_type, upper_bound_type))

    def add_custom_range_partition(self, range_partition: RangePartition) -> Self:
        """Add a range partition that may have its own hash schema."""
        self._require_range_columns()
        self._ranges.append(range_partition)
        return self

    def add_range_partition_split(self, split_row: PartialRow | Record) -> Self:
        """Split the range partition that contains `split_row` at that row."""
        self._require_range_columns()
        self._splits.append(split_row)
        return self

    def _require_range_columns(self) -> None:
        if not self._range_columns:
            raise ValueError("Range partition columns must be set before adding a range partition.")

    def partitions(self, schema: Schema, leniency: Leniency = Leniency.SAME_VALUE) -> Partitions:
        """Return the partitioning encoded for the master. For internal use. Raises KuduInvalidArgument."""
        if self._range_columns is None and not self._levels:
            raise KuduInvalidArgument("Table partitioning must be specified using add_hash_partitions or "
                                      "set_range_partition_columns", status="Invalid argument", code=4)
        found = Partitions(tuple(self._levels), self._range_columns or (),
                           tuple(one.key_range(schema, leniency) for one in self._ranges),
                           tuple(_cells(schema, row, leniency) for row in self._splits))
        if found.splits and found.has_own_levels:
            raise KuduInvalidArgument("split rows and custom hash bucket schemas for ranges are incompatible: choose "
                                      "one or the other", status="Invalid argument", code=4)
        return found


def _names(column_names: str | Sequence[str]) -> tuple[str, ...]:
    return (column_names,) if isinstance(column_names, str) else tuple(column_names)


def _level(column_names: str | Sequence[str], num_buckets: int, seed: int | None) -> HashLevel:
    return HashLevel(_names(column_names), int(num_buckets), seed or 0)


def _is_included(bound_type: Any) -> bool:
    found = bound_type if isinstance(bound_type, int) else _BOUNDS.get(str(bound_type).lower())
    if found not in (EXCLUSIVE_BOUND, INCLUSIVE_BOUND):
        raise ValueError(f"Invalid range partition bound type: {bound_type}")
    return found == INCLUSIVE_BOUND


def _cells(schema: Schema, row: PartialRow | Record, leniency: Leniency) -> Row:
    """Unlike that of a scan, a bound must be a value of its column."""
    if isinstance(row, BoundRow):
        schema, row = row.schema, {i: value for i, value in enumerate(row.values) if value is not UNSET}
    if not isinstance(row, PartialRow):
        row = PartialRow(schema, row, None, leniency)
    return row.cells()
