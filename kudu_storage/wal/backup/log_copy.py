"""Writes a pinned log into a backup, and verifies it there.

Segments keep their names and their plaintext. An encrypted one gets a new file key.
"""
import contextlib
import errno
import os
from typing import NamedTuple

from kudu_storage.common.disk_errors import disk_error
from kudu_storage.errors import Contradiction, InvalidArgument, KuduStorageError, MissingKey, NotFound, Truncated
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.encryption import content_offset, new_file, read_cipher
from kudu_storage.fs.files.permissions import Permissions, restrict
from kudu_storage.wal.backup.destination import ELSEWHERE, Destination
from kudu_storage.wal.backup.manifest import LogEnd, fingerprint
from kudu_storage.wal.backup.pinned_log import PinnedLog, PinnedSegment, SourceChanged
from kudu_storage.wal.backup.transfer import Reader, Transfer
from kudu_storage.wal.consumer_positions import consumer_path
from kudu_storage.wal.find_operation import find_operation
from kudu_storage.wal.lineage import read_truncations
from kudu_storage.wal.log_files import format_details
from kudu_storage.wal.log_inspection import surveyed
from kudu_storage.wal.manifest import MANIFEST_NAME, encode_manifest, read_log_manifest, record_failed_sync
from kudu_storage.wal.number_file import NumberFile
from kudu_storage.wal.reader import Segment, SegmentFile, list_segments, open_segment
from kudu_storage.wal.report import error_class
from kudu_storage.wal.segment_check import SegmentCheck
from kudu_storage.wal.short_runs import ANCHORED_NAME
from kudu_storage.wal.standing import branch_of


class _Staged(NamedTuple):
    """A segment in the new backup. `source` identifies the version of the source's file, and the end within it."""

    source: tuple[int, ...]
    reused_bytes: int


class LogCopy:
    """One log of a backup. `name` is its directory there, which exists. `can_reuse` refers to the previous backup."""

    def __init__(self, destination: Destination, name: str, transfer: Transfer, *, can_reuse: bool) -> None:
        self._destination, self._name, self._transfer = destination, name, transfer
        self.directory = os.path.normpath(os.path.join(destination.staged.new, name))
        self._previous = os.path.join(destination.path, name) if can_reuse else None
        self._staged: dict[str, _Staged] = {}       # by file name
        self.entry_bytes = 0        # of the verified entries, uncompressed

    @property
    def reused_bytes(self) -> int:
        return sum(staged.reused_bytes for staged in self._staged.values())

    # -- copying -------------------------------------------------------------------------------------------------------
    def copy_segments(self, log: PinnedLog) -> None:
        """Make the directory hold this log's segments. After SourceChanged, call it again with a newer log."""
        names = [os.path.basename(pinned.segment.path) for pinned in log.segments]
        synced_sequence = manifest.synced.sequence if (manifest := read_log_manifest(log.directory)) else 0
        for name in sorted(self._staged.keys() - set(names)):
            self._remove(name)
        for name, pinned in zip(names, log.segments, strict=True):
            with contextlib.ExitStack() as stack:
                try:
                    segment = stack.enter_context(pinned.segment.readable())
                except NotFound as error:
                    raise SourceChanged from error
                if segment.sequence >= synced_sequence:
                    self._sync_source(log, segment.fd, segment.path)
                self._stage(name, PinnedSegment(segment, pinned.end_offset))
            pinned.segment.close()      # This frees the space of a segment that log GC has removed.
        directory_fd = os.open(log.directory, os.O_RDONLY)
        try:
            self._sync_source(log, directory_fd, log.directory)
        finally:
            os.close(directory_fd)

    def _sync_source(self, log: PinnedLog, fd: int, path: str) -> None:
        """A power loss must not leave a backup ahead of its log, whose later segments would then not continue it."""
        try:
            os.fdatasync(fd)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.EROFS):      # A read-only file system has nothing to sync.
                record_failed_sync(log.directory, self._destination.staged.disk)    # See log_sync.syncing_segments().
                raise disk_error("cannot sync the log that is backed up", error, path) from error

    def _stage(self, name: str, pinned: PinnedSegment) -> None:
        if pinned.segment.cipher is not None and self._destination.key is None:
            raise MissingKey("the segment is encrypted, but its directory has no instance file with its key",
                             path=pinned.segment.path, advice="restore the instance file")
        found, model = os.fstat(pinned.segment.fd), Permissions.of(pinned.segment.fd)
        source = (found.st_ino, found.st_size, found.st_mtime_ns, pinned.end_offset)
        if name in self._staged:
            if self._staged[name].source == source:
                self._transfer.advance(pinned.length)
                return
            self._remove(name)
        path = os.path.join(self.directory, name)
        read = _reader_of(pinned.segment)
        if self._previous is not None and self._has_bytes(old := os.path.join(self._previous, name), pinned, read) \
                and self._destination.staged.link(old, path, model):
            self._staged[name] = _Staged(source, pinned.length)
            return
        self._staged[name] = _Staged((), 0)     # incomplete
        header, cipher = new_file(self._destination.key)
        with self._destination.staged.new_file(path, model) as fd:
            self._destination.staged.disk.write(fd, header, 0, path)
            self._transfer.copy(read, pinned.length, fd, cipher, len(header), path)
        self._staged[name] = _Staged(source, 0)

    def _has_bytes(self, path: str, pinned: PinnedSegment, read: Reader) -> bool:
        """Compare the bytes, because a truncation reuses sequence numbers, and a backup's files can decay."""
        offset = content_offset(self._destination.key)
        with contextlib.ExitStack() as stack:
            try:
                if os.stat(path).st_size != offset + pinned.length:
                    return False
                fd = stack.enter_context(open(path, "rb")).fileno()
                cipher = read_cipher(fd, path)
            except (OSError, KuduStorageError):
                return False
            return content_offset(cipher) == offset and self._transfer.is_equal(read, pinned.length, fd, cipher, offset)

    def _remove(self, name: str) -> None:
        self._destination.staged.disk.unlink(os.path.join(self.directory, name))
        del self._staged[name]

    def write_positions(self, log: PinnedLog, model: Permissions) -> None:
        """Store the positions of the log's consumers, and the index that its program had anchored."""
        if log.anchored_index:
            self.write_number(os.path.join(self.directory, ANCHORED_NAME), log.anchored_index, model)
        for name, position in log.positions.items():
            self.write_number(consumer_path(self.directory, name), position, model)

    def write_number(self, path: str, number: int, model: Permissions, details: bytes = b"") -> None:
        NumberFile(path).write(number, self._destination.staged.disk, details=details)
        restrict(path, model)

    # -- verifying -----------------------------------------------------------------------------------------------------
    def verify(self, log: PinnedLog) -> LogEnd:
        """Check all checksums, that no operation is missing, and that the copy ends where the source did.

        The copy then gets a log manifest. Raises CorruptionError, which names the source's file.
        """
        for pinned in log.segments:
            self._verify_segment(pinned)
        with surveyed(self.directory, None) as found:
            if found.last_operation() != (log.last, log.timestamp):
                raise Contradiction(f"the copy of the log ends at {found.last_operation()[0]}, but the log ended at "
                                    f"{log.last}", path=log.directory, advice="back up again")
            for newest in found.segments[-1:]:
                self._destination.staged.write_file(os.path.join(self.directory, MANIFEST_NAME),
                                                    encode_manifest(found.new_manifest(), log.positions),
                                                    Permissions.of(newest.path))
                self.write_number(kinds.FORMAT.path(self.directory), kinds.FORMAT_VERSION, Permissions.of(newest.path),
                                  format_details(self.directory))
        removed = {writer_id for cut in read_truncations(log.directory) for writer_id in cut.writer_ids
                   if writer_id and cut.has_removed(writer_id, log.last.index + 1)}
        return LogEnd(log.last, log.timestamp, log.segments[-1].segment.sequence if log.segments else 0,
                      fingerprint(self.directory), found.end.writer_id, branch_of(log.directory),
                      tuple(sorted(removed)))

    def require_previous_end(self, log: PinnedLog) -> None:
        """Raise InvalidArgument if the copy shows that the source lacks the previous backup's last operation.

        Only a recorded truncation excuses that.
        """
        previous = self._destination.previous
        if previous is None or (end := previous.logs.get(self._name)) is None:
            return
        if any(cut.has_removed(end.writer_id, end.last.index) if end.writer_id
               else cut.kept_index < end.last.index <= cut.last_index and cut.timestamp > end.timestamp
               for cut in read_truncations(log.directory)):
            return
        found = find_operation((file.path for file in reversed(list_segments(self.directory))), end.last.index)
        is_other = found is not None and (found[0] != end.last.term or found[1] > end.timestamp)
        if (log.last.index < end.last.index or is_other) and not self._has_replaced(log, end):
            raise InvalidArgument(f"the source lacks operation {end.last} of the previous backup, as an older or a "
                                  "corrupt copy does, so the backup's last writes would be lost",
                                  path=self._destination.path, advice=ELSEWHERE)

    def _has_replaced(self, log: PinnedLog, end: LogEnd) -> bool:
        """Return whether a plain log has gone on past the previous backup, with entries that replace operations."""
        return self._name == "." and log.last.term > end.last.term and bool(log.segments) \
            and log.segments[-1].segment.sequence >= end.sequence

    def _verify_segment(self, pinned: PinnedSegment) -> None:
        with open_segment(os.path.join(self.directory, os.path.basename(pinned.segment.path))) as segment:
            check = SegmentCheck(SegmentFile(segment.path, segment.sequence), segment)
            for _ in check.read():
                self._transfer.throttle.step()
            assert check.end is not None
            for problem in check.problems():
                raise error_class(problem.kind)(problem.detail, path=pinned.segment.path, segment=problem.segment,
                                                offset=problem.offset, advice=problem.advice)
            if check.end.offset != segment.end_offset:
                raise Truncated("the copy of the segment does not end with an intact entry", path=pinned.segment.path,
                                offset=check.end.offset, advice="back up again")
        self._transfer.advance(pinned.length)
        self.entry_bytes += check.tally.data_bytes


def _reader_of(segment: Segment) -> Reader:
    def read(offset: int, size: int) -> bytes:
        try:
            return segment.read(content_offset(segment.cipher) + offset, size)
        except Truncated as error:      # A writer whose disk is full removes the entries that it has not acknowledged.
            raise SourceChanged from error
    return read
