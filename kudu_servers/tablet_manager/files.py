"""The files of a server's replicas: finding, creating and removing them. Does blocking I/O. Any thread may call it,
but only one at a time for each tablet.

- The superblock decides whether a replica exists. It is written last on creation and first on deletion, and
  `finish_removal` completes a deletion that a crash interrupted. The only exception is a deletion on a full disk; see
  `remove`.
- Term and vote outlive the data. Readable consensus metadata is removed only when the tablet itself is deleted.
- A replica that lacks one of its parts is corrupt, never new: it may have acknowledged operations that it no longer
  has.
"""
import contextlib
import errno
import logging
import os
import threading
from dataclasses import dataclass
from typing import Any, Final

from kudu_servers.tablet_manager.backoff import is_transient
from kudu_storage.common.disk_errors import disk_errors
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import BadFormat, CorruptionError, InvalidArgument, KuduStorageError, NotFound, ReplicaPresent
from kudu_storage.fs import Disk
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.fs.consensus_metadata import read_consensus_metadata, write_consensus_metadata
from kudu_storage.fs.files.layout import (
    CONSENSUS_META,
    RECOVERY_SUFFIX,
    TABLET_META,
    TEMPORARY_INFIX,
    WALS,
    is_tablet_id,
    segment_sequence,
)
from kudu_storage.fs.files.pb_container import read_single
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.set_aside import (
    TAIL_SUFFIX,
    copies_set_aside,
    remove_copy,
    remove_unfinished_copy,
    tablets_set_aside,
)
from kudu_storage.fs.superblock import COPYING, READY, write_superblock
from kudu_storage.tablet.replica.copy.copied_files import remove_log
from kudu_storage.tablet.replica.copy.journal import CopyJournal
from kudu_storage.tablet.replica.copy.log_end import LogEnd, end_of_closed_log, read_log_end
from kudu_storage.tablet.replica.copy.rules import DELETED, TOMBSTONED, consensus_metadata, emptied, state_of
from kudu_storage.tablet.replica.copy.salvage import salvage
from kudu_storage.wal.fill.acknowledged import last_acknowledged
from kudu_storage.wal.loss_record import read_losses, record_losses

_log = logging.getLogger(__name__)
# Opening a rowset takes about as long as replaying this many bytes of log.
_ROWSET_BYTES: Final = 64 << 10
MASTERS_TABLET: Final = "0" * 32


def check_tablet_id(tablet_id: str) -> None:
    """Raise InvalidArgument unless the id is well-formed, and so safe as a file name, and is not the sys catalog's."""
    if not is_tablet_id(tablet_id) or tablet_id == MASTERS_TABLET:
        raise InvalidArgument(f"{tablet_id[:80]!r} is not a valid tablet ID")


@dataclass(slots=True)
class Stored:
    """A replica's metadata on disk. A message is None if its file is missing or unreadable."""

    superblock: Any = None          # a TabletSuperBlockPB
    consensus: Any = None           # a ConsensusMetadataPB
    log_bytes: int | None = None    # None: there is no log
    error: OSError | KuduStorageError | None = None

    @property
    def data_state(self) -> str | None:
        return None if self.superblock is None else state_of(self.superblock)

    @property
    def is_replica(self) -> bool:
        return self.superblock is not None or self.error is not None

    def require_read(self) -> None:
        """Raise the error, unless it shows that a file is corrupt or missing: the next attempt may read it."""
        if self.error is not None and not isinstance(self.error, (CorruptionError, NotFound)):
            raise self.error

    @property
    def last(self) -> OpId | None:
        """The last OpId that the replica logged before its data was deleted, or None if that is unknown."""
        if self.data_state in (None, READY) or not self.superblock.HasField("tombstone_last_logged_opid"):
            return None
        return OpId(self.superblock.tombstone_last_logged_opid.term, self.superblock.tombstone_last_logged_opid.index)

    @property
    def work(self) -> int:
        """The expected cost of bootstrap, in bytes of log."""
        return (self.log_bytes or 0) + (0 if self.superblock is None else len(self.superblock.rowsets) * _ROWSET_BYTES)


class ReplicaFiles:
    """The replicas' files. Methods that write raise DiskError or a subclass. A `dirs_per_tablet` of 0 means all."""

    def __init__(self, roots: ServerRoots, blocks: BlockManager, *, dirs_per_tablet: int = 3,
                 disk: Disk | None = None) -> None:
        self._roots, self._blocks, self.dirs_per_tablet = roots, blocks, dirs_per_tablet
        self._disk = Disk() if disk is None else disk
        self._superblocks = str(roots.metadata_root / TABLET_META)
        self._consensus = str(roots.metadata_root / CONSENSUS_META)
        self._logs = str(roots.wal_root / WALS)
        self._setting_aside = threading.Lock()      # Two copies must not count on the same free space.

    def consensus_path(self, tablet_id: str) -> str:
        return f"{self._consensus}/{tablet_id}"

    def _superblock_path(self, tablet_id: str) -> str:
        return f"{self._superblocks}/{tablet_id}"

    def _log_directory(self, tablet_id: str) -> str:
        directory = f"{self._logs}/{tablet_id}"
        return directory + RECOVERY_SUFFIX if os.path.isdir(directory + RECOVERY_SUFFIX) else directory

    # -- finding -------------------------------------------------------------------------------------------------------
    def find_all(self) -> dict[str, Stored]:
        """Return all replicas by tablet id, and remove temporary files. Called at startup."""
        names = {name.removesuffix(RECOVERY_SUFFIX) for name in os.listdir(self._logs)}
        for directory in (self._superblocks, self._consensus):
            for name in os.listdir(directory):
                names.add(name)
                if TEMPORARY_INFIX in name:
                    self._disk.unlink(f"{directory}/{name}")
            self._disk.sync_dir(directory)  # a killed server may have left a rename that is not durable (W8)
        for root in map(str, self._roots.data_roots):
            with contextlib.suppress(OSError):      # The directory may have failed.
                for tablet_id in tablets_set_aside(root):
                    remove_unfinished_copy(root, tablet_id, self._disk)
        found = {name: self.read(name) for name in sorted(filter(is_tablet_id, names))}
        for tablet_id, stored in found.items():
            if not stored.is_replica and stored.consensus is not None and not stored.consensus.current_term:
                self._unlink(self.consensus_path(tablet_id))        # left by an interrupted creation
        return {tablet_id: stored for tablet_id, stored in found.items() if stored.is_replica}

    def read(self, tablet_id: str) -> Stored:
        """Read a replica's metadata. Errors are not raised, but returned in `error`."""
        stored = Stored()
        for read_part in (self._read_superblock, self._read_consensus, self._read_log):
            try:
                read_part(tablet_id, stored)
            except FileNotFoundError:
                continue
            except (KuduStorageError, OSError) as error:
                # A corrupt file must not hide that another one could not be read.
                stored.error = error if is_transient(error) else stored.error or error
        stored.error = stored.error or self._missing(tablet_id, stored)
        return stored

    def _read_superblock(self, tablet_id: str, stored: Stored) -> None:
        path = self._superblock_path(tablet_id)
        message = read_single(path, pb.TabletSuperBlockPB)
        if message.tablet_id != tablet_id.encode():
            raise BadFormat(f"the superblock belongs to another tablet, {message.tablet_id!r:.80}", path=path)
        if state_of(message) not in (READY, COPYING, TOMBSTONED, DELETED):
            raise BadFormat(f"the superblock has the unexpected data state {state_of(message)}", path=path)
        stored.superblock = message

    def _read_consensus(self, tablet_id: str, stored: Stored) -> None:
        stored.consensus = read_consensus_metadata(self.consensus_path(tablet_id)).message

    def _read_log(self, tablet_id: str, stored: Stored) -> None:
        path = self._log_directory(tablet_id)
        with disk_errors("cannot list the WAL", path), contextlib.suppress(FileNotFoundError), \
                os.scandir(path) as entries:
            stored.log_bytes = sum(entry.stat().st_size for entry in entries if segment_sequence(entry.name))

    def _missing(self, tablet_id: str, stored: Stored) -> NotFound | None:
        """Return the error for a missing file, or None. Such a replica counts as corrupt, never as new."""
        if stored.superblock is None and stored.log_bytes is not None:
            return NotFound("the replica has a WAL but no superblock", path=self._superblock_path(tablet_id))
        if stored.data_state == READY and stored.consensus is None:
            return NotFound("the replica's consensus metadata is missing", path=self.consensus_path(tablet_id))
        if stored.data_state == READY and stored.consensus.current_term and stored.log_bytes is None:
            return NotFound("the replica's WAL is missing", path=f"{self._logs}/{tablet_id}")
        return None

    # -- creating ------------------------------------------------------------------------------------------------------
    def create(self, tablet_id: str, superblock: pb.TabletSuperBlockPB, config: pb.RaftConfigPB) -> Stored:
        """Create a replica durably, without reading any other. Raises ReplicaPresent if the tablet has been here."""
        before = self.read(tablet_id)
        if before.error is not None and is_transient(before.error):     # It is not known whether there is a replica.
            raise before.error
        if before.is_replica or (before.consensus is not None and before.consensus.current_term):
            raise ReplicaPresent("this server has or had a replica of the tablet", path=self.consensus_path(tablet_id))
        stored = Stored(type(superblock)(), consensus_metadata(None, 0, config))
        stored.superblock.CopyFrom(superblock)
        stored.superblock.data_dir_group.uuids.extend(map(str.encode, self._blocks.create_group(self.dirs_per_tablet)))
        write_consensus_metadata(self.consensus_path(tablet_id), stored.consensus, disk=self._disk)
        write_superblock(self._superblock_path(tablet_id), stored.superblock, disk=self._disk)
        return stored

    def ensure_consensus(self, tablet_id: str, term: int, config: pb.RaftConfigPB) -> None:
        """Create consensus metadata for a replica that is being copied, unless it has some, so that it can vote."""
        path = self.consensus_path(tablet_id)
        if not exists(path):
            write_consensus_metadata(path, consensus_metadata(None, term, config), disk=self._disk)

    # -- replicas that have lost data, or have diverged ----------------------------------------------------------------
    def last_acknowledged(self, tablet_id: str, *, was_synced: bool) -> OpId | None:
        """Return the highest OpId that a corrupt log has had, or None if that is unknown. Raises OSError."""
        return last_acknowledged(self._log_directory(tablet_id), was_synced=was_synced)

    def lower_vote_floor(self, tablet_id: str, floor: OpId) -> None:
        record_losses(self._log_directory(tablet_id), self._disk, former_end=floor)

    def mark_diverged(self, tablet_id: str) -> None:
        """Record that the replica has committed operations which a leader lacks."""
        record_losses(self._log_directory(tablet_id), self._disk, has_diverged=True)

    def has_diverged(self, tablet_id: str) -> bool:
        return read_losses(self._log_directory(tablet_id)).has_diverged

    def log_end(self, tablet_id: str) -> LogEnd | None:
        """Return where a closed replica's log ends, or None if that is unknown."""
        try:
            return end_of_closed_log(self._log_directory(tablet_id))
        except (KuduStorageError, OSError) as error:
            if is_shortage(error):
                raise
            return None

    def set_aside(self, tablet_id: str, stored: Stored, end: LogEnd | None = None) -> str:
        """Keep a copy of a closed replica's files, and return its directory."""
        with self._setting_aside:
            return salvage(self._roots, self._blocks, tablet_id, stored.superblock, self._disk, end)

    def discard_copy(self, copy: str, end: LogEnd | None = None) -> None:
        """Delete a copy. With `end`, one that has taken its number meanwhile stays."""
        with self._setting_aside, contextlib.suppress(KuduStorageError, OSError):      # The doctor reports the rest.
            if end is None or read_log_end(copy) == end:
                remove_copy(copy, self._disk)

    def discard_copies(self, tablet_id: str) -> bool:
        """Delete all that this server has set aside of a tablet, and return whether there was anything."""
        copies = [copy for copy in self.copies_set_aside() if _name_of(copy) in (tablet_id, tablet_id + TAIL_SUFFIX)]
        for copy in copies:
            self.discard_copy(copy)
        return bool(copies)

    def ends_of_copies(self) -> dict[str, tuple[str, LogEnd]]:
        """Return the tablet id and the log's end of each copy that has recorded it, by its directory."""
        ends = {}
        for copy in self.copies_set_aside():
            with contextlib.suppress(KuduStorageError, OSError):
                if (end := read_log_end(copy)) is not None:
                    ends[copy] = _name_of(copy), end
        return ends

    def copies_set_aside(self) -> list[str]:
        """Return the directories of all such copies on the disks that can be read."""
        copies: list[str] = []
        for root in map(str, self._roots.data_roots):
            with contextlib.suppress(OSError):
                for tablet_id in tablets_set_aside(root):
                    copies += copies_set_aside(root, tablet_id)
        return copies

    # -- removing ------------------------------------------------------------------------------------------------------
    def finish_removal(self, tablet_id: str, stored: Stored) -> None:
        """Finish the removal of a replica that is not READY. An interrupted tablet copy leaves a tombstone."""
        if stored.data_state != TOMBSTONED or stored.superblock.orphaned_blocks or stored.log_bytes is not None \
                or stored.error is not None:
            self.remove(tablet_id, DELETED if stored.data_state == DELETED else TOMBSTONED, None)

    def remove(self, tablet_id: str, state: str, last: OpId | None, *, frees_space: bool = False) -> None:
        """Delete a closed replica's blocks and log, and the journal of an unfinished copy. May be repeated.

        Args:
            state: TOMBSTONED keeps the metadata that is needed to vote. DELETED keeps nothing.
            last: the last logged OpId, or None if it is unknown.
            frees_space: on a full disk, delete the log first to free space for the superblock. A crash in between
                leaves a replica that fails, so this is only for a replica whose deletion was ordered.
        """
        stored, path = self.read(tablet_id), self._superblock_path(tablet_id)
        stored.require_read()
        if last is not None:
            last = max(last, read_losses(self._log_directory(tablet_id)).former_end)
        superblock = None if stored.superblock is None else emptied(stored.superblock, state, last)
        if superblock is not None:
            if stored.consensus is None and (stored.data_state == READY or stored.error is not None):
                superblock.ClearField("tombstone_last_logged_opid")     # its vote is lost, so it must not vote again
            try:
                write_superblock(path, superblock, disk=self._disk)
            except OSError as error:
                if not frees_space or error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise
                remove_log(f"{self._logs}/{tablet_id}", self._disk)
                write_superblock(path, superblock, disk=self._disk)
        remove_log(f"{self._logs}/{tablet_id}", self._disk)
        CopyJournal(path, self._disk).remove()
        if superblock is not None and self._delete_blocks(tablet_id, superblock) and state == TOMBSTONED:
            del superblock.orphaned_blocks[:]
            write_superblock(path, superblock, disk=self._disk)
        if state == DELETED or stored.consensus is None:
            self._unlink(self.consensus_path(tablet_id))
        if state == DELETED or superblock is None:
            self._unlink(path)

    def _delete_blocks(self, tablet_id: str, superblock: pb.TabletSuperBlockPB) -> bool:
        """Delete the orphaned blocks, and return whether there were any and all are gone. A failed directory must not
        prevent the replica from being replaced. What stays there of a deleted tablet is left to `fs check --repair`."""
        try:
            self._blocks.delete_blocks(block.id for block in superblock.orphaned_blocks)
        except KuduStorageError as error:
            if is_shortage(error):
                raise       # the superblock keeps naming the blocks, for the next attempt
            _log.warning("tablet %s: failed to delete some orphaned blocks: %s", tablet_id, error)
            return False
        return bool(superblock.orphaned_blocks)

    def _unlink(self, path: str) -> None:
        if exists(path):
            self._disk.unlink(path)
            self._disk.sync_dir(os.path.dirname(path))


def _name_of(copy: str) -> str:
    return os.path.basename(os.path.dirname(copy))
