"""`kudu_storage.Tablet`: one tablet of a Kudu file system, open in this process with its log.

B1  Opening first recovers the log (a torn tail is truncated and synced), then replays it. The log is not rewritten
    (internals/tablet.C5).
B2  Operations without a COMMIT are committed and applied before any read, as on a server that is the only voter: a new
    term begins, its NO_OP becomes durable, and then they are applied in order. Each gets its COMMIT.
B3  New stores get ids above all ids in the superblock and the log (internals/tablet.C4).
B4  The data directories are locked with Kudu's locks, and the log with this package's, so only one process, ours or
    Kudu's, uses them at a time. Within this process, the tablets of a file system share its block store.
B5  The first tablet to open deletes the blocks that a crashed operation provably left behind (internals/tablet.C1).
B6  Opening, creating and closing are atomic with respect to signals: a handler's exception is raised after they finish,
    or during replay, in which case the tablet is closed. It ends the waits in close(), but closing completes.
"""
from __future__ import annotations

import importlib
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Self

from kudu_storage._native.base.disk import Disk
from kudu_storage._native.base.uninterrupted import finalizer, interruptible, uninterrupted
from kudu_storage._native.cfile.block_cache import BlockCache
from kudu_storage._native.rows.request import RowBatch
from kudu_storage.background.deferred_logging import get_logger
from kudu_storage.background.openings import wait_for_cancelled_openings
from kudu_storage.common.arguments import bounded, seconds, text
from kudu_storage.common.limits import MIB
from kudu_storage.common.refusals import refuse
from kudu_storage.common.sizes import parse_bytes
from kudu_storage.common.times import Duration
from kudu_storage.embedded.expiry.passes import Expiry
from kudu_storage.embedded.expiry.thread import ExpiryThread, wait_for_ending
from kudu_storage.embedded.expiry.ttl import Ttl
from kudu_storage.embedded.layout import DATA_DIRS_PER_TABLET, new_tablet
from kudu_storage.embedded.openable import cmeta_of, openable_superblock
from kudu_storage.embedded.overdue import run_overdue_maintenance
from kudu_storage.embedded.read_api import TabletReading
from kudu_storage.embedded.recovery import commit_pending, leader_of
from kudu_storage.embedded.tablet_log import TabletLog
from kudu_storage.embedded.transaction import Staging, Transaction, abort_transactions
from kudu_storage.embedded.view import TabletView
from kudu_storage.embedded.which_tablet import check_same, choose, find, wanted_schema
from kudu_storage.errors import InvalidArgument, Unsupported, WrongType
from kudu_storage.former_names import logger_name
from kudu_storage.fs.file_system import server_instance
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import Superblock
from kudu_storage.fs.tenancy import Tenant, open_tenant
from kudu_storage.local_replica.copy.held_files import FileHolder, HeldFiles
from kudu_storage.local_replica.lifecycle.maintained import MaintainedTablet, SchedulerBudget
from kudu_storage.local_replica.lifecycle.open_checks import check_group
from kudu_storage.local_replica.lifecycle.recovery import lacks_alteration, log_lost_alteration
from kudu_storage.process.forks import notice_fork
from kudu_storage.replay.recovered_rows import recover_rows
from kudu_storage.replay.rowsets_on_disk import age_of_history
from kudu_storage.schema.alterer import SchemaAlterer, adding
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import version_column_id, version_column_in, version_column_name
from kudu_storage.table.methods import TableWrites
from kudu_storage.table.missing_columns import Columns, missing_columns
from kudu_storage.table.operations import Record, WriteOperation
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.row_changes import RowChange
from kudu_storage.table.row_writes import NewOperations, Operations, Outcomes, with_its_key
from kudu_storage.tablet.maintenance.compaction_policy import CompactionPolicy
from kudu_storage.tablet.maintenance.operations import Done, Maintenance
from kudu_storage.tablet.maintenance.rowset_writer import TARGET_ROWSET_BYTES
from kudu_storage.tablet.scans.scanner import Scanner
from kudu_storage.tablet.scheduler import Scheduler, process_scheduler, wait_for_dropped
from kudu_storage.tablet.stores.history import HISTORY_SECONDS_DEFAULT, checked_history_seconds
from kudu_storage.tablet.stores.limits import RowLimits
from kudu_storage.tablet.stores.metadata import TabletMetadata
from kudu_storage.tablet.writes.arrow_writes import write_arrow
from kudu_storage.tablet.writes.leader import AnyLeader
from kudu_storage.tablet.writes.open_sessions import ClosingSessions
from kudu_storage.tablet.writes.open_transactions import require_no_transaction
from kudu_storage.tablet.writes.row_writes import write_operations
from kudu_storage.tablet.writes.session import Session
from kudu_storage.tablet.writes.sole_leader import SoleLeader
from kudu_storage.tablet.writes.staged_write import StagedWrite
from kudu_storage.wal.log import Log, check_log_options
from kudu_storage.wal.log_directory import ensure_directory
from kudu_storage.wal.options import ARCHIVE_TIMEOUT, check_archive, check_scrub, check_shared, check_types

if TYPE_CHECKING:
    from kudu_storage.table.protocols import TableProtocol
    from kudu_storage.wal.scrub_options import ScrubOptions

_log = get_logger(logger_name(__name__))
_LOG_OPTIONS = frozenset({"durability", "segment_size", "compression", "queue_size", "cache_size", "retention",
                          "archive", "archive_timeout"})
_TABLET_OPTIONS = frozenset({"block_cache_size", "rowset_size", "maintenance", "history_seconds", "max_cell_size",
                             "max_key_size", "ttl", "version_column", "key", "scrub", "scrub_rate"})
_MAINTENANCE = ("background", "manual")
_Path = str | os.PathLike[str]


@dataclass(frozen=True, slots=True)
class _Settings:
    block_cache_bytes: int = 256 * MIB
    rowset_bytes: int = TARGET_ROWSET_BYTES
    in_background: bool = True
    history_seconds: int | None = None
    limits: RowLimits = field(default_factory=RowLimits)

    @classmethod
    def of(cls, options: Mapping[str, Any]) -> _Settings:
        """Validate and parse the options. Raises InvalidArgument."""
        defaults = cls()
        maintenance = options.get("maintenance", "background")
        if maintenance not in _MAINTENANCE:
            raise InvalidArgument(f"unknown maintenance mode {maintenance!r}",
                                  advice=" or ".join(map(repr, _MAINTENANCE)))
        history_seconds = options.get("history_seconds")
        if history_seconds is not None:
            history_seconds = checked_history_seconds(history_seconds)
        limits = RowLimits(parse_bytes(options.get("max_cell_size", defaults.limits.cell_bytes)),
                           parse_bytes(options.get("max_key_size", defaults.limits.key_bytes)))
        limits.check()
        return cls(parse_bytes(options.get("block_cache_size", defaults.block_cache_bytes)),
                   max(1, parse_bytes(options.get("rowset_size", defaults.rowset_bytes))),
                   maintenance == "background", history_seconds, limits)


class Tablet(TabletReading, TableWrites, NewOperations[WriteOperation]):
    """A tablet in Kudu's format, embedded in this process. Use `Tablet.create()` or `Tablet.open()`. It is
    thread-safe.

        with Tablet.open("data", create=schema_of({"id": "int64 key", "name": "string"})) as table:
            table.insert({"id": 1, "name": "one"})
            print(table.scan(table["id"] >= 1).to_dicts())

    Besides its own errors, a write can raise those of a session's `flush()`.
    """

    def __init__(self, roots: ServerRoots, superblock: Superblock, leader: SoleLeader, port: TabletLog,
                 maintenance: Maintenance, maintained: MaintainedTablet, holder: FileHolder) -> None:
        super().__init__(str(roots.wal_root), leader.rows, leader)
        self._roots = roots
        self._leader = leader
        self._port = port
        self._maintenance = maintenance
        self._maintained = maintained
        self._holder = holder
        self._scheduler: Scheduler | None = None
        self._expiry: Expiry | None = None
        self._expiry_thread: ExpiryThread | None = None

    # -- opening -------------------------------------------------------------------------------------------------------
    @classmethod
    def create(cls, path: str | os.PathLike[str], schema: Schema, *, table_name: str = "table",
               tablet_id: str | None = None, history_seconds: int | str | None = None,
               fs_data_dirs: str | Sequence[_Path] = "", fs_metadata_dir: _Path = "",
               fs_target_data_dirs_per_tablet: int = DATA_DIRS_PER_TABLET, disk: Disk | None = None,
               shared: bool = False, timeout: Duration | None = None, **options: Any) -> Tablet:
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
            disk, shared, timeout, options: As for `open()`.

        Raises:
            InvalidArgument: A directory holds something else, or the table exists.
            DirectoryLocked: A data directory is open for writing elsewhere.
            DiskError: A file operation failed.
        """
        notice_fork()
        wait_for_cancelled_openings(path)
        _check_options(options, schema)
        history_seconds = None if history_seconds is None else checked_history_seconds(history_seconds)
        roots = server_roots(path, fs_data_dirs, fs_metadata_dir)
        check_shared(shared, read_only=False, disk=disk, timeout=timeout)
        if shared:
            return _open_shared(roots, fs_metadata_dir, options, timeout, is_new=True, must_create=True, schema=schema,
                                table_name=table_name, tablet_id=tablet_id, history_seconds=history_seconds,
                                fs_target_data_dirs_per_tablet=fs_target_data_dirs_per_tablet)
        with uninterrupted, new_tablet(roots, schema, table_name=table_name, tablet_id=tablet_id, disk=disk,
                        compression=options.get("compression", "lz4"),
                        history_seconds=HISTORY_SECONDS_DEFAULT if history_seconds is None else history_seconds,
                        data_dir_count=fs_target_data_dirs_per_tablet,
                        version_column=options.get("version_column"), provider=provider_of(options.get("key"))) as made:
            return cls._open_in(roots, made, disk, options)

    @classmethod
    def open(cls, path: str | os.PathLike[str], tablet_id: str | None = None, *, create: Schema | None = None,
             table_name: str | None = None, fs_data_dirs: str | Sequence[_Path] = "", fs_metadata_dir: _Path = "",
             disk: Disk | None = None, read_only: bool = False, shared: bool = False, timeout: Duration | None = None,
             allow_added_columns: bool = False, **options: Any) -> Tablet:
        """Open a tablet that `create()` or a Kudu server made, and replay its log.

        Other tablets of the same file system may be open in this process.

        Args:
            path: The WAL root (a server's `--fs_wal_dir`).
            tablet_id: The tablet to open, if there are several.
            create: A schema with which to create the table if it does not exist. If it exists, it must have these
                columns, although their encodings and compression may differ.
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
            allow_added_columns: The table may have more columns than `create`, if they are nullable or have defaults.
                So a program still starts after a newer version of it has altered the table.
            **options: The options below.

        Other Parameters:
            key (bytes): 32 secret bytes with which new directories are encrypted. All their tablets then need them.
            maintenance (str): With "background", the maintenance manager runs flushes, compactions and log GC, and
                writers wait when the memory budget is exhausted. With "manual", nothing runs by itself.
            block_cache_size (int | str): The capacity of the block cache; 256 MiB by default.
            rowset_size (int | str): The approximate size of a new rowset's files; 32 MiB by default.
            history_seconds (int): The `--tablet_history_max_age_sec` of the server that made the tablet, which no
                file records; -1 means forever. A table's own setting takes precedence, with a warning; see
                `set_history_seconds()`. Without either, snapshots go back as far as the files allow, and no history is
                dropped.
            max_cell_size (int | str): The limit for a cell of a new row; 64 KiB by default, as on a server.
            max_key_size (int | str): The limit for an encoded primary key; 16 KiB by default, as on a server.
            ttl (tuple): A time column and an age, such as `("seen", "30d")`. Older rows are deleted in the background
                and by `expire_rows()`. It is not stored, so pass it each time. The column is a timestamp, or a date,
                which counts from the end of its day in UTC. NULL never expires. With an age of 0, the column is each
                row's deadline. `stats()["ttl"]` has the counts and the last error.
            version_column (str): The column by which late or repeated upserts are ignored. A new table stores it, and
                an existing one must already have it; see the alterer's `set_version_column()`.
            scrub (float | str): Verify all blocks, closed segments and metadata on the disk this often, in a thread:
                seconds, an age such as "7d", or True for a week. `stats()["scrub"]` has the results.
            scrub_rate (int | str): The bytes that the scrub reads per second; 8 MiB by default.

        The options `durability`, `segment_size`, `compression`, `queue_size`, `cache_size`, `retention`, `archive` and
        `archive_timeout` configure the log, as in `Log.open()`.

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
        notice_fork()
        wait_for_cancelled_openings(path)
        _check_options(options, create)
        schema = wanted_schema(create)
        roots = server_roots(path, fs_data_dirs, fs_metadata_dir)
        if not isinstance(read_only, bool):
            raise WrongType(f"read_only must be a bool, not {read_only!r:.80}", advice="True or False")
        check_shared(shared, read_only=read_only, disk=disk, timeout=timeout)
        check_types(allow_added_columns=(allow_added_columns, bool))
        if allow_added_columns and schema is None:
            raise InvalidArgument("allow_added_columns has no effect without create", advice="create=schema")
        roots.unlock(provider_of(options.get("key")))
        if allow_added_columns and schema and not read_only:
            return _open_with_added_columns(schema, lambda: find(roots, tablet_id, table_name), partial(
                cls.open, path, tablet_id=tablet_id, table_name=table_name, fs_data_dirs=fs_data_dirs,
                fs_metadata_dir=fs_metadata_dir, disk=disk, shared=shared, timeout=timeout, **options))
        if shared:
            if schema is None:
                choose(roots, tablet_id, table_name)        # No file is made in a directory that has no such table.
            return _open_shared(roots, fs_metadata_dir, options, timeout, is_new=schema is not None, create=schema,
                                table_name=table_name, tablet_id=tablet_id)
        if read_only:
            if schema is not None:
                raise InvalidArgument("cannot create a table with read_only=True", path=str(roots.wal_root),
                                      advice="open an existing table, or leave out read_only=True")
            if options.get("ttl") is not None:
                raise InvalidArgument("cannot expire rows with read_only=True", path=str(roots.wal_root),
                                      advice="pass ttl where the tablet is opened for writing")
            check_archive(options.get("archive"), ARCHIVE_TIMEOUT, read_only=True)
            _scrub_options(options, read_only=True)
            settings = _Settings.of(options)
            view = ReadOnlyTablet(roots, choose(roots, tablet_id, table_name).tablet_id,
                                  cache_bytes=settings.block_cache_bytes, history_seconds=settings.history_seconds)
            view._require_version_column(options.get("version_column"))
            return view
        if schema is None:
            return cls._open_in(roots, choose(roots, tablet_id, table_name).tablet_id, disk, options)
        found = find(roots, tablet_id, table_name)
        if found is None:
            return cls.create(path, schema, table_name="table" if table_name is None else table_name,
                              tablet_id=tablet_id, fs_data_dirs=fs_data_dirs, fs_metadata_dir=fs_metadata_dir,
                              disk=disk, **options)
        return cls._open_in(roots, found, disk, options, schema)

    @classmethod
    def _open_in(cls, roots: ServerRoots, tablet_id: str, disk: Disk | None, options: Mapping[str, Any],
                 wanted: Schema | None = None) -> Tablet:
        with uninterrupted:
            wait_for_ending(tablet_id)
            wait_for_dropped(tablet_id)
            tablet = cls._open_tenant_in(roots, tablet_id, disk, options)
            try:
                if wanted is not None:
                    check_same(tablet.schema, wanted, tablet.path)
                tablet._require_version_column(options.get("version_column"))
                if (ttl := Ttl.of(options.get("ttl"))) is not None:
                    tablet._expire_by(ttl)
                tablet._scrub_by(options)
            except BaseException:
                tablet.close()
                raise
            return tablet

    @classmethod
    def _open_tenant_in(cls, roots: ServerRoots, tablet_id: str, disk: Disk | None, options: Mapping[str, Any]
                        ) -> Tablet:
        uuid = server_instance(roots).uuid
        files = roots.tablet(tablet_id)
        settings = _Settings.of(options)
        tenant = open_tenant(roots, tablet_id, disk=disk)
        try:
            superblock = openable_superblock(files, uuid)
            check_group(superblock, tenant.directories, roots)
            _warn_if_overruled(settings.history_seconds, superblock)
            log = Log.open(files.wal_dir, tablet_id=files.tablet_id, schema=superblock.schema,
                           schema_version=superblock.schema_version, disk=disk, **_log_options(options))
        except BaseException:
            tenant.close()
            raise
        return cls._recover(roots, files, superblock, TabletLog(log, cmeta_of(files), uuid, tenant, disk), tenant, disk,
                            settings)

    @classmethod
    def _recover(cls, roots: ServerRoots, files: TabletFiles, superblock: Superblock, port: TabletLog, tenant: Tenant,
                 disk: Disk | None, settings: _Settings) -> Tablet:
        blocks = tenant.blocks
        try:
            assert files.superblock_path is not None
            metadata = TabletMetadata(files.superblock_path, superblock.message, blocks, disk=disk)
            metadata.check_directories()
            cache = BlockCache(settings.block_cache_bytes)
            recovered = recover_rows(files, blocks, cache)
            if lacks_alteration(superblock, recovered):
                log_lost_alteration(superblock, recovered, port.log, port.lead())
                recovered = recover_rows(files, blocks, cache)
            leader = leader_of(superblock, recovered, metadata, port, history_seconds=settings.history_seconds,
                               limits=settings.limits)
            if recovered.pending:
                commit_pending(leader, recovered, superblock, metadata, port)
            recovered.rows.share()
            leader.version_column_id = version_column_id(metadata.message.extra_config)
            maintenance = Maintenance(leader, metadata, blocks, cache, target_rowset_bytes=settings.rowset_bytes)
            tenant.delete_garbage()
            maintenance.clean_up()
            maintained = MaintainedTablet(leader, port.log, maintenance)
            tablet = cls(roots, superblock, leader, port, maintenance, maintained,
                         FileHolder(metadata, port.log, cmeta_of(files), blocks))
            if settings.in_background and not leader.is_read_only:
                scheduler = process_scheduler()
                if scheduler.policy.enabled:
                    port.log._backend.writable().record_anchors()
                    run_overdue_maintenance(port.log, maintenance, maintained, scheduler.policy)
                tablet._join_scheduler(scheduler)
            return tablet
        except BaseException:
            port.close()
            raise

    def refresh(self) -> None:
        """Update a tablet opened with `read_only=True` to see later writes. A writable tablet always sees them."""
        self._rows.require_usable()

    def close(self) -> None:
        """Flush open sessions, make their writes durable and readable, close the log and unlock the directories.

        In-memory rows are not flushed: they remain in the log, and the next open replays them. This waits for running
        flushes and compactions. An exception from a signal handler cancels those, and is raised once the tablet is
        closed. An open transaction is aborted.

        Raises:
            RowsNotWritten: Some buffered operations are not in the log; it has their number. The tablet is closed.
            RowErrors: Some operations were rejected. The tablet is closed.
            CalledWithin: The call came from a finalizer or signal handler inside the tablet. Nothing was closed.
        """
        self._close(None)

    def _close(self, left_by: str | None) -> None:
        if not self._rows.is_of_this_process:
            return
        self._maintenance.require_outside()
        with uninterrupted:
            if self._rows.closed:
                return
            self._leader.end_transactions()
            abort_transactions(self)
            self._end_expiry()
            sessions = ClosingSessions(self._rows, left_by)
            interrupt = None
            try:
                with interruptible:
                    sessions.flush()
                    self._leave_scheduler()
                    self._maintenance.close()
            except BaseException as error:
                interrupt = error
                self._maintenance.close(at_once=True)
                self._leave_scheduler()
            try:
                self._holder.close()
                self._leader.close()
            finally:
                sessions.end(may_raise=interrupt is None)
            if interrupt is not None:
                raise interrupt

    def _join_scheduler(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        scheduler.register(self._maintained)
        self._leader.set_budget(SchedulerBudget(scheduler, self._maintained))

    def _leave_scheduler(self) -> None:
        if self._scheduler is not None:
            self._scheduler.unregister(self._maintained)

    @finalizer
    def __del__(self) -> None:
        maintained = getattr(self, "_maintained", None)
        if maintained is not None:
            maintained.is_dropped = True
        self._end_expiry()

    # -- what it is ----------------------------------------------------------------------------------------------------
    @property
    def table_name(self) -> str:
        """The name of the tablet's table."""
        return self._maintenance.table_name

    @property
    def version_column(self) -> str | None:
        """The name of the column by which late or repeated upserts are ignored, or None."""
        return self._version_column()

    def _version_column(self) -> str | None:
        return version_column_name(self.schema, self._leader.version_column_id)

    def _require_version_column(self, name: str | None) -> None:
        if name is not None and name != (stored := self.version_column):
            has = "no version column" if stored is None else f"the version column {stored!r}"
            raise InvalidArgument(f"the table has {has}, but version_column is {name!r}", path=self.path,
                                  advice="open it without that option, and use the alterer's set_version_column()")

    @property
    def log(self) -> Log:
        """The tablet's write-ahead log, for inspection, anchors and `gc()`. Only the tablet may append to it."""
        return self._port.log

    def _record_log_end(self) -> None:
        if not isinstance(self, TabletView):
            self.log._record_end()

    def hold_files(self, owner: str) -> HeldFiles:
        """Pin the tablet's current files for a tablet copy (`kudu_servers.tablet_copy`).

        They stay readable while the tablet runs, until they are released or the tablet is closed. `owner` names the
        holder in `stats()["anchors"]`.
        """
        self._rows.require_usable()
        return self._holder.hold(owner)

    # -- changing the schema -------------------------------------------------------------------------------------------
    def new_table_alterer(self) -> TableAlterer:
        """Return a builder that collects schema changes and applies them with `alter()`.

            alterer = t.new_table_alterer()
            alterer.add_column("n", "int64", nullable=False, default=0)
            alterer.alter_column("v", rename_to="value").encoding("dict")
            alterer.drop_column("old")
            alterer.alter()
        """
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
        if not isinstance(alterer, SchemaAlterer):
            raise WrongType(f"{alterer!r:.80} is not a table alterer", advice="new_table_alterer()")
        require_no_transaction(self.tablet_id)
        return self._maintenance.alter(alterer, timeout=seconds(timeout))

    def _with_columns(self, columns: Columns, timeout: Duration | None) -> Self:
        while missing := missing_columns(schema := self.schema, columns):
            try:
                self.alter(adding(missing), timeout=timeout)
            except InvalidArgument:
                if self.schema == schema:       # Otherwise another thread or process may have added one of them.
                    raise
        return self

    def set_history_seconds(self, history_seconds: int | str, *, timeout: Duration | None = None) -> None:
        """Durably change the time for which overwritten row versions are kept; -1 means forever.

        A longer time does not bring back versions that were already dropped. This is an alteration of the table, with
        the timeout and the errors of `alter()`.
        """
        require_no_transaction(self.tablet_id)
        self._maintenance.set_history_seconds(checked_history_seconds(history_seconds), timeout=seconds(timeout))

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
        return Session(self._writer(), flush_mode=flush_mode, timeout=seconds(timeout), buffer_size=buffer_size,
                       error_limit=bounded(error_limit, "the number of errors to keep"),
                       flush_interval=seconds(flush_interval, "an interval") or 0.0)

    def _new_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None) -> WriteOperation:
        return WriteOperation(kind, self._rows.columns.schema, record, expect)

    def _checked_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None
                           ) -> WriteOperation:
        return with_its_key(self._new_operation(kind, record, expect))

    @property
    def _write_schema(self) -> Schema:
        return self._rows.columns.schema

    @property
    def _known_name(self) -> str:
        return self.table_name

    def _new_batch(self, schema: Schema) -> RowBatch:
        return self._writer().new_batch(schema)

    def _write_operations(self, operations: Operations, timeout: Duration | None) -> Outcomes:
        if not operations.is_atomic:
            return write_operations(self._writer(), operations, seconds(timeout))
        with self.transaction(timeout=timeout) as transaction:
            for operation in operations.members:
                transaction.apply(operation)
        return {}

    def _write_arrow(self, data: Any, op: str, timeout: Duration | None, error_limit: int,
                     **hooks: Callable[..., bool]) -> WriteReport:
        return write_arrow(self._writer(), data, text(op, "op", '"upsert", "insert" and the like'),
                           timeout=seconds(timeout), error_limit=bounded(error_limit, "the number of errors to keep"),
                           **hooks)

    def _scan_keys(self, change: RowChange, timeout: Duration | None) -> Scanner:
        return self.scan(change.predicates, change.key_names)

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
        return Transaction(self, None if timeout is None else seconds(timeout))

    def _new_staging(self) -> Staging:
        self._rows.require_usable()
        return StagedWrite(self._leader, self._reader_of)

    def _writer(self) -> AnyLeader:
        self._rows.require_usable()
        return self._leader

    # -- expiry --------------------------------------------------------------------------------------------------------
    def expire_rows(self, *, timeout: Duration | None = None) -> int:
        """Delete the rows that are older than the `ttl` option allows, and return how many this call deleted.

        Args:
            timeout: Seconds that each batch waits for memory and for the log; None means no limit.

        Raises:
            InvalidArgument: The tablet was opened without `ttl`.
            SchemaMismatch: The column was dropped.
            NoSpace, MemoryBackpressure, WaitTimeout, LogPoisoned, TabletClosed: Some rows may be deleted.
        """
        self._rows.require_usable()
        if self._expiry is None:
            raise InvalidArgument("the tablet was opened without ttl", advice='Tablet.open(..., ttl=("seen", "30d"))')
        require_no_transaction(self.tablet_id)
        return sum(self._expiry.run_pass(seconds(timeout)))

    def _expire_by(self, ttl: Ttl, column_id: int | None = None) -> int:
        """Begin to expire rows, unless that has begun. Returns the column's id, which overrides its name if given."""
        self._leader.require_writable()
        if column_id is None:
            column_id = ttl.column_in(self.schema).id
            assert column_id is not None
        if (expiry := self._expiry) is None:
            expiry = Expiry(self._leader, column_id, ttl.seconds)
            if self._scheduler is not None:
                self._expiry_thread = ExpiryThread(expiry, self.tablet_id)
                self._expiry_thread.start()
            self._expiry = expiry
        elif (expiry.column_id, expiry.seconds) != (column_id, ttl.seconds):
            raise InvalidArgument(f"the tablet is shared with ttl={(expiry.stats()['column'], expiry.seconds)}, not "
                                  f"{tuple(ttl)}", path=self.path,
                                  advice="the same ttl, or close the tablet in all processes first")
        return column_id

    def _end_expiry(self) -> None:
        if (thread := getattr(self, "_expiry_thread", None)) is not None:
            thread.end()

    # -- scrub ---------------------------------------------------------------------------------------------------------
    def _scrub_by(self, options: Mapping[str, Any]) -> None:
        """Begin the scrub that these options of `open()` ask for, unless it has begun."""
        if (wanted := _scrub_options(options)) is None:
            return
        if (running := self.log._backend.writable().scrub) is None:
            from kudu_storage.scrub.tablets import tablet_listing
            from kudu_storage.wal.scrub.store_scrub import start_scrub

            start_scrub(self.log._backend.writable(), wanted, tablet_listing(*self._holder.files))
        elif running.options != wanted:
            raise InvalidArgument(f"the tablet is shared with scrub={running.options.interval_s:g} and "
                                  f"scrub_rate={running.options.bytes_per_s}", path=self.path,
                                  advice="the same values, or close the tablet in all processes first")

    # -- maintenance ---------------------------------------------------------------------------------------------------
    @property
    def maintenance(self) -> Maintenance:
        """The individual maintenance operations, for callers that schedule them on their own."""
        return self._maintenance

    @property
    def maintained(self) -> MaintainedTablet:
        """The maintenance that is possible now, with plans. It can be added to your own
        kudu_storage.tablet.scheduler.Scheduler.
        """
        return self._maintained

    def flush(self) -> None:
        """Flush the MemRowSet and the DeltaMemStores to disk, without blocking reads or writes.

        Afterwards `log.gc()` can remove their operations from the log. Does nothing if nothing is in memory.

        Raises:
            NoSpace, DirectoryFailed, DiskError: What was not flushed is still in memory and in the log.
            TabletFailed, TabletClosed: The tablet cannot be used.
        """
        require_no_transaction(self.tablet_id)
        self._maintenance.flush_memory()
        self._maintenance.flush_all_deltas()

    def compact(self, *, budget: int | str = "256MiB") -> list[Done]:
        """Compact rowsets and delta files without blocking reads or writes. Returns the steps that ran.

        Raises the same errors as `flush()`.

        Args:
            budget: The number of bytes that one merge compaction may read.
        """
        require_no_transaction(self.tablet_id)
        return self._maintenance.compact(CompactionPolicy(budget_bytes=parse_bytes(budget)))

    def stats(self) -> dict[str, Any]:
        """Return counts and sizes by name, including the stores that hold rows and the log's anchors with their
        indexes.
        """
        view = self._rows.view
        return {
            "tablet_id": self.tablet_id, "table": self.table_name, "path": self.path, "term": self._leader.term,
            "in_flight": self._leader.in_flight, "applied_timestamp": self._rows.applied_timestamp,
            "history_mark": self._rows.history_mark,
            "memrowset": view.memory[-1].stats(),
            "memrowsets_being_flushed": [store.id for store in view.memory[:-1]],
            "rowsets": len(view.flushed), "layout": self._maintenance.layout(),
            "data_dirs": self._maintenance.data_dirs(),
            "rows": self._rows.counts(), "anchors": self._anchors(), "log": self._port.stats(),
            "block_cache": self._maintenance.cache_stats(), "maintenance": self._maintenance_stats(),
            **({} if self._expiry is None else {"ttl": self._expiry.stats()}),
            **({} if (scrub := self.log._backend.writable().scrub) is None else {"scrub": scrub.stats()}),
        }

    def _maintenance_stats(self) -> dict[str, Any]:
        """Return the maintenance mode, with the statistics and failures of background maintenance."""
        if self._scheduler is None:
            return {"mode": "manual"}
        return {"mode": "background", **self._scheduler.stats_of(self._maintained)}

    def _anchors(self) -> list[dict[str, Any]]:
        self._leader.move_anchors()
        return [anchor.to_json() for anchor in self._port.log.anchors.holders()]


class ReadOnlyTablet(TabletView, Tablet):
    """The tablet that `Tablet.open(read_only=True)` returns: a fixed view that rejects writes."""

    def _version_column(self) -> str | None:
        return version_column_name(self.schema, self._now.version_column_id)

    def _writer(self) -> AnyLeader:
        raise self._refusal("a write")


refuse(ReadOnlyTablet, methods=(
    "new_session", "apply_arrow", "upsert_arrow", "insert_arrow", "delete_arrow", "delete_where", "update_where",
    "new_table_alterer", "alter", "flush", "compact", "hold_files", "set_history_seconds", "expire_rows", "increment",
    "transaction", "add_missing_columns"), properties=("maintenance", "maintained"))


if TYPE_CHECKING:
    _conforms: type[TableProtocol] = Tablet


class TableAlterer(SchemaAlterer):
    """Collects schema changes for one tablet and applies them with `alter()`. Use it once, from one thread."""

    def __init__(self, tablet: Tablet) -> None:
        super().__init__()
        self._tablet = tablet

    def set_version_column(self, name: str | None) -> TableAlterer:
        """Set the table's version column, by its name after the other alterations. None leaves it without one."""
        self._version_columns.append(name)
        return self

    def alter(self, timeout: Duration | None = None) -> Tablet:
        """Apply all collected changes atomically. See `Tablet.alter()`."""
        self._tablet.alter(self, timeout=timeout)
        return self._tablet


# -- opening, piece by piece -------------------------------------------------------------------------------------------
def _check_options(options: Mapping[str, Any], schema: Schema | None) -> None:
    """Validate the options before creating files, which would obstruct another attempt. Raises InvalidArgument."""
    known = _LOG_OPTIONS | _TABLET_OPTIONS
    unknown = sorted(options.keys() - known)
    if unknown:
        raise InvalidArgument(f"unknown option {unknown[0]!r}", advice=", ".join(sorted(known)))
    if (ttl := Ttl.of(options.get("ttl"))) is not None and isinstance(schema, Schema):
        ttl.column_in(schema)
    if options.get("version_column") is not None and isinstance(schema, Schema):
        version_column_in(schema, options["version_column"])
    _scrub_options(options)
    _Settings.of(options)
    provider_of(options.get("key"))
    check_log_options(**_log_options(options))


def _open_with_added_columns(schema: Schema, find_id: Callable[[], str | None], open_tablet: Callable[..., Tablet]
                             ) -> Tablet:
    if (found := find_id()) is None:
        try:
            return open_tablet(create=schema)
        except InvalidArgument:
            if (found := find_id()) is None:        # Otherwise another process has created the table meanwhile.
                raise
    tablet = open_tablet(tablet_id=found, table_name=None)
    try:
        check_same(tablet.schema, schema, tablet.path, allows_added=True)
    except BaseException:
        tablet.close()
        raise
    return tablet


def _open_shared(roots: ServerRoots, fs_metadata_dir: _Path, options: Mapping[str, Any], timeout: Duration | None, *,
                 is_new: bool, **arguments: Any) -> Tablet:
    """The owner may have another working directory and may outlast symbolic links, so it gets real paths."""
    timeout = seconds(timeout)
    if is_new:
        ensure_directory(str(roots.wal_root), True, Disk())
    directory, *data_dirs = (os.path.realpath(root) for root in (roots.wal_root, *roots.data_roots))
    arguments.update(options, fs_data_dirs=[] if data_dirs == [directory] else data_dirs,
                     fs_metadata_dir=os.path.realpath(roots.metadata_root) if fs_metadata_dir else "")
    if (ttl := Ttl.of(arguments.pop("ttl", None))) is not None:
        arguments["ttl"] = tuple(ttl)
    if options.get("history_seconds") is not None:      # An owner of release 0.4 takes only a number.
        arguments["history_seconds"] = checked_history_seconds(options["history_seconds"])
    if (scrub := _scrub_options(options)) is None:      # An owner of release 0.5 does not know these names.
        arguments.pop("scrub", None)
        arguments.pop("scrub_rate", None)
    log_options = check_log_options(**_log_options(options))
    if log_options.archive is not None:
        arguments.update(log_options.archive.arguments)
    tablet: Tablet = importlib.import_module("kudu_storage.embedded.shared.tablet").SharedTablet(
        roots, directory, arguments, log_options, _Settings.of(options).limits.cell_bytes, timeout)
    if is_new:      # The owner may have formatted the directories just now.
        roots.unlock(provider_of(options.get("key")))
    try:
        if scrub is not None and "scrub" not in tablet.log.stats():
            raise Unsupported("the process that owns the shared tablet runs a release without a scrub", path=directory,
                              advice="upgrade all processes before you pass scrub")
    except BaseException:
        tablet.close()
        raise
    return tablet


def _warn_if_overruled(history_seconds: int | None, superblock: Superblock) -> None:
    kept_seconds = age_of_history(superblock, history_seconds).seconds
    if history_seconds not in (None, kept_seconds):
        _log.warning("tablet %s: history_seconds=%d has no effect, because the table has its own setting of %d; "
                     "call set_history_seconds() to change that", superblock.tablet_id, history_seconds, kept_seconds)


def _scrub_options(options: Mapping[str, Any], *, read_only: bool = False) -> ScrubOptions | None:
    return check_scrub(options.get("scrub"), options.get("scrub_rate"), read_only=read_only)


def _log_options(options: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name in _LOG_OPTIONS}
