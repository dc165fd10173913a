"""Where tables that should be the same begin to differ: several streams of rows by primary key, side by side.

 D1  Equal rows are compared by native code, a batch at a time; each stream holds one batch, whatever the table's size.
 D2  Cells are compared, not their checksums: those add up, and two changes may cancel each other out.
May not touch: files but through the streams.
"""
from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.columns.equal_rows import equal_rows
from kudu_storage._native.columns.row_checksum import checksum
from kudu_storage.common.keys import encode_key_cell
from kudu_storage.common.schema import ColumnSchema

Cells = list[bytes | None]

# Rows that are looked at one by one to find where a difference ends.
RANGE_ROWS_MAX: Final = 1000


class KeyedRows:
    """One stream, and where it stands. The blocks have the key columns first.

    Attributes:
        block, row: what comes next; None: nothing does.
        rows, checksum: of all blocks that were taken, as `kudu cluster ksck --checksum_scan` adds them up.
    """

    def __init__(self, blocks: Iterable[ColumnBlock], key_columns: Sequence[ColumnSchema]) -> None:
        self._blocks = iter(blocks)
        self._key_columns = key_columns
        self.block: ColumnBlock | None = None
        self.row = self.rows = self.checksum = 0

    def take(self) -> None:
        """Go to the next block that has rows. Raises as reading does."""
        self.row = 0
        self.block = next((block for block in self._blocks if len(block)), None)
        if self.block is not None:
            self.rows += len(self.block)
            self.checksum = (self.checksum + checksum(self.block)) % 2**64

    def skip(self, count: int) -> None:
        """Leave rows of this block behind."""
        assert self.block is not None
        self.row += count
        if self.row == len(self.block):
            self.take()

    def cells(self) -> Cells | None:
        """Of the next row."""
        return None if self.block is None else self.block.cells(self.row)

    def encoded_key(self, cells: Cells) -> bytes:
        """In the order of rows. No limit of size: the row is there."""
        last = len(self._key_columns) - 1
        return b"".join(encode_key_cell(column, cells[i] or b"", is_last=i == last)
                        for i, column in enumerate(self._key_columns))


@dataclass(frozen=True, slots=True)
class Difference:
    """The first range of rows that differ: between a row that all have alike, or the start, and the next such row.

    Attributes:
        first: the first one in each stream; None: it has no row of that key.
        last: the last one, in a stream that has it.
        rows: how many keys there are in it.
        is_cut: there are more; RANGE_ROWS_MAX were looked at.
    """

    first: tuple[Cells | None, ...]
    last: Cells
    rows: int
    is_cut: bool

    @property
    def key_row(self) -> Cells:
        """Of a stream that has the first row."""
        return next(cells for cells in self.first if cells is not None)


def first_difference(streams: Sequence[KeyedRows], progress: Callable[[int], None] | None = None) -> Difference | None:
    """None: all have the same rows. All streams are read to their end, so that their sums are whole.

    Args:
        streams: two or more, of the same columns, not begun.
        progress: called now and then with the number of rows read of the first stream.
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
    """Pass over rows that are equal in all, as far as the blocks in hand go; False: the next ones are not."""
    first = streams[0].block
    count = 0 if first is None else min(
        0 if other.block is None else equal_rows(first, streams[0].row, other.block, other.row)
        for other in streams[1:])
    if count:
        for stream in streams:
            stream.skip(count)
    return count > 0


def _range(streams: Sequence[KeyedRows]) -> Difference | None:
    """The rows from here on that differ, one by one."""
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
