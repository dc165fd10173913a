"""Scans a tablet from its greatest key down: it reads a window of keys in ascending order, and returns it reversed.

- Each window ends where the one before it began, so the result does not depend on where the windows are cut.
- A window has at most `step` rows of each store. The step starts small and grows, so that a scan which stops early
  reads little more than it returns, and a long one, or one whose predicates leave few rows, seeks seldom.
- A window is held in memory. One that exceeds _WINDOW_BYTES_MAX is given up, and read again with a smaller step, which
  then stays for some windows: where stores overlap, small and large windows take turns.

Does blocking I/O. May not touch: the log, or files except through rowsets.
"""
from collections.abc import Generator, Iterator
from functools import cached_property
from typing import Final

from kudu_storage._native.rows import ColumnBlock, reversed_rows
from kudu_storage._native.stores import ColumnCursor, key_before
from kudu_storage.common.limits import MIB
from kudu_storage.errors import BadFormat
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.schema import Schema
from kudu_storage.table.predicates import key_range
from kudu_storage.tablet.scans.scan_plan import ScanPlan
from kudu_storage.tablet.scans.tablet_scan import limited
from kudu_storage.tablet.stores.disk_rowset import PULSE, DiskRowSet

_STEP_FIRST: Final = 256
_STEP_FIRST_MAX: Final = 1 << 16
_STEP_MAX: Final = 1 << 30
_STEP_FACTOR: Final = 4
_STEADY_WINDOWS: Final = 32
_WINDOW_BYTES_MAX = 8 * MIB


class DescendingScan:
    """Like an ordered TabletScan, with the greatest key first. Each use starts at the beginning."""

    def __init__(self, plan: ScanPlan, *, limit: int | None = None, batch_rows: int | None = None) -> None:
        lower, upper = key_range(plan.schema, plan.predicates).within(plan.lower, plan.upper)
        self._plan, self._limit, self._batch_rows = plan._replace(lower=lower, upper=upper), limit, batch_rows

    @cached_property
    def schema(self) -> Schema:
        """The columns that it returns. Raises InvalidArgument."""
        return self._plan.shown

    def open_files(self) -> None:
        """Open all the scan's files now, so that it can continue after their blocks are deleted."""
        names = dict.fromkeys([*self.schema.names, *self._plan.schema.primary_keys()])
        self._plan._replace(columns=list(names)).scan().open_files()

    def blocks(self) -> Iterator[ColumnBlock]:
        return self._blocks() if self._limit is None else limited(self._blocks(), self._limit)

    __iter__ = blocks

    def _blocks(self) -> Iterator[ColumnBlock]:
        plan, lower, upper = self._plan, self._plan.lower or b"", self._plan.upper
        rowsets = sorted((one for one in plan.rowsets if one.row_count and one.max_key >= lower),
                         key=lambda one: one.max_key, reverse=True)
        step = _STEP_FIRST if self._limit is None else min(self._limit, _STEP_FIRST_MAX)
        steady_count = 0
        while upper is None or lower < upper:
            rowsets = [one for one in rowsets if upper is None or one.min_key < upper]
            cut = self._cut(rowsets, lower, upper, step)
            window = yield from self._read(plan._replace(rowsets=rowsets, lower=cut or None, upper=upper), step > 1)
            if window is None:      # It was too large to hold in memory.
                step, steady_count = max(1, step // _STEP_FACTOR), _STEADY_WINDOWS
                continue
            if steady_count:
                steady_count -= 1
            elif _STEP_FACTOR * sum(map(_size_bytes, window)) < _WINDOW_BYTES_MAX:
                step = min(step * _STEP_FACTOR, _STEP_MAX)
            if plan.pulses and not window:
                yield PULSE
            while window:
                yield reversed_rows(window.pop())
            upper = cut

    def _cut(self, rowsets: list[DiskRowSet], lower: bytes, upper: bytes | None, step: int) -> bytes:
        """Return the first key of the window that ends at `upper`. The rowsets descend by their last keys."""
        cut = max([lower, *(key_before(rows, upper, step) or b"" for rows in self._plan.memory)])
        for rowset in rowsets:
            if rowset.max_key < cut:
                break
            first, end = rowset.row_range(cut, upper)
            if end - first > step:
                cut = _key_at(rowset, self._plan.schema, end - step)
                if upper is not None and cut >= upper:
                    raise BadFormat(f"the key columns of rowset {rowset.id} do not match its key index")
            else:
                cut = max(cut, rowset.min_key)
        return cut

    def _read(self, plan: ScanPlan, may_give_up: bool) -> Generator[ColumnBlock, None, list[ColumnBlock] | None]:
        """Return a window's blocks, or None if they are too large. Yields only empty blocks."""
        window: list[ColumnBlock] = []
        size_bytes = 0
        if plan.holdings is not None:
            plan.holdings.clear()
            plan.holdings[id(self)] = window
        for block in plan.scan(ordered=True, batch_rows=self._batch_rows):
            if len(block):
                window.append(block)
                size_bytes += _size_bytes(block)
            if size_bytes > _WINDOW_BYTES_MAX and may_give_up:
                return None
            if plan.pulses and not len(block):
                yield block
        return window


def _size_bytes(block: ColumnBlock) -> int:
    """Rows count even if their cells are empty or NULL."""
    return block.cell_bytes + len(block) * (1 + len(block.schema))


def _key_at(rowset: DiskRowSet, schema: Schema, row: int) -> bytes:
    """Return the encoded key of a row, deleted or not. The index of a composite key cannot be read by position."""
    cells = []
    for column in schema.key_columns:
        if (file := rowset.column(column.id)) is None:
            raise BadFormat(f"rowset {rowset.id} lacks the key column {column.name!r}")
        cells.append(ColumnCursor(file).read_block(row, 1, column=column).cells(0)[0] or b"")
    return encode_key(schema, cells, bytes_max=None)
