"""The destination of a tablet copy: writes a tablet into a server's directories, file by file. Does blocking I/O.

    begin ── superblock COPYING ──> create, append, end ... ──> finish: blocks, log, consensus metadata, READY
       └── again in a later session: complete files stay   └──> give_up: files deleted, superblock TOMBSTONED

- A crash leaves the replica COPYING or READY. Neither we nor Kudu's servers use any data of a COPYING replica.
- READY becomes durable only after all that it needs: blocks, segments, their directory, and consensus metadata.
- A file counts as complete only once its bytes are durable. A block then has its record, and a segment its name.
- A later attempt keeps complete files only if they are from the same source, and compares them with it again.
- The source is not trusted: file names are built from numbers, sizes are checked against limits, and metadata is
  validated first.

Not thread-safe. The data directories are locked meanwhile, but this process may have other tablets open in them.
"""
import contextlib
import os
from collections.abc import Iterable, Sequence
from typing import Any, Final, Protocol

from kudu_storage._native.base import Disk
from kudu_storage.common.limits import CONTAINER_BYTES_MAX, MIB
from kudu_storage.common.protos import pb
from kudu_storage.common.tablet_files import FileId, FileKind
from kudu_storage.errors import (
    DirectoryFailed,
    DiskError,
    InternalError,
    InvalidArgument,
    KuduStorageError,
    LimitExceeded,
    ReplicaPresent,
)
from kudu_storage.fs.block_references import named_block_ids
from kudu_storage.fs.blocks import WritableBlock
from kudu_storage.fs.consensus_metadata import read_consensus_metadata, write_consensus_metadata
from kudu_storage.fs.file_system import server_instance
from kudu_storage.fs.files.encryption import FileCipher, content_offset, new_file, read_at, read_cipher
from kudu_storage.fs.files.layout import CONSENSUS_META, RECOVERY_SUFFIX, TABLET_META, WALS, is_tablet_id, segment_name
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.files.server_keys import DirectoryKey
from kudu_storage.fs.files.write_throttle import PacedFile
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import COPYING, read_superblock, write_superblock
from kudu_storage.fs.tenancy import Tenant, open_tenant
from kudu_storage.tablet.replica.copy.journal import CopyJournal, KeptBlock
from kudu_storage.tablet.replica.copy.rules import (
    check_replaceable,
    check_sequences,
    check_source,
    consensus_metadata,
    copying_superblock,
    final_superblock,
    no_longer_needed,
    state_of,
    tombstone,
)
from kudu_storage.wal.reader import list_segments

# Whole blocks become durable together, and are noted together, after so many bytes or blocks.
_COMMIT_BYTES: Final = 64 * MIB
_COMMIT_BLOCKS: Final = 1000


class Incoming(Protocol):
    """A file that is downloaded in chunks. Code that drops it without calling `end` must abort it."""

    @property
    def is_done(self) -> bool:
        """Whether the file is complete or aborted."""

    def append(self, data: bytes | memoryview) -> None:
        """Append a chunk. Raises NoSpace, DirectoryFailed or DiskError, and then the file is discarded."""

    def end(self) -> None:
        """Complete the file. Raises as append."""

    def abort(self) -> None:
        """Discard the file, unless it is complete. Never raises."""


class CopiedFiles:
    """The copy of one tablet, in the directories of a stopped server or of this process's server."""

    def __init__(self, roots: ServerRoots, tablet_id: str, tenant: Tenant, server_uuid: str, disk: Disk) -> None:
        """Use open()."""
        self.tablet_id, self.server_uuid = tablet_id, server_uuid
        self._tenant, self._blocks, self._disk = tenant, tenant.blocks, disk
        self._superblock_path = str(roots.metadata_root / TABLET_META / tablet_id)
        self._cmeta_path = str(roots.metadata_root / CONSENSUS_META / tablet_id)
        self._wal = str(roots.wal_root / WALS / tablet_id)
        self._key = tenant.directories[0].key
        self._journal = CopyJournal(self._superblock_path, disk)
        self._copying: Any = None               # the current superblock, once there is one of ours
        self._group: tuple[str, ...] = ()
        self._ended: list[tuple[int, WritableBlock]] = []      # whole, not durable; by the source's ids
        self._ended_bytes = 0
        self._open: list[Incoming] = []         # perhaps neither ended nor aborted: their caller may have gone

    @classmethod
    def open(cls, roots: ServerRoots, tablet_id: str, *, disk: Disk | None = None) -> CopiedFiles:
        """Lock the directories and return the destination.

        Raises InvalidArgument, NotFound (no file system), DirectoryLocked (a server runs there, or the tablet is open),
        CorruptionError, DiskError.
        """
        if not is_tablet_id(tablet_id):
            raise InvalidArgument(f"{tablet_id!r} is not a valid tablet id",
                                  advice="use 32 lowercase hexadecimal digits")
        uuid = server_instance(roots).uuid
        return cls(roots, tablet_id, open_tenant(roots, tablet_id, disk=disk), uuid, Disk() if disk is None else disk)

    def close(self) -> None:
        """Unlock the directories. Complete files stay for another attempt."""
        try:
            if self._copying is not None:
                with contextlib.suppress(KuduStorageError):
                    self._commit_blocks()
            self._drop_ended()
            self._drop_open()
        finally:
            self._tenant.close()

    def check_replaceable(self, term: int) -> None:
        """Raise ReplicaPresent unless a copy as of `term` may replace the local replica."""
        self._replaceable(term)

    def _replaceable(self, term: int) -> pb.TabletSuperBlockPB | None:
        """The superblock of what is here, if it may be replaced."""
        local = self._local_superblock()
        check_replaceable(local, term)
        if local is None and is_dir(self._wal) and list_segments(self._wal):
            raise ReplicaPresent("the destination has a WAL for the tablet, but no tablet metadata", path=self._wal,
                                 advice="name the destination server's --fs_metadata_dir if it has one; otherwise "
                                 "remove the WAL first")
        return local

    # -- a session of the source ---------------------------------------------------------------------------------------
    def begin(self, source: str, superblock: pb.TabletSuperBlockPB, sequences: Sequence[int], term: int) -> None:
        """Start a session with the source's list of files. Those that `length_of` knows may already be present.

        Args:
            source: The source server's uuid. If it is "", the source did not send one, and no earlier file is kept.
            superblock: The TabletSuperBlockPB that the source sent.
            sequences: The sequence numbers of its log segments.
            term: The source's term.

        Raises:
            BadFormat, Unsupported: The source's files cannot be copied.
            ReplicaPresent, DiskError.
        """
        check_source(superblock, self.tablet_id)
        check_sequences(sequences)
        self._drop_open()
        self._commit_blocks()           # of the session before
        with self._tenant.changing:
            self._take_place(source, superblock, sequences, term)
        for file in list_segments(self._wal):
            if file.sequence not in self._sequences:
                self._disk.unlink(file.path)

    def _take_place(self, source: str, superblock: pb.TabletSuperBlockPB, sequences: Sequence[int], term: int) -> None:
        """Mark the replica as COPYING, so that no server uses its data."""
        local = self._replaceable(term)
        if not (source and local is not None and state_of(local) == COPYING and self._journal.load()
                and self._journal.source == source):
            self._begin_anew(source, superblock, local)
        else:
            self._group = self._blocks.renewed_group([uuid.decode("latin-1") for uuid in local.data_dir_group.uuids])
            there = self._blocks.live_blocks()
            self._journal.blocks = {source_id: kept for source_id, kept in self._journal.blocks.items()
                                    if there.get(kept.id) == kept.length}
            known = {kept.id for kept in self._journal.blocks.values()}
            self._discard(block.id for block in local.orphaned_blocks if block.id not in known)
        self._source_superblock, self._sequences = superblock, tuple(sequences)
        self._note_copying()

    def _begin_anew(self, source: str, superblock: pb.TabletSuperBlockPB, local: pb.TabletSuperBlockPB | None) -> None:
        """Discard any earlier copy or replica, and start afresh.

        The superblock says COPYING before any deletion.
        """
        self._group = self._blocks.create_group()
        leftover = () if local is None else tuple(named_block_ids(local))
        copying = copying_superblock(superblock, local, self._group, leftover)
        if local is None and exists(self._cmeta_path):      # a replica was here, and what it logged is lost
            copying.ClearField("tombstone_last_logged_opid")
        write_superblock(self._superblock_path, copying, disk=self._disk)
        self._discard(leftover)
        remove_log(self._wal, self._disk)
        self._disk.make_dir(self._wal)
        self._disk.sync_dir(os.path.dirname(self._wal))
        self._journal.begin(source or "?" * 32)

    def _discard(self, block_ids: Iterable[int]) -> None:
        """Delete blocks. Those in a failed directory are left to `fs check --repair`, since the copy can do without it.
        """
        with contextlib.suppress(DirectoryFailed):
            self._blocks.delete_blocks(block_ids)

    def _note_copying(self, new: Iterable[int] = ()) -> None:
        """The superblock names what is here, so that any server that finds a copy given up can delete it."""
        self._copying = copying_superblock(self._source_superblock, self._local_superblock(), self._group,
                                           [*(kept.id for kept in self._journal.blocks.values()), *new])
        write_superblock(self._superblock_path, self._copying, disk=self._disk)

    def _local_superblock(self) -> pb.TabletSuperBlockPB | None:
        return read_superblock(self._superblock_path).message if exists(self._superblock_path) else None

    # -- files ---------------------------------------------------------------------------------------------------------
    def length_of(self, file: FileId) -> int | None:
        """Return the length of a file that an earlier session completed, or None if there is none."""
        if file.kind is FileKind.BLOCK:
            kept = self._journal.blocks.get(file.number)
            return None if kept is None else kept.length
        try:
            return os.stat(self._segment_path(file.number)).st_size - content_offset(self._key)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise DiskError(f"cannot stat the copied log segment: {error.strerror}",
                            path=self._segment_path(file.number)) from error

    def read_end(self, file: FileId, size: int) -> bytes:
        """Return the last `size` bytes of a complete file. Raises DiskError, CorruptionError."""
        if file.kind is FileKind.BLOCK:
            kept = self._journal.blocks[file.number]
            with self._blocks.open_block(kept.id) as opened:
                return opened.read(kept.length - size, size)
        path = self._segment_path(file.number)
        try:
            with open(path, "rb") as stream:
                fd = stream.fileno()
                return read_at(fd, read_cipher(fd, path), size, stream.seek(-size, os.SEEK_END))
        except OSError as error:
            raise DiskError(f"cannot read the copied file: {error.strerror}", path=path) from error

    def create(self, file: FileId, length: int) -> Incoming:
        """Start a file of `length` bytes, replacing any existing one. Raises LimitExceeded, DiskError."""
        if not 0 < length <= CONTAINER_BYTES_MAX:
            raise LimitExceeded(f"the tablet copy source reports an invalid length for {file}: {length} bytes")
        if file.kind is FileKind.BLOCK:
            replaced = self._journal.blocks.pop(file.number, None)
            if replaced is not None:
                self._discard([replaced.id])
            incoming: Incoming = _IncomingBlock(self, file.number, self._blocks.create_block(self._group or None))
        else:
            incoming = _IncomingSegment(self._segment_path(file.number), self._key, self._disk)
        self._open = [other for other in self._open if not other.is_done]
        self._open.append(incoming)
        return incoming

    def _drop_open(self) -> None:
        opened, self._open = self._open, []
        for incoming in reversed(opened):
            incoming.abort()

    def _segment_path(self, sequence: int) -> str:
        return os.path.join(self._wal, segment_name(sequence))

    def block_ended(self, source_id: int, block: WritableBlock) -> None:
        """Record a completed block. Called by _IncomingBlock."""
        self._ended.append((source_id, block))
        self._ended_bytes += block.bytes_appended
        if self._ended_bytes >= _COMMIT_BYTES or len(self._ended) >= _COMMIT_BLOCKS:
            self._commit_blocks()

    def _commit_blocks(self) -> None:
        """Make the blocks durable, then list them in the superblock, and then record them in the journal."""
        ended, self._ended, self._ended_bytes = self._ended, [], 0
        if not ended:
            return
        self._blocks.commit([block for _, block in ended])
        found = [(source_id, KeptBlock(block.id, block.bytes_appended)) for source_id, block in ended]
        try:
            self._note_copying(kept.id for _, kept in found)
            self._journal.add(found)
        except BaseException:
            with contextlib.suppress(KuduStorageError):     # no superblock would name them
                self._blocks.delete_blocks(kept.id for _, kept in found)
            raise

    def _drop_ended(self) -> None:
        ended, self._ended, self._ended_bytes = self._ended, [], 0
        for _, block in reversed(ended):
            block.abort()

    # -- ending --------------------------------------------------------------------------------------------------------
    def finish(self, term: int, config: pb.RaftConfigPB) -> None:
        """Turn the downloaded files into a READY replica.

        Args:
            term, config: The source's term and RaftConfigPB, no older than the log.

        Raises DiskError, after which this call or another attempt can still finish the copy.
        """
        self._commit_blocks()
        kept = self._journal.blocks
        missing = [sequence for sequence in self._sequences if not exists(self._segment_path(sequence))]
        if missing:
            raise InternalError(f"the tablet copy is incomplete: log segments {missing} were not copied",
                                path=self._wal)
        self._disk.sync_dir(self._wal)
        local = read_consensus_metadata(self._cmeta_path).message if exists(self._cmeta_path) else None
        write_consensus_metadata(self._cmeta_path, consensus_metadata(local, term, config), disk=self._disk)
        dropped = [kept[source_id].id for source_id in no_longer_needed(kept, self._source_superblock)]
        write_superblock(self._superblock_path, final_superblock(
            self._source_superblock, {source_id: block.id for source_id, block in kept.items()}, self._group, dropped),
            disk=self._disk)
        self._copying = None
        with contextlib.suppress(KuduStorageError):     # they are named as orphaned; the journal is not looked at
            self._blocks.delete_blocks(dropped)
            self._journal.remove()

    def give_up(self) -> None:
        """Abort the copy: delete the downloaded files and leave a tombstone, as Kudu does. Raises DiskError."""
        self._drop_ended()
        if self._copying is None:
            return
        self._discard(kept.id for kept in self._journal.blocks.values())
        remove_log(self._wal, self._disk)
        write_superblock(self._superblock_path, tombstone(self._copying), disk=self._disk)
        self._copying = None
        self._journal.remove()


def remove_log(wal_dir: str, disk: Disk) -> None:
    """Durably remove a log and its recovery directory, which would be taken for the log if it reappeared. Raises
    DiskError.
    """
    for directory in (wal_dir, wal_dir + RECOVERY_SUFFIX):
        if not is_dir(directory):
            continue
        for name in os.listdir(directory):
            disk.unlink(os.path.join(directory, name))
        try:
            os.rmdir(directory)
        except OSError as error:
            raise DiskError(f"cannot remove the old log: {error.strerror}", path=directory) from error
    disk.sync_dir(os.path.dirname(wal_dir))


class _IncomingBlock:
    """Implements Incoming."""

    def __init__(self, owner: CopiedFiles, source_id: int, block: WritableBlock) -> None:
        self._owner, self._source_id, self._block = owner, source_id, block
        self.is_done = False

    def append(self, data: bytes | memoryview) -> None:
        self._block.append(data)

    def end(self) -> None:
        self._block.finish()
        self.is_done = True
        self._owner.block_ended(self._source_id, self._block)

    def abort(self) -> None:
        if not self.is_done:
            self.is_done = True
            self._block.abort()


class _IncomingSegment:
    """Implements Incoming. The file gets its final name once it is durable."""

    def __init__(self, path: str, key: DirectoryKey | None, disk: Disk) -> None:
        self._path, self._disk = path, disk
        header, self._cipher = new_file(key)
        self._temporary = os.path.join(os.path.dirname(path), ".kudutmp." + os.path.basename(path))
        if os.path.exists(self._temporary):
            disk.unlink(self._temporary)        # of an attempt that was killed
        self._fd = disk.open(self._temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
        self._paced = PacedFile(disk, path)
        self._length = 0
        self._write(header, None)

    @property
    def is_done(self) -> bool:
        return self._fd < 0

    def append(self, data: bytes | memoryview) -> None:
        self._write(data, self._cipher)

    def _write(self, data: bytes | memoryview, cipher: FileCipher | None) -> None:
        try:
            self._paced.write(self._fd, memoryview(data), self._length, cipher)
        except BaseException:
            self.abort()
            raise
        self._length += len(data)

    def end(self) -> None:
        try:
            self._disk.sync(self._fd, self._path)
            self._disk.rename(self._temporary, self._path)
        except BaseException:
            self.abort()
            raise
        self._close()

    def abort(self) -> None:
        if not self.is_done:
            self._close()
            with contextlib.suppress(KuduStorageError):
                self._disk.unlink(self._temporary)

    def _close(self) -> None:
        fd, self._fd = self._fd, -1
        self._disk.close(fd)
