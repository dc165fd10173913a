"""The open on-disk state of one replica: superblock, log, rows and their maintenance.

Opening, sizes() and close() block. The consensus metadata is only read here; the replica's member writes it.
"""
import contextlib
from collections.abc import Callable, Mapping
from typing import Any, Final

from kudu_storage._native.base import Disk, system_us
from kudu_storage._native.rows import RowLayout
from kudu_storage._native.stores import BlockCache, RowScan
from kudu_storage.common.tablet_files import WRITE_RESULTS
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.files.layout import CONSENSUS_META, TABLET_META, WALS, TabletFiles
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.fs.tenancy import open_tenant
from kudu_storage.tablet.maintenance.operations import Maintenance
from kudu_storage.tablet.replica.copy.held_files import FileHolder, HeldFiles
from kudu_storage.tablet.replica.lifecycle.open_checks import check_group, check_superblock
from kudu_storage.tablet.replica.replicated.log_applier import LogApplier
from kudu_storage.tablet.replica.replicated.log_retention import KeptLog
from kudu_storage.tablet.replica.replicated.losses import Adviser, LostTail, has_peers, record_unsynced_loss
from kudu_storage.tablet.replica.replicated.recovery import prepare_log_directory, recover_replica
from kudu_storage.tablet.replica.replicated.results_file import results_bytes
from kudu_storage.tablet.stores.disk_rowset import BATCH_ROWS
from kudu_storage.tablet.stores.limits import RowLimits
from kudu_storage.tablet.stores.metadata import TabletMetadata
from kudu_storage.tablet.stores.rows import TabletRows
from kudu_storage.wal.log.opening import open_log

# Never reached: a leader bounds what is not committed, and a follower gets a window of that. A COMMIT cannot wait.
_QUEUE_BYTES: Final = 2 << 30


class ReplicaStore:
    """Opens a replica whose superblock is READY. Raises CorruptionError, Unsupported, NotFound, DiskError.

    Args:
        log_options: The options for Log.open().
        history_seconds: The history retention of tables that have no setting of their own.
        segments_max: The most log segments to retain for lagging peers.
        clock: Returns microseconds since 1970, by which the age of history and of write results is measured.
    """

    def __init__(self, roots: ServerRoots, tablet_id: str, cache: BlockCache, *, log_options: Mapping[str, Any],
                 history_seconds: int, limits: RowLimits, segments_max: int, disk: Disk | None = None,
                 clock: Callable[[], int] = system_us) -> None:
        self.tablet_id = tablet_id
        self.cmeta_path = roots.metadata_root / CONSENSUS_META / tablet_id
        path = roots.metadata_root / TABLET_META / tablet_id
        files = TabletFiles(tablet_id, roots.wal_root / WALS / tablet_id, None, self.cmeta_path, path)
        self.disk = Disk() if disk is None else disk
        with contextlib.ExitStack() as opened:
            tenant = opened.enter_context(open_tenant(roots, tablet_id, disk=disk))
            superblock, consensus = read_superblock(path), read_consensus_metadata(self.cmeta_path)
            check_superblock(superblock, tablet_id, path)
            check_group(superblock, tenant.directories, roots)
            prepare_log_directory(files, superblock, consensus, self.disk)
            self.advise = Adviser(has_peers(consensus.message))
            is_synced = log_options.get("durability", "fsync") == "fsync"
            self.unsynced_loss = record_unsynced_loss(roots, tenant.blocks, tablet_id, self.disk, was_synced=is_synced)
            self.log = open_log(files.wal_dir, create=True, tablet_id=tablet_id, schema=superblock.schema,
                                schema_version=superblock.schema_version, disk=self.disk, queue_size=_QUEUE_BYTES,
                                **log_options)
            opened.callback(self._close_log)
            if (archive := self.log._backend.writable().archive) is not None:
                archive.advise = self.advise
            self.lost_tail = LostTail(self.log, self.disk, is_synced=is_synced)
            opened.callback(self.lost_tail.close)
            self.metadata = TabletMetadata(path, superblock.message, tenant.blocks, disk=self.disk)
            self.metadata.check_directories()
            found = recover_replica(files, superblock, self.metadata, self.log, tenant.blocks, cache,
                                    history_seconds=history_seconds, limits=limits, clock=clock,
                                    is_alone=len(consensus.message.committed_config.peers) == 1)
            self.consensus, self.scan, self.rows, self.results = consensus, found.scan, found.rows, found.results
            self.clean_at_start = found.clean_time
            self.kept = KeptLog(self.log, self.rows, self.results, found.alterations, segments_max=segments_max,
                                disk=self.disk)
            self.maintenance = Maintenance(self.kept, self.metadata, tenant.blocks, cache)
            self.applier = LogApplier(self.kept, self.maintenance, self.results, version=found.version,
                                      lost_until=found.lost_until, history_seconds=history_seconds,
                                      has_own_history=superblock.message.extra_config.HasField("history_max_age_sec"))
            self.holder = FileHolder(self.metadata, self.log, self.cmeta_path, tenant.blocks, verifies=True)
            self._rows_before = _live_rows(self.rows) - self._rows_gained()
            tenant.delete_garbage()
            self.maintenance.clean_up()
            opened.callback(self.holder.close)
            opened.callback(self.rows.release)
            opened.callback(self.applier.close)
            self._opened = opened.pop_all()

    def hold_files(self, owner: str) -> HeldFiles:
        """Pin the files for a tablet copy, with the result tracker: the copy's log may lack them, yet it may get a
        retry as leader.
        """
        self.rows.require_usable()
        held = self.holder.hold(owner)
        results = results_bytes(self.results)
        if results is not None:
            held.add(WRITE_RESULTS, results)
        return held

    def sizes(self) -> tuple[int, int]:
        """Return the bytes on disk, including the log, and the number of live rows."""
        size = 0
        with contextlib.suppress(KuduStorageError):     # a concurrent compaction may delete blocks
            size = self.log.bytes_from([0])[0]
            size += sum(self.maintenance.sizes.facts(flushed).disk_bytes for flushed in self.rows.view.flushed)
        return size, self.live_row_count()

    def live_row_count(self) -> int:
        """Return the number of live rows. Blocks while a batch is being applied."""
        with self.rows.applying:
            return self._rows_before + self._rows_gained()

    def _rows_gained(self) -> int:
        counts = self.rows.counts()
        return counts["inserted"] - counts["deleted"]

    def stop_maintenance(self) -> None:
        """Cancel running flushes and compactions, and start no new ones."""
        self.maintenance.close(at_once=True)

    def close(self) -> None:
        """Close the store, once nothing is being applied. In-memory rows are not flushed; they remain in the log."""
        with self._opened:
            self.stop_maintenance()

    def _close_log(self) -> None:
        # An entry that cannot be written now was never acknowledged, or is a COMMIT that a restart recreates.
        with contextlib.suppress(KuduStorageError), contextlib.closing(self.log):
            self.log.flush()
            self.log.sync()     # Whatever a closed log lacks is then corruption, also without fsync.


def _live_rows(rows: TabletRows) -> int:
    view = rows.view
    count = sum(flushed.store.live.row_count - flushed.store.live.dead_count for flushed in view.flushed)
    if view.memory[0].rows.row_count:
        key = RowLayout(view.schema.project(view.schema.names[:1]))
        count += sum(map(len, RowScan(view.memrowsets, key, [rows.latest()], BATCH_ROWS)))
    return count
