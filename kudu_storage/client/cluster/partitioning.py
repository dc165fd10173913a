"""The partitioning of a new table, as values and as messages for the master. Pure.

A range bound is a partial row. A column that is not set stands for its least value, and an empty row is unbounded.
"""
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from kudu_storage.common.protos import pb
from kudu_storage.schema.schema import Schema

# kudu.RowOperationsPB.Type
_SPLIT_ROW: Final = 4
_LOWER: Final = {True: 6, False: 8}         # by whether the bound itself is in the range
_UPPER: Final = {False: 7, True: 9}


@dataclass(frozen=True, slots=True)
class HashLevel:
    """One level of hash partitioning: rows are assigned to buckets by a hash of these columns."""

    columns: tuple[str, ...]
    buckets: int
    seed: int = 0

    def put(self, message: pb.PartitionSchemaPB.HashBucketSchemaPB) -> None:
        """Fill an empty message."""
        message.num_buckets, message.seed = self.buckets, self.seed
        for name in self.columns:
            message.columns.add().name = name


Row = Mapping[int, bytes]           # raw cells by the column's position


@dataclass(frozen=True, slots=True)
class KeyRange:
    """A range partition. `hashed` is its own hash schema, or None if it has the table's."""

    lower: Row
    upper: Row
    lower_included: bool = True
    upper_included: bool = False
    hashed: tuple[HashLevel, ...] | None = None

    def put(self, schema: Schema, message: pb.RowOperationsPB) -> None:
        """Encode the bounds into an empty message."""
        put_rows(schema, self.rows(), message)

    def rows(self) -> list[tuple[int, Row]]:
        """Return the bounds with their operation types."""
        return [(_LOWER[self.lower_included], self.lower), (_UPPER[self.upper_included], self.upper)]


@dataclass(frozen=True, slots=True)
class Partitions:
    """The partitioning of a new table.

    Attributes:
        range_columns: None leaves them to the master, which takes the primary key.
        has_none_yet: The table starts without a range. Otherwise empty `ranges` mean one unbounded range.
    """

    hashed: tuple[HashLevel, ...] = ()
    range_columns: tuple[str, ...] | None = None
    ranges: tuple[KeyRange, ...] = ()
    splits: tuple[Row, ...] = ()
    has_none_yet: bool = False

    @property
    def has_own_levels(self) -> bool:
        """Whether any range has its own hash schema."""
        return any(one.hashed is not None for one in self.ranges)

    def put(self, schema: Schema, request: pb.CreateTableRequestPB) -> None:
        """Add the partitioning to a request."""
        message = request.partition_schema
        if self.has_none_yet:
            request.allow_empty_partition = True
        for level in self.hashed:
            level.put(message.hash_schema.add())
        if self.range_columns is not None:
            message.range_schema.SetInParent()
            for name in self.range_columns:
                message.range_schema.columns.add().name = name
        rows = [(_SPLIT_ROW, row) for row in self.splits]
        if self.has_own_levels:
            for one in self.ranges:
                custom = message.custom_hash_schema_ranges.add()
                one.put(schema, custom.range_bounds)
                for level in self.hashed if one.hashed is None else one.hashed:
                    level.put(custom.hash_schema.add())
        else:
            for one in self.ranges:
                rows += one.rows()
        if rows:
            put_rows(schema, rows, request.split_rows_range_bounds)


def put_rows(schema: Schema, rows: Iterable[tuple[int, Row]], message: pb.RowOperationsPB) -> None:
    """Encode partial rows in the layout that row_codec.py and decoded_row.pxd describe."""
    bitmap_bytes = (len(schema) + 7) // 8
    null_bitmap = bytes(bitmap_bytes) if any(column.nullable for column in schema) else b""
    encoded, indirect = bytearray(), bytearray()
    for kind, row in rows:
        encoded.append(kind)
        encoded += sum(1 << position for position in row).to_bytes(bitmap_bytes, "little") + null_bitmap
        for position in sorted(row):
            cell = row[position]
            if schema.columns[position].type.is_binary:
                encoded += len(indirect).to_bytes(8, "little") + len(cell).to_bytes(8, "little")
                indirect += cell
            else:
                encoded += cell
    message.rows, message.indirect_data = bytes(encoded), bytes(indirect)
