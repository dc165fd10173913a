"""The reader of all `wal` commands. It yields what is intact in a log, and records what is not. Read-only.

Invariants:
- Whatever is passed over is named in `problems`. Corruption ends a segment, and reading continues with the next.
- A zero-filled or torn tail of an unclosed last segment is the normal end of a log, unless it was synced.
- The log may be written meanwhile. All segments are opened first, and their descriptors outlast log GC.
- A second file with a segment's number, and a segment of another tablet, are checked, but yield no entries.

Without a manifest, a missing first or last segment cannot be noticed: the rest is a valid log.
"""
import os
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, Literal, NamedTuple

from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFormat, Collected, Contradiction, KuduStorageError, NotFound
from kudu_storage.wal.log_files import small_faults, verdict_of
from kudu_storage.wal.manifest import LogManifest
from kudu_storage.wal.missing_log import is_log, no_log
from kudu_storage.wal.reader import (
    Segment,
    SegmentFile,
    list_segments,
    open_segment,
    sequence_of_name,
    was_removed,
)
from kudu_storage.wal.report import Problem, error_class
from kudu_storage.wal.segment_check import Batches, ChunkHook, SegmentCheck, index_gap
from kudu_storage.wal.segment_writers import continues, writer_of
from kudu_storage.wal.survey import survey_log
from kudu_storage.wal.tools.entries import parse_entry_batch

_ENTRY_NUMBER_BITS: Final = 40

Break = Literal["gap", "history"]


class LogEntry(NamedTuple):
    """An entry and its position.

    Attributes:
        place: A number that grows with each entry, and is the same each time that the log is read.
        after: "gap" if entries before this one may be missing. "history" if it does not continue those before it,
            which includes the first entry.
    """

    segment: Segment
    message: "pb.LogEntryPB"
    place: int
    after: Break | None


class OfflineLog:
    """A log directory or one segment file. Close it, or use it as a context manager.

    Attributes:
        files: The files with a segment's name, in log order.
        lost: What the log's writer removed before it could be read. That is not corruption.
    """

    def __init__(self, path: str | os.PathLike[str], *, to_come: bool = False) -> None:
        """`to_come` accepts a directory that has no log yet. Raises NotFound or DiskError."""
        self.path = os.fspath(path)
        self.files: list[SegmentCheck] = []
        self.manifest: LogManifest | None = None
        self.lost: list[Problem] = []
        self._found: list[Problem] = []             # between files, or by the caller
        self._last: SegmentCheck | None = None      # the segment of the last REPLICATE that was read
        self._lost_sequence = 0                     # the last one that is in `lost`, or was
        self._passed: set[str] = set()              # the paths that refresh() must not open again
        self._last_sequence: int | None = None      # see stop_at()
        self._warnings: list[str] = []
        self.file_warnings: list[str] = []          # about the files beside the segments
        if os.path.isdir(path):
            self.file_warnings = list(map(str, small_faults(verdict_of(path))))
            self._open_directory()
            if not self.files and not to_come and not is_log(path):
                raise no_log(path)
        else:
            self._open_file()

    def __enter__(self) -> OfflineLog:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        for file in self.files:
            file.close()

    # -- opening -------------------------------------------------------------------------------------------------------
    def _open_file(self) -> None:
        file = SegmentCheck.open(SegmentFile(self.path, sequence_of_name(self.path))) \
            if os.path.exists(self.path) else None
        if file is None:
            raise no_log(self.path)
        self.files = [file]
        file.is_followed = file.segment is not None and not file.segment.closed and _has_successor(file.segment)

    def _open_directory(self, kept: SegmentCheck | None = None) -> None:
        """Open and order the files that come after `kept`, or all."""
        if self._passed:
            self._passed.intersection_update(file.path for file in list_segments(self.path))
        known = None if kept is None else kept.surveyed
        survey = survey_log(self.path, is_strict=True, known=known, passed=self._passed)
        self.files = [kept if kept is not None and file is known else SegmentCheck.of(file) for file in survey.files]
        self.manifest, found, is_followed = survey.manifest, survey.between, False
        self._warnings += survey.warnings
        for file in reversed(self.files):
            file.is_followed = is_followed and file.left_out is None
            is_followed |= file.surveyed.verdict == "member"
        if kept is not None and kept.sequence is not None and was_removed(kept.file):
            gaps = [p for p in found if p.kind == "missing_segment" and p.segment == kept.sequence + 1]
            if gaps:
                found.remove(gaps[0])
                self._lose(kept.sequence + 1, f"log GC was faster than this reader: {gaps[0].detail}",
                           "a longer retention, or a shorter interval between reads")
        self._found += found

    # -- reading -------------------------------------------------------------------------------------------------------
    @property
    def members(self) -> list[SegmentCheck]:
        """The segments whose entries make up the log."""
        return [file for file in self.files if file.segment is not None and file.left_out is None]

    def check(self, each: ChunkHook | None = None) -> Iterator[SegmentCheck]:
        """Read each file to its end, and then yield it. `each` is as for SegmentCheck.read()."""
        for file in self.files:
            deque(self._read(file, each if file.left_out is None else None), maxlen=0)
            if not file.was_collected:
                yield file

    def batches(self) -> Iterator[Batches]:
        """Yield the log's intact batches that have not been read yet."""
        for file in self.members:
            yield from self._read(file)

    def entries(self) -> Iterator[LogEntry]:
        """Yield the log's intact entries. Each further call yields the same ones.

        If there are files but none is a segment, raises the error of opening the first.
        """
        members = self.members
        for file in [] if members else self.files:
            if file.open_error is not None and not file.is_unused:
                raise file.open_error
        after: Break | None = "history"
        for number, file in enumerate(members):
            assert file.segment is not None
            place = number << _ENTRY_NUMBER_BITS
            before = members[number - 1] if number else None
            for batches in self._read(file, again=file.end is not None):
                if before is not None and after != "history":
                    after = _break_between(before, file) or after
                before = None
                for position, data in enumerate(batches):
                    batch = parse_entry_batch(data)
                    if batch is None:
                        self.add_problem(Problem(BadFormat.kind, batches.sequence, batches.chunk.refs()[position][0],
                                                 "the batch passes its checksum, but its entries cannot be parsed"))
                        continue
                    for message in batch.entry:
                        yield LogEntry(file.segment, message, place, after)
                        place, after = place + 1, None
            if before is not None:      # The segment has no entries.
                after = after or _break_between(before, file)

    def _read(self, file: SegmentCheck, each: ChunkHook | None = None, *, again: bool = False) -> Iterator[Batches]:
        is_checked = again or file.left_out is not None
        try:
            for batches in file.read_again() if again else file.read(each):
                if not is_checked and file.tally.replicates:
                    if self._last is not None and self._last is not file:
                        self._check_operations(self._last, file)
                    is_checked, self._last = True, file
                yield batches
        except NotFound as error:
            file.was_collected = True
            self._lose(file.sequence, error.detail, error.advice)

    def _check_operations(self, before: SegmentCheck, file: SegmentCheck) -> None:
        last, first = before.tally.last_replicate, file.tally.first_replicate
        assert last is not None and first is not None
        if (before.sequence or 0) < self._lost_sequence <= (file.sequence or 0):
            return
        if first.index > last.index + 1:
            self.add_problem(index_gap(file.sequence, last.index, first.index, None))
        elif is_other_history(before, file) \
                and not any(p.kind == Contradiction.kind and p.segment == file.sequence for p in self._found):
            self.add_problem(Problem(
                Contradiction.kind, file.sequence, None,
                f"operation {last} is followed by operation {first}: {file.name} is from another history of the log",
                "move the segments of one history out of the directory"))

    def _lose(self, sequence: int | None, detail: str, advice: str | None) -> None:
        self._lost_sequence = sequence or 0
        if (problem := Problem(Collected.kind, sequence, None, detail, advice)) not in self.lost:
            self.lost.append(problem)

    # -- following -----------------------------------------------------------------------------------------------------
    def skip_to_end(self) -> None:
        """Pass over all that the log holds now, with the problems of all segments but the last."""
        self._keep_last()
        deque(self.batches(), maxlen=0)

    def refresh(self) -> None:
        """Continue a directory that batches() has read: forget its problems, and open the segments that are new."""
        last = self._keep_last()
        if last is None or self._is_still_in_log(last):
            self._open_directory(last)
            return
        last.close()
        self._passed.clear()
        self._last = None
        self._open_directory()
        if last.tally.entries:
            newest = self._keep_last()
            if newest is not None and newest.segment is not None and newest.segment.closed:
                self.skip_to_end()
            self._lose(last.sequence, "the log was truncated; reading continues in its newest segment, and entries "
                       "that were appended before that are not shown", None)
        else:       # A writer that opens a log replaces a last segment that is empty.
            self._forget([file for file in self.files if (file.sequence or 0) < (last.sequence or 0)])

    def _keep_last(self) -> SegmentCheck | None:
        last = next(reversed(self.members), None)
        self._forget([file for file in self.files if file is not last])
        self._found, self.lost = [], []
        if last is not None:
            self._passed.add(last.file.path)
        return last

    def _forget(self, files: list[SegmentCheck]) -> None:
        for file in files:
            file.close()
            if file.segment is not None or file.is_followed:        # Otherwise it may still get its header.
                self._passed.add(file.file.path)
        forgotten = set(files)
        self.files = [file for file in self.files if file not in forgotten]

    def _is_still_in_log(self, last: SegmentCheck) -> bool:
        """Return False if a truncation removed what was read. A copy that has replaced the file takes its place."""
        assert last.segment is not None
        try:
            fresh = open_segment(last.file.path, ignore_footer=last.open_error is not None)
        except NotFound:        # Log GC removes the segments before it first, and a truncation leaves them.
            return not any((file.sequence or 0) < last.segment.sequence for file in list_segments(self.path)
                           if file.sequence is not None)
        except KuduStorageError:
            return True         # It is being closed. The old descriptor reads all that was written.
        if fresh.header != last.segment.header or (last.end is not None and fresh.end_offset < last.end.offset):
            fresh.close()
            return False
        last.segment.close()
        last.segment = last.surveyed.segment = fresh
        return True

    # -- results -------------------------------------------------------------------------------------------------------
    def add_problem(self, problem: Problem) -> None:
        """Record a problem, unless it is known."""
        if problem not in self._found:
            self._found.append(problem)

    def add_warning(self, text: str) -> None:
        """Record something that the user should know, and that is not a problem."""
        self._warnings.append(text)

    def stop_at(self, sequence: int) -> None:
        """Declare that the caller needs nothing after this segment, so that later problems do not count."""
        self._last_sequence = sequence

    @property
    def corruption(self) -> list[Problem]:
        """What is wrong with the log's files, as far as they were read, in log order."""
        problems = [problem for file in self.files for problem in file.problems()] + self._found
        if self._last_sequence is not None:
            problems = [problem for problem in problems if (problem.segment or 0) <= self._last_sequence]
        return sorted(problems, key=_place)

    @property
    def problems(self) -> list[Problem]:
        """All reasons why the entries that were read are not the entire log, in log order."""
        return sorted(self.corruption + self.lost, key=_place)

    @property
    def warnings(self) -> list[str]:
        """What was passed over although it is no problem, and what the caller has added."""
        torn = [f"{file.name} ends in a partly written entry at offset {file.end.offset}, which is not shown"
                for file in self.members[-1:] if file.end is not None and file.end.status == "torn_tail"
                and not file.problems()]
        return self.file_warnings + torn + self._warnings


@contextmanager
def reading(source: str | os.PathLike[str] | OfflineLog) -> Iterator[OfflineLog]:
    """Yield the log at a path, and raise its first problem at the end. An open log's problems are left to its owner."""
    if isinstance(source, OfflineLog):
        yield source
        return
    with OfflineLog(source) as log:
        yield log
        for problem in log.problems[:1]:
            raise error_of(problem)


def error_of(problem: Problem) -> KuduStorageError:
    """Return the error that stands for a problem."""
    kind = Collected if problem.kind == Collected.kind else error_class(problem.kind)
    return kind(problem.detail, segment=problem.segment, offset=problem.offset, advice=problem.advice)


def is_other_history(before: SegmentCheck, after: SegmentCheck) -> bool:
    """Return whether a segment is known not to continue the one before it. Both have been read, at least in part."""
    assert before.segment is not None and after.segment is not None
    headers = before.segment.header, after.segment.header
    if all(writer_of(header) is not None for header in headers):
        return after.segment.sequence == before.segment.sequence + 1 and not continues(*headers)
    # Without writers, only the operations can tell: Raft never replaces an operation by one of the same term.
    last, first = before.tally.last_replicate, after.tally.first_replicate
    return last is not None and first is not None and first.term == last.term and first.index <= last.index


def _break_between(before: SegmentCheck, after: SegmentCheck) -> Break | None:
    assert before.segment is not None and after.segment is not None
    if is_other_history(before, after):
        return "history"
    is_next = after.segment.sequence == before.segment.sequence + 1
    return None if is_next and not before.was_collected and not before.problems() else "gap"


def _has_successor(segment: Segment) -> bool:
    """Return whether the next segment of the same log lies beside a segment that has its original name."""
    if segment.name_sequence != segment.sequence:
        return False
    try:
        with open_segment(os.path.join(os.path.dirname(segment.path), f"wal-{segment.sequence + 1:09d}")) as after:
            return bool(after.header.tablet_id == segment.header.tablet_id)
    except KuduStorageError:
        return False


def _place(problem: Problem) -> tuple[int, int]:
    return (-1 if problem.segment is None else problem.segment, -1 if problem.offset is None else problem.offset)
