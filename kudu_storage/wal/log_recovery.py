"""Log recovery: finds where a log ends when it is opened for writing, and truncates a torn tail.

A torn tail is truncated exactly after the last intact entry. Corruption before valid entries is an error that gives the
offset (W3). Bytes that were being written at a crash can be lost sector by sector, in any order. So an entry that lacks
an entire sector is torn, whatever follows it. Such a sector reads as zeros, because space is preallocated and never
overwritten. A disk that has zeroed a synced sector leaves the same bytes, so such a truncation is logged as a warning.

The recovered tail, metadata and directory are synced before the caller learns where the log ends (W8). After truncating
its tail, the last segment is closed with a footer, so the writer always starts a new segment. Nothing is changed until
the entire log has been checked, so a rejected log is left as it was.
"""
from __future__ import annotations

import errno
import itertools
import os
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any, Final

from kudu_storage._native.base.crc32c import crc32c
from kudu_storage._native.base.disk import Disk
from kudu_storage._native.wal.entry import EntryTally
from kudu_storage.common.limits import MIB
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.errors import (
    BadFormat,
    CorruptionError,
    DiskError,
    InvalidArgument,
    KuduStorageError,
    LimitExceeded,
    MissingOperations,
)
from kudu_storage.fs.files.encryption import read_at
from kudu_storage.protos import pb
from kudu_storage.wal.blank_segments import is_all_zeros, open_used
from kudu_storage.wal.reader import FOOTER_MAGIC, Segment, SegmentFile, check_sequence, list_segments, open_segment
from kudu_storage.wal.retention import SegmentFacts
from kudu_storage.wal.segment_end import classify_end
from kudu_storage.wal.segment_rewrite import TEMPORARY_PREFIX, rewrite_segment
from kudu_storage.wal.segment_writers import SegmentWriter, writer_of

INDEX_MAX: Final = 1 << 62
SECTOR_BYTES: Final = 512
ENTRY_HEADER_BYTES: Final = 16
_PIECE_BYTES: Final = MIB
_FIRST_BYTES: Final = 1 << 16


@dataclass(frozen=True, slots=True)
class Recovered:
    """The position at which a recovered log continues."""

    segments: tuple[SegmentFacts, ...]
    last: OpId
    tablet_id: bytes | None
    sequence: int                   # of the last segment, 0 without any
    cut_bytes: int                  # of a torn tail
    last_timestamp: int = 0         # the highest of the last segment that has operations
    schema: bytes | None = None     # of the last segment's header: a LogSegmentHeaderPB with nothing else, serialised
    was_closed: bool = True         # its last writer ended with close(), or it is new
    writer: SegmentWriter | None = None     # of the last segment
    writer_count: int = 0           # of all segments, as far as they record one


def recover(directory: str, disk: Disk, *, tablet_id: bytes | None = None) -> Recovered:
    """Find the end of the log in `directory`, truncating a torn tail. The caller holds the directory's lock.

    Raises:
        CorruptionError: There is corruption before valid entries, or segments or operations are missing in the middle.
        InvalidArgument: The log belongs to another tablet.
        DiskError: A file operation failed.
    """
    try:
        return _recover(directory, disk, tablet_id)
    except OSError as error:
        if isinstance(error, KuduStorageError):
            raise
        failed = DiskError(f"cannot read the log: {error.strerror}", path=error.filename or directory)
        failed.errno = error.errno
        raise failed from error


def _recover(directory: str, disk: Disk, tablet_id: bytes | None) -> Recovered:
    with surveyed(directory, tablet_id) as found:
        for file in found.blank:
            disk.unlink(file.path)
        _remove_temporaries(directory, disk)
        return _settle(directory, found, disk)


def begun_behind(begin: OpId | None, path: str, recovered: Recovered) -> Recovered:
    """Return `recovered`, with `begin` as the last OpId if the log is empty.

    Raises InvalidArgument if no index is left.
    """
    if begin is not None and recovered.last.index == 0:
        if not 0 <= begin.index < INDEX_MAX - 1:
            raise InvalidArgument(f"a log cannot begin after operation {begin}", path=path)
        recovered = replace(recovered, last=begin)
    if recovered.last.index >= INDEX_MAX:
        raise InvalidArgument(f"the log is full: operation {recovered.last} has the highest possible index", path=path)
    return recovered


@contextmanager
def surveyed(directory: str, tablet_id: bytes | None) -> Iterator[Found]:
    """Inspect the log without changing it, keeping its segments readable. Raises as recover(), and OSError."""
    opened: list[Segment] = []
    try:
        files = list_segments(directory)
        # Made ahead, or in a time without syncs: the log ends before them.
        blank = list(itertools.takewhile(lambda file: is_all_zeros(file.path), reversed(files)))
        files = files[:len(files) - len(blank)]
        for file in files:
            opened.append(_open(file, file is files[-1]))
            opened[-1].release_if_scarce()
        _check(opened, tablet_id)
        yield _look(sorted(opened, key=lambda s: s.sequence), blank)
    finally:
        for segment in opened:
            segment.close()


def _remove_temporaries(directory: str, disk: Disk) -> None:
    for name in os.listdir(directory):
        if name.startswith(TEMPORARY_PREFIX):
            disk.unlink(os.path.join(directory, name))


def _open(file: SegmentFile, is_last: bool) -> Segment:
    try:
        return open_used(file)
    except (BadFormat, LimitExceeded):
        if not is_last:
            raise
        # A torn footer: the segment was not closed yet. If it is the header that is bad, this says so again.
        return open_segment(file.path, ignore_footer=True)


def _check(segments: list[Segment], tablet_id: bytes | None) -> None:
    problems = check_sequence(segments)
    if problems:
        raise CorruptionError(problems[0].detail, segment=problems[0].segment, advice=problems[0].advice)
    for segment in segments:
        if tablet_id is not None and segment.header.tablet_id != tablet_id:
            raise InvalidArgument(f"the log belongs to tablet {segment.header.tablet_id.decode('ascii', 'replace')}, "
                                  f"not {tablet_id.decode('ascii', 'replace')}", path=segment.path)


@dataclass(frozen=True, slots=True)
class Scanned:
    """A scanned segment: its entries, and where they end."""

    segment: Segment
    tally: EntryTally
    end_offset: int
    is_lossy: bool      # What looks like an entry follows the end.


@dataclass(frozen=True, slots=True)
class Found:
    """The state of a log on disk: its segments by sequence number, the scan of the last, and the facts of the others.

    Attributes:
        unclosed: The segments without a footer. That is only the last one, unless nothing was synced, or an
            encrypted log ran out of space.
        empty: The segments after the last one, which hold no entry.
        blank: The files after those, which never got a header.
    """

    segments: list[Segment]
    facts: list[SegmentFacts]
    tally: EntryTally
    unclosed: list[Scanned]
    empty: list[Segment]
    blank: list[SegmentFile]

    def last_operation(self) -> tuple[OpId, int]:
        """See _last_operation()."""
        return _last_operation(self.segments, self.tally)


def _look(ordered: list[Segment], blank: list[SegmentFile]) -> Found:
    kept, empty, last = list(ordered), [], None
    while kept:
        last = _scan(kept[-1], is_last=True)
        if kept[-1].closed or last.tally.entries:
            break
        empty.append(kept.pop())
    unclosed = [_scan(segment, is_last=False) for segment in kept[:-1] if not segment.closed]
    scanned = {s.segment.sequence: s for s in unclosed}
    facts = [_facts_of_read(scanned[s.sequence]) if s.sequence in scanned else _facts_of_closed(s) for s in kept[:-1]]
    if kept and last is not None and not kept[-1].closed:
        unclosed.append(last)
    found = Found(kept, facts, last.tally if kept and last is not None else EntryTally(), unclosed, empty,
                  blank)
    _check_operations(found)
    return found


def _check_operations(found: Found) -> None:
    """Raise MissingOperations for a gap between segments. An unsynced log can lose the end of any segment."""
    ranges = [(f.sequence, f.first_index, f.last_index) for f in found.facts]
    if found.segments:
        ranges.append((found.segments[-1].sequence, found.tally.min_replicate_index, found.tally.max_replicate_index))
    reached: int | None = None
    for sequence, first, last in ranges:
        if first is None or last is None:
            continue
        if reached is not None and first > reached + 1:
            raise MissingOperations(
                f"operation {reached} is followed by operation {first}: {first - reached - 1} are missing",
                segment=sequence, intact=f"everything up to index {reached} is intact",
                advice="restore the missing segments, or copy the replica from a peer")
        reached = last


def _settle(directory: str, found: Found, disk: Disk) -> Recovered:
    """Remove empty segments, truncate and close unclosed ones, and sync them all."""
    facts, tally = list(found.facts), found.tally
    for segment in found.empty:
        disk.unlink(segment.path)
    for scanned in found.unclosed:
        if scanned.is_lossy:
            _warn_of_loss(scanned)
        _seal(scanned, disk)
    for segment in found.segments:
        if segment.closed:
            # Written with durability "os" it may not be on the disk yet; one that is costs nothing.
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
                     _schema_of(newest) if newest else None, not (found.unclosed or found.empty),
                     writers[-1] if writers else None, len(set(writers) - {None}))


def _warn_of_loss(scanned: Scanned) -> None:
    from kudu_storage.background.deferred_logging import DEFERRED, get_logger  # A log starts faster without logging.

    get_logger(__name__).warning(
        "%s: truncating the log at an incomplete entry at offset %d, although entries seem to follow it; if the "
        "machine has not crashed, the disk may have lost acknowledged entries", scanned.segment.path,
        scanned.end_offset, extra=DEFERRED)


def facts_of(segment: Segment) -> SegmentFacts:
    """Describe a segment that is no longer written. Raises CorruptionError."""
    return _facts_of_closed(segment) if segment.closed else _facts_of_read(_scan(segment, is_last=False))


def first_entries(path: str) -> EntryTally:
    """Count the first few intact entries of a segment, which show where it begins. Raises as open_segment()."""
    tally = EntryTally()
    with open_segment(path) as segment:
        if (chunk := segment.scanner().next_chunk(_FIRST_BYTES)) is not None:
            tally.add(chunk)
    return tally


def _facts_of_read(scanned: Scanned) -> SegmentFacts:
    tally = scanned.tally
    return SegmentFacts(scanned.segment.sequence, tally.min_replicate_index, tally.max_replicate_index,
                        scanned.segment.file_size)


def _schema_of(segment: Segment) -> bytes:
    header = pb.LogSegmentHeaderPB()
    header.schema.CopyFrom(segment.header.schema)
    header.schema_version = segment.header.schema_version
    return bytes(header.SerializePartialToString())


def _facts_of_closed(segment: Segment) -> SegmentFacts:
    footer: Any = segment.footer
    has = footer.HasField("min_replicate_index")
    return SegmentFacts(segment.sequence, footer.min_replicate_index if has else None,
                        footer.max_replicate_index if has else None, segment.file_size, footer.close_timestamp_micros)


def _scan(segment: Segment, *, is_last: bool) -> Scanned:
    """Scan all entries of a segment. Raises for any corruption other than a torn tail (W3)."""
    tally, malformed = EntryTally(), None
    with segment.readable() as opened:
        scanner = opened.scanner()
        try:
            while (chunk := scanner.next_chunk()) is not None:
                tally.add(chunk)
        except BadFormat as error:
            malformed = error
            malformed.offset = tally.malformed_offset
    end = classify_end(segment, scanner, tally.entries, malformed)
    torn = is_last and not segment.closed and malformed is None and (not end.lossy or _is_torn(segment, end.offset))
    if end.problems and not torn:
        problem = end.problems[0]
        raise CorruptionError(problem.detail, path=segment.path, segment=segment.sequence, offset=problem.offset,
                              advice=problem.advice)
    return Scanned(segment, tally, end.offset, end.lossy)


def _is_torn(segment: Segment, offset: int) -> bool:
    """Whether a crash ended the writing of the bad entry at `offset`, although what looks like an entry follows."""
    if segment.v1:
        return False
    header = read_at(segment.fd, segment.cipher, ENTRY_HEADER_BYTES, offset)
    if len(header) < ENTRY_HEADER_BYTES:
        return True
    if crc32c(header[:12]) == int.from_bytes(header[12:], "little"):
        end = offset + ENTRY_HEADER_BYTES + int.from_bytes(header[:4], "little")
        # What looked like an entry can be within its payload.
        if end >= segment.file_size or segment.find_entry(end) is None:
            return True
    else:
        end = segment.find_entry(offset + 1) or segment.file_size
    return _lacks_sector(segment, offset, end)


def _lacks_sector(segment: Segment, first: int, end: int) -> bool:
    """Whether a sector that holds bytes of [first, end) has only zeros from `first` on."""
    at = first
    while at < end:
        stop = at // _PIECE_BYTES * _PIECE_BYTES + _PIECE_BYTES
        piece = os.pread(segment.fd, stop - at, at)
        if not piece:
            return False
        sector = at
        while sector < min(end, at + len(piece)):
            next_sector = sector // SECTOR_BYTES * SECTOR_BYTES + SECTOR_BYTES
            if not piece[sector - at:next_sector - at].strip(b"\0"):
                return True
            sector = next_sector
        at = stop
    return False


def _last_operation(segments: list[Segment], tally: EntryTally) -> tuple[OpId, int]:
    """Return the OpId of the log's last REPLICATE, and the highest timestamp in its segment."""
    if tally.last_replicate is not None:
        return OpId(*tally.last_replicate), tally.max_timestamp or 0
    for segment in reversed(segments[:-1]):
        if segment.footer is not None and not segment.footer.HasField("max_replicate_index"):
            continue
        earlier = _scan(segment, is_last=False).tally
        if earlier.last_replicate is not None:
            return OpId(*earlier.last_replicate), earlier.max_timestamp or 0
    return MINIMUM_OPID, 0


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
    fd = disk.open(scanned.segment.path, os.O_RDWR)
    try:
        if scanned.segment.file_size > end_offset:
            # Durable before the footer: behind a footer nothing of the tail may come back.
            disk.truncate(fd, end_offset)
            disk.sync(fd)
        footer = footer_bytes(tally.entries, tally.min_replicate_index, tally.max_replicate_index)
        if scanned.segment.cipher is None:
            disk.pwrite(fd, footer, end_offset)
        disk.sync(fd)
    finally:
        disk.close(fd)
    if scanned.segment.cipher is not None:      # The tail may have used the footer's keystream.
        try:
            rewrite_segment(scanned.segment, end_offset, [footer], disk)
        except DiskError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):     # A log must open on a full disk, for log GC.
                raise


def sync_file(path: str, disk: Disk) -> None:
    fd = disk.open(path, os.O_RDWR)
    try:
        disk.sync(fd)
    finally:
        disk.close(fd)
