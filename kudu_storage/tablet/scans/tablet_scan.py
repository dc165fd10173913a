"""Scans all stores of a tablet (MemRowSets and flushed rowsets), in sequence or merged by primary key.

- A key may be in several stores, but is live in at most one. So predicates are evaluated within each store. The
  exception is an ordered diff scan, where a live row of one store may supersede a deleted row of another; there they
  are evaluated after the merge.
- The result equals a filtered full scan, whatever was pruned or skipped.
- With threads, an unordered scan returns stores, and row ranges of a rowset, in any order. An ordered scan returns the
  same rows with any number of threads.
- A diff scan reads only the rowsets, and the rows in them, that have a delta between its two snapshots.

Does blocking I/O. May not touch: the log, or files except through rowsets.
"""
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import accumulate, pairwise
from typing import NamedTuple

from kudu_storage._native.rows import (
    ArrowStream,
    BlockFilter,
    BlockMerge,
    ColumnBlock,
    ColumnTests,
    RowLayout,
    Snapshot,
)
from kudu_storage._native.stores import MemRowSet, RowScan
from kudu_storage.schema.schema import ColumnSchema, Schema, with_deleted_column
from kudu_storage.table.conditions import column_position
from kudu_storage.table.predicates import Predicate, key_points, key_range, only_key
from kudu_storage.tablet.scans.read_ahead import ReadAhead, Source, in_any_order, in_order
from kudu_storage.tablet.scans.wire_blocks import ColumnarResponses, RowwiseResponses
from kudu_storage.tablet.stores.disk_rowset import BATCH_ROWS, DiskRowSet, Holdings
from kudu_storage.tablet.stores.schema_caches import schema_cache
from kudu_storage.tablet.stores.skip_scan import KeyConditions

# A thread's share of a rowset in an unordered scan.
PIECE_ROWS = 1 << 17
# Cells of fixed width in a batch; and the most rows of one, where nothing else bounds it, or predicates may leave few.
_BATCH_BYTES = 1 << 19
_BATCH_ROWS_MAX = 8 * BATCH_ROWS
# Cells of fixed width in a batch that a server holds between two RPCs; and the rows that the decoders take at a time.
_HELD_BATCH_BYTES = 2 << 20
_ROWS_STEP = 1024
# Keys of an in-list that are looked up one by one; more of them are a range and a test.
POINTS_MAX = 256
# Looking up one key in a MemRowSet takes as long as reading so many of its rows.
_LOOKUP_ROWS = 500
# Shapes that are kept: working one out takes longer than reading a row by its key.
_SHAPES_MAX = 1024


@dataclass(slots=True)
class StoreScan:
    """The request that a scan makes of each store.

    Attributes:
        layout: The columns to read, by id. The first `kept` are returned; the rest are only for predicates.
        tests: The predicates that rows must satisfy, besides having a key in [lower, upper).
        points: The only encoded keys that can match, ascending, or None for any.
        since, deleted_column: The parameters of a diff scan.
        pulses: Whether a batch with no matching row yields an empty block.
        limit: The most rows wanted from all stores together.
        holdings: Where the stores list what they hold, if the scan's memory is measured.
        prunes: Whether rows that cannot pass the tests are skipped unread.
        keys: Those of the tests that a skip scan can use.
    """

    layout: RowLayout
    snapshot: Snapshot
    kept: int
    tests: ColumnTests | None = None
    lower: bytes | None = None
    upper: bytes | None = None
    points: Sequence[bytes] | None = None
    batch_rows: int = BATCH_ROWS
    since: Snapshot | None = None
    deleted_column: str | None = None
    pulses: bool = False
    limit: int | None = None
    holdings: Holdings | None = None
    prunes: bool = True
    keys: KeyConditions | None = None

    def row_ranges(self, rowset: DiskRowSet) -> list[tuple[int, int]]:
        """The rows whose keys could match."""
        if self.points is None:
            return [rowset.row_range(self.lower, self.upper)]
        finder = rowset.finder()
        rows = [finder.find_row(key) for key in self._points_in_range()]
        return [(row, row + 1) for row in rows if row is not None]

    def _points_in_range(self) -> list[bytes]:
        return [key for key in self.points or ()
                if (self.lower is None or key >= self.lower) and (self.upper is None or key < self.upper)]

    def rowset(self, rowset: DiskRowSet, ranges: Sequence[tuple[int, int]] | None = None) -> Iterator[ColumnBlock]:
        rows = self.row_ranges(rowset) if ranges is None else ranges
        if self.since is not None:
            rows = [changed for first, end in rows
                    for changed in rowset.changed_ranges(first, end, self.since, self.snapshot)]
        if self.limit and len(rows) == 1 and (enough := rows[0][0] + self.limit) < rows[0][1]:
            rows = [(rows[0][0], enough), (enough, rows[0][1])]     # the second is read only if rows were deleted
        if rows:
            yield from rowset.batches(self.layout, self.snapshot, rows, batch_rows=self.batch_rows, since=self.since,
                                      deleted_column=self.deleted_column, tests=self.tests, kept=self.kept,
                                      pulses=self.pulses, holdings=self.holdings, prunes=self.prunes,
                                      keys=self.keys if self.points is None else None)

    def pieces(self, rowset: DiskRowSet) -> list[Source]:
        """Split a rowset into several scans."""
        ranges = self.row_ranges(rowset)
        if len(ranges) != 1:
            return [partial(self.rowset, rowset, ranges)]
        [(first, end)] = ranges
        cuts = [*range(first, end, PIECE_ROWS), end]
        return [partial(self.rowset, rowset, [piece]) for piece in pairwise(cuts)]

    def _unfiltered(self, rows: MemRowSet) -> Iterator[ColumnBlock]:
        ranges, batch_rows, intervals = [(self.lower, self.upper)], self.batch_rows, None
        if self.limit:      # unlike a rowset, it fills a batch however many rows are deleted
            batch_rows = min(batch_rows, self.limit)
        if self.points is not None and len(self.points) * _LOOKUP_ROWS < rows.row_count:
            ranges, batch_rows = [(key, key + b"\0") for key in self._points_in_range()], 1
        elif self.keys is not None:
            intervals = self.keys.intervals(rows.row_count)
        for lower, upper in ranges:
            for block in RowScan([rows], self.layout, [self.snapshot], batch_rows, lower=lower, upper=upper,
                                 since=self.since, deleted_column=self.deleted_column, intervals=intervals):
                if self.holdings is not None:
                    self.holdings[rows] = (block,)
                yield block
        if self.holdings is not None:
            self.holdings.pop(rows, None)

    def memory(self, rows: MemRowSet) -> Iterator[ColumnBlock]:
        if not rows.row_count:
            return
        scan = self._unfiltered(rows)
        read = self.layout.schema
        if self.tests is None and self.kept == len(read):
            yield from scan
            return
        kept, places = Schema(read.columns[:self.kept]), list(range(self.kept))
        if self.deleted_column is not None:
            places.append(len(read))
            kept, read = (with_deleted_column(schema, self.deleted_column) for schema in (kept, read))
        chosen = BlockFilter(read, kept, self.tests or (), places)
        for block in scan:
            found = chosen.apply(block)
            if len(found) or self.pulses:
                yield found


def open_rowset_files(rowset: DiskRowSet, columns: Schema) -> None:
    """Open every file that reading these columns may need (disk_rowset.py)."""
    rowset.bloom()
    for column in columns:
        rowset.column(column.id)


def may_hold(rowset: DiskRowSet, lower: bytes | None, upper: bytes | None, points: Sequence[bytes] | None) -> bool:
    """Whether the rowset could hold a matching key, judging by its minimum and maximum keys."""
    low, high = rowset.min_key, rowset.max_key
    if not rowset.row_count or (lower is not None and high < lower) or (upper is not None and low >= upper):
        return False
    return points is None or any(low <= key <= high for key in points)


def max_height(rowsets: Sequence[DiskRowSet], lower: bytes | None = None, upper: bytes | None = None) -> int:
    """Return the most rowsets that overlap at one key, among those that a scan of [lower, upper) reads."""
    ends = sorted(end for r in rowsets if may_hold(r, lower, upper, None) for end in ((r.min_key, -1), (r.max_key, 1)))
    return -min(accumulate(step for _, step in ends), default=0)


def scan_stores(rowsets: Sequence[DiskRowSet], memory: Sequence[MemRowSet], layout: RowLayout, snapshot: Snapshot, *,
                tablet_schema: Schema | None = None, ordered: bool = False, lower: bytes | None = None,
                upper: bytes | None = None, batch_rows: int = BATCH_ROWS, since: Snapshot | None = None,
                deleted_column: str | None = None, threads: int = 1) -> Iterator[ColumnBlock]:
    """Yield the rows of all stores at a snapshot.

    Args:
        layout: The columns to return, by id.
        tablet_schema: Supplies the key columns of an ordered scan whose layout lacks some.
        ordered: Whether to merge by primary key. Otherwise rows come store by store, each in key order.
        lower, upper: Encoded keys. Only rows in [lower, upper) are returned.
        since: For a diff scan, the snapshot after which rows must have changed.
        deleted_column: For a diff scan, the name of a BOOL column that marks deleted rows, which are then included. In
            an unordered scan, a key that moved to another store appears there, and as deleted in the old one.
        threads: The number of stores read at a time.

    Raises:
        CorruptionError, DiskError.
    """
    scan = StoreScan(layout, snapshot, len(layout.schema), lower=lower, upper=upper, batch_rows=batch_rows, since=since,
                     deleted_column=deleted_column)
    touched = [r for r in rowsets if may_hold(r, lower, upper, None)]
    if not ordered or len(touched) + len(memory) <= 1:
        return _store_by_store(scan, touched, memory, ordered, threads)
    wide, keys = with_key_columns(layout, tablet_schema or layout.schema)
    scan = replace(scan, layout=wide, kept=len(wide.schema))
    return _merged(scan, touched, memory, keys, len(layout.schema), threads)


def _store_by_store(scan: StoreScan, rowsets: Sequence[DiskRowSet], memory: Sequence[MemRowSet], ordered: bool,
                    threads: int) -> Iterator[ColumnBlock]:
    """Yield the stores' blocks without merging them. Used for unordered scans, and if there is at most one store."""
    sources: list[Source] = []
    for rowset in rowsets:
        sources += [partial(scan.rowset, rowset)] if threads <= 1 else scan.pieces(rowset)
    sources += [partial(scan.memory, rows) for rows in memory]
    if ordered:
        yield from in_order(sources, threads)
    else:
        yield from in_any_order(sources, threads)


def _merged(scan: StoreScan, rowsets: Sequence[DiskRowSet], memory: Sequence[MemRowSet], keys: Sequence[int],
            columns: int, threads: int) -> Iterator[ColumnBlock]:
    """Yield the stores' rows merged by primary key.

    `keys` has the positions of the key columns in the stores' blocks. The first `columns` columns are returned.
    """
    by_key = sorted(rowsets, key=lambda r: r.min_key)
    # A rowset is not read before the merge comes to its first key, unless a thread has the time.
    sources: list[Source] = [partial(scan.memory, rows) for rows in memory]
    sources += [partial(scan.rowset, rowset) for rowset in by_key]
    starts: list[bytes | None] = [None] * len(memory)
    starts += [r.min_key if scan.lower is None else max(scan.lower, r.min_key) for r in by_key]
    schema = Schema(scan.layout.schema.columns[:scan.kept])
    if scan.deleted_column is not None:
        schema = with_deleted_column(schema, scan.deleted_column)
    ahead = ReadAhead(sources, threads)
    try:
        ahead.start()
        yield from BlockMerge(ahead.iterators(), schema, keys, scan.batch_rows, columns=columns, lower_keys=starts,
                              deleted_column=scan.deleted_column is not None, pulses=scan.pulses)
    finally:
        ahead.close()


def with_key_columns(layout: RowLayout, tablet_schema: Schema) -> tuple[RowLayout, list[int]]:
    """Return the layout with any missing key columns appended, and the indexes of the key columns in it."""
    schema, places = _with_columns(layout.schema, tablet_schema.key_columns)
    return (layout if len(schema) == len(layout.schema) else RowLayout(schema)), places


def _with_columns(schema: Schema, wanted: Sequence[ColumnSchema]) -> tuple[Schema, list[int]]:
    """Return the schema with any missing `wanted` columns appended, and the positions of all `wanted` columns."""
    columns = list(schema.columns)
    places = []
    for column in wanted:
        place = next((i for i, c in enumerate(columns) if c.id == column.id), None)
        if place is None:
            place = len(columns)
            columns.append(replace(column, is_key=False))
        places.append(place)
    return (schema if len(columns) == len(schema) else Schema(tuple(columns))), places


class _Same:
    """Wraps a schema as a cache key by identity, because hashing all its columns would cost what the cache saves."""

    __slots__ = ("schema",)

    def __init__(self, schema: Schema) -> None:
        self.schema = schema

    def __hash__(self) -> int:
        return id(self.schema)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Same) and other.schema is self.schema


class _Shape(NamedTuple):
    """The columns of a scan: `shown` are returned, the first `kept` of `read` leave the stores, and `keys` order a
    merge.
    """

    shown: Schema
    read: RowLayout
    kept: int
    keys: Sequence[int]


@schema_cache(_SHAPES_MAX)
def _shape(tablet: _Same, columns: tuple[str, ...] | None, tested: frozenset[str], merged: bool) -> _Shape:
    schema = tablet.schema
    shown = schema if columns is None else schema.project(columns)
    kept, keys = _with_columns(shown, schema.key_columns if merged else ())
    read, _ = _with_columns(kept, [schema.columns[column_position(schema, name)] for name in sorted(tested)])
    return _Shape(shown, RowLayout(read), len(kept), keys)


class TabletScan:
    """A scan of a tablet's stores, as an iterable of column blocks or an Arrow C stream. Each use starts at the
    beginning.

    Args:
        rowsets, memory: The stores of one view. They must hold everything in the snapshot.
        schema: The tablet's schema, with column ids.
        snapshot: The MVCC snapshot to read.
        columns: The names of the columns to return, in order, or None for all.
        predicates: The predicates that rows must all satisfy.
        ordered: Whether rows come in primary key order.
        threads: The number of background threads that read and decode. With 1, the caller does it.
        limit: The most rows to return.
        batch_rows: The most rows in a batch. By default it is chosen here.
        lower, upper: Encoded keys. Only rows in [lower, upper) are returned.
        since: For a diff scan, the snapshot after which rows must have changed. They are returned as of `snapshot`.
        deleted_column: For a diff scan, the name of a BOOL column that marks deleted rows, which are then included.
        pulses: Yield empty blocks, of any columns, while no row matches, so that the caller can keep a time budget.
        holdings: For a scan with one thread whose memory is measured. Its batches are also limited in bytes.
        prunes: Whether zone maps and skip scans are used. The rows are the same either way.

    Attributes:
        schema: The schema of the returned rows.

    Raises:
        InvalidArgument: A column does not exist.
        CorruptionError, DiskError: Raised while rows are read.
    """

    def __init__(self, rowsets: Sequence[DiskRowSet], memory: Sequence[MemRowSet], schema: Schema, snapshot: Snapshot,
                 *, columns: Sequence[str] | None = None, predicates: Sequence[Predicate] = (), ordered: bool = False,
                 threads: int = 1, limit: int | None = None, batch_rows: int | None = None, lower: bytes | None = None,
                 upper: bytes | None = None, since: Snapshot | None = None, deleted_column: str | None = None,
                 pulses: bool = False, holdings: Holdings | None = None, prunes: bool = True) -> None:
        self._threads = threads
        self._limit = limit
        keys = key_range(schema, predicates)
        lower, upper = keys.within(lower, upper)
        only = only_key(schema, lower, upper)
        points = key_points(schema, predicates, POINTS_MAX) if only is None else [only]
        self._rowsets = [r for r in rowsets if may_hold(r, lower, upper, points)
                         and (since is None or r.may_differ(since, snapshot))]
        self._memory = list(memory)
        self._ordered = ordered
        # The merge also gathers the scattered rows of a diff scan into blocks.
        self._merged = ordered and len(self._rowsets) + len(self._memory) > (1 if deleted_column is None else 0)
        shape = _shape(_Same(schema), None if columns is None else tuple(columns),
                       frozenset([p.column for p in keys.rest]), self._merged)
        self.schema = shape.shown if deleted_column is None else with_deleted_column(shape.shown, deleted_column)
        self._columns, self._keys = len(shape.shown), shape.keys
        read, kept = shape.read.schema, shape.kept
        tests = _tests(read, keys.rest)
        self._late: BlockFilter | None = None
        # A live row may supersede another store's deleted one, so predicates follow the merge.
        if self._merged and since is not None and tests is not None:
            self._late = BlockFilter(read if deleted_column is None else with_deleted_column(read, deleted_column),
                                     self.schema, tests,
                                     [*range(self._columns), *([len(read)] if deleted_column is not None else [])])
            tests, kept = None, len(read)
        batch_rows = batch_rows or (_batch_rows(read, bool(keys.rest), threads, limit) if only is None else 1)
        if holdings is not None:
            batch_rows = min(batch_rows, _held_rows_max(read))
        self._scan = StoreScan(shape.read, snapshot, kept, tests, lower, upper, points, batch_rows, since,
                               deleted_column, pulses, None if keys.rest or self._merged else limit, holdings, prunes,
                               KeyConditions.of(schema, keys.rest) if prunes and tests is not None else None)

    def open_files(self) -> None:
        """Open all the scan's files now, so that it can continue after their blocks are deleted."""
        for rowset in self._rowsets:
            open_rowset_files(rowset, self._scan.layout.schema)

    def __iter__(self) -> Iterator[ColumnBlock]:
        blocks = self._blocks()
        return blocks if self._limit is None else limited(blocks, self._limit)

    def _blocks(self) -> Iterator[ColumnBlock]:
        if not self._merged:
            yield from _store_by_store(self._scan, self._rowsets, self._memory, self._ordered, self._threads)
            return
        columns = self._columns if self._late is None else self._scan.kept
        for block in _merged(self._scan, self._rowsets, self._memory, self._keys, columns, self._threads):
            found = block if self._late is None or not len(block) else self._late.apply(block)
            if len(found) or self._scan.pulses:
                yield found

    def blocks(self) -> Iterator[ColumnBlock]:
        """The same as iterating over the scan."""
        return iter(self)

    def rowwise_answers(self, *, pad_unixtime: bool = False) -> RowwiseResponses:
        """Encode the rows in the row-wise layout of Kudu's scan responses; see wire_blocks."""
        return RowwiseResponses(self, pad_unixtime=pad_unixtime)

    def columnar_answers(self) -> ColumnarResponses:
        """Encode the rows in the columnar layout of Kudu's scan responses; see wire_blocks."""
        return ColumnarResponses(self)

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return ArrowStream(self.schema, self).__arrow_c_stream__(requested_schema)

    def __repr__(self) -> str:
        stores = f"{len(self._rowsets)} rowsets, {len(self._memory)} in memory"
        return f"<TabletScan of {', '.join(self.schema.names)}; {stores}>"


def _batch_rows(read: Schema, tested: bool, threads: int, limit: int | None) -> int:
    """Choose a row count that fills the second-level cache, so that Python runs seldom; more if threads are used."""
    if tested:
        return 4 * BATCH_ROWS
    if limit is not None and limit < BATCH_ROWS:
        return max(limit, BATCH_ROWS // 32)     # not too few: many rows in a row may be deleted
    if any(column.type.is_binary for column in read):
        return 2 * BATCH_ROWS if threads > 1 else BATCH_ROWS
    width = sum(column.type.width_bytes for column in read)
    return max(BATCH_ROWS, min(_BATCH_ROWS_MAX, _BATCH_BYTES // max(width, 1)))


def _held_rows_max(read: Schema) -> int:
    width = sum(column.type.width_bytes for column in read)
    return max(1, _HELD_BATCH_BYTES // max(width, 1) // _ROWS_STEP) * _ROWS_STEP


def _tests(read: Schema, predicates: Sequence[Predicate]) -> ColumnTests | None:
    if not predicates:
        return None
    return ColumnTests(read, [(column_position(read, p.column), p.kind, p.cells) for p in predicates])


def limited(blocks: Iterator[ColumnBlock], limit: int) -> Iterator[ColumnBlock]:
    """Yield the first `limit` rows of the blocks."""
    left = limit
    if left <= 0:
        return
    for block in blocks:
        taken = block if len(block) <= left else BlockFilter(block.schema, block.schema, ()).apply(block, left)
        left -= len(taken)
        yield taken
        if not left:
            return
