"""The source of a tablet copy: anchors a tablet's files as of one moment until the copy ends. Does blocking I/O.

- The superblock and log are a state that a crash at that moment could have left: no COMMIT refers to a store that only
  a later superblock knows, and all COMMITs that the superblock's stores need are present.
- A file stays readable until it is released, even if the tablet replaces the block or log GC removes the segment.
  Closing the tablet releases all files, because the next opener knows nothing of readers and frees the space of old
  blocks.
- A log anchor shows what is held. It advances as segments are read to their end. Only the newest of those stay, because
  their readers may not have received the last chunk.

Thread-safe: many threads may read while one releases. May not touch: sockets.
"""
import _thread
import os
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, Protocol

from kudu_storage._native.base import finalizer
from kudu_storage.common.opid import OpId
from kudu_storage.common.process.weak_members import WeakMembers
from kudu_storage.common.protos import pb
from kudu_storage.common.tablet_files import SUPERBLOCK, FileId, FileKind, block, segment
from kudu_storage.errors import (
    Collected,
    DiskError,
    InvalidArgument,
    NoSuchBlock,
    NotFound,
    TabletClosed,
    Truncated,
    WaitTimeout,
)
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.files.encryption import content_offset, read_at, read_cipher
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.fs.files.pb_container import container_bytes, serialize
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import TYPE, read_superblock
from kudu_storage.tablet.stores.metadata import TabletMetadata
from kudu_storage.wal.anchors import Anchor
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log_inspection import verify_written
from kudu_storage.wal.reader import Segment
from kudu_storage.wal.retention import SegmentFacts
from kudu_storage.wal.survey import survey_log
lazy from kudu_storage.wal.loss_record import read_losses

# As many as Kudu's clients read at a time.
_READ_KEPT: Final = 4
# A flush or compaction came between so often: each takes far longer than one attempt.
_ATTEMPTS: Final = 100


class _Readable(Protocol):
    """An open file whose bytes do not change. It closes itself when the last reference goes."""

    length: int

    def read(self, offset: int = 0, size: int | None = None) -> bytes: ...


class _SegmentFile:
    """The plaintext of a log segment up to `end_offset`. As in Kudu, a copy leaves out the encryption header."""

    def __init__(self, path: str, end_offset: int) -> None:
        self.path, self._fd = path, -1
        try:
            self._fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            self._cipher = read_cipher(self._fd, path)
        except FileNotFoundError:
            raise Collected("the log segment no longer exists", path=path) from None
        except OSError as error:
            raise DiskError(f"cannot open the log segment for a tablet copy: {error.strerror}", path=path) from error
        self.length = end_offset - content_offset(self._cipher)

    def read(self, offset: int = 0, size: int | None = None) -> bytes:
        size = self.length - offset if size is None else size
        try:
            data = read_at(self._fd, self._cipher, size, content_offset(self._cipher) + offset)
        except OSError as error:
            raise DiskError(f"cannot read the log segment for a tablet copy: {error.strerror}",
                            path=self.path, offset=offset) from error
        if len(data) < size:
            raise Truncated(f"the log segment is truncated: expected {size} bytes, read {len(data)}",
                            path=self.path, offset=offset)
        return data

    @finalizer
    def __del__(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)


class _VerifiedSegment(_SegmentFile):
    """A segment whose first read raises CorruptionError if a copy of it would not open, or would lack entries."""

    def __init__(self, path: str, end_offset: int) -> None:
        super().__init__(path, end_offset)
        self._end_offset, self._is_verified = end_offset, False

    def read(self, offset: int = 0, size: int | None = None) -> bytes:
        data = super().read(offset, size)
        if not self._is_verified:
            with suppress(NotFound):        # Log GC may have removed the segment, which stays readable.
                verify_written(self.path, self._end_offset)
            self._is_verified = True
        return data


class _Bytes:
    """A file that exists in memory only."""

    def __init__(self, data: bytes) -> None:
        self.length, self._data = len(data), data

    def read(self, offset: int = 0, size: int | None = None) -> bytes:
        return self._data[offset:None if size is None else offset + size]


class HeldFiles:
    """The files of one tablet at one moment. `superblock` and `consensus` are messages that must not be modified."""

    def __init__(self, superblock: pb.TabletSuperBlockPB, consensus: pb.ConsensusMetadataPB,
                 segments: Sequence[SegmentFacts], files: Mapping[FileId, _Readable],
                 anchor: Anchor | None = None) -> None:
        self.superblock = superblock        # a TabletSuperBlockPB
        self.consensus = consensus          # a ConsensusMetadataPB, no older than the log
        self.sequences = tuple(facts.sequence for facts in segments)
        self._segments = segments
        self._lock = _thread.RLock()
        # Under the lock; a reader takes a reference and reads without it.
        self._files = dict(files)
        self._read: set[int] = set()        # segments that were read to their end
        self._anchor = anchor

    def add(self, file: FileId, data: bytes) -> None:
        """Add a file whose contents the tablet has in memory."""
        with self._lock:
            self._files[file] = _Bytes(data)

    def open(self, file: FileId) -> _Readable:
        """Return a file that stays readable while it is referenced. Raises NotFound if it is not, or no longer, held.
        """
        with self._lock:
            found = self._files.get(file)
            if found is None and file == SUPERBLOCK and self._files:
                found = self._files[file] = _Bytes(container_bytes(TYPE, [serialize(self.superblock)]))
        if found is None:
            raise NotFound(f"{file} is not part of this tablet copy")
        return found

    def note_read(self, file: FileId) -> None:
        """Record that a file was read to its end. A segment is released once some later ones were read too."""
        if file.kind is not FileKind.SEGMENT:
            return
        with self._lock:
            self._read.add(file.number)
            position = held_from(self.sequences, self._read)
            for sequence in self.sequences[:position]:
                self._files.pop(segment(sequence), None)
            if self._anchor is not None and self._anchor.held:
                self._anchor.move_to(max(self._anchor.index, anchor_index(self._segments, position)))

    def release(self) -> None:
        """Release all files. A read in progress still gets its bytes."""
        with self._lock:
            self._files.clear()
            if self._anchor is not None:
                self._anchor.release()


def held_from(sequences: Sequence[int], read: set[int]) -> int:
    """Return the position of the first segment that must be retained. Pure."""
    first_unread = next((at for at, sequence in enumerate(sequences) if sequence not in read), len(sequences))
    return max(first_unread - _READ_KEPT, 0)


def anchor_index(segments: Sequence[SegmentFacts], position: int) -> int:
    """Return the highest index at which an anchor retains the segment at `position` and all later ones. Pure.

    A segment that has only COMMITs is retained through the one before it.
    """
    if position < len(segments) and segments[position].first_index is not None:
        return min(facts.first_index for facts in segments[position:] if facts.first_index is not None)
    return next((facts.last_index for facts in reversed(segments[:position]) if facts.last_index is not None), 0)


# -- of an open tablet -------------------------------------------------------------------------------------------------
class FileHolder:
    """Pins the files of a tablet that is open for writing in this process. `verifies` applies to its segments."""

    def __init__(self, metadata: TabletMetadata, log: BaseLog, cmeta_path: Path, blocks: BlockManager, *,
                 verifies: bool = False) -> None:
        self._open_segment = _VerifiedSegment if verifies else _SegmentFile
        self._metadata, self._log, self._cmeta_path, self._blocks = metadata, log, cmeta_path, blocks
        self._lock = _thread.RLock()
        self._held: WeakMembers[HeldFiles] | None = WeakMembers()       # under the lock; None: closed

    @property
    def files(self) -> tuple[TabletMetadata, BlockManager, Path]:
        """The tablet's superblock, its blocks and the path of its consensus metadata, without a pin."""
        return self._metadata, self._blocks, self._cmeta_path

    def hold(self, owner: str) -> HeldFiles:
        """Pin the current files. `owner` names the holder in the log's anchors.

        Raises TabletClosed, LogClosed, LogPoisoned, NoSpace, CorruptionError, DiskError, or WaitTimeout if the tablet's
        files kept changing.
        """
        for _ in range(_ATTEMPTS):
            try:
                held = self._try_to_hold(owner)
            except (Collected, NoSuchBlock):
                if self._metadata.failed is not None:
                    raise
                continue            # it went while we were looking
            if held is not None:
                self._note(held)
                return held
        raise WaitTimeout(f"the tablet's files changed {_ATTEMPTS} times while they were being listed for a tablet "
                          "copy")

    def close(self) -> None:
        """Release all held files. Call it before the tablet's blocks and log are closed."""
        with self._lock:
            held, self._held = self._held, None
        for files in held or ():
            files.release()

    def _note(self, held: HeldFiles) -> None:
        with self._lock:
            if self._held is not None:
                self._held.add(held)
                return
        held.release()
        raise TabletClosed("the tablet is closed", path=self._log.path)

    def _try_to_hold(self, owner: str) -> HeldFiles | None:
        """Try to hold the files.

        Returns None if the superblock changed meanwhile, and so may not match the log.
        """
        self._log.flush()       # the COMMITs of what was applied are in the log
        superblock = self._metadata.message
        anchor = self._log.anchors.register(self._log.first_index, owner, kind="copy")
        try:
            segments = [facts for facts in self._log.segments() if facts.bytes]
            files: dict[FileId, _Readable] = {
                segment(facts.sequence): self._open_segment(os.path.join(self._log.path, segment_name(facts.sequence)),
                                                            facts.bytes) for facts in segments}
            for reference in live_references(superblock):
                files[block(reference.block_id)] = self._blocks.open_block(reference.block_id)
            consensus = read_consensus_metadata(self._cmeta_path).message
            if self._metadata.message is superblock:
                return HeldFiles(superblock, consensus, segments, files, anchor)
        except BaseException:
            anchor.release()
            raise
        anchor.release()
        return None


# -- of a stopped server -----------------------------------------------------------------------------------------------
class StoppedReplica:
    """The files of a replica whose server is stopped, and cannot start while they are held.

    `blocks` are the server's, if the caller has them open.
    """

    def __init__(self, roots: ServerRoots, tablet_id: str, blocks: BlockManager | None = None) -> None:
        self._roots, self.tablet_id, self._blocks = roots, tablet_id, blocks

    def vote_floor(self) -> OpId:
        """Return the former end of a log that was shortened (R17), or MINIMUM_OPID."""
        return read_losses(str(self._roots.tablet(self.tablet_id).wal_dir)).former_end

    def hold_files(self, owner: str) -> HeldFiles:
        """See FileHolder.hold(). Raises NotFound, CorruptionError, DiskError."""
        if not owner:
            raise InvalidArgument("the owner of the held files must not be empty")
        found = self._roots.tablet(self.tablet_id)
        if found.superblock_path is None or found.cmeta_path is None or found.log_dir is None:
            missing = ("superblock" if found.superblock_path is None
                       else "consensus metadata" if found.cmeta_path is None else "WAL directory")
            raise NotFound(f"tablet {self.tablet_id} is missing its {missing}", path=str(found.wal_dir))
        superblock = read_superblock(found.superblock_path).message
        segments: list[SegmentFacts] = []
        files: dict[FileId, _Readable] = {}
        with survey_log(found.log_dir) as survey:
            for member in survey.require_intact():
                segments.append(facts := _facts_of(member))
                files[segment(facts.sequence)] = _SegmentFile(member.path, facts.bytes)
        with ExitStack() as stack:      # an open block stays readable after its manager is closed
            blocks = self._blocks
            if blocks is None:
                blocks = open_block_manager(self._roots.data_roots, read_only=True)
                stack.callback(blocks.close)
            for reference in live_references(superblock):
                files[block(reference.block_id)] = blocks.open_block(reference.block_id)
        return HeldFiles(superblock, read_consensus_metadata(found.cmeta_path).message, segments, files)


def _facts_of(opened: Segment) -> SegmentFacts:
    """Describe a segment. The size of an unclosed one excludes the preallocated zeros after its entries."""
    if opened.closed:
        return SegmentFacts(opened.sequence, None, None, opened.file_size)
    return SegmentFacts(opened.sequence, None, None, opened.end_of_entries(), is_open=True)
