"""Reads an entire log and reports its contents and problems. Read-only; it makes no decisions.

Invariants:
V1  Every segment file in the directory gets exactly one report, whatever is wrong with it.
V2  A zero-filled or torn tail of an unclosed last segment is the normal end of a log, not a problem.
V3  The entries counted are those that Kudu's reader would return before it stops.
V4  The log may be written meanwhile. A half-written entry, or a file removed since the listing, is not a problem.
"""
from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from kudu_storage._native.wal.entry import EntryTally
from kudu_storage._native.wal.segment import BatchChunk
from kudu_storage.errors import BadFormat, BlankSegment, DiskError, KuduStorageError, MissingOperations
from kudu_storage.wal.missing_log import is_log, no_log
from kudu_storage.wal.reader import (
    Segment,
    SegmentFile,
    check_sequence,
    list_segments,
    open_listed,
    sequence_of_name,
    was_removed,
)
from kudu_storage.wal.report import Problem, SegmentReport, error_class
from kudu_storage.wal.segment_end import SegmentEnd, classify_end, unreadable_end
from kudu_storage.wal.sequence import tablet_problems

# How often, and how far apart in seconds, a torn tail is looked at that may be an entry on its way.
_LOOKS = 3
_LOOK_S = 0.005
_FETCH = "restore the segment from a backup, or copy the replica from a peer"


@dataclass(frozen=True, slots=True)
class VerifyReport:
    """All segments in order, and all problems."""

    segments: tuple[SegmentReport, ...]
    problems: tuple[Problem, ...]

    @property
    def ok(self) -> bool:
        return not self.problems

    def to_json(self) -> dict[str, Any]:
        """The object that `wal verify --report json` prints."""
        return {"segments": [s.to_json() for s in self.segments], "problems": [p.to_json() for p in self.problems]}


@dataclass(frozen=True, slots=True)
class Checked:
    """The result of reading one segment: its report, the problem that stopped it, and the counts up to there.

    `end_offset` is the first byte after the valid entries, or None if the header could not be read.
    """

    report: SegmentReport
    problems: tuple[Problem, ...]
    tally: EntryTally | None
    end_offset: int | None = None


def verify(path: str | os.PathLike[str], progress: Callable[[SegmentReport], None] | None = None, *,
           each: Callable[[BatchChunk], None] | None = None) -> VerifyReport:
    """Check a tablet's log directory, or one segment file as if it were the last of its log.

    `each` is called with every chunk of valid entries, in log order. If it raises BadFormat with a batch's offset, that
    batch counts as malformed.

    Raises only NotFound and DiskError, for the directory itself. Corruption and a missing log are recorded in the
    report.
    """
    files = log_files(path)
    segments: list[Segment] = []
    checked: list[Checked] = []
    if not files and not is_log(path):
        return VerifyReport((), (Problem.of(no_log(path)),))
    for file in files:
        segment, result = check_file(file, each)
        if result.report.status == "removed":
            if was_collected(files, file):      # and so were those before it: they are not the log's any more
                segments, checked = [], []
            continue
        if segment is not None:
            segment.close()     # Only its header is needed from here on.
            segments.append(segment)
        checked.append(result)
        if progress is not None:
            progress(result.report)
    if files and not checked:
        return verify(path, progress, each=each)        # none of those that were listed is left
    problems = [p for c in checked for p in c.problems]
    unreadable = {c.report.sequence for c in checked if c.tally is None and c.report.sequence is not None}
    problems += check_sequence(segments, unreadable) if os.path.isdir(path) else []
    problems += tablet_problems(segments)
    checked.sort(key=lambda c: (c.report.sequence is None, c.report.sequence or 0))
    problems += _unclosed_problems(checked) + _index_problems(checked)
    return VerifyReport(tuple(c.report for c in checked), tuple(sorted(problems, key=_place)))


def log_files(path: str | os.PathLike[str]) -> list[SegmentFile]:
    """Return the segment files in a directory, or the single file named. Raises NotFound, DiskError."""
    if os.path.isdir(path):
        return list_segments(path)
    if not os.path.exists(path):
        raise no_log(path)
    return [SegmentFile(os.fspath(path), sequence_of_name(os.fspath(path)))]


def was_collected(files: Sequence[SegmentFile], removed: SegmentFile) -> bool:
    """Return True if a removed file was at the log's front (log GC), False if at its end (truncation)."""
    return files[0] is removed or was_removed(files[0])


def check_file(file: SegmentFile, each: Callable[[BatchChunk], None] | None = None) -> tuple[Segment | None, Checked]:
    """Open and read one file. If the segment could be opened, it is left open for the caller."""
    started = time.monotonic()
    try:
        segment = open_listed(file)
    except KuduStorageError as error:
        return None, _not_opened(file, error, time.monotonic() - started)
    if segment is None:
        return None, Checked(SegmentReport(file.sequence, file.path, 0, 0, 0, 0, None, False, None, None, "removed", "",
                                           0.0), (), None)
    try:
        return segment, check_segment(segment, each)
    except BaseException:
        segment.close()
        raise


def _not_opened(file: SegmentFile, error: KuduStorageError, seconds: float) -> Checked:
    blank = isinstance(error, BlankSegment)
    try:
        size = os.stat(file.path).st_size
    except OSError:
        size = 0
    report = SegmentReport(file.sequence, file.path, 0, 0, 0, size, None, False, None, None,
                           "blank" if blank else "unreadable", error.detail, seconds)
    return Checked(report, () if blank else (Problem.of(error, file.sequence),), None)


def check_segment(segment: Segment, each: Callable[[BatchChunk], None] | None = None) -> Checked:
    """Read all entries of an open segment. `each` is as for verify()."""
    started = time.monotonic()
    tally = EntryTally()
    end, is_whole = _read(segment, segment.first_offset, tally, each)
    looks = 0
    while is_whole and not segment.closed and end.status == "torn_tail" and looks < _LOOKS:
        looks += 1
        time.sleep(_LOOK_S)
        segment.look_again()
        before = end.offset
        end, is_whole = _read(segment, before, tally, each)
        if end.offset > before:
            looks = 0
    problems = list(end.problems)
    wrong_range = _footer_range_error(segment, tally) if end.status == "ok" else None
    if wrong_range is not None:
        end.status, end.detail = "corrupt", wrong_range.detail
        problems.append(Problem.of(wrong_range))
    problems += [_jump(segment.sequence, *jump) for jump in tally.jumps]
    report = SegmentReport(
        segment.sequence, segment.path, tally.entries, tally.replicates, tally.commits, segment.file_size,
        segment.codec_name, segment.closed, tally.min_replicate_index, tally.max_replicate_index, end.status,
        "; ".join(filter(None, [end.detail, *segment.notes])), time.monotonic() - started)
    return Checked(report, tuple(problems), tally, end.offset)


def _read(segment: Segment, first_offset: int, tally: EntryTally,
          each: Callable[[BatchChunk], None] | None) -> tuple[SegmentEnd, bool]:
    """Count the entries from `first_offset` on. Returns how the segment ends, and whether all could be parsed."""
    scanner = segment.scanner(first_offset)
    malformed: BadFormat | None = None
    refused: DiskError | None = None
    try:
        while (chunk := scanner.next_chunk()) is not None:
            tally.add(chunk)
            if each is not None:
                each(chunk)
    except BadFormat as error:
        malformed = error
        malformed.offset = segment.first_offset if error.offset is None else error.offset
    except DiskError as error:
        refused = error
    if refused is not None:
        return unreadable_end(segment, scanner, tally.entries, refused), True
    return classify_end(segment, scanner, tally.entries, malformed), malformed is None


def _footer_range_error(segment: Segment, tally: EntryTally) -> KuduStorageError | None:
    """Return an error if the footer's index range differs from the entries'. Kudu skips this check; log GC needs it."""
    if segment.footer is None:
        return None
    footer = segment.footer
    said = tuple(getattr(footer, name) if footer.HasField(name) else None
                 for name in ("min_replicate_index", "max_replicate_index"))
    read = (tally.min_replicate_index, tally.max_replicate_index)
    if said == read:
        return None
    return error_class("contradiction")(
        f"the footer records operations {_range(*said)}, but {_range(*read)} were read", path=segment.path,
        segment=segment.sequence, offset=segment.end_offset)


def _range(first: int | None, last: int | None) -> str:
    return "none" if first is None and last is None else f"{first} to {last}"


def _jump(sequence: int | None, before: int, after: int, offset: int | None) -> Problem:
    return Problem(MissingOperations.kind, sequence, offset,
                   f"operation {before} is followed by operation {after}: {after - before - 1} are missing", _FETCH)


def _index_problems(checked: Sequence[Checked]) -> list[Problem]:
    """Report operations that are missing between consecutive segments."""
    problems: list[Problem] = []
    last: int | None = None
    for item in checked:
        tally = item.tally
        if tally is None or tally.first_replicate is None or tally.last_replicate is None:
            continue
        first = tally.first_replicate.index
        if last is not None and first > last + 1:
            problems.append(_jump(item.report.sequence, last, first, None))
        last = tally.last_replicate.index
    return problems


def _unclosed_problems(checked: Sequence[Checked]) -> list[Problem]:
    """Report segments without a footer, except the last: a writer closes each segment before it starts the next."""
    problems: list[Problem] = []
    used = [c for c in checked if c.report.status not in ("blank", "unreadable")]
    for item in used[:-1]:
        report = item.report
        if report.footer or report.status == "corrupt":
            continue
        kind = "torn_tail" if report.status == "torn_tail" else "truncated"
        detail = "the segment has no footer although others follow: entries at its end may be missing"
        problems.append(Problem(kind, report.sequence, item.end_offset,
                                f"{detail} ({report.detail})" if report.detail else detail,
                                "compare its last operation with the next segment's first one"))
    return problems


def _place(problem: Problem) -> tuple[int, int]:
    return (-1 if problem.segment is None else problem.segment, -1 if problem.offset is None else problem.offset)
