"""Finds the first difference between tables that should be equal, by comparing streams of rows in key order.

- Native code compares equal rows a batch at a time. Each stream holds one batch, whatever the table's size.
- Cells are compared, not checksums: checksums are summed, so two changes could cancel out.

May not touch: files, except through the streams.
"""
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from kudu_storage._native.rows import ColumnBlock, checksum, equal_rows
from kudu_storage.schema.keys import encode_key_cell
from kudu_storage.schema.schema import ColumnSchema

Cells = list[bytes | None]

# Rows that are looked at one by one to find where a difference ends.
RANGE_ROWS_MAX: Final = 1000


class KeyedRows:
    """One stream and its position. The key columns come first in its blocks.

    Attributes:
        block, row: The next row's position. `block` is None at the end.
        rows, checksum: Totals of all blocks taken, as `kudu cluster ksck --checksum_scan` sums them.
    """

    def __init__(self, blocks: Iterable[ColumnBlock], key_columns: Sequence[ColumnSchema]) -> None:
        self._blocks = iter(blocks)
        self._key_columns = key_columns
        self.block: ColumnBlock | None = None
        self.row = self.rows = self.checksum = 0

    def take(self) -> None:
        """Advance to the next non-empty block. Raises the errors of reading."""
        self.row = 0
        self.block = next((block for block in self._blocks if len(block)), None)
        if self.block is not None:
            self.rows += len(self.block)
            self.checksum = (self.checksum + checksum(self.block)) % 2**64

    def skip(self, count: int) -> None:
        """Skip rows of the current block."""
        assert self.block is not None
        self.row += count
        if self.row == len(self.block):
            self.take()

    def cells(self) -> Cells | None:
        """Return the cells of the next row."""
        return None if self.block is None else self.block.cells(self.row)

    def encoded_key(self, cells: Cells) -> bytes:
        """Encode a key so that it sorts in row order. No size limit applies, because the row already exists."""
        last = len(self._key_columns) - 1
        return b"".join(encode_key_cell(column, cells[i] or b"", is_last=i == last)
                        for i, column in enumerate(self._key_columns))


@dataclass(frozen=True, slots=True)
class Difference:
    """The first range of differing rows: from the start, or a row that is equal in all streams, to the next such row.

    Attributes:
        first: The first row in each stream, or None where the stream lacks that key.
        last: The last row, from a stream that has it.
        rows: The number of keys in the range.
        is_cut: Whether the range continues beyond the RANGE_ROWS_MAX rows that were examined.
    """

    first: tuple[Cells | None, ...]
    last: Cells
    rows: int
    is_cut: bool

    @property
    def key_row(self) -> Cells:
        """The first differing row, from any stream that has it."""
        return next(cells for cells in self.first if cells is not None)


def first_difference(streams: Sequence[KeyedRows], progress: Callable[[int], None] | None = None) -> Difference | None:
    """Return the first difference, or None if there is none. All streams are read to the end, to complete their sums.

    Args:
        streams: Two or more unread streams with the same columns.
        progress: Called periodically with the number of rows read from the first stream.
    """
    for stream in streams:
        stream.take()
    while _skip_equal(streams):
        if progress is not None:
            progress(streams[0].rows)
    found = _range(streams)
    for stream in streams:
        while stream.block is not None:
            stream.take()
            if progress is not None:
                progress(stream.rows)
    return found


def _skip_equal(streams: Sequence[KeyedRows]) -> bool:
    """Skip the rows of the current blocks that are equal in all streams. Returns whether any were skipped."""
    first = streams[0].block
    count = 0 if first is None else min(
        0 if other.block is None else equal_rows(first, streams[0].row, other.block, other.row)
        for other in streams[1:])
    if count:
        for stream in streams:
            stream.skip(count)
    return count > 0


def _range(streams: Sequence[KeyedRows]) -> Difference | None:
    """Consume the run of differing rows that starts here, and return it, or None if there is none."""
    begin: tuple[Cells | None, ...] | None = None
    last: Cells = []
    count = 0
    while True:
        rows = [stream.cells() for stream in streams]
        keys = [None if cells is None else stream.encoded_key(cells)
                for stream, cells in zip(streams, rows, strict=True)]
        lowest = min((key for key in keys if key is not None), default=None)
        if lowest is None or all(cells == rows[0] for cells in rows):
            break
        if count == RANGE_ROWS_MAX:
            return Difference(begin or (), last, count, is_cut=True)
        here = tuple(cells if key == lowest else None for key, cells in zip(keys, rows, strict=True))
        begin = begin or here
        last = next(cells for cells in here if cells is not None)
        count += 1
        for stream, cells in zip(streams, here, strict=True):
            if cells is not None:
                stream.skip(1)
    return None if begin is None else Difference(begin, last, count, is_cut=False)
