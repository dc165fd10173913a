"""Fetches the segments of a route, and checks that they continue the backup's own. Read-only, apart from downloads.

- The backup's last segment is a prefix of the archived one with its number, which takes its place. Each further segment
  has the next number, and a writer that continues the one before (wal/segment_writers.py).
- The first segment that is corrupt or does not continue the one before ends the continuation, with a problem that names
  it. A gap or corruption does not affect earlier times. Another history does, because the foreign segment may be the
  one before.
- Where the bytes cannot be compared, because Kudu has rewritten the log or the backup was opened, the archived segments
  must have the last operation so far, with its term and timestamp. They are then replayed from after it.
- No later segment confirms the last one, so the file `latest` does. It may lag, and others' archives lack it.
- If the backup has all of its last segment, an archived copy that cannot be read counts as absent. After a key
  rotation, that copy still has the old key.
- Release 0.5.0 can delete a segment that it has truncated without archiving it again. The next one then repeats
  indexes. It replaces those operations only for the times after its first one, or after a recorded truncation. Raft
  repeats indexes too, in a later term, and what it replaces counts at no time. So a later term shows a truncation only
  at a new writer's first plain entry.
"""
import contextlib
import os
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from kudu_storage._native.wal import EntryTally
from kudu_storage.common.hybrid_time import AHEAD_US_MAX, from_micros, time_text
from kudu_storage.common.limits import MIB
from kudu_storage.common.opid import OpId
from kudu_storage.errors import (
    BadFormat,
    Contradiction,
    CorruptionError,
    DiskError,
    MissingKey,
    MissingOperations,
    NotFound,
    Truncated,
)
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.fs.files.presence import exists
from kudu_storage.wal.archive.history.routes import (
    OR_SHORT_LOG,
    OTHER_HISTORY,
    Leg,
    Route,
    missing_segment,
    problem_at,
)
from kudu_storage.wal.archive.history.stored_timeline import SPOILT, StoredTimeline
from kudu_storage.wal.find_operation import find_operation
from kudu_storage.wal.lineage import Truncation
from kudu_storage.wal.log_inspection import ENTRY_HEADER_BYTES, Found, first_entries
from kudu_storage.wal.plain_entries import begins_with_plain_entry
from kudu_storage.wal.reader import Segment, SegmentFile, open_segment, renamed
from kudu_storage.wal.report import Problem, error_class
from kudu_storage.wal.segment_end import classify_end
from kudu_storage.wal.segment_writers import continues, writer_id_of, writer_of
from kudu_storage.wal.survey import is_same_tablet

_ZEROS: Final = bytes(ENTRY_HEADER_BYTES)
_RESTORE: Final = "restore it, or use a later backup or an earlier time"
_WITHOUT_SURVIVING: Final = ("an earlier time, or leave the surviving directory out, as `archive restore "
                             "--repository-only` does, for all that is archived")


@dataclass(slots=True)
class LogPart:
    """Consecutive segments, whose operations count from after `after` and up to `last_index`, if those are given.

    `repeats` says whether they have the operation `after` itself, and not only COMMITs up to it.
    """

    files: list[SegmentFile]
    after: OpId | None = None
    repeats: bool = False
    last_index: int | None = None


@dataclass(slots=True)
class Continuation:
    """A backup's log with the archived segments that follow it.

    Attributes:
        parts: What to replay, in order. A log of plain entries has only one.
        problem: Why they end before the archive does, or None.
        is_cut: Whether that problem only means that the archive's end is missing.
        other_timelines: The archive's other histories of the log.
        surviving: The log's own directory, if one was given.
        truncations: Those of the route's directory, also where they began a later branch.
        replaced: The corrupt archived segments for which the surviving directory's stand in.
        kept_index: The last operation that the deepest truncation since the backup is known to have kept, or None.
    """

    route: Route
    parts: list[LogPart]
    problem: Problem | None = None
    is_cut: bool = False
    other_timelines: list[str] = field(default_factory=list)
    surviving: Path | None = None
    truncations: set[Truncation] = field(default_factory=set)
    replaced: list[str] = field(default_factory=list)
    kept_index: int | None = None

    @property
    def files(self) -> list[SegmentFile]:
        return [file for part in self.parts for file in part.files]

    @property
    def is_of_one_history(self) -> bool:
        """Whether the parts can be trusted as far as they go."""
        return self.problem is None or self.problem.kind != Contradiction.kind


def continuation_of(backup: Found, route: Route, until: int | None) -> Continuation:
    """Follow a route, at least until it has all operations before a hybrid time. Raises MissingKey or DiskError."""
    walk = _Walk(backup, route, until)
    try:
        if all(map(walk.follow, route.legs)):
            walk.result.problem, walk.result.is_cut = route.problem, route.is_cut
    except SPOILT as error:
        walk.result.problem = problem_at(walk.name, error if isinstance(error, CorruptionError)
                                         else BadFormat(error.detail, advice=error.advice))
        if walk.is_surviving and not walk.result.is_cut:
            walk.result.problem = replace(walk.result.problem, advice=_WITHOUT_SURVIVING)
    return walk.result


class _Walk:
    """Adds segment after segment to `result`. `name` and `is_surviving` describe the one in hand."""

    def __init__(self, backup: Found, route: Route, until: int | None) -> None:
        self._backup, self._route, self._until = backup, route, until
        cut = route.truncation
        own = [segment for segment in backup.segments if cut is None or segment.sequence < cut.sequence]
        self._is_opened = backup.last_operation()[0] != route.start.last
        self._before = own[-1] if own else None
        self._is_past = False
        self._last_index, self._last_writer_id = route.start.last.index, route.start.writer_id
        self.name, self.is_surviving = "", False
        self.result = Continuation(route, [LogPart([SegmentFile(segment.path, segment.sequence) for segment in own],
                                                   last_index=route.start.last.index if self._is_opened else None)],
                                   kept_index=None if cut is None else cut.kept_index)

    def follow(self, leg: Leg) -> bool:
        """Return False once the time is reached. Raises CorruptionError or Unsupported."""
        part = None
        for timeline, sequences in leg.pieces:
            for sequence in sequences:
                self.name, self.is_surviving = timeline.name_of(sequence), timeline.is_surviving
                if part is None and leg is self._route.legs[0] and self._is_unusable_duplicate(timeline, sequence):
                    continue
                with open_segment(self._best_copy(timeline, sequence)) as segment:
                    self._check_header(segment, timeline)
                    if part is None:
                        part = self._join(segment, leg, timeline)
                    else:
                        self._require_successor(segment)
                    if self._is_past:       # This one only had to confirm the one before.
                        return False
                    self._pass_truncation(part, segment)
                    self._add(part, segment, timeline)
        return True

    def _best_copy(self, timeline: StoredTimeline, sequence: int) -> str:
        """Return the path of an archived segment, or that of its original if only that one is intact."""
        path = timeline.path_of(sequence)
        if timeline.original is not None and exists(original := str(timeline.original / segment_name(sequence))) \
                and not _is_intact(path):
            with contextlib.suppress(DiskError, NotFound):
                if _is_intact(original):
                    self.result.replaced.append(self.name)
                    return original
        return path

    def _is_unusable_duplicate(self, timeline: StoredTimeline, sequence: int) -> bool:
        """Whether the archive cannot read a segment that the backup has whole, as after a key rotation."""
        own = self._before
        if own is None or own.sequence != sequence or not own.closed or self._is_opened:
            return False
        try:
            with open_segment(path := timeline.path_of(sequence)) as segment:
                if segment.footer == own.footer:        # It has the time of the closing, so they were one file.
                    return not _is_prefix(self._backup, segment)
                return _is_prefix(self._backup, segment) and segment.file_size <= own.file_size
        except MissingKey:
            return os.path.getsize(path) == own.file_size
        except SPOILT:
            return os.path.getsize(path) <= own.file_size

    def _pass_truncation(self, part: LogPart, segment: Segment) -> None:
        """Raise MissingOperations if the segment follows a truncation that may be later than the time."""
        if self._before is None or (first := self._first_after_truncation(part, segment)) is None:
            return
        kept_index, timestamp = first[0] - 1, first[1]
        recorded = [cut.timestamp for cut in self._route.branch.truncations
                    if cut.has_removed(writer_id_of(self._before.header), kept_index + 1)]
        if self._until is not None and self._until <= min([timestamp, *recorded]):
            self.result.is_cut = True
            raise MissingOperations(
                f"the log was truncated after entry {kept_index} at some time before {time_text(timestamp)}",
                advice=f"use a later time{OR_SHORT_LOG}")
        if self.result.kept_index is None or kept_index < self.result.kept_index:
            self.result.kept_index = kept_index

    def _first_after_truncation(self, part: LogPart, segment: Segment) -> tuple[int, int] | None:
        """Return the index and the timestamp of a segment's first operation if it shows a truncation."""
        is_new_writer = writer_id_of(segment.header) != self._last_writer_id
        with contextlib.suppress(*SPOILT):      # The replay reports that.
            index = first_entries(segment.path).min_replicate_index
            paths = (file.path for file in reversed(part.files) if file.sequence != segment.sequence)
            if index and index <= self._last_index and (earlier := find_operation(paths, index)) \
                    and (own := find_operation([segment.path], index)) and own != earlier \
                    and (own[0] == earlier[0] or (is_new_writer and begins_with_plain_entry(segment))):
                return index, own[1]
        return None

    def _add(self, part: LogPart, segment: Segment, timeline: StoredTimeline) -> None:
        is_last = timeline is self._route.branch.timeline and segment.sequence == timeline.last
        if timeline.acknowledged is not None:
            segment.synced = timeline.acknowledged
        if self._until is not None:     # No write is further ahead of its successors than the largest error of a clock.
            self._is_past = (_verified(segment).min_timestamp or 0) >= self._until + from_micros(AHEAD_US_MAX)
        is_complete = segment.closed or _is_complete(segment, timeline, is_last=is_last)
        if part is not self.result.parts[-1]:
            self.result.parts.append(part)
        if part.files and part.files[-1].sequence == segment.sequence:
            part.files.pop()
        part.files.append(SegmentFile(segment.path, segment.sequence))
        self._before = segment
        if segment.footer is not None and segment.footer.max_replicate_index > 0:
            self._last_index, self._last_writer_id = segment.footer.max_replicate_index, writer_id_of(segment.header)
        if not is_complete:
            self.result.is_cut = is_last
            raise Truncated("the segment has no footer, so it was cut short or copied while it was being written",
                            advice=f"restore it{OR_SHORT_LOG if is_last else ''}")

    def _check_header(self, segment: Segment, timeline: StoredTimeline) -> None:
        if error := renamed(segment):
            raise error
        latest, writer, header = timeline.latest, writer_of(segment.header), segment.header
        if latest is not None and latest.sequence == segment.sequence and writer and writer.id != latest.writer_id:
            raise Contradiction("the segment is from another history of the log than the one that was archived here",
                                advice="restore it")
        if self._before is not None and header.tablet_id != self._before.header.tablet_id:
            if is_same_tablet(header.tablet_id, self._before.header.tablet_id):
                raise BadFormat("the tablet id in its header is corrupt", advice=_RESTORE)
            raise Contradiction("the segment belongs to another tablet or log", advice=OTHER_HISTORY)

    def _require_successor(self, segment: Segment) -> None:
        if self._before is not None and not continues(self._before.header, segment.header):
            raise Contradiction("the segment is from another history of the log than "
                                f"{segment_name(self._before.sequence)}", advice=OTHER_HISTORY)

    def _join(self, segment: Segment, leg: Leg, timeline: StoredTimeline) -> LogPart:
        """Return the part to which the first segment of a leg belongs."""
        own, before, start = self.result.parts[0], self._before, self._route.start
        if leg.overlap is not None and leg is not self._route.legs[0]:
            return LogPart([], leg.overlap.id, repeats=True)
        if before is not None and before.sequence == segment.sequence and not self._is_opened:
            if _is_prefix(self._backup, segment):
                return own
            if leg.overlap is None:
                raise _why_no_prefix(before, segment)
        if self._is_opened or leg.overlap is not None:
            return self._overlapping(segment)
        if before is not None and not before.closed and self._route.truncation is None:
            self.name = timeline.name_of(start.sequence)
            raise missing_segment()
        self._require_successor(segment)
        return own

    def _overlapping(self, segment: Segment) -> LogPart:
        """Return the part of a segment that repeats operations. One that begins later was matched by its writer."""
        last, archived = self._route.start.last, find_operation([segment.path], self._route.start.last.index)
        own = find_operation((one.path for one in reversed(self._backup.segments)), last.index)
        if archived is not None and archived != (own or (last.term, self._route.start.timestamp)):
            raise Contradiction(f"the segment has another operation {last.index} than the backup, so it is from "
                                "another history of the log", advice=OTHER_HISTORY)
        return LogPart([], last, repeats=archived is not None)


def _verified(segment: Segment) -> EntryTally:
    """Read all of a segment, so that its corruption does not stop the replay of earlier ones."""
    tally, scanner = EntryTally(), segment.scanner()
    while (chunk := scanner.next_chunk()) is not None:
        tally.add(chunk)
    for problem in classify_end(segment, scanner, tally.entries).problems:
        kind = BadFormat if problem.kind == Contradiction.kind else error_class(problem.kind)
        raise kind(problem.detail, advice=_RESTORE)
    footer = segment.footer
    if footer is not None and tally.replicates and (footer.min_replicate_index, footer.max_replicate_index) \
            != (tally.min_replicate_index, tally.max_replicate_index):
        raise BadFormat("the segment has other operations than its footer records", advice=_RESTORE)
    return tally


def _is_intact(path: str) -> bool:
    with contextlib.suppress(*SPOILT), open_segment(path) as segment:
        _verified(segment)
        return segment.closed
    return False


def _is_complete(segment: Segment, timeline: StoredTimeline, *, is_last: bool) -> bool:
    """Return whether a segment without a footer was not cut short.

    A stopped Kudu server leaves its last one with the preallocated zeros, and a surviving log may have a torn tail. An
    encrypted one that was closed on a full disk ends with an entry, and the next segment shows that none is missing.
    """
    end = segment.end_of_entries()
    if is_last:
        return timeline.is_surviving or os.pread(segment.fd, len(_ZEROS), end) == _ZEROS
    return segment.cipher is not None and end == segment.file_size


def _is_prefix(backup: Found, archived: Segment) -> bool:
    """Return whether an archived segment begins with the entries of the backup's last one. Raises Truncated."""
    own = backup.segments[-1]
    end = own.end_offset if own.closed else backup.unclosed[-1].end_offset
    if own.header == archived.header and archived.end_offset < end and not archived.closed:
        raise Truncated("the segment is shorter than the backup's copy of it", advice="restore that segment")
    with own.readable() as opened:
        return own.header == archived.header and own.first_offset == archived.first_offset \
            and archived.end_offset >= end and all(
                opened.read(at, size := min(MIB, end - at)) == archived.read(at, size)
                for at in range(own.first_offset, end, MIB))


def _why_no_prefix(own: Segment, archived: Segment) -> CorruptionError:
    _verified(archived)
    writer = writer_of(own.header)
    if own.header != archived.header and writer is not None and writer_of(archived.header) in (None, writer):
        return BadFormat("its header differs from the backup's copy of it", advice=_RESTORE)
    return Contradiction("the segment is from another history of the log than the backup", advice=OTHER_HISTORY)
