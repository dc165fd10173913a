"""A scan that a tablet server runs for a client: one batch per Scan RPC, with its resource metrics.

- Neither creating one nor at_once() waits for a disk or takes a lock. next() does blocking I/O.
- It holds the stores of one view until its last batch, regardless of concurrent flushes, compactions or alters.
- A scan of a list of keys is served by point reads, and so is a short range whose blocks are cached. That caches what
  at_once() needs, so later scans of neighbouring keys need no thread.
- A scan that point reads serve in one batch is never planned: it gets no cursors and no encoder of its own.
- A planned scan fills only a part of the block cache.

Not thread-safe. May not touch: sockets, the log.
"""
import resource
import threading
import time
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import chain
from typing import Any, Final, Literal, NamedTuple

from kudu_storage._native.rows import ColumnarEncoder, ColumnBlock, KeyEncoder, RowLayout, RowwiseEncoder, Snapshot
from kudu_storage._native.stores import set_thread_allowance, set_thread_caching, thread_reads
from kudu_storage._native.tablet import BlockReader, ShortPlan, allocated_bytes
from kudu_storage._native.tablet import ShortScans as ShortScans
from kudu_storage.common.limits import KIB
from kudu_storage.schema.keys import encode_key_cell
from kudu_storage.schema.schema import Schema
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.rankings import Ranking
from kudu_storage.tablet.scans.descending_scan import DescendingScan
from kudu_storage.tablet.scans.ranked_scan import RankedScan
from kudu_storage.tablet.scans.scan_plan import ScanPlan
from kudu_storage.tablet.scans.short_range import ROWS_MAX, ShortRange, short_range, short_selection
from kudu_storage.tablet.scans.tablet_scan import TabletScan, open_rowset_files
from kudu_storage.tablet.scans.wire_blocks import (
    Blocks,
    Checksums,
    ColumnarResponse,
    ColumnarResponses,
    RowwiseResponse,
    RowwiseResponses,
)
from kudu_storage.tablet.stores.disk_rowset import Holdings
from kudu_storage.tablet.stores.rows import TabletRows
from kudu_storage.tablet.stores.schema_caches import schema_cache
from kudu_storage.tablet.stores.view import View


class CacheBudget:
    """A scan that stops adding blocks to the cache once it has read a quarter of the cache's capacity from files.

    More would evict what others need, and the scan's own blocks before it came by again. Repeated scans of a tablet
    that fits still cache all of it. Each thread that takes blocks must call set_thread_caching(True) when it is done.
    """

    def __init__(self, scan: Blocks, cache_capacity_bytes: int) -> None:
        self.schema, self._scan, self._budget_bytes = scan.schema, scan, cache_capacity_bytes // 4

    def blocks(self) -> Iterator[ColumnBlock]:
        blocks, left_bytes = iter(self._scan.blocks()), self._budget_bytes
        while True:
            if left_bytes < 0:
                set_thread_caching(False)
            _, missed_before = thread_reads()
            if (block := next(blocks, None)) is None:
                return
            _, missed = thread_reads()
            left_bytes -= missed - missed_before
            yield block


Form = Literal["rowwise", "padded", "columnar", "checksum"]
# No column of a table has this name: masters refuse names with a zero byte.
DELETED: Final = "\0deleted"
_CELL_BYTES_MAX: Final = 17     # that a cell adds to a response beyond its value: a slice and its NULL bit
# A scan that may not wait, and has at most so many keys, reads this many bytes of blocks if the kernel has them cached.
# That takes less time than handing it to a thread.
_RESIDENT_KEYS_MAX: Final = 4
RESIDENT_BYTES_MAX = 1024 * KIB
_READERS_MAX: Final = 1024      # that are kept: making one takes longer than reading a row


@dataclass(frozen=True, slots=True, eq=False)
class ScanColumns:
    """The columns of a scan.

    Attributes:
        schema: The tablet's schema, followed by columns that no store has, which show their read default.
        names: The columns that are read. In a diff scan, DELETED follows them.
        places: The indexes, among the columns read, of those that the client gets.
        key_places: The indexes of the key columns in an ordered scan; otherwise empty.
    """

    schema: Schema
    names: Sequence[str]
    places: Sequence[int]
    key_places: Sequence[int]


class RowFilter(NamedTuple):
    """The rows of a scan: the first `limit` that pass the predicates and have encoded keys in [lower, upper).

    `keys` is set if the rows with these encoded keys, which ascend, are all that the client needs. A `descending`
    scan is ordered, and has no `keys`. One with `rankings` is unordered, has no limit, and needs only their rows.
    """

    predicates: Sequence[Predicate]
    lower: bytes | None
    upper: bytes | None
    limit: int | None
    keys: list[bytes] | None = None
    descending: bool = False
    rankings: Sequence[Ranking] = ()


def sorted_keys(view: View, keys: Iterable[tuple[bytes, ...]]) -> list[bytes]:
    """Return `RowFilter.keys` for keys that are given as raw cells."""
    return sorted(set(map(KeyEncoder(view.layout).encode_cells, keys)))


@dataclass(slots=True)
class ScanBatch:
    """The result of one RPC: `rows` and, if they are ordered, `last_key`; or `row_count` and `checksum`."""

    has_more: bool = False
    rows: RowwiseResponse | ColumnarResponse | None = None
    last_key: bytes | None = None
    row_count: int = 0
    checksum: int = 0
    began_ns: int = 0           # by time.monotonic_ns()
    cache_hit_bytes: int = 0
    cache_miss_bytes: int = 0
    cpu_user_ns: int = 0
    cpu_system_ns: int = 0


class ScanPoint(NamedTuple):
    """The snapshot and view that a scan reads. `since` is the start of a diff scan."""

    view: View
    snapshot: Snapshot
    since: Snapshot | None

    @classmethod
    def of(cls, rows: TabletRows, at: int | None, since: int | None) -> ScanPoint:
        """Take a read point at hybrid time `at`, or of all applied operations. Raises InvalidArgument below the history
        mark.
        """
        if at is None:
            snapshot, view = rows.read_point(rows.latest)
            return cls(view, snapshot, None)
        oldest, view = rows.read_point(lambda: Snapshot(at if since is None else since))
        return cls(view, oldest, None) if since is None else cls(view, Snapshot(at), oldest)


@schema_cache(_READERS_MAX)
def _reader(layout: RowLayout, projection: ScanColumns, waits: bool) -> BlockReader | None:
    """Return a block reader for the projection, or None if it has virtual columns."""
    return BlockReader(layout, projection.names, waits=waits) if projection.schema is layout.schema else None


class ShortReader:
    """Reads and encodes a few rows of one projection, without a plan. It belongs to one thread."""

    def __init__(self, reader: BlockReader, projection: ScanColumns, form: Form, waits: bool) -> None:
        self._reader, self._waits, self._key_places, places = reader, waits, projection.key_places, projection.places
        self._row_bytes_max = len(places) * _CELL_BYTES_MAX
        self._encoder = (ColumnarEncoder(reader.schema, places=places) if form == "columnar"
                         else RowwiseEncoder(reader.schema, places=places, pad_unixtime=form == "padded"))

    @cached_property
    def _columns(self) -> RowLayout:
        return RowLayout(self._reader.schema)

    def read(self, view: View, snapshot: Snapshot, wanted: list[bytes] | ShortRange,
             reads_resident: bool) -> list[ColumnBlock] | None:
        """Return the rows with these keys or in this range, or None if a planned scan or a worker must read them."""
        try:
            if not isinstance(wanted, list):
                if reads_resident:      # it gets less, because its blocks are also unpacked
                    set_thread_allowance(RESIDENT_BYTES_MAX // 4)
                if self._key_places:
                    return wanted.read_ordered(view, snapshot, self._reader, self._columns, self._key_places,
                                               waits=self._waits)
                return wanted.read(view, snapshot, self._reader, self._columns, waits=self._waits)
            if len(wanted) > ROWS_MAX:
                return None
            if reads_resident and len(wanted) <= _RESIDENT_KEYS_MAX:
                set_thread_allowance(RESIDENT_BYTES_MAX)
            block, end = self._reader.find(view.keyed, snapshot, wanted)
        except BlockingIOError:
            return None
        finally:
            set_thread_allowance(0)
        return [block] if end == len(wanted) else None

    def encode(self, blocks: list[ColumnBlock], size_bytes: int) -> tuple[Any, ...] | None:
        """Return the fields of a RowwiseResponse or a ColumnarResponse, or None if it would exceed `size_bytes`."""
        room_bytes = 0      # an encoder takes room for all that it may be given
        for block in blocks:
            room_bytes += block.cell_bytes + len(block) * self._row_bytes_max
        try:
            for block in blocks:
                if self._encoder.add(block, 0, min(size_bytes, room_bytes)) < len(block):
                    return None
        finally:
            encoded = self._encoder.take()
        return encoded


@schema_cache(_READERS_MAX)
def _short_reader(layout: RowLayout, projection: ScanColumns, form: Form, waits: bool,
                  thread: int) -> ShortReader | None:
    """Return the reader of the thread with this identifier, or None if the projection has virtual columns."""
    reader = _reader(layout, projection, waits)
    return None if reader is None else ShortReader(reader, projection, form, waits)


def short_plan(layout: RowLayout, projection: ScanColumns, form: Form, *, reads_resident: bool) -> ShortPlan | None:
    """Return the plan for the calling thread's ShortScans, or None if the projection has virtual columns."""
    if (reader := _short_reader(layout, projection, form, False, threading.get_ident())) is None:
        return None
    return ShortPlan(layout, reader, short_range, len(projection.places), is_columnar=form == "columnar",
                     reads_resident=reads_resident)


def _short_range(point: ScanPoint, projection: ScanColumns, selection: RowFilter) -> ShortRange | None:
    """Return the selection as a range of keys, if it is no more than that and may be short."""
    if selection.descending or point.since is not None:
        return None
    return short_selection(projection.schema, selection.predicates, selection.lower, selection.upper, selection.limit)


def only_batch(point: ScanPoint, projection: ScanColumns, selection: RowFilter, form: Form, size_bytes: int, *,
               waits: bool = False, reads_resident: bool = False) -> ScanBatch | None:
    """Serve a scan of a few rows in one response of at most `size_bytes`, or return None.

    Without `waits`, it reads only MemRowSets and cached blocks, and with `reads_resident` also a few blocks that are
    in the kernel's page cache. Raises as ServedScan.next() does.
    """
    wanted = _short_range(point, projection, selection) if selection.keys is None else selection.keys
    if wanted is None or not (reader := _short_reader(point.view.layout, projection, form, waits,
                                                      threading.get_ident())):
        return None
    reads = thread_reads()
    blocks = reader.read(point.view, point.snapshot, wanted, reads_resident)
    if blocks is None or (encoded := reader.encode(blocks, size_bytes)) is None:
        return None
    rows = ColumnarResponse(*encoded) if form == "columnar" else RowwiseResponse(*encoded)
    has_last_key = rows.row_count and projection.key_places
    last_key = _key_of(projection, blocks[-1], len(blocks[-1]) - 1) if has_last_key else None
    hit_bytes, miss_bytes = thread_reads()
    return ScanBatch(False, rows, last_key, cache_hit_bytes=hit_bytes - reads[0],
                     cache_miss_bytes=miss_bytes - reads[1])


def _key_of(projection: ScanColumns, block: ColumnBlock, row: int) -> bytes:
    """Return the encoded key of a row of an ordered scan."""
    cells, places = block.cells(row), projection.key_places
    return b"".join(encode_key_cell(column, cells[place] or b"", is_last=place == places[-1])
                    for column, place in zip(projection.schema, places, strict=False))


class _KeyScan:
    """Stands in for a TabletScan when a scan has a list of keys."""

    def __init__(self, reader: BlockReader, point: ScanPoint, keys: list[bytes]) -> None:
        self.schema, self._reader, self._point, self._keys = reader.schema, reader, point, keys

    def open_files(self) -> None:
        for rowset in self._point.view.rowsets:
            if bisect_left(self._keys, rowset.min_key) < bisect_right(self._keys, rowset.max_key):
                open_rowset_files(rowset, self._point.view.schema)

    def blocks(self) -> Iterator[ColumnBlock]:
        """Yields an empty block where no key was found, so that the caller can keep its time budget."""
        first = 0
        while first < len(self._keys):
            block, first = self._reader.find(self._point.view.keyed, self._point.snapshot, self._keys, first)
            yield block


def _scan_of(point: ScanPoint, projection: ScanColumns, selection: RowFilter, may_cache: bool,
             holdings: Holdings) -> TabletScan | DescendingScan | RankedScan | _KeyScan:
    view = point.view
    if selection.keys is not None and may_cache and (reader := _reader(view.layout, projection, True)) is not None:
        return _KeyScan(reader, point, selection.keys)
    if selection.descending or selection.rankings:
        plan = ScanPlan(view.rowsets, view.memrowsets, projection.schema, point.snapshot, projection.names,
                        selection.predicates, selection.lower, selection.upper, pulses=True, holdings=holdings)
        if selection.descending:
            return DescendingScan(plan, limit=selection.limit)
        return RankedScan(plan, selection.rankings)
    return TabletScan(view.rowsets, view.memrowsets, projection.schema, point.snapshot, columns=projection.names,
                      predicates=selection.predicates, ordered=bool(projection.key_places), limit=selection.limit,
                      lower=selection.lower, upper=selection.upper, since=point.since,
                      deleted_column=None if point.since is None else DELETED, pulses=True, holdings=holdings)


class ServedScan:
    """The server-side state of one scan. With `cache_blocks`, the blocks that it reads from files are cached."""

    def __init__(self, point: ScanPoint, projection: ScanColumns, selection: RowFilter, form: Form, *,
                 cache_blocks: bool = True) -> None:
        self._point: ScanPoint | None = point       # None after the last batch
        self._projection, self._selection, self._form = projection, selection, form
        self._cache_blocks = cache_blocks
        self._responses: RowwiseResponses | ColumnarResponses | Checksums | None = None  # until it is planned
        self._holdings: Holdings = {}

    def held_bytes(self) -> int:
        """Measure the memory that it holds between two batches, without the stores and the block cache's blocks."""
        if self._responses is None:
            return 0
        return allocated_bytes(chain(self._responses.blocks_held, *self._holdings.values()))

    def open_files(self) -> None:
        """Make the scan independent of its tablet, which may then be closed and deleted. The space of its files is
        returned when the scan ends. May run beside next(), and raises as that does."""
        if (point := self._point) is not None:
            _scan_of(point, self._projection, self._selection, self._cache_blocks, {}).open_files()

    def at_once(self, size_bytes: int) -> ScanBatch | None:
        """Return the scan's only batch if that needs no file, or else None. Raises as next() does."""
        return self._only_batch(size_bytes, waits=False)

    def next(self, size_bytes: int, rows_min: int, budget_s: float) -> ScanBatch:
        """Return the next batch. With neither a size nor `rows_min`, it only finds out whether rows are left.

        Raises CorruptionError, DiskError, NoSuchBlock, MemoryError.
        """
        began_ns = time.monotonic_ns()
        reads, usage = thread_reads(), resource.getrusage(resource.RUSAGE_THREAD)
        set_thread_caching(self._cache_blocks)
        try:
            batch = self._only_batch(size_bytes, waits=self._cache_blocks) \
                or self._next_of_plan(size_bytes, rows_min, began_ns / 1e9 + budget_s)
        finally:
            set_thread_caching(True)
        reads_now, usage_now = thread_reads(), resource.getrusage(resource.RUSAGE_THREAD)
        batch.began_ns = began_ns
        batch.cache_hit_bytes, batch.cache_miss_bytes = reads_now[0] - reads[0], reads_now[1] - reads[1]
        batch.cpu_user_ns = int((usage_now.ru_utime - usage.ru_utime) * 1e9)
        batch.cpu_system_ns = int((usage_now.ru_stime - usage.ru_stime) * 1e9)
        return batch

    def _only_batch(self, size_bytes: int, *, waits: bool) -> ScanBatch | None:
        if self._point is None or self._responses is not None or self._form == "checksum" or not size_bytes:
            return None
        batch = only_batch(self._point, self._projection, self._selection, self._form, size_bytes, waits=waits)
        if batch is not None:
            self._point = None
        return batch

    def _planned(self) -> RowwiseResponses | ColumnarResponses | Checksums:
        assert self._point is not None
        scan = _scan_of(self._point, self._projection, self._selection, self._cache_blocks, self._holdings)
        places = self._projection.places
        blocks: Blocks = scan
        if (rowsets := self._point.view.rowsets) and not isinstance(scan, _KeyScan):
            blocks = CacheBudget(scan, rowsets[0].cache_capacity_bytes)
        if self._form == "checksum":
            return Checksums(blocks, places)
        if self._form == "columnar":
            return ColumnarResponses(blocks, places=places, shares=True)
        return RowwiseResponses(blocks, places=places, pad_unixtime=self._form == "padded")

    def _next_of_plan(self, size_bytes: int, rows_min: int, deadline: float) -> ScanBatch:
        if self._responses is None:
            self._responses = self._planned()
        batch, responses, wants_rows = ScanBatch(), self._responses, bool(size_bytes or rows_min)
        if not isinstance(responses, Checksums):
            batch.rows = responses.next(size_bytes, rows_max=None if wants_rows else 0, rows_min=rows_min,
                                        deadline=deadline)
            if responses.last_row is not None and self._projection.key_places:
                batch.last_key = _key_of(self._projection, *responses.last_row)
        elif wants_rows:
            # A sum takes eight bytes of a response: as in Kudu, a caller that allows no more gets one step at a time.
            batch.row_count, batch.checksum = responses.next(deadline if size_bytes > 8 else 0)
        batch.has_more = responses.has_more(deadline)
        if not batch.has_more:
            self._point = None
        return batch
