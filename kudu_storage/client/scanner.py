"""The synchronous client's scans, with kudu-python's API and with data frames.

    table.scanner().add_predicate(table["id"] >= 10).to_polars()

- next_batch(), blocks(), xbatches() and iteration continue where the last of them stopped, to the row.
- read_all_tuples(), to_arrow(), the frames and each Arrow stream take the rows that those calls have left. If none were
  taken, each of them is a scan of its own, at the same snapshot if the read mode has one.
- A second use never gets an empty result because the rows were read before or the scanner is closed; it gets an error.
- Readers that divide one scan among them are not a second use: next_batch(), a loop that continues where another reader
  stopped, and loops in other threads. After the last row, loops and read_all_tuples() then get no rows, as in
  kudu-python.
- A loop that calls close() once it has enough rows is not a second use either. It ends as if those were the last.
"""
import datetime
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final, NoReturn, Self

from kudu_storage._native.rows import ArrowStream, ColumnBlock
from kudu_storage.client.blocking_client import BlockingOpenTable
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.consistency import ReadLevel
from kudu_storage.client.cluster.merged_scan import MergedScan
from kudu_storage.client.cluster.table_scan import AT_ONCE, TableScan
from kudu_storage.client.cluster.tablet_scan import (
    AT_SNAPSHOT,
    BATCH_BYTES_MAX,
    CLOSEST_REPLICA,
    FIRST_REPLICA,
    LATEST,
    LEADER_ONLY,
    YOUR_WRITES,
    ScanSpec,
)
from kudu_storage.client.cluster.tablets import Tablet
from kudu_storage.client.locations import TabletServerInfo
from kudu_storage.client.open_table import MAY_BE_OUTDATED, OpenTable
from kudu_storage.client.scan_pass import ScanPass, scanner_closed
from kudu_storage.common.arguments import bounded
from kudu_storage.common.hybrid_time import TIMESTAMP_MAX, from_micros, hybrid_time_of
from kudu_storage.common.process.weak_members import WeakMembers
from kudu_storage.common.times import Duration
from kudu_storage.errors import ClusterError, InvalidArgument, KuduNotFound, WrongType
from kudu_storage.schema.keys import encoded_key_of
from kudu_storage.schema.origins import Source
from kudu_storage.schema.plain_values import NO_ZONE, ZONE_ADVICE, is_local_time_utc
from kudu_storage.schema.records import Record
from kudu_storage.schema.row_values import Leniency
from kudu_storage.schema.schema import BoundRow, PartialRow, Schema, with_deleted_column
from kudu_storage.table.methods import ScanReads
from kudu_storage.table.predicates import Predicate, Predicates, predicates_in
from kudu_storage.table.result import DtypeBackend, Row, ScanResult, pandas_frame
from kudu_storage.table.scan_position import ScanPosition, not_ordered

# Listed in the order of kudu-python's numbers.
READ_MODES: Final = {"latest": LATEST, "snapshot": AT_SNAPSHOT, "read_your_writes": YOUR_WRITES}
SELECTIONS: Final = {"leader": LEADER_ONLY, "closest": CLOSEST_REPLICA, "first": FIRST_REPLICA}
_DELETED: Final = "is_deleted"
_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)


class ScanSettings[TableT: OpenTable]:
    """The settings shared by scanners and scan token builders. Each setter returns this object."""

    def __init__(self, table: TableT) -> None:
        self.table, self._info = table, table.info
        self._spec = ScanSpec(self._info.client_schema)

    def _follow(self) -> bool:
        """Move to the present columns of a table that has followed an alteration. Returns whether there was one."""
        table, before, spec = self.table, self._info, self._spec
        if (info := table.info) is before or (info.id, info.mark) == (before.id, before.mark):
            return False
        names = [table._column(table._present_name(name), _unknown_column).name for name in spec.columns.names] \
            if spec.columns is not before.client_schema else None
        self._info, self._spec = info, replace(
            spec, columns=info.client_schema if names is None else info.client_schema.project(names),
            predicates=tuple(map(self._checked, spec.predicates)))
        return True

    def _checked(self, predicate: Predicate) -> Predicate:
        table = self.table
        predicate = predicate.on(table._column(table._present_name(predicate.column), _unknown_column).name)
        predicate.require_same_type(table.info.schema)
        return predicate

    def _set(self, **fields: Any) -> Self:
        self._require_not_open()
        self._spec = replace(self._spec, **fields)
        return self

    def _require_not_open(self) -> None:
        """Check that the scanner can still be changed, which an open one cannot."""

    def add_predicate(self, pred: Predicates) -> Self:
        """Add a predicate. A row must match all predicates that were added."""
        return self._set(predicates=(*self._spec.predicates, *map(self._checked, predicates_in(pred))))

    def add_predicates(self, preds: Iterable[Predicates]) -> Self:
        """Add several predicates. A row must match all of them."""
        for pred in preds:
            self.add_predicate(pred)
        return self

    def set_projected_column_names(self, names: str | Sequence[str]) -> Self:
        """Read only these columns, in this order. An empty list yields rows without columns."""
        chosen = [names] if isinstance(names, str) else list(names)
        columns = [self.table._column(name, _unknown_column).name for name in chosen]
        return self._set(columns=self.table.info.client_schema.project(columns))

    def set_projected_column_indexes(self, indexes: Sequence[int]) -> Self:
        """Read only the columns at these positions, in this order."""
        names = self.table.info.client_schema.names
        for index in indexes:
            if not 0 <= index < len(names):
                raise _unknown_column(f"index {index}")
        return self.set_projected_column_names([names[index] for index in indexes])

    def set_read_mode(self, read_mode: str | int) -> Self:
        """Set the read mode: "latest", "snapshot" or "read_your_writes". Only "snapshot" keeps a snapshot's time."""
        mode = _choice(read_mode, READ_MODES, "Invalid read mode")
        return self._set(read_mode=mode, snapshot=self._spec.snapshot if mode == AT_SNAPSHOT else None)

    def set_selection(self, replica_selection: str | int) -> Self:
        """Set which replica of each tablet is read: "leader", "closest" or "first"."""
        return self._set(selection=_choice(replica_selection, SELECTIONS, "Invalid replica selection policy"))

    def set_snapshot(self, timestamp: datetime.datetime | str | int, format: str | None = None) -> Self:
        """Read a snapshot of the rows at the given time.

        Args:
            timestamp: A datetime with a time zone, a string, or a hybrid timestamp as an integer.
            format: The `strptime` format of a string timestamp.
        """
        if isinstance(timestamp, int):
            return self._set(read_mode=AT_SNAPSHOT, snapshot=timestamp)
        if isinstance(timestamp, str):
            if format is None:
                raise ValueError("To use a string timestamp you must provide a format. See the strftime(3) "
                                 "documentation.")
            timestamp = datetime.datetime.strptime(timestamp, format)
        if timestamp.tzinfo is None:
            if self.table._bound_leniency < Leniency.UTC and not is_local_time_utc():
                raise InvalidArgument(f"the snapshot time {timestamp} {NO_ZONE}", advice=ZONE_ADVICE)
            timestamp = timestamp.replace(tzinfo=datetime.UTC)
        micros = (timestamp - _EPOCH) // datetime.timedelta(microseconds=1)
        if micros < 0:
            raise ValueError("Snapshot Timestamps be greater than the unix epoch.")
        return self._set(read_mode=AT_SNAPSHOT, snapshot=from_micros(micros))

    def set_fault_tolerant(self) -> Self:
        """Resume at another replica if a server fails. This reads a snapshot, each tablet in key order."""
        return self._set(by_key=True, read_mode=AT_SNAPSHOT)

    def set_cache_blocks(self, cache_blocks: bool) -> Self:
        """Set whether tablet servers keep the blocks that this scan reads in their block caches."""
        return self._set(cache_blocks=bool(cache_blocks))

    def set_batch_size_bytes(self, batch_size: int) -> Self:
        """Set the approximate size of each scan response, in bytes. By default it grows from 1 MiB to 4 MiB."""
        return self._set(batch_bytes=min(max(int(batch_size), 1), BATCH_BYTES_MAX))

    def new_bound(self) -> PartialRow:
        """Return an empty partial row, to be filled in as a lower or upper primary key bound."""
        return BoundRow(self.table.info.client_schema, None, self.table._bound_leniency)

    def add_lower_bound(self, bound: PartialRow | Record) -> Self:
        """Read only rows whose primary key is greater than or equal to `bound`."""
        return self._set(lower_key=max(self._spec.lower_key, self._key(bound)))

    def _upper_bound(self, bound: PartialRow | Record) -> Self:
        key = self._key(bound)
        return self._set(upper_key=min(self._spec.upper_key or key, key))

    def _key(self, bound: PartialRow | Record) -> bytes:
        row = bound if isinstance(bound, PartialRow) else \
            BoundRow(self.table.info.client_schema, bound, self.table._bound_leniency)
        try:
            return encoded_key_of(row)
        except InvalidArgument as error:
            raise statuses.cluster_error(statuses.INVALID_ARGUMENT, error.detail) from None


class BaseScanner[TableT: OpenTable](ScanSettings[TableT]):
    """What the synchronous and the asyncio scanner share. `spec` and `tablets` come from a scan token."""

    def __init__(self, table: TableT, spec: ScanSpec | None = None, tablets: list[Tablet] | None = None) -> None:
        super().__init__(table)
        if spec is not None:
            self._spec = spec
        self._tablets = tablets
        self._scan: TableScan | None = None         # the last one opened, for its server and metrics
        self._resumed: ScanPosition | None = None
        self._has_own_snapshot = False              # whether a server has chosen the time in the spec

    def _source(self) -> Source:
        is_latest = not self._spec.snapshot or self._has_own_snapshot or self._resumed is not None
        return Source.of(self._info.id, self._info.schema, is_latest)

    def set_limit(self, limit: int) -> Self:
        """Return at most `limit` rows."""
        return self._set(limit=self.table._limit(limit))

    def set_diff(self, since: int | datetime.datetime, until: int | datetime.datetime | None = None) -> Self:
        """Return the rows that changed from `since` up to `until`, as a tablet does. Apache Kudu is refused."""
        if self._info.schema.find(_DELETED) is not None:
            raise InvalidArgument(f"a diff scan adds a column named {_DELETED}, but the table already has one")
        end = None if until is None else hybrid_time_of(until)
        return self.ordered()._set(since=hybrid_time_of(since), snapshot=end)

    def ordered(self, *, descending: bool = False) -> Self:
        """Return the rows of the whole table in primary key order, from one snapshot. The scan is fault-tolerant.

        With `descending`, the greatest key comes first. That raises KuduNotSupported at a server of Apache Kudu, or of
        kudu-storage before 0.4.
        """
        return self.set_fault_tolerant()._set(merges=True, descending=bool(descending))

    def resume(self, position: str) -> Self:
        """Continue after the last row that another scan returned, in the same order and at the same snapshot.

        Predicates, bounds, the projection and the limit are not carried over; set them again.

        Args:
            position: The `position` of a scanner of this table, from any client.

        Raises:
            InvalidArgument: The position was edited or belongs to another table. Reading raises it if another snapshot
                or direction is also set, and raises KuduInvalidArgument if the position's history is gone.
        """
        found = ScanPosition(position)
        found.require_signed_with(self.table.id)
        found.require_key_of(self._info.schema)
        snapshot = bounded(found.snapshot, "the scan position's snapshot", 0, TIMESTAMP_MAX) or None
        self.ordered(descending=self._spec.descending or found.is_descending)
        self._resumed = found
        return self._set(after=found.last_key, snapshot=self._spec.snapshot or snapshot, since=found.since)

    def _new_scan(self, cluster: Cluster, *, counts: bool = False) -> TableScan:
        self._follow()
        spec, resumed = self._spec, self._resumed
        if resumed is not None:
            resumed.require_same_scan(has_same_snapshot=resumed.snapshot in (0, spec.snapshot),
                                      is_descending=spec.descending)
        if counts or spec.since is not None:
            spec = replace(spec, columns=self._shown(spec.columns.project([]) if counts else spec.columns))
        kind = MergedScan if spec.merges and not counts else TableScan
        return kind(cluster, self._info, spec, tablets=self._tablets)

    def _shown(self, columns: Schema) -> Schema:
        return columns if self._spec.since is None else with_deleted_column(columns, _DELETED)

    def set_timeout_ms(self, ms: int) -> Self:
        """Set the timeout for fetching each batch, in milliseconds."""
        return self._set(timeout_s=max(int(ms), 1) / 1000)

    def add_exclusive_upper_bound(self, bound: PartialRow | Record) -> Self:
        """Read only rows whose primary key is less than `bound`."""
        return self._upper_bound(bound)

    @property
    def schema(self) -> Schema:
        """The schema of the rows that the scan returns."""
        return self._shown(self._spec.columns)

    def get_projection_schema(self) -> Schema:
        """Return the schema of the rows that the scan returns."""
        return self.schema

    def get_current_server(self) -> TabletServerInfo:
        """Return the tablet server that sent the last batch, or on which the scan was opened."""
        if self._scan is None or self._scan.server is None:
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, "Scanner is not open")
        return TabletServerInfo(self._scan.server)

    def get_resource_metrics(self) -> dict[str, int]:
        """Return the resources that the scan has used on the servers so far, by metric name."""
        return {name: 0 for name in _METRICS} | (self._scan.metrics.totals if self._scan is not None else {})

    def _for_change(self, timeout: Duration | None) -> Self:
        """Read the keys for a change by predicate, from the leaders, which have all acknowledged writes."""
        timeout_s = self.table._seconds(timeout, "a change by predicate")
        return self.set_fault_tolerant()._set(selection=LEADER_ONLY, timeout_s=timeout_s, needs_all_ranges=True,
                                              level=ReadLevel.CONFIRMED)


class Scanner(BaseScanner[BlockingOpenTable], ScanReads):
    """A scan of a table, created by Table.scanner(). Configure it, then read its rows.

    The first read opens the scanner; its settings cannot change after that. A snapshot or read-your-writes scan leaves
    a replica that has not caught up. If a predicate's column was dropped and added again with another type, the scan
    fails; open the table again.
    """

    def __init__(self, table: BlockingOpenTable, spec: ScanSpec | None = None,
                 tablets: list[Tablet] | None = None) -> None:
        super().__init__(table, spec, tablets)
        self._cursor: ScanPass | None = None        # the pass that is read in parts
        self._was_read_in_parts = False
        self._is_divided = False                    # Several readers divide the scan.
        self._creator = threading.get_ident()
        self._last_reader: int | None = None        # the thread that last began to read the cursor
        self._claimed: TableScan | None = None      # of the last cursor, once a reader has taken it over
        self._read_from: ScanPosition | None = None     # where the last read of all rows began
        self._failed_at: ScanPosition | None = None     # the same, if that read has returned no rows
        self._passes: WeakMembers[ScanPass] = WeakMembers()
        self._turn = threading.RLock()              # serializes the threads that share the scanner
        self._is_closed = False

    def _require_not_open(self) -> None:
        if self._scan is not None:
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, "Scanner is already open",
                                         advice="configure the scanner before open()")

    # -- reading -------------------------------------------------------------------------------------------------------
    def open(self) -> Self:
        """Start the scan. After the last row or after close(), start it again from the first row."""
        with self._turn:
            if self._is_closed or self._cursor is None or self._cursor.scan.has_ended:
                self._restart()
        return self

    def close(self) -> None:
        """Release the scan on the servers.

        The caller's own loop over the rows or batches then ends. Any other read gets an error.
        """
        if not self._is_closed and self._cursor is not None and self._last_reader == threading.get_ident():
            self._cursor.stopped_by = self._last_reader
        self._release()

    def _release(self) -> None:
        self._is_closed = True
        for scan_pass in self._passes:
            scan_pass.close()

    def keep_alive(self) -> Self:
        """Send a keep-alive now, as the client does by itself. Raises KuduBadStatus if the scan cannot continue."""
        for scan_pass in self._passes:
            scan_pass.keep_alive()
        return self

    def _open_pass(self, is_read_whole: bool, counts: bool = False) -> ScanPass:
        client = self.table.client
        while True:
            scan_pass = ScanPass(client, self._new_scan(client.cluster, counts=counts))
            try:
                scan_pass.open(is_read_whole=is_read_whole)
            except MAY_BE_OUTDATED:
                if not (client.run(self.table._has_changed_since(client.cluster, self._info)) and self._follow()):
                    raise
                continue
            if not self._follow():
                break
            scan_pass.close()
        self._passes.add(scan_pass)
        if self._spec.read_mode == AT_SNAPSHOT:
            self._has_own_snapshot |= not self._spec.snapshot
            self._spec = replace(self._spec, snapshot=scan_pass.scan.snapshot)
        return scan_pass

    def _restart(self, is_read_whole: bool = False) -> ScanPass:
        self._cursor = cursor = self._open_pass(is_read_whole)
        self._scan, self._claimed, self._last_reader, self._failed_at = cursor.scan, None, None, None
        self._was_read_in_parts = self._is_divided = self._is_closed = False
        return cursor

    @property
    def _is_at_end(self) -> bool:
        scan = self._claimed if self._cursor is None else self._cursor.scan
        return scan is not None and scan.has_ended

    @property
    def _has_no_next_batch(self) -> bool:
        """Whether the scan is at its end, or this thread has stopped it."""
        return self._is_at_end or (self._cursor is not None and self._cursor.stopped_by == threading.get_ident())

    @property
    def _is_drained(self) -> bool:
        """Whether readers that divide the scan have taken its last row."""
        return self._is_divided and self._cursor is not None and self._is_at_end and not self._is_closed

    def _require_rows_unread(self) -> None:
        """Raise rather than return an empty result if the rows were already read or the scanner is closed."""
        if self._is_closed:
            raise scanner_closed()
        if self._was_read_in_parts and (self._cursor is None or self._is_at_end):
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, "the rows of this scanner have already been read",
                                         advice="open() it again, which starts from the first row; to read in chunks, "
                                                "call iter() once and take them from that iterator")

    def _unread(self, is_read_whole: bool = False) -> ScanPass:
        """The cursor, or a new one if the last was read as a whole. The caller holds `_turn`."""
        self._require_rows_unread()
        return self._restart(is_read_whole) if self._cursor is None or self._is_at_end else self._cursor

    def _claim(self) -> ScanPass:
        """The remaining rows, for the caller alone."""
        with self._turn:
            scan_pass = self._unread(is_read_whole=True)
            self._cursor, self._claimed = None, scan_pass.scan
            return scan_pass

    def _share(self) -> ScanPass:
        """The remaining rows, for a caller that may stop before their end."""
        with self._turn:
            continues = self._was_read_in_parts and not self._is_at_end
            divides = continues or threading.get_ident() != self._creator
            self._is_divided |= divides
            if self._cursor is not None and self._is_drained:
                return self._cursor
            scan_pass = self._unread()
            self._is_divided |= divides         # _unread() may have started a new scan
            if scan_pass.has_more():
                self._was_read_in_parts, self._last_reader = True, threading.get_ident()
            return scan_pass

    def has_more_rows(self) -> bool:
        """Return whether next_batch() has more rows."""
        with self._turn:
            return not self._has_no_next_batch and self._unread().has_more()

    def next_batch(self) -> RowBatch:
        """Return the next batch of rows. Raises StopIteration at the end of the scan."""
        with self._turn:
            block = None if self._has_no_next_batch else self._share().take()
            self._is_divided |= block is not None
        if block is None:
            raise StopIteration
        return RowBatch(block)

    def read_next_batch_tuples(self) -> list[tuple[Any, ...]]:
        """Return the next batch of rows as tuples. Raises StopIteration at the end of the scan."""
        return self.next_batch().as_tuples()

    def xbatches(self) -> Iterator[list[tuple[Any, ...]]]:
        """Iterate over the remaining rows in batches, each a list of tuples."""
        for block in self.blocks():
            yield block.to_tuples()

    def read_all_tuples(self) -> list[tuple[Any, ...]]:
        """Return all remaining rows as a list of tuples."""
        return [] if self._is_drained else self._read_all(ColumnBlock.to_tuples)

    def _read_all[Item](self, items_of: Callable[[ColumnBlock], list[Item]]) -> list[Item]:
        """Read the remaining rows. After a failure the caller has none of them, so the position stays."""
        items: list[Item] = []
        scan_pass = self._claim()
        if isinstance(scan_pass.scan, MergedScan):
            self._failed_at = self._read_from = scan_pass.scan.position(scan_pass.unread_count)
        for block in scan_pass.blocks(may_pause=False):
            items += items_of(block)
        self._failed_at = None
        return items

    def _take_back(self) -> None:
        self._failed_at = self._read_from

    @property
    def position(self) -> ScanPosition:
        """The position after the last row that any method returned, for `resume()` on another scanner.

        Raises:
            InvalidArgument: Neither `ordered()` nor `resume()` was called.
        """
        if not self._spec.merges:
            raise not_ordered()
        with self._turn:
            cursor = self._cursor if self._cursor or self._claimed else self._unread()
            scan = self._claimed if cursor is None else cursor.scan
            assert isinstance(scan, MergedScan)
            return self._failed_at or scan.position(0 if cursor is None else cursor.unread_count)

    def blocks(self) -> Iterator[ColumnBlock]:
        """Iterate over the remaining rows as column blocks."""
        yield from self._share().blocks()

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        yield from self._share().rows()

    def count(self) -> int:
        """Return the total number of rows of the scan. No row is transferred or consumed."""
        with self._turn:
            if self._is_closed:
                raise scanner_closed()
            scan_pass = self._open_pass(is_read_whole=True, counts=True)
            if self._cursor is None:
                self._scan = scan_pass.scan
        return sum(len(block) for block in scan_pass.blocks(may_pause=False))

    def __reduce__(self) -> NoReturn:
        raise WrongType("a scanner cannot be pickled", advice="scan tokens, from table.scan_token_builder().build()")

    def __copy__(self) -> Scanner:
        """Return an unopened scanner with the same settings."""
        made = Scanner(self.table, self._spec, self._tablets)
        made._resumed, made._info = self._resumed, self._info
        return made

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._release()

    # -- columns -------------------------------------------------------------------------------------------------------
    def to_arrow(self) -> ScanResult:
        """Return all remaining rows in memory, in a form that any Arrow library can read."""
        blocks = self._read_all(lambda block: [block])
        return ScanResult(self.schema, blocks, self._source())

    def rows(self) -> Iterator[Row]:
        """Iterate as over the scanner itself, but yield tuples that can also be indexed by column name."""
        self._fix_columns()
        return super().rows()

    def _fix_columns(self) -> None:
        """Before the columns of a scan that has not begun are shown, let them follow the table for the last time."""
        if self._scan is None:
            fixed = self.table._fixed()
            self._follow()
            self.table = fixed

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """The rows that are left, batch by batch, as they are asked for."""
        self._require_rows_unread()
        self._fix_columns()
        return ArrowStream(self.schema, self._streamed()).__arrow_c_stream__(requested_schema)

    def _streamed(self) -> Iterator[ColumnBlock]:
        """Claims nothing before the first block is wanted: DuckDB opens streams only to learn the schema."""
        yield from self._claim().blocks()

    def to_pandas(self, index: str | None = None, coerce_float: bool = False, *,
                  dtype_backend: DtypeBackend | None = None) -> Any:
        """Return all remaining rows as a pandas.DataFrame.

        Args:
            index: The column to use as the frame's index.
            coerce_float: Convert decimal columns to floats.
            dtype_backend: "numpy", "numpy_nullable" or "pyarrow". By default, NumPy types are used except where they
                would change a value.

        Raises:
            MissingExtra: pandas or pyarrow is not installed.
        """
        return self._read_as(lambda result: pandas_frame(result, dtype_backend, index, coerce_float))


_METRICS: Final = ("cfile_cache_miss_bytes", "cfile_cache_hit_bytes", "bytes_read", "queue_duration_nanos",
                   "total_duration_nanos", "cpu_user_nanos", "cpu_system_nanos")


class RowBatch:
    """One batch of rows of a scan."""

    def __init__(self, block: ColumnBlock) -> None:
        self.block = block

    def __len__(self) -> int:
        return len(self.block)

    def __getitem__(self, i: int) -> tuple[Any, ...]:
        return self.as_tuples()[i]

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return iter(self.as_tuples())

    def as_tuples(self) -> list[tuple[Any, ...]]:
        """Return the rows as a list of tuples."""
        return self.block.to_tuples()


def _choice(given: str | int, known: dict[str, int], what: str) -> int:
    if isinstance(given, int) and 0 <= given < len(known):
        return list(known.values())[given]
    found = known.get(str(given).lower())
    if found is None:
        raise ValueError(f"{what}: {given}")
    return found


def _unknown_column(name: str) -> ClusterError:
    return KuduNotFound(f"{name}: column not found", status="Not found", code=statuses.NOT_FOUND)


__all__ = ["AT_ONCE", "READ_MODES", "SELECTIONS", "RowBatch", "ScanSettings", "Scanner"]
