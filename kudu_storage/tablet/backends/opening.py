"""Opens a tablet for writing in this process, for `Tablet` or for the owner of a shared tablet.

- Opening first recovers the log (a torn tail is truncated and synced), then replays it. The log is not rewritten.
- Operations without a COMMIT are committed and applied before any read, as on a server that is the only voter: a new
  term begins, its NO_OP becomes durable, and then they are applied in order. Each gets its COMMIT.
- New stores get ids above all ids in the superblock and the log.
- The data directories are locked with Kudu's locks, and the log with this package's, so only one process, ours or
  Kudu's, uses them at a time. Within this process, the tablets of a file system share its block store.
- The first tablet to open deletes the blocks that a crashed operation provably left behind.
- Opening, creating and closing are atomic with respect to signals: a handler's exception is raised after they finish,
  or during replay, in which case the tablet is closed. It ends the waits in close(), but closing completes.
"""
import contextlib
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from kudu_storage._native.base import Disk, uninterrupted
from kudu_storage._native.stores import BlockCache
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.errors import InvalidArgument, KuduStorageError
from kudu_storage.fs.file_system import server_instance
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.files.layout import INSTANCE
from kudu_storage.fs.files.rights import disk_for_owner_of
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import Superblock, read_superblock
from kudu_storage.fs.tenancy import open_tenant
from kudu_storage.schema.comparison import check_same, check_version_column
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import Ttl, column_name, setting_ttl, version_column_id
from kudu_storage.table.history import checked_history_seconds
from kudu_storage.tablet.backends.layout import new_tablet
from kudu_storage.tablet.backends.local import LocalTabletBackend
from kudu_storage.tablet.backends.log_sink import Closable, WalSink
from kudu_storage.tablet.backends.openable import cmeta_of, openable_superblock
from kudu_storage.tablet.backends.options import Options, TabletSettings, log_options
from kudu_storage.tablet.backends.overdue import run_overdue_maintenance
from kudu_storage.tablet.backends.recovery import commit_pending, leader_of
from kudu_storage.tablet.backends.which_tablet import choose
from kudu_storage.tablet.bootstrap.recovered_rows import recover_rows
from kudu_storage.tablet.bootstrap.rowsets_on_disk import age_of_history
from kudu_storage.tablet.expiry.thread import wait_for_ending
from kudu_storage.tablet.maintenance.operations import Maintenance
from kudu_storage.tablet.replica.copy.held_files import FileHolder
from kudu_storage.tablet.replica.lifecycle.open_checks import check_group
from kudu_storage.tablet.replica.lifecycle.recovery import lacks_alteration, log_lost_alteration
from kudu_storage.tablet.scheduler import process_scheduler, wait_for_dropped
from kudu_storage.tablet.stores.history import HISTORY_SECONDS_DEFAULT
from kudu_storage.tablet.stores.metadata import TabletMetadata
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log.opening import open_log
from kudu_storage.wal.log_files import verdict_of
from kudu_storage.wal.way_out import LOST_ROWSET, unplanned_advice
lazy from kudu_storage.table.evolution import alterations_to_open
lazy from kudu_storage.tablet.backends.repeated_keys import delete_earlier_rows
lazy from kudu_storage.tablet.backends.view import ReadOnlyTabletBackend

_log = get_logger(__name__)


def check_before_opening(roots: ServerRoots, tablet_id: str | None, table_name: str | None, options: Options,
                         wanted: Schema | None, *, evolves: bool) -> None:
    """Raise InvalidArgument if the table does not fit the arguments, before opening binds an archive or expires rows.

    It writes nothing, and leaves all other errors to the opening.
    """
    def check(schema: Schema, version_column: str | None) -> None:
        if wanted is not None:
            needed = alterations_to_open(schema, wanted, evolves, str(roots.wal_root))
            columns = {column.name: replace(column, id=None) for column in (*schema, *needed.changed, *needed.added)}
            schema = Schema(tuple(columns.values()))
        check_version_column(version_column, options.get("version_column"), str(roots.wal_root))
        if ttl is not None:
            ttl.column_in(schema)

    if (ttl := Ttl.of(options.get("ttl"))) is None and options.get("archive") is None:
        return
    stored = None
    with contextlib.suppress(KuduStorageError):
        if (path := choose(roots, tablet_id, table_name).superblock_path) is not None:
            stored = read_superblock(path)
    if stored is None or not stored.is_ready:
        return
    try:
        check(stored.schema, column_name(stored.schema, version_column_id(stored.message.extra_config)))
    except InvalidArgument as refusal:
        settings = TabletSettings.of(options)
        try:        # After a crash, the log may have an alteration that the superblock lacks.
            view = ReadOnlyTabletBackend(roots, stored.tablet_id, cache_bytes=settings.block_cache_bytes,
                                         history_seconds=settings.history_seconds)
        except KuduStorageError:
            raise refusal from None
    else:
        return
    try:
        # A view has the columns of a pending alteration, but not its version column.
        check(view.schema, options.get("version_column") if view._now.report.pending else view.version_column)
    finally:
        view.close(None)


def create_local[User: Closable](open_tablet: Callable[[str], User], roots: ServerRoots, schema: Schema,
                                 table_name: str, tablet_id: str | None, history_seconds: int | str | None,
                                 data_dir_count: int, disk: Disk | None, options: Options) -> User:
    """Create a tablet's files, and call `open_tablet` with its id."""
    history_seconds = HISTORY_SECONDS_DEFAULT if history_seconds is None else checked_history_seconds(history_seconds)
    disk = disk_for_owner_of(roots.wal_root / INSTANCE) if disk is None else disk
    with uninterrupted, new_tablet(
            roots, schema, table_name=table_name, tablet_id=tablet_id, disk=disk, history_seconds=history_seconds,
            compression=options.get("compression", "lz4"), data_dir_count=data_dir_count,
            version_column=options.get("version_column"), provider=provider_of(options.get("key"))) as made:
        return open_tablet(made)


def open_local[User: Closable](user_of: Callable[[LocalTabletBackend], User], roots: ServerRoots, disk: Disk | None,
                               options: Options, tablet_id: str, wanted: Schema | None = None, *,
                               face: type[BaseLog] = BaseLog,
                               before_scheduling: Callable[[User], object] | None = None) -> User:
    """Open a tablet, and return the object that `user_of` makes for its backend.

    Args:
        wanted: The columns that the tablet must have.
        face: The class of its log.
        before_scheduling: Called before the maintenance manager can run log GC.
    """
    with uninterrupted:
        wait_for_ending(tablet_id)
        wait_for_dropped(tablet_id)
        settings = TabletSettings.of(options)
        backend = _open_files(roots, tablet_id, disk, options, settings, face)
        try:
            user = user_of(backend)
            if settings.in_background and not backend.leader.is_read_only:
                scheduler = process_scheduler()
                if scheduler.policy.enabled:
                    backend.log._backend.writable().record_anchors()
                    run_overdue_maintenance(backend.log, backend.maintenance, backend.maintained, scheduler.policy)
                if before_scheduling is not None:
                    before_scheduling(user)
                backend.join_scheduler(scheduler)
        except BaseException:
            backend.sink.close()
            raise
        try:
            if wanted is not None:
                check_same(backend.schema, wanted, backend.path)
            backend.require_version_column(options.get("version_column"))
            backend.scrub_by(options)
            # It comes last, so that a refusal deletes no rows.
            if "ttl" in options and backend.ttl != (ttl := Ttl.of(options["ttl"])):
                backend.alter(setting_ttl(ttl), None)
            backend.follow_ttl()
        except BaseException:
            user.close()
            raise
        return user


def _open_files(roots: ServerRoots, tablet_id: str, disk: Disk | None, options: Options, settings: TabletSettings,
                face: type[BaseLog]) -> LocalTabletBackend:
    uuid = server_instance(roots).uuid
    files = roots.tablet(tablet_id)
    verdict_of(files.wal_dir)    # A later format is refused before the block manager changes anything.
    disk = disk_for_owner_of(roots.wal_root / INSTANCE) if disk is None else disk
    tenant = open_tenant(roots, tablet_id, disk=disk)
    with contextlib.ExitStack() as undo:
        undo.enter_context(tenant)
        superblock = openable_superblock(files, uuid)
        check_group(superblock, tenant.directories, roots)
        _warn_if_overruled(settings.history_seconds, superblock)
        log = open_log(files.wal_dir, face=face, tablet_id=files.tablet_id, schema=superblock.schema,
                       schema_version=superblock.schema_version, disk=disk, **log_options(options))
        sink = WalSink(undo.enter_context(log), cmeta_of(files), uuid, tenant, disk)
        undo.pop_all()
    blocks = tenant.blocks
    try:
        assert files.superblock_path is not None
        metadata = TabletMetadata(files.superblock_path, superblock.message, blocks, disk=disk)
        metadata.check_directories()
        cache = BlockCache(settings.block_cache_bytes)
        recovered = recover_rows(files, blocks, cache)
        if lacks_alteration(superblock, recovered):
            log_lost_alteration(superblock, recovered, log, sink.lead())
            recovered = recover_rows(files, blocks, cache)
        leader = leader_of(superblock, recovered, metadata, sink, history_seconds=settings.history_seconds,
                           limits=settings.limits)
        leader.rows.way_out = partial(unplanned_advice, roots, LOST_ROWSET)
        if recovered.pending:
            commit_pending(leader, recovered, superblock, metadata, sink)
        recovered.rows.share()
        leader.version_column_id = version_column_id(metadata.message.extra_config)
        maintenance = Maintenance(leader, metadata, blocks, cache, target_rowset_bytes=settings.rowset_bytes)
        tenant.delete_garbage()
        maintenance.clean_up()
        if recovered.has_lost_commits:
            delete_earlier_rows(leader.rows.view, maintenance)
        return LocalTabletBackend(roots, leader, sink, maintenance, FileHolder(metadata, log, cmeta_of(files), blocks))
    except BaseException:
        sink.close()
        raise


def _warn_if_overruled(history_seconds: int | None, superblock: Superblock) -> None:
    kept_seconds = age_of_history(superblock, history_seconds).seconds
    if history_seconds not in (None, kept_seconds):
        _log.warning("tablet %s: history_seconds=%d has no effect, because the table has its own setting of %d; "
                     "call set_history_seconds() to change that", superblock.tablet_id, history_seconds, kept_seconds)
