"""Log recovery: truncates the torn tail that log_inspection.py finds, when a log is opened for writing.

After a failed sync, Linux marks the pages clean, and no later sync writes them. So entries above the recorded range are
written again before they are synced.

The recovered tail, metadata and directory are synced before the caller learns where the log ends (W8). After truncating
its tail, the last segment is closed with a footer, so the writer always starts a new segment. Nothing is changed until
the log has been checked, so a rejected log is left as it was.
"""
import errno
import os
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.common.disk_errors import disk_errors
from kudu_storage.common.limits import MIB
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    DiskError,
    InvalidArgument,
    KuduStorageError,
)
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.fs.files.presence import exists
from kudu_storage.wal.log_inspection import Found, Scanned, surveyed
from kudu_storage.wal.log_warnings import warn
from kudu_storage.wal.manifest import (
    MANIFEST_NAME,
    LogManifest,
    record_failed_sync,
    record_recovery,
)
from kudu_storage.wal.reader import FOOTER_MAGIC, Segment, open_segment
from kudu_storage.wal.retention import SegmentFacts
from kudu_storage.wal.segment_rewrite import PENDING_TRUNCATION, TEMPORARY_PREFIX, rewrite_segment
from kudu_storage.wal.segment_writers import SegmentWriter, writer_of
from kudu_storage.wal.short_runs import OPENINGS_MAX
from kudu_storage.wal.survey import DOUBT
lazy from kudu_storage.fs.set_aside import set_aside_from_log
lazy from kudu_storage.wal.lineage import settle_truncation

INDEX_MAX: Final = 1 << 62
_PIECE_BYTES: Final = MIB


class Recovered(NamedTuple):
    """The position at which a recovered log continues."""

    segments: tuple[SegmentFacts, ...]      # without those that a brief survey has skipped
    last: OpId
    tablet_id: bytes | None
    sequence: int                   # of the last segment, 0 without any
    cut_bytes: int                  # of a torn tail
    last_timestamp: int = 0         # the highest of the last segment that has operations
    schema: bytes | None = None     # of the last segment's header: a LogSegmentHeaderPB with nothing else, serialised
    was_closed: bool = True         # its last writer ended with close(), or it is new
    writer: SegmentWriter | None = None     # of the last segment
    writer_count: int = 0           # of all segments, as far as they record one; exact up to OPENINGS_MAX

    @property
    def first_sequence(self) -> int:
        """The number of the first segment, or of the next one if there is none."""
        return self.segments[0].sequence if self.segments else self.sequence + 1

    @property
    def first_index(self) -> int:
        """The index of the first operation, or of the next one if there is none."""
        return min((facts.first_index for facts in self.segments if facts.first_index), default=self.last.index + 1)


def recover(directory: str, disk: Disk, *, tablet_id: bytes | None = None, is_brief: bool = False) -> Recovered:
    """Find the end of the log in `directory`, truncating a torn tail. The caller holds the directory's lock.

    With `is_brief`, old segments that the manifest covers are neither checked nor described (wal/survey.py).

    Raises:
        CorruptionError: Entries that were synced, or that valid ones follow, are corrupt or missing.
        InvalidArgument: The log belongs to another tablet.
        DiskError: A file operation failed.
    """
    with disk_errors("cannot read the log", directory):
        return _recover(directory, disk, tablet_id, is_brief)


def _recover(directory: str, disk: Disk, tablet_id: bytes | None, is_brief: bool) -> Recovered:
    with surveyed(directory, tablet_id, is_brief=is_brief) as found:
        _warn_of_possible_losses(directory, found)
        if leftovers := [file.file.path for file in found.survey.files if file.verdict == "leftover"]:
            # Kudu and earlier releases would refuse the directory for them.
            warn(f"{directory}: moved the leftover files to {set_aside_from_log(directory, leftovers, disk)}")
        for file in found.survey.files:
            if file.verdict == "blank":
                disk.unlink(file.file.path)
        _remove_temporaries(directory, disk)
        try:
            recovered = _settle(directory, found, disk)
        except DiskError as error:
            if error.errno == errno.EIO:
                record_failed_sync(directory, disk)
                for segment in found.segments:      # Each reports a failed writeback once, which would fail an opening.
                    with suppress(DiskError):
                        sync_file(segment.path, disk)
            raise
        record_recovery(directory, found.new_manifest(), disk)
        if exists(os.path.join(directory, PENDING_TRUNCATION)):
            settle_truncation(directory, recovered.segments, recovered.last.index, disk)
        return recovered


def begun_behind(begin: OpId | None, path: str, recovered: Recovered) -> Recovered:
    """Return `recovered`, with `begin` as the last OpId if the log is empty.

    Raises InvalidArgument if no index is left.
    """
    if begin is not None and recovered.last.index == 0:
        if not 0 <= begin.index < INDEX_MAX - 1:
            raise InvalidArgument(f"a log cannot begin after operation {begin}", path=path)
        recovered = recovered._replace(last=begin)
    if recovered.last.index >= INDEX_MAX:
        raise InvalidArgument(f"the log is full: operation {recovered.last} has the highest possible index", path=path)
    return recovered


def _remove_temporaries(directory: str, disk: Disk) -> None:
    for name in os.listdir(directory):
        if name.startswith(TEMPORARY_PREFIX) and name not in (MANIFEST_NAME, PENDING_TRUNCATION):
            disk.unlink(os.path.join(directory, name))


def _settle(directory: str, found: Found, disk: Disk) -> Recovered:
    """Remove empty segments, truncate and close unclosed ones, and sync what the manifest does not cover."""
    facts, tally = list(found.facts), found.tally
    for segment in found.empty:
        disk.unlink(segment.path)
    for segment, first, end in _doubtful_ranges(found):
        _write_again(segment, first, end, disk)
    for scanned in found.unclosed:
        _seal(scanned, disk)
    for segment in found.segments:
        if segment.closed and may_be_unsynced(segment.sequence, found.survey.manifest):
            sync_file(segment.path, disk)
    if found.segments:
        final = found.segments[-1]
        closed_at = final.footer.close_timestamp_micros if final.footer is not None else time.time_ns() // 1000
        facts.append(SegmentFacts(final.sequence, tally.min_replicate_index, tally.max_replicate_index,
                                  os.stat(final.path).st_size, closed_at))
    known = [*found.segments, *found.empty]
    if known:
        disk.sync_dir(directory)
    newest = max(known, key=lambda s: s.sequence, default=None)
    sequence = facts[-1].sequence if facts else min((s.sequence for s in known), default=1) - 1
    last, timestamp = found.last_operation()
    writers = [writer_of(segment.header) for segment in found.segments]
    return Recovered(tuple(facts), last, newest.header.tablet_id if newest else None, sequence,
                     sum(s.segment.file_size - s.end_offset for s in found.unclosed), timestamp,
                     _schema_of(newest) if newest else None, found.was_closed,
                     writers[-1] if writers else None, _writer_count(directory, writers, found.survey.skipped))


def _writer_count(directory: str, writers: list[SegmentWriter | None], skipped: range) -> int:
    """Each writer records its first segment, so one header is enough for each writer of the skipped segments."""
    known, writer = set(writers) - {None}, writers[1] if skipped else None
    end = skipped.stop
    with suppress(KuduStorageError):        # The segment's readers report it.
        while writer and len(known) < OPENINGS_MAX and (end := min(end, writer.first_sequence) - 1) in skipped:
            with open_segment(os.path.join(directory, segment_name(end))) as segment:
                known.add(writer := writer_of(segment.header))
    return len(known - {None})


def _doubtful_ranges(found: Found) -> Iterator[tuple[Segment, int, int]]:
    """Yield the bytes that a failed sync may have left only in the page cache. A writer stops at such a failure."""
    manifest = found.survey.manifest
    ends = {scanned.segment.sequence: scanned.end_offset for scanned in found.unclosed}
    for segment in found.segments:
        synced = segment.synced
        is_doubtful = not segment.closed or (manifest is not None and (
            manifest.has_failed_sync or (segment is found.segments[-1] and manifest.closed is None)))
        first = synced.offset if segment.sequence == synced.sequence else 0
        end = ends.get(segment.sequence, segment.file_size)
        if is_doubtful and segment.sequence >= synced.sequence and first < end:
            yield segment, first, end


def _write_again(segment: Segment, first: int, end: int, disk: Disk) -> None:
    with segment.readable() as opened:
        fd = disk.open(segment.path, os.O_RDWR)
        try:
            before = os.fstat(fd)
            with _unless_full():        # Only a copy-on-write file system needs space for it.
                for offset in range(first, end, _PIECE_BYTES):
                    disk.write(fd, os.pread(fd, min(_PIECE_BYTES, end - offset), offset), offset, segment.path)
            with suppress(PermissionError):     # Readers take a closed segment with another time for a replaced one.
                os.utime(fd, ns=(before.st_atime_ns, before.st_mtime_ns))
        finally:
            disk.close(fd)
        scanner = opened.scanner()
        while not segment.closed and scanner.next_chunk() is not None:
            pass
    if not segment.closed and scanner.offset != end:        # Such a page was evicted since the first scan.
        failed = DiskError("unsynced entries were lost while the log was being recovered", path=segment.path,
                           advice="open the log again")
        failed.errno = errno.EIO
        raise failed


@contextmanager
def _unless_full() -> Iterator[None]:
    """Leave the block if the disk is full. A log must open there, so that log GC can free space."""
    try:
        yield
    except DiskError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise


def _warn_of_possible_losses(directory: str, found: Found) -> None:
    for text in found.survey.possible_losses(found.end.op_index):
        warn(f"{directory}: {text}")
    for scanned in found.unclosed:
        if scanned.is_lossy:
            warn(f"{scanned.segment.path}: truncating the log at an incomplete entry at offset {scanned.end_offset}, "
                 f"although entries seem to follow it; {DOUBT}")


def _schema_of(segment: Segment) -> bytes:
    header = pb.LogSegmentHeaderPB()
    header.schema.CopyFrom(segment.header.schema)
    header.schema_version = segment.header.schema_version
    return bytes(header.SerializePartialToString())


def footer_bytes(entries: int, min_index: int | None, max_index: int | None) -> bytes:
    """Encode a segment's end: LogSegmentFooterPB, magic and length."""
    footer = pb.LogSegmentFooterPB(
        num_entries=entries, close_timestamp_micros=time.time_ns() // 1000)
    if min_index is not None and max_index is not None:
        footer.min_replicate_index, footer.max_replicate_index = min_index, max_index
    data: bytes = footer.SerializeToString()
    return data + FOOTER_MAGIC + struct.pack("<I", len(data))


def _seal(scanned: Scanned, disk: Disk) -> None:
    """Durably truncate the segment's torn tail and write its footer."""
    tally, end_offset = scanned.tally, scanned.end_offset
    # The tail may have used the footer's keystream. And within the synced range, a torn footer would be corruption.
    is_in_place = scanned.segment.cipher is None and scanned.segment.sequence >= scanned.segment.synced.sequence
    fd = disk.open(scanned.segment.path, os.O_RDWR)
    try:
        if scanned.segment.file_size > end_offset:
            disk.truncate(fd, end_offset)
        disk.sync(fd)       # A footer on the disk says that all before it is there, and that nothing follows it.
        footer = footer_bytes(tally.entries, tally.min_replicate_index, tally.max_replicate_index)
        if is_in_place:
            has_footer = False
            with _unless_full():
                disk.pwrite(fd, footer, end_offset)
                has_footer = True
            if not has_footer and os.fstat(fd).st_size > end_offset:
                disk.truncate(fd, end_offset)       # A part of it may have been written.
            disk.sync(fd)
    finally:
        disk.close(fd)
    if not is_in_place:
        with _unless_full():
            rewrite_segment(scanned.segment, end_offset, [footer], disk)


def may_be_unsynced(sequence: int, manifest: LogManifest | None) -> bool:
    """Return whether a segment needs a sync. Each sync flushes the device, even that of a clean file."""
    return manifest is None or not manifest.first_sequence <= sequence < manifest.synced.sequence


def sync_file(path: str, disk: Disk) -> None:
    fd = disk.open(path, os.O_RDWR)
    try:
        disk.sync(fd)
    finally:
        disk.close(fd)
