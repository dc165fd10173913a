"""Finds where a log ends, and tells a torn tail from corruption, for recovery, views and backups. Read-only.

Whatever is missing or bad within the range that the manifest records is an error (W3). Above it, a torn tail begins
exactly after the last intact entry. Bytes that were being written at a crash can be lost sector by sector, in any
order. So an entry that lacks an entire sector is torn, whatever follows it. Such a sector reads as zeros, because space
is preallocated and never overwritten. Other corruption before valid entries is an error there too.
"""
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple

from kudu_storage._native.base import crc32c
from kudu_storage._native.wal import EntryTally
from kudu_storage.common.limits import MIB
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.errors import (
    BadFormat,
    Contradiction,
    CorruptionError,
    DiskError,
    InvalidArgument,
    MissingOperations,
    Unsupported,
)
from kudu_storage.fs.files.encryption import read_at
from kudu_storage.fs.files.layout import segment_name, tablet_id_by_path
from kudu_storage.fs.files.presence import exists
from kudu_storage.wal.manifest import (
    WAY_OUT,
    LogManifest,
    Position,
    read_log_manifest,
)
from kudu_storage.wal.reader import Segment, open_segment, renamed
from kudu_storage.wal.report import operations_text
from kudu_storage.wal.retention import SegmentFacts
from kudu_storage.wal.segment_end import classify_end
from kudu_storage.wal.segment_writers import writer_id_of
from kudu_storage.wal.survey import Survey, survey_log

SECTOR_BYTES: Final = 512
ENTRY_HEADER_BYTES: Final = 16
_PIECE_BYTES: Final = MIB
_FIRST_BYTES: Final = 1 << 16


@contextmanager
def surveyed(directory: str, tablet_id: bytes | None, *, is_strict: bool = False,
             is_brief: bool = False) -> Iterator[Found]:
    """Inspect the log without changing it, keeping its segments readable. Raises as recover(), and OSError."""
    with survey_log(directory, is_strict=is_strict, is_brief=is_brief) as survey:
        if tablet_id is not None and tablet_id == tablet_id_by_path(directory):
            _check_headers(survey, tablet_id)
        members = survey.require_intact()
        if tablet_id is not None and members and (own := members[0].header.tablet_id) != tablet_id:
            raise InvalidArgument(f"the log belongs to tablet {own.decode('ascii', 'replace')}, "
                                  f"not {tablet_id.decode('ascii', 'replace')}", path=members[0].path)
        yield _look(survey)


def _check_headers(survey: Survey, tablet_id: bytes) -> None:
    """Headers have no checksum. In a tablet's own directory, a wrong id or codec is not the caller's mistake."""
    for file in survey.files:
        if isinstance(file.error, Unsupported) and file.error.segment and file.problems():
            raise BadFormat(file.error.detail, path=file.file.path, segment=file.error.segment, offset=0,
                            advice=WAY_OUT)
    for segment in survey.require_intact()[:1]:
        _check_tablet_id(segment, tablet_id)


def _check_tablet_id(segment: Segment, tablet_id: bytes | None) -> None:
    if tablet_id is not None and segment.header.tablet_id != tablet_id:
        raise Contradiction(f"the header names tablet {segment.header.tablet_id.decode('ascii', 'replace')}, but the "
                            f"log belongs to tablet {tablet_id.decode()}", path=segment.path,
                            segment=segment.sequence, offset=0, advice=WAY_OUT)


def verify_written(path: str, end_offset: int) -> None:
    """Check a segment of an open log, which has written it up to this offset. Raises as open_segment()."""
    with open_segment(path) as segment:
        _check_tablet_id(segment, tablet_id_by_path(os.path.dirname(path)))
        if not segment.closed:
            segment.file_size = segment.end_offset = end_offset
        scanner, tally = segment.scanner(whole=True), EntryTally()
        while (chunk := scanner.next_chunk()) is not None:
            tally.add(chunk)
        if error := segment.error_of(scanner) or segment.entry_count_error(tally.entries) or renamed(segment):
            raise error


class Scanned(NamedTuple):
    """A scanned segment: its entries, and where they end."""

    segment: Segment
    tally: EntryTally
    end_offset: int
    is_lossy: bool      # What looks like an entry follows the end.


class Found(NamedTuple):
    """The state of a log on disk: its segments by sequence number, the scan of the last, and the facts of the others.

    Attributes:
        unclosed: The segments without a footer. That is only the last one, unless nothing was synced, or the disk
            was full.
        empty: The segments after the last one, which hold no entry.
        end: Where the last entry ends.
        timestamp: The highest one in the segment of the last operation.
    """

    segments: list[Segment]
    facts: list[SegmentFacts]
    tally: EntryTally
    unclosed: list[Scanned]
    empty: list[Segment]
    end: Position
    timestamp: int
    survey: Survey

    def last_operation(self) -> tuple[OpId, int]:
        return OpId(self.end.term, self.end.op_index), self.timestamp

    def new_manifest(self) -> LogManifest:
        """Describe the log as it is once it is synced and closed."""
        previous, members = self.survey.manifest, self.survey.members
        indexes = [*(facts.first_index for facts in self.facts), self.tally.min_replicate_index]
        return LogManifest(1 if previous is None else previous.epoch + 1, members[0].sequence if members else 1,
                           min(filter(None, indexes), default=0), self.end, self.end.sequence, self.end)

    @property
    def was_closed(self) -> bool:
        """Whether the last writer ended with close(), and all its entries are there."""
        manifest = self.survey.manifest
        if manifest is not None and (manifest.closed is None or self.survey.lost_since_closing(self.end.op_index)):
            return False
        return not (self.unclosed or self.empty)


def _look(survey: Survey) -> Found:
    kept, empty, last = survey.members, [], None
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
    tally, end, timestamp = EntryTally(), Position(), 0
    if kept and last is not None:
        tally = last.tally
        opid, timestamp = _last_operation(kept, tally)
        end = Position(kept[-1].sequence, last.end_offset, opid.term, opid.index, writer_id_of(kept[-1].header))
    found = Found(kept, facts, tally, unclosed, empty, end, timestamp, survey)
    _check_first_index(found)
    _check_operations(found)
    if survey.manifest is not None:
        _check_last_index(end, survey.manifest.synced)
    return found


def _check_first_index(found: Found) -> None:
    """A footer has no checksum, and no gap would show that the first one hides operations from readers and log GC."""
    for segment, facts in zip(found.segments, found.facts, strict=False):
        tally = EntryTally()
        with suppress(BadFormat, DiskError), segment.readable() as opened:      # Its reader meets such an error.
            tally = _first_entries_of(opened)
        if (first := tally.min_replicate_index) and not 0 < (facts.first_index or 0) <= first:
            raise Contradiction(f"the segment has operation {first}, which its footer does not record",
                                path=segment.path, segment=segment.sequence, offset=segment.end_offset, advice=WAY_OUT)
        if facts.first_index:
            return


def _check_last_index(end: Position, synced: Position) -> None:
    """Later entries may have replaced the synced operations, so the index counts only if none can follow."""
    is_comparable = not synced.sequence or (end.op_index and end[:2] == synced[:2])
    if is_comparable and end.op_index < synced.op_index:
        raise MissingOperations(f"the log lacks {operations_text(end.op_index + 1, synced.op_index)}, which it had "
                                "synced", segment=end.sequence or None, advice=WAY_OUT)


def _check_operations(found: Found) -> None:
    """Raise MissingOperations for a gap between segments. An unsynced log can lose the end of any segment."""
    ranges = [(f.sequence, f.first_index, f.last_index) for f in found.facts]
    if found.segments:
        ranges.append((found.segments[-1].sequence, found.tally.min_replicate_index, found.tally.max_replicate_index))
    reached: int | None = None
    for sequence, first, last in ranges:
        if sequence - 1 in found.survey.skipped:
            reached = None
        if first is None or last is None:
            continue
        if reached is not None and first > reached + 1:
            raise MissingOperations(
                f"operation {reached} is followed by operation {first}: {first - reached - 1} are missing",
                segment=sequence, intact=f"everything up to index {reached} is intact",
                advice="restore the missing segments, or copy the replica from a peer")
        reached = last


def facts_of(segment: Segment) -> SegmentFacts:
    """Describe a segment that is no longer written. Raises CorruptionError."""
    return _facts_of_closed(segment) if segment.closed else _facts_of_read(_scan(segment, is_last=False))


def first_entries(path: str) -> EntryTally:
    """Count the first few intact entries of a segment, which show where it begins. Raises as open_segment()."""
    with open_segment(path) as segment:
        return _first_entries_of(segment)


def _first_entries_of(segment: Segment) -> EntryTally:
    tally = EntryTally()
    if (chunk := segment.scanner().next_chunk(_FIRST_BYTES)) is not None:
        tally.add(chunk)
    return tally


def has_lost_end(segment: Segment, tally: EntryTally, end_offset: int) -> bool:
    """Return whether a segment that its writer has left lacks more than the footer for which there was no space."""
    if segment.closed:
        return False
    directory, last = os.path.dirname(segment.path), tally.last_replicate
    manifest, successor = read_log_manifest(directory), os.path.join(directory, segment_name(segment.sequence + 1))
    known = Position() if manifest is None else manifest.acknowledged
    following = first_entries(successor).first_replicate if exists(successor) else None
    return (not segment.had_no_space_for_footer(end_offset)
            or (known.sequence == segment.sequence and end_offset < known.offset)
            or (last is not None and following is not None and following.index > last.index + 1))


def _facts_of_read(scanned: Scanned) -> SegmentFacts:
    tally = scanned.tally
    return SegmentFacts(scanned.segment.sequence, tally.min_replicate_index, tally.max_replicate_index,
                        scanned.segment.file_size)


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
    was_synced = (segment.sequence, end.offset) < segment.synced[:2]
    torn = is_last and not (segment.closed or was_synced) and malformed is None \
        and (not end.lossy or _is_torn(segment, end.offset))
    if end.problems and not torn:
        problem = end.problems[0]
        raise CorruptionError(problem.detail, path=segment.path, segment=segment.sequence, offset=problem.offset,
                              advice=problem.advice)
    return Scanned(segment, tally, end.offset, end.lossy and _end_before_more(segment, end.offset) is not None)


def _is_torn(segment: Segment, offset: int) -> bool:
    """Whether a crash ended the writing of the bad entry at `offset`, although what looks like an entry follows."""
    if segment.v1:
        return False
    if (end := _end_before_more(segment, offset)) is None:
        return True
    return _lacks_sector(segment, offset, end)


def _end_before_more(segment: Segment, offset: int) -> int | None:
    """Return where the bad entry at `offset` ends, or None if no other one can follow it."""
    header = read_at(segment.fd, segment.cipher, ENTRY_HEADER_BYTES, offset)
    if len(header) < ENTRY_HEADER_BYTES:
        return None
    if crc32c(header[:12]) != int.from_bytes(header[12:], "little"):
        return segment.find_entry(offset + 1) or segment.file_size
    end = offset + ENTRY_HEADER_BYTES + int.from_bytes(header[:4], "little")
    # What looked like an entry can be within its payload.
    return None if end >= segment.file_size or segment.find_entry(end) is None else end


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
