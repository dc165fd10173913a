"""Reads a few consecutive rows from MemRowSets and unpacked blocks, without the cursors and the plan of a TabletScan.

- The rows and their order are those of a TabletScan.
- It gives up with BlockingIOError where that scan does better, and then has cost little. It reads a column's block from
  a file only within its thread's allowance (set_thread_allowance()), so a range that is read only once leaves few
  unpacked blocks in the cache.
- An ordered read takes the first rows of each store, and merges them. Once a rowset has given enough rows, no other
  store is read beyond the last of them, so a page usually touches only one or two of a tablet's rowsets.
"""
from collections.abc import Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from kudu_storage._native.rows import BlockMerge, ColumnBlock, RowLayout, Snapshot, encoded_keys
from kudu_storage._native.stores import MemRowSet, RowScan
from kudu_storage._native.tablet import BlockReader
from kudu_storage.schema.schema import Schema
from kudu_storage.table.predicates import Predicate, key_range
from kudu_storage.tablet.scans.tablet_scan import limited
from kudu_storage.tablet.stores.disk_rowset import DiskRowSet
from kudu_storage.tablet.stores.view import View

# Copying so many rows of ten columns takes about as long as handing the scan to a thread.
ROWS_MAX: Final = 256
# These bound the time that a read spends on deleted rows.
_SKIPS_MAX: Final = 1024
_ROWSETS_MAX: Final = 8
_KEY_COLUMNS_MAX: Final = 64        # that encoded_keys() takes
_MIN_KEY: Final = attrgetter("min_key")


@dataclass(slots=True)
class ShortRange:
    """The first `limit` rows with encoded keys in [lower, upper). None leaves a bound or the limit open."""

    lower: bytes | None
    upper: bytes | None
    limit: int | None

    def read(self, view: View, snapshot: Snapshot, reader: BlockReader, columns: RowLayout, *,
             waits: bool) -> list[ColumnBlock]:
        """Return the rows. `columns` are the reader's. With `waits`, files are opened and cached blocks are unpacked.

        Raises BlockingIOError, and the errors of reading.
        """
        left = self.limit if self.limit is not None and self.limit <= ROWS_MAX else ROWS_MAX + 1
        is_limited = left <= ROWS_MAX       # else one row more shows that the range is too long
        blocks: list[ColumnBlock] = []
        for rowset in self._rowsets(view):
            if not left:
                break
            if len(blocks) == _ROWSETS_MAX:
                raise BlockingIOError
            first, end = _row_range(rowset, view.layout, self.lower, self.upper, waits)
            if not is_limited and end - first >= left:
                raise BlockingIOError
            blocks.append(reader.read(rowset.stored_rows(view.layout, waits=waits), snapshot, first, end, left))
            left -= len(blocks[-1])
        for store in view.memory:
            if left and store.rows.row_count and (
                    block := _first_in_memory(store.rows, columns, snapshot, self.lower, self.upper, left)):
                blocks.append(block)
                left -= len(block)
        if not left and not is_limited:
            raise BlockingIOError
        return blocks

    def read_ordered(self, view: View, snapshot: Snapshot, reader: BlockReader, columns: RowLayout,
                     key_places: Sequence[int], *, waits: bool) -> list[ColumnBlock]:
        """Like read(), but in key order. `key_places` are the positions of the key columns in `columns`."""
        most = self.limit if self.limit is not None and self.limit <= ROWS_MAX else ROWS_MAX + 1
        if not most:
            return []
        lower, upper = self.lower, self.upper
        rowsets = self._rowsets(view)
        rowsets.sort(key=_MIN_KEY)
        blocks: list[ColumnBlock] = []
        for count, rowset in enumerate(rowsets):
            if upper is not None and upper <= rowset.min_key:
                break
            first, end = _row_range(rowset, view.layout, lower, upper, waits)
            if count == _ROWSETS_MAX or min(most, end - first) > ROWS_MAX:
                raise BlockingIOError
            if block := reader.read(rowset.stored_rows(view.layout, waits=waits), snapshot, first, end, most):
                blocks.append(block)
                if len(block) == most and len(key_places) <= _KEY_COLUMNS_MAX:
                    upper = encoded_keys(block, key_places)[-1]
        for store in view.memory:
            if store.rows.row_count and (found := _first_in_memory(store.rows, columns, snapshot, lower, upper, most)):
                blocks.append(found)
        row_count = min(most, sum(map(len, blocks)))
        if row_count > ROWS_MAX:
            raise BlockingIOError
        if len(blocks) < 2:
            return blocks
        return list(limited(BlockMerge([[block] for block in blocks], reader.schema, key_places, row_count), row_count))

    def _rowsets(self, view: View) -> list[DiskRowSet]:
        lower, upper = self.lower or b"", self.upper
        return [rowset for flushed in view.flushed if (rowset := flushed.disk).row_count and lower <= rowset.max_key
                and (upper is None or rowset.min_key < upper)]


def _row_range(rowset: DiskRowSet, layout: RowLayout, lower: bytes | None, upper: bytes | None,
               waits: bool) -> tuple[int, int]:
    """As DiskRowSet.row_range(). Without `waits`, it raises BlockingIOError where that would wait for a file."""
    try:
        rows, first, end = rowset.stored_rows(layout, waits=False), 0, rowset.row_count
        if lower is not None and lower > rowset.min_key:
            first = rows.first_row_at_once(lower)
        if upper is not None and upper <= rowset.max_key:
            end = rows.first_row_at_once(upper)
    except BlockingIOError:
        if not waits:
            raise
        return rowset.row_range(lower, upper)
    return first, max(first, end)


def _first_in_memory(rows: MemRowSet, columns: RowLayout, snapshot: Snapshot, lower: bytes | None, upper: bytes | None,
                     limit: int) -> ColumnBlock | None:
    """Return the first `limit` rows of a range, or None if it has none. Raises BlockingIOError."""
    scan = RowScan([rows], columns, [snapshot], limit, lower=lower, upper=upper, skips_max=_SKIPS_MAX)
    block = next(scan, None)
    if block is not None and len(block) < limit and next(scan, None) is not None:       # It has ended for its size.
        raise BlockingIOError
    return block


def short_range(lower: bytes | None, upper: bytes | None, limit: int | None) -> ShortRange | None:
    """Return the range, or None if neither its bounds nor its limit suggest that it is short."""
    if (lower is None or upper is None) and (limit is None or limit > ROWS_MAX):
        return None
    return ShortRange(lower, upper, limit)


def short_selection(schema: Schema, predicates: Sequence[Predicate], lower: bytes | None, upper: bytes | None,
                    limit: int | None) -> ShortRange | None:
    """Return a scan's rows as a range of keys, if they are no more than that and may be few."""
    if predicates:
        if schema.columns[0].name not in [one.column for one in predicates]:
            return None     # key_range() would take longer to find that out
        keys = key_range(schema, predicates)
        if keys.rest:
            return None
        lower, upper = keys.within(lower, upper)
    return short_range(lower, upper, limit)
