"""`kudu_storage.Tablet`: the documented methods of an embedded tablet, which a backend carries out.

backends/base.py declares what a backend does, and write_path.py has the steps of a write.
"""
import contextlib
import datetime
import os
import weakref
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import partial
from types import TracebackType
from typing import Any, Never, Self, cast

from kudu_storage._native.base import Disk
from kudu_storage._native.rows import RowBatch, plain_cells
from kudu_storage.common.arguments import bounded, seconds, text
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.openings import wait_for_cancelled_openings
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.common.process.forks import PerProcess, refuse_fork_without_hooks
from kudu_storage.common.process.process_end import is_clean_exit
from kudu_storage.common.sizes import parse_bytes, whole_number
from kudu_storage.common.times import Duration
from kudu_storage.embedded.log import Log, ReadOnlyLog
from kudu_storage.embedded.write_path import record_enums, write_row
from kudu_storage.errors import InvalidArgument, KuduStorageError, TabletClosed, TransactionAborted, WrongType
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.files.layout import WALS
from kudu_storage.fs.files.server_keys import key_for_writing
from kudu_storage.fs.node_directory import node_roots
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.recovery.repair import advising
from kudu_storage.schema.alterer import SchemaAlterer, planned
from kudu_storage.schema.class_schema import ClassSchema
from kudu_storage.schema.comparison import wanted_schema
from kudu_storage.schema.declarations import position_of_field
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import TTL, VERSION_COLUMN, Ttl
from kudu_storage.table.history import checked_history_seconds
from kudu_storage.table.key_ranges import RangeArguments
from kudu_storage.table.linearizable import require_latest
from kudu_storage.table.methods import BlockingTable
from kudu_storage.table.open_transactions import require_no_transaction
from kudu_storage.table.operations import Record, WriteOperation
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.predicates import Column, Predicates
from kudu_storage.table.result import Row
from kudu_storage.table.row_changes import RowChange
from kudu_storage.table.row_writes import Outcomes, RowRequest, with_its_key
from kudu_storage.table.sql.scannable import Scannable
from kudu_storage.table.transaction import Transaction
from kudu_storage.tablet.backends.base import TabletBackend, WritableTabletBackend
from kudu_storage.tablet.backends.layout import DATA_DIRS_PER_TABLET
from kudu_storage.tablet.backends.local import LocalTabletBackend
from kudu_storage.tablet.backends.opening import check_before_opening, create_local, open_local
from kudu_storage.tablet.backends.options import (
    DEFAULT,
    Options,
    TabletSettings,
    check_options,
    given_options,
    scrub_options,
)
from kudu_storage.tablet.backends.stopped_node import check_not_a_node, replica_in_node
from kudu_storage.tablet.backends.which_tablet import choose, find
from kudu_storage.tablet.maintenance.operations import Done, Maintenance
from kudu_storage.tablet.replica.copy.held_files import HeldFiles
from kudu_storage.tablet.replica.lifecycle.maintained import MaintainedTablet
from kudu_storage.tablet.scans.scanner import Scanner
from kudu_storage.tablet.writes.requests import write_request
from kudu_storage.tablet.writes.session import Session
from kudu_storage.wal.options import ARCHIVE_TIMEOUT, check_archive, check_service, check_shared, check_types
from kudu_storage.wal.retention import RetentionPolicy
lazy from kudu_storage.common.backup_results import BackupResult, Progress
lazy from kudu_storage.embedded.scan_source import TabletCatalog, TabletSource
lazy from kudu_storage.embedded.shared.backend import SharedTabletBackend, open_shared
lazy from kudu_storage.recovery.backup.file_system import back_up_tablets
lazy from kudu_storage.recovery.repository.opening import open_archived
lazy from kudu_storage.schema.frames import unrecorded_in_frame
lazy from kudu_storage.table.changes.iterator import ChangeStream
lazy from kudu_storage.table.evolution import Alterations, alterations_to_open, for_a_new_table
lazy from kudu_storage.table.missing_columns import Columns, missing_columns
lazy from kudu_storage.table.sql.connection import Database
lazy from kudu_storage.table.sql.lost_effects import run_alone
lazy from kudu_storage.table.sql.source import Source
lazy from kudu_storage.tablet.backends.view import ReadOnlyTabletBackend
lazy from kudu_storage.wal.archive_options import ArchiveOptions

_log = get_logger(__name__)
_Path = str | os.PathLike[str]


class Tablet(BlockingTable["Scanner", WriteOperation], Scannable):
    """A tablet in Kudu's format, embedded in this process. Use `Tablet.create()` or `Tablet.open()`. It is
    thread-safe.

        with Tablet.open("data", create=schema_of({"id": "int64 key", "name": "string"})) as table:
            table.insert({"id": 1, "name": "one"})
            print(table.scan(table["id"] >= 1).to_dicts())

    Besides its own errors, a write can raise those of a session's `flush()`.
    """

    _new_operation: Callable[..., WriteOperation]
    _takes_plain_rows = True

    def __init__(self, backend: TabletBackend) -> None:
        self.path = backend.path
        """The tablet's directory."""
        self.tablet_id = backend.tablet_id
        """The tablet's id."""
        self._backend, backend.front = backend, weakref.ref(self)
        self._writable = backend.writable
        self._is_read_only = self._writable is None
        self._new_operation = backend.new_operation     # A method here would add a call to each row of a session.

    def _refusal(self, what: str) -> KuduStorageError:
        return self._backend.refusal(what)

    def _writable_for(self, what: str) -> WritableTabletBackend:
        if self._writable is None:
            raise self._refusal(what)
        return self._writable

    def _local_for(self, what: str) -> LocalTabletBackend:
        if not isinstance(self._backend, LocalTabletBackend):
            raise self._refusal(what)
        return self._backend

    # -- opening and closing -------------------------------------------------------------------------------------------
    @classmethod
    def create(cls, path: str | os.PathLike[str], schema: Schema, *, table_name: str = "table",
               tablet_id: str | None = None, history_seconds: int | str | None = None,
               fs_data_dirs: str | Sequence[_Path] = "", fs_metadata_dir: _Path = "",
               fs_target_data_dirs_per_tablet: int = DATA_DIRS_PER_TABLET, disk: Disk | None = None,
               shared: bool = False, timeout: Duration | None = None,
               key: bytes | None = DEFAULT, durability: str = DEFAULT, maintenance: str = DEFAULT,
               ttl: tuple[str, Duration] | None = DEFAULT, version_column: str | None = DEFAULT,
               block_cache_size: int | str = DEFAULT, rowset_size: int | str = DEFAULT,
               max_cell_size: int | str = DEFAULT, max_key_size: int | str = DEFAULT, segment_size: int | str = DEFAULT,
               compression: str = DEFAULT, queue_size: int | str = DEFAULT, cache_size: int | str = DEFAULT,
               retention: RetentionPolicy | None = DEFAULT, archive: _Path | None = DEFAULT,
               archive_timeout: Duration | None = DEFAULT, scrub: Duration | None = DEFAULT,
               scrub_rate: int | str | None = DEFAULT, archive_name: str | None = None, **unknown: Never) -> Tablet:
        """Durably create a table of one tablet, and open it. Formats a Kudu file system first if there is none.

        A Kudu master's limits apply: 300 columns, 256 bytes for a name or a comment, and 16 MiB for a block.

        Args:
            path: The WAL root: a directory that is empty, does not exist, or holds a file system without that table.
            schema: The table's schema, from `schema_of()` or `schema_builder()`.
            table_name: The table's name.
            tablet_id: 32 hexadecimal digits. By default a new id is generated.
            fs_data_dirs, fs_metadata_dir: As for `open()`, if they differ from `path`.
            fs_target_data_dirs_per_tablet: The number of data directories that the tablet's blocks spread over; 0 means
                all.
            history_seconds: The minimum time for which an overwritten row version is kept for snapshot scans; -1 means
                forever. The default is a week.

        The other arguments are those of `open()`.

        Raises:
            InvalidArgument: A directory holds something else, or the table exists.
            DirectoryLocked: A data directory is open for writing elsewhere.
            DiskError: A file operation failed.
        """
        options = given_options(locals(), unknown)
        del options["history_seconds"]      # Here it is the setting that the table stores.
        refuse_fork_without_hooks()
        wait_for_cancelled_openings(path)
        check_options(options, schema := for_a_new_table(schema))
        history_seconds = None if history_seconds is None else checked_history_seconds(history_seconds)
        roots = server_roots(path, fs_data_dirs, fs_metadata_dir)
        check_not_a_node(roots.wal_root)
        check_shared(shared, read_only=False, disk=disk, timeout=timeout)
        if (archived := _parse_archive(path, options, archive_name)) is not None:
            return open_archived(partial(
                cls.create, path, schema, table_name=table_name, tablet_id=tablet_id, history_seconds=history_seconds,
                fs_data_dirs=fs_data_dirs, fs_metadata_dir=fs_metadata_dir, disk=disk, shared=shared, timeout=timeout,
                fs_target_data_dirs_per_tablet=fs_target_data_dirs_per_tablet, **options),
                roots, archived, options.get("key"), seconds(timeout), creates=True)
        if shared:
            return Tablet(open_shared(
                roots, fs_metadata_dir, options, timeout, is_new=True, must_create=True, schema=schema,
                table_name=table_name, tablet_id=tablet_id, history_seconds=history_seconds,
                fs_target_data_dirs_per_tablet=fs_target_data_dirs_per_tablet))
        return create_local(partial(open_local, cls, roots, disk, options, face=Log), roots, schema, table_name,
                            tablet_id, history_seconds, fs_target_data_dirs_per_tablet, disk, options)

    @classmethod
    def open(cls, path: str | os.PathLike[str], tablet_id: str | None = None, *, create: Schema | None = None,
             table_name: str | None = None, fs_data_dirs: str | Sequence[_Path] = "", fs_metadata_dir: _Path = "",
             disk: Disk | None = None, read_only: bool = False, shared: bool = False, timeout: Duration | None = None,
             evolve: bool = False, restore_if_missing: bool = False, archive_name: str | None = None,
             key: bytes | None = DEFAULT, durability: str = DEFAULT, maintenance: str = DEFAULT,
             ttl: tuple[str, Duration] | None = DEFAULT, version_column: str | None = DEFAULT,
             history_seconds: int | str | None = DEFAULT, block_cache_size: int | str = DEFAULT,
             rowset_size: int | str = DEFAULT, max_cell_size: int | str = DEFAULT, max_key_size: int | str = DEFAULT,
             segment_size: int | str = DEFAULT, compression: str = DEFAULT, queue_size: int | str = DEFAULT,
             cache_size: int | str = DEFAULT, retention: RetentionPolicy | None = DEFAULT,
             archive: _Path | None = DEFAULT, archive_timeout: Duration | None = DEFAULT,
             scrub: Duration | None = DEFAULT, scrub_rate: int | str | None = DEFAULT, **unknown: Never) -> Tablet:
        """Open a tablet that `create()` or a Kudu server made, and replay its log.

        Other tablets of the same file system may be open in this process.

        Args:
            path: The WAL root (a server's `--fs_wal_dir`). With `read_only`, it may be a stopped node's directory.
            tablet_id: The tablet to open, if there are several.
            create: A schema with which to create the table if it does not exist. If it exists, it must have these
                columns, although their encodings and compression may differ. The schema of a class is checked as with
                `evolve`, but adds no column.
            table_name: The table to open, if there are several.
            fs_data_dirs: The roots of all data directories, as a list or comma-separated. Defaults to `path`.
            fs_metadata_dir: The metadata root. By default it is found as a server finds it, usually at `path`.
            disk: The `kudu_storage.fs.Disk` that all writes go through. The tablets of a file system share one.
            read_only: Open a fixed view of the files, which `refresh()` updates. It writes nothing and takes no lock,
                so another process or a server may write the tablet meanwhile, and the replica may have several
                voters. Of the options, only `key`, `block_cache_size` and `history_seconds` apply.
            shared: Let any number of processes of this machine open the tablet at once, also across a fork. All of
                them must pass it, and the same `durability`.
            timeout: With `shared`, the seconds to wait for the process that has the tablet open; None means no limit.
            evolve: Treat `create` as today's schema of a program that changes: add the columns that the table lacks,
                find renamed fields by their aliases, and accept the columns of other releases. A change that cannot
                work is refused, and nothing is altered. Any number of processes may pass it at once.
            restore_if_missing: As for `Log.open()`: a missing directory is restored from `archive` with all its tables,
                and `create` applies only to a table that the archive lacks. All files must be under `path`.
            key: 32 secret bytes with which new directories are encrypted. All their tablets then need them.
            maintenance: With "background", the default, flushes, compactions and log GC run by themselves, and
                writers wait when the memory budget is exhausted. With "manual", nothing runs by itself.
            block_cache_size: The capacity of the block cache; 256 MiB by default.
            rowset_size: The approximate size of a new rowset's files; 32 MiB by default.
            history_seconds: The `--tablet_history_max_age_sec` of the server that made the tablet, which no
                file records; -1 means forever. A table's own setting takes precedence, with a warning; see
                `set_history_seconds()`. Without either, snapshots go back as far as the files allow, and no history is
                dropped.
            max_cell_size: The limit for a cell of a new row; 64 KiB by default, as on a server.
            max_key_size: The limit for an encoded primary key; 16 KiB by default, as on a server.
            ttl: A time column and an age, such as `("seen", "30d")`. Older rows are deleted in the background
                and by `expire_rows()`. The table stores it until another is given, or None. The column is a timestamp,
                or a date, which counts from the end of its day in UTC. NULL never expires. With an age of 0, the column
                is each row's deadline. `stats()["ttl"]` has the counts and the last error.
            version_column: The column by which late or repeated upserts are ignored. A new table stores it, and
                an existing one must already have it; see the alterer's `set_version_column()`.
            scrub: Verify all blocks, closed segments and metadata on the disk this often, in a thread:
                seconds, an age such as "7d", or True for a week. `stats()["scrub"]` has the results.
            scrub_rate: The bytes that the scrub reads per second; 8 MiB by default.

        The options `durability`, `segment_size`, `compression`, `queue_size`, `cache_size`, `retention`, `archive`,
        `archive_timeout` and `archive_name` configure the log, as in `Log.open()` and with its defaults.

        Raises:
            NotFound: The tablet or its metadata does not exist.
            InvalidArgument: An argument is invalid, or `create` differs from the table's schema.
            DirectoryLocked: A data directory is open for writing elsewhere.
            MissingKey, WrongKey: The directories are encrypted, and `key` is not their key.
            LogLocked: The log is open for writing elsewhere.
            Unsupported: The replica has several voters, or uses a feature that cannot be written here.
            CorruptionError: The log, the metadata or a rowset is corrupt.
            NoSuchBlock: A block that the superblock references is missing.
            DiskError: A file operation failed.
            DirectoryFailed: The tablet has blocks in a failed data directory.
            WaitTimeout: The timeout has expired.
        """
        options = given_options(locals(), unknown)
        refuse_fork_without_hooks()
        wait_for_cancelled_openings(path)
        schema = wanted_schema(create)
        is_planned = evolve or isinstance(schema, ClassSchema)      # The table's columns may then have other names.
        check_options(options, None if is_planned else schema)
        roots = server_roots(path, fs_data_dirs, fs_metadata_dir)
        if not isinstance(read_only, bool):
            raise WrongType(f"read_only must be a bool, not {read_only!r:.80}", advice="True or False")
        check_shared(shared, read_only=read_only, disk=disk, timeout=timeout)
        check_types(evolve=(evolve, bool))
        if evolve and schema is None:
            raise InvalidArgument("evolve has no effect without create", advice="create=schema")
        if (archived := _parse_archive(path, options, archive_name, restore_if_missing, read_only)) is not None:
            return open_archived(partial(
                cls.open, path, tablet_id=tablet_id, create=create, table_name=table_name, fs_data_dirs=fs_data_dirs,
                fs_metadata_dir=fs_metadata_dir, disk=disk, shared=shared, timeout=timeout, evolve=evolve, **options),
                roots, archived, options.get("key"), seconds(timeout), creates=schema is not None)
        if not read_only:
            check_not_a_node(roots.wal_root)
        elif node_roots(roots.wal_root):
            roots, tablet_id = replica_in_node(roots, tablet_id, table_name)
        with advising(roots, table_name, provider := provider_of(options.get("key"))):
            roots.unlock(provider)
            if not read_only:
                check_before_opening(roots, tablet_id, table_name, options, schema, evolves=evolve)
            if is_planned and schema and not read_only:
                return _open_as_planned(schema, evolve, lambda: find(roots, tablet_id, table_name), partial(
                    cls.open, path, tablet_id=tablet_id, table_name=table_name, fs_data_dirs=fs_data_dirs,
                    fs_metadata_dir=fs_metadata_dir, disk=disk, shared=shared, timeout=timeout, **options))
            if shared:
                if schema is None:
                    choose(roots, tablet_id, table_name)        # No file is made in a directory that has no such table.
                return Tablet(open_shared(roots, fs_metadata_dir, options, timeout, is_new=schema is not None,
                                          create=schema, table_name=table_name, tablet_id=tablet_id))
            if read_only:
                return Tablet(_open_read_only(roots, tablet_id, table_name, schema, options))
            if schema is None:
                return open_local(cls, roots, disk, options, choose(roots, tablet_id, table_name).tablet_id,
                                  face=Log)
            found = find(roots, tablet_id, table_name)
            if found is None:
                return cls.create(path, schema, table_name="table" if table_name is None else table_name,
                                  tablet_id=tablet_id, fs_data_dirs=fs_data_dirs, fs_metadata_dir=fs_metadata_dir,
                                  disk=disk, **options)
            return open_local(cls, roots, disk, options, found, schema, face=Log)

    def refresh(self) -> None:
        """Update a tablet opened with `read_only=True` to see later writes. A writable tablet always sees them."""
        self._backend.refresh()

    def close(self) -> None:
        """Flush open sessions, make their writes durable and readable, close the log and unlock the directories.

        In-memory rows are not flushed: they remain in the log, and the next open replays them. This waits for running
        flushes and compactions. An exception from a signal handler cancels those, and is raised once the tablet is
        closed. An open transaction is aborted.

        Raises:
            RowsNotWritten: Some buffered operations are not in the log; it has their number. The tablet is closed.
            OutcomeUnknown: The owner of a shared tablet has not confirmed some operations. The tablet is closed.
            RowErrors: Some operations were rejected. The tablet is closed.
            CalledWithin: The call came from a finalizer or signal handler inside the tablet. Nothing was closed.
        """
        self._backend.close(None)

    @property
    def closed(self) -> bool:
        """Whether the tablet is closed."""
        return self._backend.closed

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        self._backend.close(None if kind is None or is_clean_exit(error) else kind.__name__)

    def __reduce__(self) -> tuple[Any, ...]:
        return unpickled, self._backend.arguments_to_pickle()

    def __repr__(self) -> str:
        return repr(self._backend)

    # -- what it is ----------------------------------------------------------------------------------------------------
    @property
    def table_name(self) -> str:
        """The name of the tablet's table."""
        return self._backend.table_name

    @property
    def name(self) -> str:
        """Another name of `table_name`, as a cluster's table has it."""
        return self.table_name

    @property
    def schema(self) -> Schema:
        """The tablet's schema, with column ids."""
        return self._backend.schema

    @property
    def version_column(self) -> str | None:
        """The name of the column by which late or repeated upserts are ignored, or None."""
        return self._backend.version_column

    @property
    def log(self) -> Log:
        """The tablet's write-ahead log, for inspection, anchors and `gc()`. Only the tablet may append to it."""
        return cast("Log", self._backend.log)

    def stats(self) -> dict[str, Any]:
        """Return counts and sizes by name, including the stores that hold rows and the log's anchors with their
        indexes.
        """
        return self._backend.stats()

    # -- reading -------------------------------------------------------------------------------------------------------
    def __getitem__(self, column: str | int) -> Column:
        """Return a column for building predicates, as in `t["id"] >= 1`."""
        return column_of(self.schema, column)

    def scanner(self, timeout: Duration | None = None) -> Scanner:
        """Return a new scanner. `timeout` limits how long a snapshot scan waits for operations in flight."""
        return self._backend.scanner(timeout)._of_table(self._backend.identity)

    def get(self, key: Any, *, at: int | datetime.datetime | None = None, timeout: Duration | None = None,
            linearizable: bool = False) -> Row | None:
        """Return the row with this primary key, or None.

        Args:
            key: A value, a sequence of values, or a dict by column name.
            at: An earlier hybrid time (see `now()`), or a datetime with a time zone. By default, all applied operations
                are visible.
            timeout: Seconds to wait for the operations in flight before `at`, and for the owner of a shared tablet.
                None means no limit.
            linearizable: Require that the row includes every write that was acknowledged before the call. A writable
                tablet's always does. It cannot be combined with `at`, and a view with `read_only=True` raises ReadOnly.
        """
        if linearizable:
            self._require_linearizable(at)
        return self._backend.get(key, at, timeout)

    def get_many(self, keys: Iterable[Any], *, at: int | datetime.datetime | None = None,
                 timeout: Duration | None = None, linearizable: bool = False) -> list[Row | None]:
        """Like `get()`, for several keys: return a row or None for each, in the order given, all from one snapshot.

        Keys are looked up in key order, so neighbouring keys cost less.
        """
        if linearizable:
            self._require_linearizable(at)
        return self._backend.get_many(keys, at, timeout)

    def contains(self, key: Any, *, at: int | datetime.datetime | None = None, timeout: Duration | None = None,
                 linearizable: bool = False) -> bool:
        """Return whether a row with this key exists, without reading its values. Arguments are as for `get()`."""
        if linearizable:
            self._require_linearizable(at)
        return self._backend.contains(key, at, timeout)

    def _get_range(self, arguments: RangeArguments, at: int | datetime.datetime | None, timeout: Duration | None,
                   linearizable: bool) -> list[Row]:
        if linearizable:
            self._require_linearizable(at)
        return self._backend.get_range(arguments, at, timeout)

    def _require_linearizable(self, at: int | datetime.datetime | None) -> None:
        require_latest(at)
        if self._is_read_only:
            raise self._backend.refusal("a linearizable lookup")

    def changes(self, since: str | None = None, *, follow: bool = True, timeout: Duration = 30.0) -> ChangeStream:
        """Return the tablet's change stream: upserted rows, deleted keys, schema changes and checkpoints.

        The stream of a read-only tablet sees later writes after each `refresh()`.

        Args:
            since: The checkpoint to continue from. Without one, the stream begins with a snapshot of the tablet.
                With "now", it has the changes after this call.
            follow: Whether to wait for further changes. Otherwise the stream ends once it has caught up.
            timeout: How long to wait for operations in flight, in seconds. It does not limit the wait for changes.

        Raises:
            InvalidCheckpoint: `since` is corrupt or belongs to another tablet.
            CheckpointExpired: While iterating, if `since` is older than the tablet's history. It is HistoryDiverged if
                the tablet has lost writes from before `since`.
        """
        return self._backend.changes(since, follow, timeout)

    def now(self) -> int:
        """Return a hybrid time after all operations so far and before all later ones, for `set_snapshot()`."""
        return self._backend.now()

    def checksum(self, at: int | datetime.datetime | None = None) -> int:
        """Return the sum of the row checksums, as `kudu cluster ksck --checksum_scan` reports it.

        Different rows can have the same sum, above all if many of them differ in the same way.
        """
        return self._backend.checksum(at)

    def count(self, at: int | datetime.datetime | None = None) -> int:
        """Return the number of rows."""
        return self._backend.count(at)

    def sql(self, query: str, *, params: object = None, at: int | datetime.datetime | None = None,
            strings_as_binary: bool = False, writable: bool = False, dry_run: bool = False,
            check_first: bool = False) -> Any:
        """Return a lazy DuckDB relation for a query in which `table_name` names this tablet.

        The arguments and errors are those of `Client.sql()`. It pushes down more than DuckDB's own connections can.
        """
        return self._sql(query, params, at, strings_as_binary, writable=writable, dry_run=dry_run,
                         check_first=check_first)

    def _sql(self, query: str, params: object, at: int | datetime.datetime | None, strings_as_binary: bool,
             **options: Any) -> Any:
        wals = os.path.join(self.path, WALS)
        database: Database = vars(self).setdefault(
            "_database", PerProcess(lambda: Database(may_spill=key_for_writing(wals) is None))).get()
        timestamp = None if at is None else hybrid_time_of(at)
        return run_alone(database, TabletCatalog(self), query, params, timestamp, strings_as_binary, **options)

    def _scan_source(self) -> Source:
        return TabletSource(self)

    # -- writing -------------------------------------------------------------------------------------------------------
    def new_session(self, flush_mode: str = "manual", timeout: Duration | None = None, *,
                    buffer_size: int | str = "64MiB",
                    error_limit: int = 1000, flush_interval: Duration = 1.0) -> Session:
        """Return a write session with flush mode "manual", "sync" or "background" (see
        kudu_storage.tablet.writes.session).

        Args:
            timeout: Seconds that a flush waits; None means no limit.
            buffer_size: The limit on buffered operations.
            error_limit: The number of row errors kept for `get_pending_errors()`.
            flush_interval: The longest time, in seconds, that an operation stays buffered in background mode.
        """
        backend = self._writable_for("new_session()")
        session = Session(
            backend.writer(), backend, flush_mode=flush_mode, timeout=seconds(timeout), buffer_size=buffer_size,
            error_limit=bounded(error_limit, "the number of errors to keep"),
            flush_interval=seconds(flush_interval, "an interval") or 0.0, _table=backend.identity,
            _record=partial(record_enums, weakref.proxy(backend)))
        return backend.keeping(session) if backend.can_change_owner else session    # A local leader stays open anyway.

    def transaction(self, *, timeout: Duration | None = None) -> Transaction:
        """Return a serializable transaction for a `with` block. Other writers wait during the block; readers do not.

            with tablet.transaction() as t:
                t.update({"id": 1, "balance": t.get(1)["balance"] - 10})
                t.increment(2, {"balance": 10})

        The end of the block writes everything durably and atomically. An exception inside it writes nothing.
        Schema changes and expiry wait for the block too. Within it, this thread's other writes to the tablet, and its
        `flush()`, `compact()` and `alter()`, raise CalledWithin. After a fork, the transaction stays the parent's.

        Args:
            timeout: Seconds that the start of the block waits for other writers; None means no limit.

        Raises:
            WaitTimeout: The transaction did not begin.
            CalledWithin: This thread already has a transaction open on the tablet.
            TransactionAborted, NoSpace, TabletClosed: Nothing was written.
            LogPoisoned, TabletFailed, OutcomeUnknown: Either everything or nothing was written.
        """
        if self._writable is None:
            raise self._refusal("transaction()")
        return Transaction(self, self._writable, None if timeout is None else seconds(timeout))

    def _write(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None, timeout: Duration | None) -> None:
        if expect is None and (cells := plain_cells(record, schema := self._backend.known_schema)) is not None:
            write_row(self._backend, schema, kind, cells, None, timeout)
        else:
            super()._write(kind, record, expect, timeout)

    def _write_row(self, operation: WriteOperation, timeout: Duration | None) -> dict[str, Any] | None:
        if operation._unrecorded:
            self._record_enums(operation._unrecorded, timeout)
        sums = write_row(self._backend, operation.schema, operation.kind, operation.values, operation._condition,
                         timeout)
        if operation._changes is not None:
            operation._changes.confirm()
        return sums

    def _record_enums(self, classes: Sequence[type], timeout: Duration | None = None) -> None:
        record_enums(self._backend, classes, timeout)

    def _checked_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None
                           ) -> WriteOperation:
        return with_its_key(self._new_operation(kind, record, expect))

    @property
    def _identity(self) -> Hashable:
        return self._backend.identity

    @property
    def _write_schema(self) -> Schema:
        return self._backend.known_schema

    def _new_batch(self, schema: Schema) -> RowBatch:
        return self._backend.writer().new_batch(schema)

    def _write_operations(self, operations: RowRequest, timeout: Duration | None) -> Outcomes:
        backend = self._backend
        with backend.limited(timeout):
            if operations.unrecorded:
                self._record_enums(operations.unrecorded, timeout)
            if not operations.is_atomic:
                return write_request(backend.writer(), operations, seconds(timeout))
            while True:
                try:
                    with self.transaction(timeout=timeout) as transaction:
                        for operation in operations.members:
                            transaction.apply(operation)
                    return {}
                except TransactionAborted:      # A change of owner aborts it, and it has then written nothing.
                    if not backend.can_change_owner:
                        raise

    def _write_arrow(self, data: Any, op: str, timeout: Duration | None, error_limit: int,
                     **hooks: Callable[..., bool]) -> WriteReport:
        if self._writable is None:
            raise self._refusal("a write")
        op = text(op, "op", '"upsert", "insert" and the like')
        if classes := unrecorded_in_frame(data, op, self._backend.known_schema):
            self._record_enums(classes, timeout)
        return self._writable.write_arrow(data, op, seconds(timeout),
                                          bounded(error_limit, "the number of errors to keep"), **hooks)

    def _change(self, op: RowOp, where: Predicates, values: Mapping[str, Any] | None, timeout: Duration | None,
                schema: Schema | None = None) -> int:
        with self._writable_for(f"{op.name.lower()}_where()").limited(timeout):
            return super()._change(op, where, values, timeout, self._backend.schema)

    def _scan_keys(self, change: RowChange, timeout: Duration | None) -> Scanner:
        return self.scan(change.predicates, change.read.names)

    # -- changing the schema -------------------------------------------------------------------------------------------
    def new_table_alterer(self) -> TableAlterer:
        """Return a builder that collects schema changes and applies them with `alter()`.

            alterer = t.new_table_alterer()
            alterer.add_column("n", "int64", nullable=False, default=0)
            alterer.alter_column("v", rename_to="value").encoding("dict")
            alterer.drop_column("old")
            alterer.alter()
        """
        self._writable_for("new_table_alterer()")
        return TableAlterer(self)

    def alter(self, alterer: SchemaAlterer, *, timeout: Duration | None = None) -> Schema:
        """Durably change the schema and return the new one. Writers wait; open scans keep their old schema.

        In-memory rows are flushed first. Operations created earlier map to the new columns by name, or else are
        rejected with RowInvalid. Earlier snapshots are read with the new columns.

        Args:
            timeout: Seconds to wait for operations in flight; None means no limit.

        Raises:
            InvalidArgument: The changes are invalid for this schema.
            Unsupported: The tablet can only be read.
            WaitTimeout, NoSpace, LogPoisoned, DirectoryFailed, DiskError: Nothing was changed.
            TabletFailed: Reopen the tablet, which completes the change.
            TabletClosed: The tablet is closed.
        """
        backend = self._writable_for("alter()")
        if not isinstance(alterer, SchemaAlterer):
            raise WrongType(f"{alterer!r:.80} is not a table alterer", advice="new_table_alterer()")
        require_no_transaction(self.tablet_id)
        return backend.alter(alterer, seconds(timeout))

    def _with_columns(self, columns: Columns, timeout: Duration | None) -> Self:
        return self._alter_as_needed(lambda schema: missing_columns(schema, columns), timeout)

    def _alter_as_needed(self, plan: Callable[[Schema], Alterations], timeout: Duration | None) -> Self:
        with self._backend.limited(timeout):
            if not (needed := plan(self.schema)).is_empty:
                self.alter(planned(lambda schema: plan(schema)[:2]), timeout=timeout)
        for warning in needed.warnings:
            _log.warning("tablet %s: %s", self.tablet_id, warning)
        return self

    def set_history_seconds(self, history_seconds: int | str, *, timeout: Duration | None = None) -> None:
        """Durably change the time for which overwritten row versions are kept; -1 means forever.

        A longer time does not bring back versions that were already dropped. This is an alteration of the table, with
        the timeout and the errors of `alter()`.
        """
        backend = self._writable_for("set_history_seconds()")
        require_no_transaction(self.tablet_id)
        backend.set_history_seconds(checked_history_seconds(history_seconds), seconds(timeout))

    # -- maintenance and copies ----------------------------------------------------------------------------------------
    @property
    def maintenance(self) -> Maintenance:
        """The individual maintenance operations, for callers that schedule them on their own."""
        return self._local_for("maintenance").maintenance

    @property
    def maintained(self) -> MaintainedTablet:
        """The maintenance that is possible now, with plans. It can be added to your own
        kudu_storage.tablet.scheduler.Scheduler.
        """
        return self._local_for("maintained").maintained

    def flush(self) -> None:
        """Flush the MemRowSet and the DeltaMemStores to disk, without blocking reads or writes.

        Afterwards `log.gc()` can remove their operations from the log. Does nothing if nothing is in memory.

        Raises:
            NoSpace, DirectoryFailed, DiskError: What was not flushed is still in memory and in the log.
            TabletFailed, TabletClosed: The tablet cannot be used.
        """
        backend = self._writable_for("flush()")
        require_no_transaction(self.tablet_id)
        backend.flush()

    def compact(self, *, budget: int | str = "256MiB") -> list[Done]:
        """Compact rowsets and delta files without blocking reads or writes. Returns the steps that ran.

        Raises the same errors as `flush()`.

        Args:
            budget: The number of bytes that one merge compaction may read.
        """
        backend = self._writable_for("compact()")
        require_no_transaction(self.tablet_id)
        return backend.compact(parse_bytes(budget))

    def expire_rows(self, *, timeout: Duration | None = None) -> int:
        """Delete the rows that are older than the table's `ttl` allows, and return how many this call deleted.

        Args:
            timeout: Seconds that each batch waits for memory and for the log; None means no limit.

        Raises:
            InvalidArgument: The table has no `ttl`.
            NoSpace, MemoryBackpressure, WaitTimeout, LogPoisoned, TabletClosed: Some rows may be deleted.
        """
        return self._writable_for("expire_rows()").expire_rows(seconds(timeout))

    def hold_files(self, owner: str) -> HeldFiles:
        """Pin the tablet's current files for a tablet copy (`kudu_servers.tablet_copy`).

        They stay readable while the tablet runs, until they are released or the tablet is closed. `owner` names the
        holder in `stats()["anchors"]`.
        """
        backend = self._local_for("hold_files()")
        backend.rows.require_usable()
        return backend.holder.hold(owner)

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
        if not self._is_read_only:
            with contextlib.suppress(KuduStorageError):     # The copy is valid without the COMMITs that wait, too.
                self.log.flush()
            self.log._record_end()
        return back_up_tablets(self._backend.roots, [self.tablet_id], path, progress)


class TableAlterer(SchemaAlterer):
    """Collects schema changes for one tablet and applies them with `alter()`. Use it once, from one thread."""

    def __init__(self, tablet: Tablet) -> None:
        super().__init__()
        self._tablet = tablet

    def set_version_column(self, name: str | None) -> TableAlterer:
        """Set the table's version column, by its name after the other alterations. None leaves it without one."""
        self._settings[VERSION_COLUMN] = name
        return self

    def set_ttl(self, ttl: tuple[str, Duration] | None) -> TableAlterer:
        """Set the table's `ttl`, with the column's name after the other alterations. None leaves it without one."""
        self._settings[TTL] = (parsed := Ttl.of(ttl)) and tuple(parsed)
        return self

    def alter(self, timeout: Duration | None = None) -> Tablet:
        """Apply all collected changes atomically. See `Tablet.alter()`."""
        self._tablet.alter(self, timeout=timeout)
        return self._tablet


def unpickled(roots: ServerRoots, directory: str, arguments: Options, *rest: Any) -> Tablet:
    """Open a shared tablet from its pickle."""
    if isinstance(archive := arguments.get("archive"), ArchiveOptions):
        arguments = {**arguments, "archive": archive.in_use_at(directory)}
    elif archive is not None:       # Release 0.7.0 has pickled it.
        _parse_archive(directory, arguments := dict(arguments), None)
    return Tablet(SharedTabletBackend(roots, directory, dict(arguments), *rest))


def column_of(schema: Schema, column: str | int) -> Column:
    position = position_of_field(schema, column) if isinstance(column, str) else whole_number(column, "a column index")
    if position is None or not 0 <= position < len(schema):
        raise InvalidArgument(f"no column named {column!r}", advice=f"one of {', '.join(schema.names)}")
    return Column(schema.columns[position])


def _parse_archive(path: _Path, options: dict[str, Any], name: str | None, restore_if_missing: bool = False,
                   read_only: bool = False) -> ArchiveOptions | None:
    """Replace the archive's options by their parsed form, and return that, unless it has been done."""
    if options.get("archive") is not None and isinstance(options["archive"], ArchiveOptions):
        return None
    parsed = check_service(path, options.get("archive"), options.pop("archive_timeout", ARCHIVE_TIMEOUT), name,
                           restore_if_missing, read_only=read_only)
    if parsed is not None:
        options["archive"] = parsed
    return parsed


def _open_read_only(roots: ServerRoots, tablet_id: str | None, table_name: str | None, schema: Schema | None,
                    options: Options) -> TabletBackend:
    if schema is not None:
        raise InvalidArgument("cannot create a table with read_only=True", path=str(roots.wal_root),
                              advice="open an existing table, or leave out read_only=True")
    if options.get("ttl") is not None:
        raise InvalidArgument("cannot expire rows with read_only=True", path=str(roots.wal_root),
                              advice="pass ttl where the tablet is opened for writing")
    check_archive(options.get("archive"), ARCHIVE_TIMEOUT, read_only=True)
    scrub_options(options, read_only=True)
    settings = TabletSettings.of(options)
    view = ReadOnlyTabletBackend(roots, choose(roots, tablet_id, table_name).tablet_id,
                                 cache_bytes=settings.block_cache_bytes, history_seconds=settings.history_seconds,
                                 face=ReadOnlyLog)
    view.require_version_column(options.get("version_column"))
    return view


def _open_or_create(schema: Schema, find_id: Callable[[], str | None], open_tablet: partial[Tablet]) -> Tablet:
    """Open a table whatever its columns are, or create it with these."""
    if (found := find_id()) is None:
        try:
            return open_tablet(create=schema)
        except InvalidArgument:
            if (found := find_id()) is None:        # Otherwise another process has created the table meanwhile.
                raise
    return open_tablet(tablet_id=found, table_name=None)


def _open_as_planned(schema: Schema, evolves: bool, find_id: Callable[[], str | None],
                     open_tablet: partial[Tablet]) -> Tablet:
    new = for_a_new_table(schema, evolves)
    with contextlib.ExitStack() as undo:
        try:
            tablet = undo.enter_context(_open_or_create(new, find_id, open_tablet))
        except InvalidArgument:
            if open_tablet.keywords.get("ttl") in (None, DEFAULT) or find_id() is None:
                raise
            # The table may lack the ttl's column.
            _open_as_planned(schema, evolves, find_id, partial(open_tablet, ttl=DEFAULT)).close()
            tablet = undo.enter_context(_open_or_create(new, find_id, open_tablet))
        tablet._alter_as_needed(lambda found: alterations_to_open(found, schema, evolves, tablet.path),
                                open_tablet.keywords["timeout"])
        undo.pop_all()
    return tablet
