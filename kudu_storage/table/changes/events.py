"""The events of a change stream, apart from its checkpoints. Pure."""
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from kudu_storage._native.tablet import cell_value
from kudu_storage.schema.partition import HashDimension, PartitionSchema
from kudu_storage.schema.raw_cells import any_cell_of
from kudu_storage.schema.schema import Schema
from kudu_storage.table.changes.checkpoints import Bounds, Checkpoint
from kudu_storage.table.result import ScanResult


@dataclass(frozen=True, slots=True)
class Upserted:
    """Rows were inserted or updated. Each replaces the consumer's row with the same key, if it has one.

    Attributes:
        rows: The rows with all their columns, in a form that any Arrow library can read.
    """

    rows: ScanResult


@dataclass(frozen=True, slots=True)
class Deleted:
    """Rows were deleted. The consumer may lack some of them.

    Attributes:
        keys: Their primary key columns, in a form that any Arrow library can read.
    """

    keys: ScanResult


@dataclass(frozen=True, slots=True)
class SchemaChanged:
    """The following rows have another schema, or the table was renamed.

    Match columns by their `id`, not by name. A column with a new ID was added, even if a dropped one had its name, and
    its value in all existing rows is `default(name)`. A column whose ID is missing was dropped.

    Attributes:
        schema: The table's columns from here on.
        previous: The columns before. None in the first event of a stream without a checkpoint: the consumer must then
            start from an empty table.
        table_name: The table's name from here on.
    """

    schema: Schema
    previous: Schema | None
    table_name: str

    def default(self, name: str) -> Any:
        """Return the value that a column of `schema` has in rows that were written before it was added."""
        column = self.schema[name].stored
        return None if column.read_default is None else cell_value(column, column.read_default)


@dataclass(frozen=True, slots=True, repr=False)
class _Range:
    """A range partition. `encoded` has its bounds as Kudu's range keys, of which an empty one is open."""

    encoded: Bounds
    _partitions: PartitionSchema

    @property
    def lower(self) -> dict[str, Any]:
        """The inclusive lower bound, as the values of the range columns by name. It is empty if there is none."""
        return self._bound(self.encoded[0])

    @property
    def upper(self) -> dict[str, Any]:
        """The exclusive upper bound, in the same form."""
        return self._bound(self.encoded[1])

    def contains(self, row: Mapping[str, Any]) -> bool:
        """Return whether a row is in the range, given at least the values of its range columns by name."""
        partitions, (start, end) = self._partitions, self.encoded
        key = partitions.encode_range([
            any_cell_of(column, row[column.name]) if place in partitions.range_columns else None
            for place, column in enumerate(partitions.schema.key_columns)])
        return start <= key and (not end or key < end)

    def _bound(self, encoded: bytes) -> dict[str, Any]:
        columns = [self._partitions.schema.columns[place] for place in self._partitions.range_columns]
        return {column.name: cell_value(column, cell)
                for column, cell in zip(columns, self._partitions.decode_range(encoded), strict=True)
                if cell is not None}

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._partitions.describe_range(*self.encoded)})"


class RangeDropped(_Range):
    """A range partition was dropped. The consumer must delete all its rows from `lower` up to `upper`.

    If one tablet of a range was replaced, the range is dropped and added, and its remaining rows are sent again.
    """

    __slots__ = ()


class RangeAdded(_Range):
    """A range partition was added, and its rows follow. Only a consumer that copies the partitioning needs this."""

    __slots__ = ()

    @property
    def hash_dimensions(self) -> tuple[HashDimension, ...]:
        """The range's levels of hashing, each with the positions of its `columns`, a `bucket_count` and a `seed`."""
        return self._partitions.dimensions_at(self.encoded[0])


# Not a `type` statement, because isinstance() does not accept those.
Event = Upserted | Deleted | SchemaChanged | RangeDropped | RangeAdded | Checkpoint
