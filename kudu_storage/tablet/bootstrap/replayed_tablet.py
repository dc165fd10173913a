"""A read-only tablet rebuilt from its log and, if available, its flushed rowsets. It can be read at any retained
snapshot.

Thread-safe: nothing changes after replay, and each scan is a new object. May not touch: the log.
"""
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from functools import partial
from itertools import pairwise

from kudu_storage._native.rows import ArrowStream, BlockMerge, ColumnBlock, RowLayout, Snapshot, checksum
from kudu_storage._native.stores import MemRowSet, RowScan
from kudu_storage.errors import InvalidArgument, ViewOutdated
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.bootstrap.files_version import FilesVersion
from kudu_storage.tablet.bootstrap.rowsets_on_disk import UNREADABLE
from kudu_storage.tablet.stores.history import KeptHistory
lazy from kudu_storage.fs.blocks import BlockManager
lazy from kudu_storage.tablet.scans.tablet_scan import scan_stores, with_key_columns
lazy from kudu_storage.tablet.stores.disk_rowset import DiskRowSet

BATCH_ROWS = 4096
_CHECKSUM_THREADS_MAX = 8
_THREAD_ROWS_MIN = 10_000


def _summed(scans: Sequence[RowScan]) -> tuple[int, int]:
    """Return the scans' total row count and checksum. Each scan but the first runs in its own thread."""
    sums: dict[RowScan, tuple[int, int]] = {}

    def add(scan: RowScan) -> None:
        sums[scan] = scan.checksum()

    threads = [threading.Thread(target=add, args=(scan,), name="kudu-storage sum", daemon=True) for scan in scans[1:]]
    for thread in threads:
        thread.start()
    add(scans[0])
    for thread in threads:
        thread.join()
    return sum(sums[scan][0] for scan in scans), sum(sums[scan][1] for scan in scans) % 2**64


class ReplayedTablet:
    """The rows of one replayed tablet.

    Args:
        tablet_id: 32 hexadecimal digits.
        rows: A frozen MemRowSet.
        layout: The layout of the current schema.
        at: The default snapshot of scans.
        visible_below: A hybrid time at or above which nothing is shown, whatever snapshot is requested, or None.
        rowsets: The flushed rowsets, or None if the rows come from the log alone.
        blocks: The object that keeps their files open.
        history: How far back the flushed rows can be read.
        version: That of the replica's files. If a writer has replaced them, errors of reading become ViewOutdated.

    Raises:
        InvalidArgument: `at` is below the history mark.
    """

    def __init__(self, tablet_id: str, rows: MemRowSet, layout: RowLayout, *, at: int | None = None,
                 visible_below: int | None = None, rowsets: Sequence[DiskRowSet] | None = None,
                 blocks: BlockManager | None = None, history: KeptHistory | None = None,
                 version: FilesVersion | None = None) -> None:
        self._version = version
        self.tablet_id = tablet_id
        self._rowsets = rowsets
        self._blocks = blocks
        self.history = KeptHistory() if history is None else history
        self._rows = rows
        self._layout = layout
        self._at = at
        self._visible_below = visible_below
        self._check_history(at)

    @property
    def schema(self) -> Schema:
        """The current schema, with column ids."""
        return self._layout.schema

    @property
    def history_mark(self) -> int | None:
        """The hybrid time below which snapshots are rejected, or None if all are allowed."""
        return self.history.mark or None

    @property
    def layout(self) -> RowLayout:
        """The layout of the current schema."""
        return self._layout

    @property
    def block_manager(self) -> BlockManager | None:
        """The block manager that has the rowsets' files, or None if the rows come from the log alone."""
        return self._blocks

    @property
    def rowsets(self) -> tuple[DiskRowSet, ...]:
        """The flushed rowsets, with the log's changes that their files lack."""
        return tuple(self._rowsets or ())

    @property
    def rows_in_memory(self) -> MemRowSet:
        """The frozen MemRowSet, with all the rows and versions that a flush would write."""
        return self._rows

    def scan(self, columns: Sequence[str] | None = None, *, at: int | None = None,
             batch_rows: int = BATCH_ROWS) -> Iterator[ColumnBlock]:
        """Yield the rows in primary key order, as column blocks.

        Args:
            columns: The names of the columns to return, in order. Defaults to all.
            at: The snapshot's hybrid time. Defaults to the tablet's.

        Raises:
            InvalidArgument: A column does not exist, or `at` is below the history mark.
            CorruptionError, DiskError: A flushed rowset cannot be read.
        """
        return self._scan_layout(self._layout_of(columns), at, batch_rows)

    def without_later(self, below: int) -> ReplayedTablet:
        """Return the same rows as of a hybrid time after which nothing was ever flushed. Reading there needs no
        history.
        """
        result = copy(self)
        result._visible_below = below if self._visible_below is None else min(below, self._visible_below)
        return result

    def _layout_of(self, columns: Sequence[str] | None) -> RowLayout:
        return self._layout if columns is None else RowLayout(self.schema.project(columns))

    def _scan_layout(self, layout: RowLayout, at: int | None, batch_rows: int) -> Iterator[ColumnBlock]:
        if self._rowsets is None:
            return RowScan([self._rows], layout, [self._bound(at)], batch_rows)
        return self._explaining(partial(scan_stores, self._rowsets, [self._rows], layout, self._snapshot(at),
                                        tablet_schema=self.schema, ordered=True, batch_rows=batch_rows))

    def _explaining(self, scan: Callable[[], Iterable[ColumnBlock]]) -> Iterator[ColumnBlock]:
        try:
            yield from scan()
        except UNREADABLE as error:
            if self._version is None or self._version.is_current:
                raise
            raise ViewOutdated("another process has rewritten the tablet's files since they were replayed",
                               path=error.path, advice="replay it again, or replay a backup") from None

    def _snapshot(self, at: int | None) -> Snapshot:
        bound = self._bound(at)
        return Snapshot.everything() if bound is None else Snapshot(bound)

    def rows(self, columns: Sequence[str] | None = None, *, at: int | None = None) -> Iterator[tuple[object, ...]]:
        """Yield the rows in primary key order, as tuples of Python values. For large results, use `scan()`."""
        for block in self.scan(columns, at=at):
            yield from block.to_tuples()

    def count(self, *, at: int | None = None) -> int:
        """Return the number of rows."""
        keys = [self.schema.columns[0].name] if len(self.schema) else []
        return sum(len(block) for block in self.scan(keys, at=at))

    def checksum(self, *, at: int | None = None) -> int:
        """Return the sum of the row checksums, as `kudu cluster ksck --checksum_scan` reports it.

        Different rows can have the same sum, above all if many of them differ in the same way.
        """
        return self.count_and_checksum(at=at)[1]

    def count_and_checksum(self, *, at: int | None = None) -> tuple[int, int]:
        """Return `count()` and `checksum()` from one scan."""
        if self._rowsets is None:
            parts = min(len(os.sched_getaffinity(0)), _CHECKSUM_THREADS_MAX, self._rows.row_count // _THREAD_ROWS_MIN)
            return _summed([RowScan([self._rows], self._layout, [self._bound(at)], BATCH_ROWS, lower=lower, upper=upper)
                            for lower, upper in pairwise([None, *self._rows.cutting_keys(parts), None])])
        rows = total = 0
        # Scan in key order, so that a row that is live in two stores is detected.
        scan = partial(scan_stores, self._rowsets, [self._rows], self._layout, self._snapshot(at), ordered=True)
        for block in self._explaining(scan):
            rows += len(block)
            total += checksum(block)
        return rows, total % 2**64

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """The rows as an Arrow C stream: `pyarrow.table(tablet)`, `polars.DataFrame(tablet)`."""
        return ArrowStream(self.schema, self.scan()).__arrow_c_stream__(requested_schema)

    def _check_history(self, at: int | None) -> None:
        if at is not None and at < self.history.mark:
            raise InvalidArgument(self.history.refusal(at), advice=self.history.advice)

    def _bound(self, at: int | None) -> int | None:
        self._check_history(at)
        bounds = [t for t in (self._at if at is None else at, self._visible_below) if t is not None]
        return min(bounds, default=None)

    def __repr__(self) -> str:
        disk = "" if self._rowsets is None else f", {len(self._rowsets)} rowsets on disk"
        return f"<ReplayedTablet {self.tablet_id}: {len(self.schema)} columns, {self._rows.row_count} keys{disk}>"


def merged_scan(tablets: Sequence[ReplayedTablet],
                batch_rows: int = BATCH_ROWS) -> tuple[Schema, Iterator[ColumnBlock]]:
    """Merge the rows of several tablets of one table in primary key order, using the newest of their schemas.

    Raises:
        InvalidArgument: No tablet is given, or their key columns differ, so they do not belong to one table.
    """
    if not tablets:
        raise InvalidArgument("no tablets to scan")
    schema = max((t.schema for t in tablets), key=lambda s: max((c.id or 0 for c in s), default=0))
    key_types = [c.type for c in schema.key_columns]
    if any([c.type for c in t.schema.key_columns] != key_types for t in tablets):
        raise InvalidArgument("the tablets have different key columns, so they do not belong to one table")
    layout = RowLayout(schema)
    if len(tablets) == 1:
        return schema, tablets[0]._scan_layout(layout, None, batch_rows)
    if all(t._rowsets is None for t in tablets):
        scan = RowScan([t._rows for t in tablets], layout, [t._bound(None) for t in tablets], batch_rows)
        return schema, iter(scan)
    wide, keys = with_key_columns(layout, schema)
    return schema, BlockMerge([t._scan_layout(wide, None, batch_rows) for t in tablets], wide.schema, keys, batch_rows)
