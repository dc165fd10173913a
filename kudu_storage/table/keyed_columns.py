"""An ordered scan reads the key columns for its merge and its position, even if its projection lacks them. Pure."""
from collections.abc import Sequence

from kudu_storage._native.rows import BlockFilter, ColumnBlock
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.schema import Schema


def with_key(table: Schema, names: Sequence[str]) -> list[str]:
    """Return the names of a projection, followed by those of the key columns that it lacks."""
    return [*names, *(name for name in table.primary_keys() if name not in names)]


class KeyedColumns:
    """The columns of a table that are `read`, with its whole key, and those of them that are `shown` to the caller."""

    def __init__(self, table: Schema, read: Schema, shown: Schema) -> None:
        self._table, names = table, read.names
        self.key_positions = [names.index(name) for name in table.primary_keys()]
        self._filter = BlockFilter(read, shown, [], [names.index(name) for name in shown.names])

    def shown(self, block: ColumnBlock) -> ColumnBlock:
        return self._filter.apply(block)

    def key_at(self, block: ColumnBlock, row: int) -> bytes:
        cells = block.cells(row)
        return encode_key(self._table, [cells[position] or b"" for position in self.key_positions], bytes_max=None)
