"""A read-only tablet: a fixed view of files that another process may be writing, or that no process can write.

- Nothing is created, locked or changed.
- A view's files are consistent: the superblock and the log directory are the same before the first byte and after the
  last byte is read. If a writer replaced either meanwhile, the view is taken again. Otherwise later operations in the
  log could be mistaken as contained in, or missing from, the superblock's stores.
- For a sole voter, every intact operation in the log counts, as when the tablet is opened for writing, because the
  writer may have acknowledged it. For a replica with peers, only operations with a COMMIT count, unless the caller
  knows from the peers' logs that the last operation is committed.
- A writer deletes the files that it has rewritten, unaware of this view. A reader that comes too late gets
  ViewOutdated, never wrong rows. Scans opened before refresh() continue on their old view while its files exist.
- refresh() never changes a snapshot, because only timestamps up to the view's newest operation are accepted. An
  operation in flight could still get any later timestamp, whatever the clock says.
"""
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from kudu_storage._native.base import StepLock, uninterrupted
from kudu_storage._native.rows import Snapshot
from kudu_storage._native.stores import BlockCache
from kudu_storage._native.tablet import LiveRows, RowStore
from kudu_storage.common.opid import AppliedPoint, OpId
from kudu_storage.common.times import Duration
from kudu_storage.errors import (
    Collected,
    InvalidArgument,
    KuduStorageError,
    NotFound,
    ReadOnly,
    TabletClosed,
    ViewOutdated,
)
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.blocks.file_manager import FileBlockManager
from kudu_storage.fs.blocks.log_manager import LogBlockManager
from kudu_storage.fs.files.layout import TabletFiles, superblocks_in
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import Superblock
from kudu_storage.table.column_settings import column_name, version_column_id
from kudu_storage.tablet.backends.reading import InProcessBackend
from kudu_storage.tablet.bootstrap.files_version import Attempts, FileIdentity, FilesVersion, file_identity
from kudu_storage.tablet.bootstrap.metadata import load_metadata
from kudu_storage.tablet.bootstrap.recovered_rows import RowsToRead, rows_to_read
from kudu_storage.tablet.bootstrap.rowsets_on_disk import UNREADABLE
from kudu_storage.tablet.replica.lifecycle.open_checks import check_group, check_ready
from kudu_storage.tablet.scans.local_opener import LocalOpener
from kudu_storage.tablet.scans.scanner import ScanOpener
from kudu_storage.tablet.stores.disk_rowset import DiskRowSet
from kudu_storage.tablet.stores.history import moment_text
from kudu_storage.tablet.stores.lineage import Lineage
from kudu_storage.tablet.stores.rows import TabletRows
from kudu_storage.tablet.stores.superblock_extras import stored_term_starts
from kudu_storage.tablet.stores.view import FlushedRowSet, MemStore, View
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log.opening import open_read_only


class _Replaced(Exception):
    """The writer replaced a file while the view was being taken."""


class SharedBlocks:
    """One block manager for the views of many tablets of a server, because opening it reads all block records.

    It knows the blocks of each superblock that was written before it was opened, and is reopened for a later one. Views
    keep the block manager that they were taken with. Thread-safe.
    """

    def __init__(self, roots: ServerRoots) -> None:
        self._roots = roots
        self._lock = threading.Lock()
        self._blocks: LogBlockManager | FileBlockManager | None = None
        self._superblocks: dict[Path, FileIdentity | None] = {}

    def knowing(self, superblock: Path, identity: FileIdentity | None) -> LogBlockManager | FileBlockManager:
        """Return a block manager that has the blocks of this version of a superblock."""
        with self._lock:
            if self._blocks is None or self._superblocks.get(superblock) != identity:
                before = {path: file_identity(path) for path in superblocks_in(self._roots.metadata_root)}
                self._blocks = open_block_manager(self._roots.data_roots, read_only=True)
                self._superblocks = before
            return self._blocks


class FixedRows(TabletRows):
    """The rows at the time the view was taken. Implements ports.ReadClock for them."""

    is_idle = True

    def __init__(self, superblock: Superblock, path: Path, read: RowsToRead, blocks: BlockManager, cache: BlockCache,
                 found: FileIdentity | None, *, is_sole_voter: bool) -> None:
        tablet = read.tablet
        view = View(tablet.layout, superblock.schema_version,
                    (MemStore(tablet.rows_in_memory, superblock.last_durable_mrs_id + 1),)
                    ).with_rowsets(tuple(_readable(rowset) for rowset in tablet.rowsets))
        history = tablet.history
        super().__init__(tablet.tablet_id, view, applied=read.newest, applied_index=read.applied.index, is_fixed=True,
                         history=history._replace(mark=min(history.mark, read.newest + 1)))
        self.table_name, self.table_id = superblock.table_name, superblock.table_id
        self.version_column_id = version_column_id(superblock.message.extra_config)
        self.cache = cache
        self.is_sole_voter = is_sole_voter
        self.report = read.report
        self.term_starts = stored_term_starts(superblock.message)
        self._superblock_path = path
        self._found = found
        self._blocks = blocks

    def check_outside(self) -> None:
        """Raise CalledWithin on a reentrant call, before anything is closed."""
        self._blocks.check_outside()

    def close(self) -> None:
        self.release()
        self._blocks.close()

    def explained(self, error: KuduStorageError) -> KuduStorageError:
        if not isinstance(error, UNREADABLE) or file_identity(self._superblock_path) == self._found:
            return error
        return ViewOutdated("the tablet's files were rewritten after this view was taken",
                            path=str(self._superblock_path), advice="refresh()")

    # -- time ----------------------------------------------------------------------------------------------------------
    def now(self) -> int:
        """Return a time just after the view's newest operation. Nothing that refresh() adds is earlier."""
        return self.applied_timestamp + 1

    def snapshot_at(self, timestamp: int, timeout: Duration | None = None) -> Snapshot:
        """Return the snapshot at a time that the view covers. Raises InvalidArgument."""
        if timestamp < 0:
            raise InvalidArgument(f"{timestamp} is not a valid hybrid timestamp")
        if timestamp > self.now():
            newest = f"{self.applied_timestamp}{moment_text(self.applied_timestamp)}"
            raise InvalidArgument(
                f"a snapshot at {timestamp}{moment_text(timestamp)} is later than the newest operation in this view, "
                f"{newest}: operations with earlier timestamps may still arrive",
                advice="now() or no snapshot to read everything in this view, or refresh() to see newer operations")
        return Snapshot(timestamp)


def _readable(rowset: DiskRowSet) -> FlushedRowSet:
    """Wrap a rowset for reading. Its RowStore is required, but only writers would use it."""
    return FlushedRowSet(rowset, RowStore(rowset.id, 0, rowset.finder(), rowset.memory, LiveRows(rowset.row_count)))


def take_rows(roots: ServerRoots, tablet_id: str, cache: BlockCache, history_seconds: int | None, *,
              shared: SharedBlocks | None = None, committed: OpId | None = None) -> FixedRows:
    """Return the tablet's current state.

    Args:
        shared: Supplies the block manager. Closing the result then closes it for all views.
        committed: An operation that is known to be committed. It counts if the log ends with it.
    """
    tries = Attempts(roots.wal_root)
    while True:
        found = FilesVersion.of(files := roots.tablet(tablet_id))
        if files.superblock_path is None:
            raise NotFound("the replica's tablet metadata is missing", path=str(files.wal_dir),
                           advice="fs_metadata_dir if the metadata is elsewhere; otherwise the tablet was deleted")

        def check(found: FilesVersion = found) -> None:
            if FilesVersion.of(roots.tablet(tablet_id)) != found:
                raise _Replaced

        try:
            return _read(roots, files, files.superblock_path, found.superblock, cache, history_seconds, check, shared,
                         committed)
        except (KuduStorageError, OSError, _Replaced) as error:
            if not isinstance(error, _Replaced) and FilesVersion.of(roots.tablet(tablet_id)) == found:
                raise
        tries.pause()


def _read(roots: ServerRoots, files: TabletFiles, path: Path, found: FileIdentity | None, cache: BlockCache,
          history_seconds: int | None, check: Callable[[], None], shared: SharedBlocks | None,
          committed: OpId | None) -> FixedRows:
    """Raises _Replaced, by `check`, where the files do not belong together."""
    metadata = load_metadata(files, raises_disk_errors=True)
    superblock = metadata.superblock
    if superblock is not None:
        check_ready(superblock, path)
    blocks = open_block_manager(roots.data_roots, read_only=True) if shared is None else shared.knowing(path, found)
    try:
        if superblock is not None:
            check_group(superblock, blocks.directories.all, roots)
        is_sole_voter = metadata.is_sole_voter
        replay = partial(rows_to_read, files, metadata, blocks, cache, history_seconds=history_seconds, check=check)
        read = replay(include_pending=is_sole_voter or committed is not None)
        if not is_sole_voter and committed not in (None, read.applied):     # the log has grown since
            read = replay(include_pending=False)
        assert superblock is not None           # else that is a problem, and was raised
        return FixedRows(superblock, path, read, blocks, cache, found, is_sole_voter=is_sole_voter)
    except BaseException:
        if shared is None:
            blocks.close()
        raise


class ReadOnlyTabletBackend(InProcessBackend):
    """A tablet as it was when it was last opened or refreshed. It is thread-safe."""

    def __init__(self, roots: ServerRoots, tablet_id: str, *, cache_bytes: int, history_seconds: int | None,
                 face: type[BaseLog] = BaseLog) -> None:
        self._face = face       # the class of its log
        self._log: BaseLog | None = None
        self._refreshing = StepLock("refresh()", held_long=True)
        self._take: Callable[[], FixedRows] = lambda: take_rows(roots, tablet_id, BlockCache(cache_bytes),
                                                                history_seconds)
        with uninterrupted:
            now = self._take()
            super().__init__(roots, now, now, now.table_id)

    def refresh(self) -> None:
        """Update the view to include later writes, which costs as much as opening. Open scans keep their old view.

        Raises the same errors as `Tablet.open()`, in which case the view is unchanged.
        """
        self.rows.require_usable()         # before the lock, which a thread of a parent process may have had
        with uninterrupted, self._refreshing:
            self.rows.require_usable()
            now = self._take()      # scans hold the files of the one before, as long as they need them
            self._use(now, now)
            log, self._log = self._log, None
            if log is not None:
                log.close()

    def close(self, left_by: str | None) -> None:
        if not self.rows.is_of_this_process:
            return
        self._now.check_outside()
        with uninterrupted, self._refreshing:
            self._now.close()
            if self._log is not None:
                self._log.close()

    @property
    def _now(self) -> FixedRows:
        """Return `rows`, narrowed to the type that it has in this class."""
        assert isinstance(self.rows, FixedRows)
        return self.rows

    def _has_lost(self, point: AppliedPoint) -> bool:
        """The point may be newer than this view, so the log is read as it is now. A replica with peers may lag."""
        rows, files = self._now, self.roots.tablet(self.tablet_id)
        with open_read_only(BaseLog, files.log_dir or files.wal_dir) as log:
            lineage = Lineage(rows.term_starts, log)
            with suppress(Collected):       # the writer's log GC was faster
                lineage.read_up_to(log.last.index if rows.is_sole_voter else rows.applied_index)
            return lineage.contradicts(point) or (
                rows.is_sole_voter and max(log.last.index, rows.applied_index) < point.op_index)

    def scan_opener(self) -> ScanOpener:
        """A scanner reads the view as it is when the scan is opened."""
        self.rows.require_usable()
        return self.keeping(LocalOpener(lambda: self._source, self._table_id))

    def __repr__(self) -> str:
        if self.closed:
            return super().__repr__()
        return f"{super().__repr__()[:-1]}, read only>"

    @property
    def table_name(self) -> str:
        return self._now.table_name

    @property
    def log(self) -> BaseLog:
        """The tablet's log, also read-only. It is a separate view, taken at the first access after `refresh()`."""
        self.rows.require_usable()
        log = self._log
        if log is None:
            files = self.roots.tablet(self.tablet_id)
            log = self._log = open_read_only(self._face, files.log_dir or files.wal_dir)
        return log

    def stats(self) -> dict[str, Any]:
        rows = self._now
        view = rows.view
        return {
            "tablet_id": self.tablet_id, "table": self.table_name, "path": self.path, "read_only": True,
            "applied_timestamp": rows.applied_timestamp, "history_mark": rows.history_mark,
            "memrowset": view.memory[-1].stats(), "rowsets": len(view.flushed),
            "log": self.log.stats(), "block_cache": rows.cache.stats(),
        }

    @property
    def version_column(self) -> str | None:
        return column_name(self.schema, self._now.version_column_id)

    def writer(self) -> NoReturn:
        raise self.refusal("a write")

    def refusal(self, what: str) -> KuduStorageError:
        if self.closed:
            return TabletClosed("the tablet is closed", advice="Tablet.open()")
        return ReadOnly(f"{what}: the tablet was opened with read_only=True", path=self.path,
                        advice="open it without read_only=True")
