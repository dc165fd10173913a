"""Reads a few consecutive rows from MemRowSets and unpacked blocks, without the cursors and the plan of a TabletScan.

Q1  The rows and their order are those of an unordered TabletScan.
Q2  It gives up with BlockingIOError where that scan does better, and then has cost little. It reads a column's block
    from a file only within its thread's allowance (set_thread_allowance()), so a range that is read only once leaves
    few unpacked blocks in the cache.
"""
from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.memrowset.row_scan import RowScan
from kudu_storage._native.rows.layout import RowLayout
from kudu_storage._native.rows.mvcc import Snapshot
from kudu_storage._native.scans.point_reader import BlockReader
from kudu_storage.tablet.stores.disk_rowset import DiskRowSet
from kudu_storage.tablet.stores.view import View

# Copying so many rows of ten columns takes about as long as handing the scan to a thread.
ROWS_MAX: Final = 256
# These bound the time that a read spends on deleted rows.
_SKIPS_MAX: Final = 1024
_ROWSETS_MAX: Final = 8


@dataclass(slots=True)
class ShortRange:
    """The first `limit` rows with encoded keys in [lower, upper). None leaves a bound or the limit open."""

    lower: bytes | None
    upper: bytes | None
    limit: int | None

    def _overlaps(self, rowset: DiskRowSet) -> bool:
        return (self.lower is None or self.lower <= rowset.max_key) \
            and (self.upper is None or rowset.min_key < self.upper)

    def read(self, view: View, snapshot: Snapshot, reader: BlockReader, columns: RowLayout, *,
             waits: bool) -> list[ColumnBlock]:
        """Return the rows. `columns` are the reader's. With `waits`, files are opened and cached blocks are unpacked.

        Raises BlockingIOError (Q2), and the errors of reading.
        """
        left = ROWS_MAX + 1 if self.limit is None else min(self.limit, ROWS_MAX + 1)
        is_limited = left <= ROWS_MAX       # else one row more shows that the range is too long
        lower, upper = self.lower, self.upper
        blocks: list[ColumnBlock] = []
        for flushed in view.flushed:
            rowset = flushed.disk
            if not left:
                break
            if not rowset.row_count or not self._overlaps(rowset):
                continue
            if len(blocks) == _ROWSETS_MAX:
                raise BlockingIOError
            first, end = rowset.row_range(lower, upper) if waits else self._row_range(rowset, view.layout)
            if not is_limited and end - first >= left:
                raise BlockingIOError
            blocks.append(reader.read(rowset.stored_rows(view.layout, waits=waits), snapshot, first, end, left))
            left -= len(blocks[-1])
        for store in view.memory:
            if left and store.rows.row_count:
                scan = RowScan([store.rows], columns, [snapshot], left, lower=lower, upper=upper, skips_max=_SKIPS_MAX)
                if (block := next(scan, None)) is not None:
                    blocks.append(block)
                    left -= len(block)
                    if left and next(scan, None) is not None:       # the block has ended for its size
                        raise BlockingIOError
        if not left and not is_limited:
            raise BlockingIOError
        return blocks

    def _row_range(self, rowset: DiskRowSet, layout: RowLayout) -> tuple[int, int]:
        """As DiskRowSet.row_range(), but raises BlockingIOError where that would wait for a file."""
        rows, first, end = rowset.stored_rows(layout, waits=False), 0, rowset.row_count
        if self.lower is not None and self.lower > rowset.min_key:
            first = rows.first_row_at_once(self.lower)
        if self.upper is not None and self.upper <= rowset.max_key:
            end = rows.first_row_at_once(self.upper)
        return first, max(first, end)


def short_range(lower: bytes | None, upper: bytes | None, limit: int | None) -> ShortRange | None:
    """Return the range, or None if neither its bounds nor its limit suggest that it is short."""
    if (lower is None or upper is None) and (limit is None or limit > ROWS_MAX):
        return None
    return ShortRange(lower, upper, limit)
