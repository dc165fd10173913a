"""Backs up tablets of one file system into a single root. docs/internals/backup.md has the protocol.

- A block counts only if the tablet's superblock still listed it after it was read. The writer deletes a block only
  after a superblock without it, and a deleted block reads as zeros.
- If a pinned superblock has lost a block, the tablet is pinned again, and only the missing blocks are copied.
"""
import contextlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kudu_storage._native.base import Disk, uninterrupted
from kudu_storage.common.backup_results import BackupResult, Progress
from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    CorruptionError,
    DirectoryLocked,
    InvalidArgument,
    KuduStorageError,
    NotFound,
    OutdatedSuperblock,
    Truncated,
    WaitTimeout,
)
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.blocks.directories import (
    DATA,
    INSTANCE_FILE,
    LOG,
    create_directories,
    open_directories,
)
from kudu_storage.fs.file_system import all_roots, server_instance
from kudu_storage.fs.files.layout import CONSENSUS_META, INSTANCE, TABLET_META, WALS, is_tablet_id
from kudu_storage.fs.files.pb_container import container_bytes, serialize
from kudu_storage.fs.files.permissions import Permissions, restrict
from kudu_storage.fs.files.presence import is_dir, is_file
from kudu_storage.fs.files.server_keys import find_key
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.recovery.backup.containers import BackupContainers
from kudu_storage.recovery.backup.pinned_tablet import PinnedTablet, SuperblockWatch, pinned_tablet
from kudu_storage.recovery.backup.verification import block_ids, verify_blocks, verify_replay
from kudu_storage.tablet.bootstrap.log.generation import generation_file
from kudu_storage.tablet.replica.lifecycle import read_times
from kudu_storage.tablet.replica.lifecycle.open_checks import check_group
from kudu_storage.wal.backup.destination import Destination, open_destination
from kudu_storage.wal.backup.log_copy import LogCopy
from kudu_storage.wal.backup.manifest import Manifest
from kudu_storage.wal.backup.pinned_log import TRIES, SourceChanged, pause
from kudu_storage.wal.backup.throttle import Throttle
from kudu_storage.wal.backup.transfer import Transfer

_NAMES: Final = (INSTANCE, WALS, TABLET_META, CONSENSUS_META, DATA)
# For so many rounds all tablets are pinned again if one has to be. With many busy tablets that might never end.
_ROUNDS_TOGETHER: Final = 8


def back_up_tablets(roots: ServerRoots, tablet_ids: Sequence[str], path: str | os.PathLike[str],
                    progress: Progress | None = None, disk: Disk | None = None, *, are_all: bool = False
                    ) -> BackupResult:
    """See Tablet.backup(). The roots must have been unlocked. `are_all` says that the source has no other tablets."""
    disk = Disk() if disk is None else disk
    transfer = Transfer(Throttle([str(roots.wal_root / WALS / tablet_id) for tablet_id in tablet_ids]), progress, disk)
    uuid = server_instance(roots).uuid
    instance = next(root / INSTANCE for root in (roots.wal_root, *all_roots(roots)) if is_file(root / INSTANCE))
    sources = [place for root in all_roots(roots) for place in (root, *(root / name for name in _NAMES))]
    with open_destination(path, sources, find_key(instance.parent / WALS), disk) as destination:
        dropped = _claim(destination, uuid, tablet_ids, are_all)
        backup = _TabletsBackup(roots, tablet_ids, destination, transfer)
        with backup.lay_out(instance) as containers:
            tablets = backup.copy(containers)
            containers.finish([block_id for tablet in tablets for block_id in block_ids(tablet.superblock)])
        for tablet in tablets:
            backup.write_metadata(tablet)
        destination.publish(backup.verify(uuid, tablets, containers), Permissions.of(tablets[0].superblock_path))
        containers.free_dead_space()
        newest = max((tablet.log for tablet in tablets), key=lambda log: log.timestamp)
        return BackupResult(destination.path, newest.last, newest.timestamp, transfer.copied_bytes,
                            containers.reused_bytes + sum(copy.reused_bytes for copy in backup.logs.values()),
                            {tablet.superblock.tablet_id: tablet.log.last for tablet in tablets}, dropped)


def _claim(destination: Destination, uuid: str, tablet_ids: Sequence[str], are_all: bool) -> tuple[str, ...]:
    """Lock and check the previous backup, and return its tablets that the new one will lack."""
    if destination.previous is not None and destination.previous.kind == "tablets":
        # No writer can open it either if its directory's instance file is missing or corrupt.
        with contextlib.suppress(NotFound, CorruptionError):
            _lock_root(destination, destination.path)
    destination.claim("tablets", uuid, _NAMES.__contains__)
    if destination.previous is None:
        return ()
    backed_up = {os.path.basename(name) for name in destination.previous.logs}
    metadata = os.path.join(destination.path, TABLET_META)
    there = set(filter(is_tablet_id, os.listdir(metadata))) if is_dir(metadata) else set()
    for tablet_id in sorted(there - backed_up):
        raise InvalidArgument(f"tablet {tablet_id} was created in the previous backup, and would be lost",
                              path=destination.path, advice="another path")
    dropped = tuple(sorted(backed_up.difference(tablet_ids)))
    if dropped and not are_all:
        raise InvalidArgument(f"the previous backup also holds tablet {dropped[0]}, which would be lost",
                              path=destination.path,
                              advice="another path, or back up the tablets together with backup_directory() or "
                                     "kudu-storage backup")
    return dropped


def _lock_root(destination: Destination, root: str) -> int:
    """Keep writers out of a backup until this one has ended, and return the block size of its data directory."""
    try:
        with uninterrupted:
            directories = open_directories([root], read_only=False, disk=destination.staged.disk)
            destination.locks.callback(directories.close)
    except DirectoryLocked:
        raise DirectoryLocked("the previous backup is open for writing", path=root,
                              advice="close it, open it with read_only=True, or use another path") from None
    return directories.all[0].block_size


def _add_block(block_id: int, blocks: BlockManager, containers: BackupContainers) -> KuduStorageError | None:
    """Return, and do not raise, the errors that the block's deletion could explain."""
    try:
        block = blocks.open_block(block_id)
    except KuduStorageError as error:
        return error
    try:
        with block:
            containers.add(block)
    except Truncated as error:
        return error
    return None


class _TabletsBackup:
    """The steps of one backup, in the order of its methods."""

    def __init__(self, roots: ServerRoots, tablet_ids: Sequence[str], destination: Destination,
                 transfer: Transfer) -> None:
        self._roots, self._destination, self._transfer = roots, destination, transfer
        self._root = destination.staged.new
        self._can_reuse = destination.can_reuse(INSTANCE)
        self.logs = {tablet_id: LogCopy(destination, f"{WALS}/{tablet_id}", transfer, can_reuse=self._can_reuse)
                     for tablet_id in tablet_ids}
        with contextlib.closing(open_directories(roots.data_roots, read_only=True, disk=Disk())) as directories:
            first = directories.healthy()[0]
            self._data_uuid, self._data_path = first.uuid, first.path

    def lay_out(self, instance: Path) -> BackupContainers:
        """Create the directories and the instance files."""
        roots, staged = self._roots, self._destination.staged
        staged.begin(Permissions.of(roots.wal_root))
        for root in all_roots(roots):
            with contextlib.suppress(FileNotFoundError):
                restrict(self._root, Permissions.reaching(root, seen_from=staged.path))
        self._destination.copy_instance(str(instance))
        for name, root in ((WALS, roots.wal_root), (TABLET_META, roots.metadata_root),
                           (CONSENSUS_META, roots.metadata_root)):
            staged.make_dir(os.path.join(self._root, name), Permissions.of(root / name))
        for tablet_id, copy in self.logs.items():
            staged.make_dir(copy.directory, Permissions.of(roots.tablet(tablet_id).log_dir or roots.wal_root))
        create_directories([Path(self._root)], [self._data_uuid], LOG, staged.disk)
        staged.add_dir(os.path.join(self._root, DATA), Permissions.of(self._data_path))
        restrict(os.path.join(self._root, DATA, INSTANCE_FILE), Permissions.of(instance))
        return BackupContainers(self._destination, self._transfer, _lock_root(self._destination, self._root),
                                can_reuse=self._can_reuse)

    def copy(self, containers: BackupContainers) -> list[PinnedTablet]:
        """Copy blocks and segments until each tablet is complete as of one moment."""
        done: dict[str, PinnedTablet] = {}
        for attempt in range(TRIES):
            is_together = attempt < _ROUNDS_TOGETHER
            if is_together:
                done.clear()
            with contextlib.suppress(SourceChanged), contextlib.ExitStack() as held:
                tablets = [held.enter_context(pinned_tablet(self._roots, tablet_id))
                           for tablet_id in self.logs if tablet_id not in done]
                complete = self._copy_blocks(tablets, containers)
                for tablet in complete if len(complete) == len(tablets) or not is_together else ():
                    self.logs[tablet.superblock.tablet_id].copy_segments(tablet.log)
                    done[tablet.superblock.tablet_id] = tablet
            if len(done) == len(self.logs):
                self._transfer.finish()
                return [done[tablet_id] for tablet_id in self.logs]
            if attempt:     # A long first round loses blocks even to a slow writer.
                self._transfer.throttle.hurry()
            pause(attempt)
        raise WaitTimeout(f"flushes, compactions or log GC replaced the tablet's files {TRIES} times before they could "
                          "be copied", path=str(self._roots.wal_root),
                          advice="a faster disk for the backup, or a time with fewer writes")

    def _copy_blocks(self, tablets: Sequence[PinnedTablet], containers: BackupContainers) -> list[PinnedTablet]:
        """Return the tablets of which the backup now has all blocks."""
        with open_block_manager(self._roots.data_roots, read_only=True) as blocks:
            lengths = blocks.live_blocks()
            self._transfer.expect("copying", sum(tablet.log.length for tablet in tablets) + sum(
                lengths.get(block_id, 0) for tablet in tablets for block_id in block_ids(tablet.superblock)
                if block_id not in containers))
            for tablet in tablets:
                check_group(tablet.superblock, blocks.directories.all, self._roots)
                self._copy_live_blocks(tablet, blocks, containers)
        return [tablet for tablet in tablets if all(map(containers.__contains__, block_ids(tablet.superblock)))]

    def _copy_live_blocks(self, tablet: PinnedTablet, blocks: BlockManager, containers: BackupContainers) -> None:
        with SuperblockWatch(tablet.superblock_path) as watch:
            live = set(block_ids(watch.superblock))
            # The newest come first, because they are the first to be compacted.
            for block_id in sorted(block_ids(tablet.superblock), reverse=True):
                if block_id in containers or block_id not in live:
                    continue
                failure = _add_block(block_id, blocks, containers)
                if not watch.is_current:
                    watch.refresh()
                    live = set(block_ids(watch.superblock))
                if block_id not in live:
                    containers.forget(block_id)     # A deleted block reads as zeros.
                elif failure is not None:
                    raise failure

    def write_metadata(self, tablet: PinnedTablet) -> None:
        """Write a tablet's small files. Its blocks are now all in one data directory."""
        tablet_id, model = tablet.superblock.tablet_id, Permissions.of(tablet.superblock_path)
        copy = self.logs[tablet_id]
        copy.write_positions(tablet.log, model)
        if tablet.read_time_bound:
            copy.write_number(os.path.join(copy.directory, read_times.FILE), tablet.read_time_bound, model)
        if (later := tablet.later_generation) is not None:
            if self._destination.previous is not None:
                raise OutdatedSuperblock("the tablet metadata is older than the log, so the previous backup is kept",
                                         path=str(tablet.superblock_path), advice="back up to another path")
            copy.write_number(generation_file(copy.directory).path, later.number, model, later.stores)
        for name, content in tablet.server_files.items():
            self._destination.write(os.path.join(copy.directory, name), content, model)
        superblock = pb.TabletSuperBlockPB()
        superblock.CopyFrom(tablet.superblock.message)
        if superblock.HasField("data_dir_group"):
            superblock.data_dir_group.uuids[:] = [self._data_uuid.encode()]
        for directory, message, source in ((CONSENSUS_META, tablet.consensus, tablet.consensus_path),
                                           (TABLET_META, superblock, tablet.superblock_path)):
            self._destination.write(os.path.join(self._root, directory, tablet_id),
                                    container_bytes(message.DESCRIPTOR.full_name, [serialize(message)]),
                                    Permissions.of(source))

    def verify(self, uuid: str, tablets: Sequence[PinnedTablet], containers: BackupContainers) -> Manifest:
        """Check all that was written, and return the manifest. Raises CorruptionError."""
        self._transfer.expect("verifying", sum(
            tablet.log.length + sum(map(containers.length_of, block_ids(tablet.superblock))) for tablet in tablets))
        roots = server_roots(self._root)
        ends = {f"{WALS}/{tablet.superblock.tablet_id}": self.logs[tablet.superblock.tablet_id].verify(tablet.log)
                for tablet in tablets}
        for tablet in tablets:
            if len(tablet.consensus.committed_config.peers) == 1:       # A leader may replace a follower's operations.
                self.logs[tablet.superblock.tablet_id].require_previous_end(tablet.log)
        verify_blocks(roots, tablets, self._transfer)
        verify_replay(roots, {tablet_id: copy.entry_bytes for tablet_id, copy in self.logs.items()}, self._transfer)
        return Manifest("tablets", uuid, ends)
