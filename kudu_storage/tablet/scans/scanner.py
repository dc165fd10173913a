"""Scans of one tablet, with kudu-python's method names.

    t.scanner().add_predicate(t["id"] >= 10).set_projected_column_names(["id", "v"]).open().read_all_tuples()

- After set_fault_tolerant() or ordered(), rows come in primary key order, ascending unless ordered() says otherwise.
  Without them they come store by store, each in key order, or in any order with several threads.
- A method that reads all rows can be called again, and returns the same rows. has_more_rows(), next_batch(), blocks()
  and xbatches() share one position, and a method that reads all rows returns what they left. If they left nothing, it
  raises until open() is called again, so that consumed rows are never mistaken for an empty result.
- A loop that calls close() once it has enough rows ends as if those were the last. Any other read of a closed scanner
  raises.

A scanner is not thread-safe, but any number of scanners may run at once.
"""
import datetime
import threading
from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import Any, Literal, NamedTuple, NoReturn, Protocol, Self, get_args

from kudu_storage._native.rows import ArrowStream, ColumnBlock, RowLayout, Snapshot
from kudu_storage._native.stores import RowScan
from kudu_storage.common.arguments import bounded, items, milliseconds, seconds
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.common.times import Duration
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.keys import encoded_key_of
from kudu_storage.schema.origins import Source
from kudu_storage.schema.records import Record
from kudu_storage.schema.row_values import Leniency
from kudu_storage.schema.schema import BoundRow, PartialRow, Schema, with_deleted_column
from kudu_storage.table.conditions import column_position, projected_names
from kudu_storage.table.methods import ScanReads
from kudu_storage.table.predicates import Predicates, predicates_in
from kudu_storage.table.result import DtypeBackend, ScanResult, pandas_frame
from kudu_storage.table.scan_position import ScanPosition, not_ordered
from kudu_storage.tablet.scans.open_scan import DELETED_COLUMN, OpenScan, Wanted
from kudu_storage.tablet.scans.scan_cursor import ScanReading
from kudu_storage.tablet.scans.tablet_scan import scan_stores
from kudu_storage.tablet.scans.wire_blocks import ColumnarResponses, RowwiseResponses
from kudu_storage.tablet.stores.view import View

BATCH_ROWS = 4096
THREADS_MAX = 256
ReadMode = Literal["latest", "snapshot", "read_your_writes"]
READ_MODES = get_args(ReadMode)


class ScanRequest(NamedTuple):
    """All that a scanner was told before it is opened."""

    wanted: Wanted
    mode: ReadMode
    at: int | None
    since: int | None
    resumed: ScanPosition | None
    timeout: float | None


class ScanOpener(Protocol):
    """Opens the scan of one scanner, in this process or in the owner of a shared tablet."""

    @property
    def schema(self) -> Schema: ...
    def open_scan(self, request: ScanRequest) -> OpenScan: ...
    def position_secret(self) -> str: ...

    def later_moment(self, latest: int) -> int:
        """Return a snapshot time that shows the same rows as `latest`, but stays above the history mark for longer."""


class ScanBuilder:
    """The settings that the blocking scanner and the one for asyncio share. Each setter returns the scanner."""

    def __init__(self, opener: ScanOpener, timeout: Duration | None) -> None:
        self._opener = opener
        self._timeout = seconds(timeout)
        self._wanted = Wanted()
        self._mode: ReadMode = "latest"
        self._at: int | None = None
        self._since: int | None = None
        self._resumed: ScanPosition | None = None
        self._table: Hashable = None        # its identity, for the objects that are read

    def _require_not_open(self) -> None:
        """Check that the settings can still be changed."""

    def _request(self) -> ScanRequest:
        return ScanRequest(self._wanted, self._mode, self._at, self._since, self._resumed, self._timeout)

    def _of_table(self, identity: Hashable) -> Self:
        self._table = identity
        return self

    def _source(self) -> Source:
        return Source.of(self._table, self._opener.schema, self._at is None and self._since is None)

    def _limited(self, timeout: Duration | None) -> Self:
        self._timeout = seconds(timeout)
        return self

    def add_predicate(self, predicate: Predicates) -> Self:
        """Add a predicate, several joined by `&`, or a list of them. A row must satisfy all predicates added."""
        self._require_not_open()
        found = list(predicates_in(predicate))
        for one in found:
            column_position(self._opener.schema, one.column)
        self._wanted.predicates += found
        return self

    def add_predicates(self, predicates: Iterable[Predicates]) -> Self:
        """Add several predicates, all of which a row must satisfy. Returns this scanner."""
        return self.add_predicate(predicates)

    def set_projected_column_names(self, names: Sequence[str]) -> Self:
        """Select the columns to return, in this order. Returns this scanner."""
        self._require_not_open()
        self._wanted.names = projected_names(self._opener.schema, names)
        return self

    def set_projected_column_indexes(self, indexes: Sequence[int]) -> Self:
        """Select the columns to return by their indexes in the schema. Returns this scanner."""
        names = self._opener.schema.names
        found = [bounded(i, "a column's index", -len(names), len(names) - 1)
                 for i in items(indexes, "columns", "a list of column indexes")]
        return self.set_projected_column_names([names[i] for i in found])

    def new_bound(self) -> PartialRow:
        """Return an empty partial row, to be filled in as a lower or upper primary key bound."""
        return BoundRow(self._opener.schema, None, Leniency.SAME_VALUE)

    def add_lower_bound(self, bound: PartialRow | Record) -> Self:
        """Return only rows whose primary key is greater than or equal to `bound`, which sets all key columns."""
        self._wanted.lower = max(self._bound_key(bound), self._wanted.lower)
        return self

    def add_exclusive_upper_bound(self, bound: PartialRow | Record) -> Self:
        """Return only rows whose primary key is less than `bound`, which sets all key columns."""
        key, upper = self._bound_key(bound), self._wanted.upper
        self._wanted.upper = key if upper is None else min(key, upper)
        return self

    def _bound_key(self, bound: PartialRow | Record) -> bytes:
        self._require_not_open()
        return encoded_key_of(bound if isinstance(bound, PartialRow) else
                              BoundRow(self._opener.schema, bound, Leniency.SAME_VALUE))

    def set_timeout_ms(self, ms: float) -> Self:
        """Limit how long a snapshot scan waits for operations in flight, in milliseconds."""
        self._require_not_open()
        self._timeout = milliseconds(ms, "a timeout in ms")
        return self

    def set_limit(self, limit: int) -> Self:
        """Return at most `limit` rows."""
        self._require_not_open()
        self._wanted.limit = bounded(limit, "a limit of rows")
        return self

    limit = set_limit
    """Another name of set_limit()."""

    def set_batch_rows(self, rows: int) -> Self:
        """Set the maximum number of rows in a batch. The default depends on the columns."""
        self._require_not_open()
        self._wanted.batch_rows = bounded(rows, "the number of rows in a batch", 1)
        return self

    def set_threads(self, threads: int) -> Self:
        """Set the number of background threads that read and decode. With 1, the caller does it. Ordered scans stay
        ordered.
        """
        self._require_not_open()
        self._wanted.threads = bounded(threads, "the number of threads", 1, THREADS_MAX)
        return self

    def set_read_mode(self, mode: ReadMode) -> Self:
        """Set the read mode: "latest" (all applied operations), "snapshot" (at `set_snapshot()`'s time, or now) or
        "read_your_writes" (now).
        """
        self._require_not_open()
        if not isinstance(mode, str) or mode not in READ_MODES:
            raise InvalidArgument(f"unknown read mode {mode!r}", advice=", ".join(READ_MODES))
        self._mode = mode
        return self

    def set_snapshot(self, at: int | datetime.datetime) -> Self:
        """Read the operations before `at`: a hybrid time, as from `now()`, or a datetime with a time zone."""
        self._require_not_open()
        self._at = hybrid_time_of(at)
        self._mode = "snapshot"
        return self

    def set_diff(self, since: int | datetime.datetime, until: int | datetime.datetime | None = None) -> Self:
        """Make this a diff scan, as used by Kudu's incremental backups.

        It returns the rows that changed from `since` up to `until` (exclusive; by default now), as they are at `until`,
        in primary key order. Deleted rows are included and marked in a last column `is_deleted`. Rows that were both
        inserted and deleted in that interval are left out.
        """
        self._require_not_open()
        if self._opener.schema.find(DELETED_COLUMN) is not None:
            raise InvalidArgument(f"a diff scan adds a column named {DELETED_COLUMN}, but the table already has one")
        begin, end = hybrid_time_of(since), None if until is None else hybrid_time_of(until)
        self._since, self._at, self._mode = begin, end, "snapshot"
        self._wanted.ordered = True
        return self

    def set_fault_tolerant(self, ordered: bool = True) -> Self:
        """Return the rows in primary key order."""
        self._require_not_open()
        self._wanted.ordered = bool(ordered)
        return self

    def ordered(self, *, descending: bool = False) -> Self:
        """Return the rows in primary key order. A descending scan uses one thread, and cannot be a diff scan."""
        self.set_fault_tolerant()
        self._wanted.is_descending = bool(descending)
        return self

    def resume(self, position: ScanPosition | str) -> Self:
        """Continue after the last row that another scan returned, in the same order and at the same snapshot.

        Predicates, bounds, the projection and the limit are not carried over; set them again. The other scan may have
        read another replica of the tablet, or this tablet before it was closed.

        Args:
            position: The other scanner's `position`, or its text.

        Raises:
            InvalidArgument: The position was edited or belongs to another tablet. `open()` raises it if another
                snapshot is also set, if the position's history is gone, or if this replica lacks some of its
                operations.
        """
        self._require_not_open()
        found = ScanPosition(position)
        found.require_signed_with(self._opener.position_secret())
        found.require_key_of(self._opener.schema)
        if self._since is None:
            self._since = found.since
        self._wanted.is_descending |= found.is_descending
        self._wanted.ordered, self._wanted.after = True, found.last_key
        self._mode, self._resumed = "snapshot", found
        return self

    @property
    def schema(self) -> Schema:
        """The schema of the returned rows."""
        names = self._wanted.names
        read = self._opener.schema if names is None else self._opener.schema.project(names)
        return read if self._since is None else with_deleted_column(read, DELETED_COLUMN)

    def get_projection_schema(self) -> Schema:
        """Return the schema of the returned rows."""
        return self.schema


class Scanner(ScanBuilder, ScanReads):
    """A scan of one tablet. Configure it, then call `open()`, which fixes its snapshot.

    The first read opens it too. Iteration and the methods that return all rows give the same rows each time, whereas
    `next_batch()` and `xbatches()` continue where they stopped. On Ctrl-C, `pyarrow.table(scanner)` raises OSError,
    because Arrow's stream interface carries only an error's text; `to_arrow()` raises KeyboardInterrupt.
    """

    def __init__(self, opener: ScanOpener, timeout: Duration | None = None) -> None:
        super().__init__(opener, timeout)
        self._scan: OpenScan | None = None
        self._passage: ScanReading | None = None            # of has_more_rows() and next_batch()
        self._reading_in_use: ScanReading | None = None     # the one that handed out the last row
        self._reading_before: ScanReading | None = None     # the same before the last read of all rows
        self._closed = False

    # -- reading -------------------------------------------------------------------------------------------------------
    def open(self) -> Scanner:
        """Fix the scan's view and snapshot. After `next_batch()` has reached the end, this restarts at the same
        snapshot.

        Raises InvalidArgument for a time in the future or below the history mark, WaitTimeout or TabletClosed.
        """
        self._opened()
        if self._passage is not None and self._passage.over:
            self._passage = None
        return self

    def has_more_rows(self) -> bool:
        """Return whether `next_batch()` will return any rows."""
        return not self._is_loop_stopped and self._batches().has_more()

    def next_batch(self) -> ScanResult:
        """Return the next batch of rows, which is empty at the end."""
        block = None if self._is_loop_stopped else self._next_in_loop(self._batches())
        return ScanResult(self.schema, [] if block is None else [block], self._source())

    def read_next_batch_tuples(self) -> list[tuple[Any, ...]]:
        """Return the rows of the next batch as a list of tuples."""
        return self.next_batch().as_tuples()

    def blocks(self) -> Iterator[ColumnBlock]:
        """Yield all rows, or those that `next_batch()` left, as column blocks."""
        was_begun = self._rest() is not None
        reading = self._batches()
        while not reading.is_loop_stopped and (block := self._next_in_loop(reading)) is not None:
            yield block
        if not was_begun and self._passage is reading:
            self._passage = None

    def xbatches(self) -> Iterator[list[tuple[Any, ...]]]:
        """Like `blocks()`, but yield each block as a list of tuples."""
        for block in self.blocks():
            yield block.to_tuples()

    def read_all_tuples(self) -> list[tuple[Any, ...]]:
        """Return all rows, or those that `next_batch()` left, as tuples of Python values."""
        reading = self._whole()
        rows: list[tuple[Any, ...]] = []
        for block in reading.peek_all():
            rows += block.to_tuples()
        self._hand_out(reading)
        return rows

    def to_arrow(self) -> ScanResult:
        """Return all rows, or those that `next_batch()` left, as an object with `num_rows` that any Arrow library
        accepts.
        """
        reading = self._whole()
        result = ScanResult(self.schema, reading.peek_all(), self._source())
        self._hand_out(reading)
        return result

    def _take_back(self) -> None:
        self._reading_in_use = self._reading_before

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """Like `to_arrow()`, but produce batches as the consumer asks for them. The stream outlives `close()`."""
        scan, rest = self._opened(), self._rest()
        blocks = self._streamed(scan.reading(outlives_close=True) if rest is None else rest)
        return ArrowStream(scan.schema, blocks).__arrow_c_stream__(requested_schema)

    def rowwise_answers(self, *, pad_unixtime: bool = False) -> RowwiseResponses:
        """Encode `blocks()` in the row-wise layout of Kudu's scan responses; see wire_blocks.

        With `pad_unixtime`, each UNIXTIME_MICROS takes 16 bytes.
        """
        self._opened()
        return RowwiseResponses(self, pad_unixtime=pad_unixtime)

    def columnar_answers(self) -> ColumnarResponses:
        """Encode `blocks()` in the columnar layout of Kudu's scan responses; see wire_blocks."""
        self._opened()
        return ColumnarResponses(self)

    def to_pandas(self, dtype_backend: DtypeBackend | None = None, *, index: str | None = None,
                  coerce_float: bool = False) -> Any:
        """Return the rows as a pandas.DataFrame. Raises MissingExtra.

        Args:
            dtype_backend: None uses NumPy's types, but pandas' Int64 and the like for integer columns with NULLs, so
                that no value changes. "numpy_nullable" and "pyarrow" use those types for all columns, as pandas' own
                readers do. "numpy" uses only NumPy's, so integer columns with NULLs become floats.
            index: The column to use as the frame's index.
            coerce_float: Convert decimal columns to floats.
        """
        return self._read_as(lambda result: pandas_frame(result, dtype_backend, index, coerce_float))

    def count(self) -> int:
        """Return the number of rows, or of those that `next_batch()` left. They can still be read afterwards."""
        scan, rest = self._opened(), self._rest()
        return scan.count() - (0 if rest is None else rest.count)

    @property
    def position(self) -> ScanPosition:
        """The position after the last row that any method returned, for `resume()` on another scanner.

        It is free if the projection includes the key. Otherwise the keys are read again.

        Raises:
            InvalidArgument: The scan is unordered, so no row marks what is left.
        """
        if not self._wanted.ordered:
            raise not_ordered()
        scan = self._opened() if self._scan is None else self._scan     # also when it is closed
        return ScanPosition.of(self._opener.position_secret(), scan.op_index, scan.moment, self._since,
                               scan.last_key(self._reading_in_use), descending=self._wanted.is_descending)

    @property
    def schema(self) -> Schema:
        """The schema of the returned rows."""
        return super().schema if self._scan is None else self._scan.schema

    def close(self) -> None:
        """Release the scan's files. Idempotent.

        The caller's own loop over the rows or batches then ends. Any other read gets an error.
        """
        if not self._closed and self._reading_in_use is not None:
            self._reading_in_use.stop_loop()
        self._release()

    def _release(self) -> None:
        self._closed, self._passage = True, None
        if self._scan is not None:
            self._scan.close()
        if self._reading_in_use is not None:
            self._reading_in_use = self._reading_in_use.stopped()
        if self._reading_before is not None:
            self._reading_before = self._reading_before.stopped()

    def __repr__(self) -> str:
        state = "closed" if self._closed else "not open" if self._scan is None else "open"
        return (f"<Scanner of {', '.join(self.schema.names)}; {len(self._wanted.predicates)} predicates, {self._mode}, "
                f"{state}>")

    def __reduce__(self) -> NoReturn:
        raise WrongType("a scanner cannot be pickled or copied",
                        advice="send scanner.position and use resume(), or send the rows")

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        """Iterate over all rows, or those that `next_batch()` left."""
        reading = self._reading_in_use = self._whole()
        return reading.tuples()

    def __enter__(self) -> Scanner:
        return self.open()

    def __exit__(self, *_: object) -> None:
        self._release()

    # -- readings ------------------------------------------------------------------------------------------------------
    def _batches(self) -> ScanReading:
        """Return the ScanReading that successive next_batch() calls share, starting it if necessary."""
        scan = self._opened()
        if self._passage is None:
            self._passage = scan.reading()
        return self._passage

    def _rest(self) -> ScanReading | None:
        """Return the ScanReading that next_batch() began, or None. Raises InvalidArgument if it has no rows left."""
        if self._passage is not None and self._passage.over:
            raise InvalidArgument("all batches of this scan were already read",
                                  advice="open() again to restart the scan at the same snapshot")
        return self._passage

    def _whole(self) -> ScanReading:
        """Return a ScanReading for the caller's exclusive use: of all rows, or of those that next_batch() left."""
        scan, rest = self._opened(), self._rest()
        return scan.reading() if rest is None else rest.claim()

    def _streamed(self, reading: ScanReading) -> Iterator[ColumnBlock]:
        """Yield the blocks, claiming the ScanReading only at the first one.

        Some Arrow consumers open a stream just for its schema, and then open another.
        """
        if reading is self._passage:
            self._rest()
            reading.claim()
        while (block := self._next_block(reading)) is not None:
            yield block

    def _next_block(self, reading: ScanReading) -> ColumnBlock | None:
        block = reading.take()
        if block is not None and not self._closed:
            self._reading_in_use = reading
        return block

    def _next_in_loop(self, reading: ScanReading) -> ColumnBlock | None:
        if (block := self._next_block(reading)) is not None:
            reading.looped_by = threading.get_ident()
        return block

    @property
    def _is_loop_stopped(self) -> bool:
        return self._reading_in_use is not None and self._reading_in_use.is_loop_stopped

    def _hand_out(self, reading: ScanReading) -> None:
        """Mark all peeked blocks as returned to the caller."""
        self._reading_before = reading.stopped() if reading is self._reading_in_use else self._reading_in_use
        reading.take_all()
        self._reading_in_use = reading

    # -- opening -------------------------------------------------------------------------------------------------------
    def _opened(self) -> OpenScan:
        if self._closed:
            raise InvalidArgument("the scanner is closed", advice="a new scanner()")
        if self._scan is None:
            self._scan = self._opener.open_scan(self._request())
        return self._scan

    def _require_not_open(self) -> None:
        if self._closed or self._scan is not None:
            raise InvalidArgument("the scanner is already open", advice="a new scanner()")


def scan_view(view: View, layout: RowLayout, snapshot: Snapshot, *, ordered: bool = False, lower: bytes | None = None,
              upper: bytes | None = None, batch_rows: int = BATCH_ROWS) -> Iterator[ColumnBlock]:
    """All rows of a view at a snapshot; see scan_stores."""
    if not view.flushed:            # by key in any case
        return RowScan(view.memrowsets, layout, [snapshot] * len(view.memory), batch_rows, lower=lower, upper=upper)
    return scan_stores(view.rowsets, view.memrowsets, layout, snapshot, tablet_schema=view.schema, ordered=ordered,
                       lower=lower, upper=upper, batch_rows=batch_rows)
