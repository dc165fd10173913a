"""The read API that writable and read-only tablets share: columns, scans, key lookups, counts, checksums, backups.

It uses `TabletRows` and a clock, and knows neither the log nor any file but the tablet's directories.
"""
from __future__ import annotations

import datetime
import importlib
import os
from collections.abc import Iterable
from types import TracebackType
from typing import TYPE_CHECKING, Any, NoReturn, Self

from kudu_storage._native.columns.row_checksum import checksum
from kudu_storage._native.memrowset.row_scan import RowScan
from kudu_storage._native.rows.layout import RowLayout
from kudu_storage._native.rows.mvcc import Snapshot
from kudu_storage._native.scans.point_reader import PointReader
from kudu_storage.common.arguments import seconds, values_in
from kudu_storage.common.backup_results import BackupResult, Progress
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.common.sizes import whole_number
from kudu_storage.common.times import Duration
from kudu_storage.errors import InvalidArgument, KuduStorageError, TabletClosed, WrongType
from kudu_storage.fs.files.layout import WALS
from kudu_storage.fs.files.server_keys import key_for_writing
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.process.forks import PerProcess
from kudu_storage.query.scannable import Scannable
from kudu_storage.schema.schema import Schema
from kudu_storage.table.methods import At, TableReads
from kudu_storage.table.predicates import Column
from kudu_storage.table.result import Row, row_type
from kudu_storage.tablet.scans.local_opener import LocalOpener
from kudu_storage.tablet.scans.scanner import Scanner, ScanOpener, scan_view
from kudu_storage.tablet.stores.ports import ReadClock
from kudu_storage.tablet.stores.rows import TabletRows
from kudu_storage.tablet.stores.view import View

if TYPE_CHECKING:
    from kudu_storage.changes import ChangeStream
    from kudu_storage.query.connection import Database
    from kudu_storage.query.source import Source

_BATCH_ROWS = 4096


class TabletReading(TableReads[Scanner], Scannable):
    """The read methods of an open tablet. They are thread-safe."""

    _roots: ServerRoots

    def __init__(self, path: str, rows: TabletRows, clock: ReadClock) -> None:
        self.path = path
        """The tablet's directory."""
        self.tablet_id = rows.tablet_id
        """The tablet's id."""
        self._use(rows, clock)
        self._points = _point_reader(rows.view.layout)

    def _use(self, rows: TabletRows, clock: ReadClock) -> None:
        self._rows = rows
        self._source = rows, clock      # one reference: a view that is refreshed replaces both at once

    # -- of its kind ---------------------------------------------------------------------------------------------------
    @property
    def table_name(self) -> str:
        """The name of the tablet's table."""
        raise NotImplementedError

    @property
    def name(self) -> str:
        """Another name of `table_name`, as a cluster's table has it."""
        return self.table_name

    def _close(self, left_by: str | None) -> None:
        """left_by: the name of the exception that ended the tablet's block."""
        raise NotImplementedError

    # -- reading -------------------------------------------------------------------------------------------------------
    @property
    def schema(self) -> Schema:
        """The tablet's schema, with column ids."""
        return self._rows.schema

    def __getitem__(self, column: str | int) -> Column:
        """Return a column for building predicates, as in `t["id"] >= 1`."""
        return column_of(self.schema, column)

    def scanner(self, timeout: Duration | None = None) -> Scanner:
        """Return a new scanner. `timeout` limits how long a snapshot scan waits for operations in flight."""
        return Scanner(self._scan_opener(), timeout)

    def _scan_opener(self) -> ScanOpener:
        source = self._source
        source[0].require_usable()
        return LocalOpener(lambda: source)

    def get(self, key: Any, *, at: int | datetime.datetime | None = None, timeout: Duration | None = None
            ) -> Row | None:
        """Return the row with this primary key, or None.

        Args:
            key: A value, a sequence of values, or a dict by column name.
            at: An earlier hybrid time (see `now()`), or a datetime with a time zone. By default, all applied operations
                are visible.
            timeout: Seconds to wait for the operations in flight before `at`, and for the owner of a shared tablet.
                None means no limit.
        """
        rows, snapshot, view = self._read_point(at, timeout)
        try:
            return self._reader_of(view).get(view.keyed, snapshot, key)     # type: ignore[no-any-return]
        except KuduStorageError as error:
            raise rows.explained(error)     # noqa: B904     # as a rule the same error

    def get_many(self, keys: Iterable[Any], *, at: int | datetime.datetime | None = None,
                 timeout: Duration | None = None) -> list[Row | None]:
        """Like `get()`, for several keys: return a row or None for each, in the order given, all from one snapshot.

        Keys are looked up in key order, so neighbouring keys cost less.
        """
        rows, snapshot, view = self._read_point(at, timeout)
        wanted = values_in(keys, "keys", "get_many([key])", view.layout.schema.primary_keys())
        try:
            return self._reader_of(view).get_many(view.keyed, snapshot, wanted)
        except KuduStorageError as error:
            raise rows.explained(error)     # noqa: B904

    def contains(self, key: Any, *, at: int | datetime.datetime | None = None, timeout: Duration | None = None) -> bool:
        """Return whether a row with this key exists, without reading its values. Arguments are as for `get()`."""
        rows, snapshot, view = self._read_point(at, timeout)
        try:
            return self._reader_of(view).contains(view.keyed, snapshot, key)
        except KuduStorageError as error:
            raise rows.explained(error)     # noqa: B904

    def _reader_of(self, view: View) -> PointReader:
        """Return the point reader for the view's columns, creating a new one after a schema change."""
        points = self._points
        if points.layout is not view.layout:
            points = self._points = _point_reader(view.layout)
        return points

    def _read_point(self, at: At, timeout: Duration | None = None) -> tuple[TabletRows, Snapshot, View]:
        rows, clock = self._source
        rows.require_usable()
        if timeout is not None:
            timeout = seconds(timeout)
        if at is None:
            return rows, *rows.read_point(rows.latest)
        moment = hybrid_time_of(at)
        return rows, *rows.read_point(lambda: clock.snapshot_at(moment, timeout))

    def changes(self, since: str | None = None, *, follow: bool = True, timeout: Duration = 30.0) -> ChangeStream:
        """Return the tablet's change stream: upserted rows, deleted keys, schema changes and checkpoints.

        The stream of a read-only tablet sees later writes after each `refresh()`.

        Args:
            since: The checkpoint to continue from. Without one, the stream begins with a snapshot of the tablet.
            follow: Whether to wait for further changes. Otherwise the stream ends once it has caught up.
            timeout: How long to wait for operations in flight, in seconds. It does not limit the wait for changes.

        Raises:
            InvalidCheckpoint: `since` is corrupt or belongs to another tablet.
            CheckpointExpired: While iterating, if `since` is older than the tablet's history. It is HistoryDiverged if
                the tablet has lost writes from before `since`.
        """
        from kudu_storage.embedded.change_stream import TabletChangeStream

        self._rows.require_usable()
        return TabletChangeStream(lambda: self._source, self._has_lost, self.table_name, since, follow, timeout)

    def _has_lost(self, point: AppliedPoint) -> bool:
        """Return whether the tablet lacks operations that it had applied at this point."""
        rows = self._rows
        assert rows.lineage is not None
        rows.lineage.read_up_to(rows.applied_index)
        return rows.applied_index < point.op_index or rows.lineage.contradicts(point)

    def now(self) -> int:
        """Return a hybrid time after all operations so far and before all later ones, for `set_snapshot()`."""
        return self._source[1].now()

    def checksum(self, at: int | datetime.datetime | None = None) -> int:
        """Return the sum of the row checksums, as `kudu cluster ksck --checksum_scan` reports it.

        Different rows can have the same sum, above all if many of them differ in the same way.
        """
        return self._sum(at)[1]

    def count(self, at: int | datetime.datetime | None = None) -> int:
        """Return the number of rows."""
        return self._sum(at)[0]

    def _sum(self, at: int | datetime.datetime | None) -> tuple[int, int]:
        rows, snapshot, view = self._read_point(at)
        if not view.flushed:
            return RowScan(view.memrowsets, view.layout, [snapshot] * len(view.memory), _BATCH_ROWS).checksum()
        count = total = 0
        try:
            for block in scan_view(view, view.layout, snapshot):
                count += len(block)
                total += checksum(block)
        except KuduStorageError as error:
            raise rows.explained(error)     # noqa: B904
        return count, total % 2**64

    # -- backing up ----------------------------------------------------------------------------------------------------
    def _record_log_end(self) -> None:
        """Call `Log._record_end()`, if this process writes the log."""

    def backup(self, path: str | os.PathLike[str], *, progress: Progress | None = None) -> BackupResult:
        """Copy the tablet to a directory that opens as it is, while writes, flushes and compactions go on.

        The copy is verified and durable. It has every write that was acknowledged before the call, also for a read-only
        tablet whose view is older, but not what a session still buffers. The backup of an encrypted tablet has the same
        key. After a failure or a crash, the path holds what it held before. To back up several tablets of a directory
        together, use `kudu_storage.backup_directory()`.

        Args:
            path: A local directory that is missing or empty, or an earlier backup of this tablet. That is replaced
                atomically, and its unchanged blocks and segments are not copied again.
            progress: A function that is called with a `BackupProgress`. An exception from it cancels the backup.

        Raises:
            InvalidArgument: The path holds something else, other tablets too, or a backup that has been written to.
            DirectoryLocked: Another backup to the path is in progress, or the path is open for writing.
            CorruptionError, NoSuchBlock: The tablet is corrupt.
            WaitTimeout: Compactions kept replacing blocks before they were copied.
            DiskError: A file operation failed, for example for lack of space.
        """
        if self.closed:
            raise TabletClosed("the tablet is closed", advice="Tablet.open(), or kudu_storage.backup_directory()")
        self._record_log_end()
        backups = importlib.import_module("kudu_storage.embedded.backup.file_system")
        result: BackupResult = backups.back_up_tablets(self._roots, [self.tablet_id], path, progress)
        return result

    # -- for query engines ---------------------------------------------------------------------------------------------
    def sql(self, query: str, *, params: object = None, at: int | datetime.datetime | None = None,
            strings_as_binary: bool = False, writable: bool = False, dry_run: bool = False,
            check_first: bool = False) -> Any:
        """Return a lazy DuckDB relation for a query in which `table_name` names this tablet.

        The arguments and errors are those of `Client.sql()`. It pushes down more than DuckDB's own connections can.
        """
        from kudu_storage.embedded.scan_source import TabletCatalog
        from kudu_storage.query.connection import Database
        from kudu_storage.query.lost_effects import run_alone

        wals = os.path.join(self.path, WALS)
        database: Database = vars(self).setdefault(
            "_database", PerProcess(lambda: Database(may_spill=key_for_writing(wals) is None))).get()
        timestamp = None if at is None else hybrid_time_of(at)
        return run_alone(database, TabletCatalog(self), query, params, timestamp, strings_as_binary, writable=writable,
                         dry_run=dry_run, check_first=check_first)

    def _scan_source(self) -> Source:
        from kudu_storage.embedded.scan_source import TabletSource

        return TabletSource(self)

    def _estimate_rows(self) -> int:
        """Return the number of live rows on disk, plus that of the keys in memory, deleted or not."""
        view = self._rows.view
        return (sum(flushed.store.live.row_count - flushed.store.live.dead_count for flushed in view.flushed)
                + sum(rows.row_count for rows in view.memrowsets))

    # -- as a block ----------------------------------------------------------------------------------------------------
    @property
    def closed(self) -> bool:
        """Whether the tablet is closed."""
        return self._rows.closed

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        self._close(None if kind is None else kind.__name__)

    def __repr__(self) -> str:
        if self._rows.closed:
            return f"<Tablet {self.tablet_id} of {self.table_name!r} in {self.path!r}, closed>"
        view = self._rows.view
        return (f"<Tablet {self.tablet_id} of {self.table_name!r} in {self.path!r}: {len(self.schema)} columns, "
                f"{sum(rows.row_count for rows in view.memrowsets)} keys in memory, {len(view.flushed)} rowsets>")

    def __reduce__(self) -> NoReturn:
        raise WrongType("an open tablet cannot be pickled or copied", advice="send its rows or scan results instead")


def column_of(schema: Schema, column: str | int) -> Column:
    position = schema.find(column) if isinstance(column, str) else whole_number(column, "a column index")
    if position is None or not 0 <= position < len(schema):
        raise InvalidArgument(f"no column named {column!r}", advice=f"one of {', '.join(schema.names)}")
    return Column(schema.columns[position])


def _point_reader(layout: RowLayout) -> PointReader:
    return PointReader(layout, row_type(layout.schema))
