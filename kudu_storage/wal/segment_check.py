"""One file of a log as the tools read it: its entries, how far they were read, and what is wrong with it. Read-only.

survey.py and offline_log.py check what lies between the files. May not touch: anything but the file.
"""
import os
import time
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from typing import Final

from kudu_storage._native.wal import BatchChunk, EntryTally
from kudu_storage.errors import BadFormat, BlankSegment, Contradiction, DiskError, KuduStorageError, MissingOperations
from kudu_storage.wal.reader import Segment, SegmentFile
from kudu_storage.wal.report import Problem, SegmentReport
from kudu_storage.wal.segment_end import SegmentEnd, classify_end, unreadable_end
from kudu_storage.wal.survey import RESTORE, SurveyedFile

# How often, and how far apart in seconds, a torn tail is read again, because it may be an entry that is being written.
_LOOKS: Final = 3
_LOOK_S: Final = 0.005

ChunkHook = Callable[[BatchChunk], None]


@dataclass(frozen=True, slots=True)
class Batches:
    """Consecutive intact batches of the segment `sequence`: the first `count` of `chunk`."""

    sequence: int
    chunk: BatchChunk
    count: int

    def __iter__(self) -> Iterator[bytes]:
        return (self.chunk[position] for position in range(self.count))


class SegmentCheck:
    """A file with a segment's name. It owns the segment's descriptor.

    Attributes:
        surveyed: What the survey has found. `segment` and `open_error` come from it.
        tally: The counts of the entries that were read.
        end: Where and how the last read ended, or None before that.
        is_followed: Whether a later segment exists, so that this one must have a footer.
        was_collected: Whether log GC removed the file while it had no descriptor.
    """

    def __init__(self, file: SegmentFile, segment: Segment | None, open_error: KuduStorageError | None = None) -> None:
        self.file = file
        self.segment = segment
        self.open_error = open_error
        self.surveyed = SurveyedFile(file, segment, open_error)
        self.tally = EntryTally()
        self.end: SegmentEnd | None = None
        self.is_followed = False
        self.was_collected = False
        self._seconds = 0.0

    @classmethod
    def of(cls, surveyed: SurveyedFile) -> SegmentCheck:
        check = cls(surveyed.file, surveyed.segment, surveyed.error)
        check.surveyed = surveyed
        return check

    @classmethod
    def open(cls, file: SegmentFile) -> SegmentCheck | None:
        """Open a listed file. Returns None if the log's writer has removed it since."""
        surveyed = SurveyedFile.open(file)
        return None if surveyed is None else cls.of(surveyed)

    def close(self) -> None:
        if self.segment is not None:
            self.segment.close()

    @property
    def left_out(self) -> str | None:
        """Why the file is not part of the log, if it is not."""
        return self.surveyed.left_out

    @property
    def name(self) -> str:
        return os.path.basename(self.file.path)

    @property
    def sequence(self) -> int | None:
        """The number in the header, or in the name if the header is unreadable."""
        return self.file.sequence if self.segment is None else self.segment.sequence

    @property
    def is_unused(self) -> bool:
        """Whether the file was preallocated, and is still waiting for its header."""
        return self.surveyed.verdict == "blank"

    # -- reading -------------------------------------------------------------------------------------------------------
    def read(self, each: ChunkHook | None = None) -> Iterator[Batches]:
        """Yield the intact batches that have not been read yet, and set `end`. Raises as Segment.readable().

        `each` is called with every chunk. If it raises BadFormat with a batch's offset, that batch is malformed.
        """
        if self.segment is None:
            return
        started = time.monotonic()
        with self.segment.readable() as segment:
            offset = segment.first_offset if self.end is None else self.end.offset
            looks = 0
            while True:
                if not segment.closed and self.open_error is None:
                    segment.look_again()
                self.end, is_parsed = yield from self._scan(segment, offset, each)
                looks = 0 if self.end.offset > offset else looks + 1
                offset = self.end.offset
                if not is_parsed or segment.closed or self.end.status != "torn_tail" or looks >= _LOOKS:
                    break
                time.sleep(_LOOK_S)
            if self.end.status == "ok" and (error := _footer_range_error(segment, self.tally)) is not None:
                self.end.status, self.end.detail = "corrupt", error.detail
                self.end.problems.append(Problem.of(error))
        self._seconds += time.monotonic() - started

    def _scan(self, segment: Segment, first_offset: int,
              each: ChunkHook | None) -> Generator[Batches, None, tuple[SegmentEnd, bool]]:
        """Returns how the segment ends, and whether all its batches could be parsed."""
        scanner = segment.scanner(first_offset)
        while True:
            try:
                chunk = scanner.next_chunk()
            except DiskError as error:
                return unreadable_end(segment, scanner, self.tally.entries, error), True
            if chunk is None:
                return classify_end(segment, scanner, self.tally.entries), True
            try:
                self.tally.add(chunk)
                if each is not None:
                    each(chunk)
            except BadFormat as malformed:
                malformed.offset = segment.first_offset if malformed.offset is None else malformed.offset
                yield _before(segment, chunk, malformed.offset)
                return classify_end(segment, scanner, self.tally.entries, malformed), False
            yield Batches(segment.sequence, chunk, len(chunk))

    def read_again(self) -> Iterator[Batches]:
        """Yield the batches that read() has yielded, whatever was appended since. Raises as Segment.readable()."""
        if self.segment is None or self.end is None:
            return
        with self.segment.readable() as segment:
            scanner = segment.scanner()
            while scanner.offset < self.end.offset:
                chunk = scanner.next_chunk()
                if chunk is None:
                    raise Contradiction("the segment changed while it was being read", path=segment.path,
                                        offset=scanner.offset, advice="reading the log again")
                yield _before(segment, chunk, self.end.offset)

    # -- results -------------------------------------------------------------------------------------------------------
    def report(self) -> SegmentReport:
        """Describe what was read. As in Kudu, a file that cannot be opened has no entries."""
        segment, tally = self.segment, self.tally
        if self.open_error is not None:
            try:
                size = os.stat(self.file.path).st_size
            except OSError:
                size = 0
            is_blank = self.is_unused or isinstance(self.open_error, BlankSegment)
            return SegmentReport(self.file.sequence, self.file.path, 0, 0, 0, size, None, False, None, None,
                                 "blank" if is_blank else "unreadable",
                                 self.open_error.detail, self._seconds)
        assert segment is not None and self.end is not None
        return SegmentReport(
            segment.sequence, segment.path, tally.entries, tally.replicates, tally.commits, segment.file_size,
            segment.codec_name, segment.closed, tally.min_replicate_index, tally.max_replicate_index, self.end.status,
            "; ".join(filter(None, [self.end.detail, *segment.notes])), self._seconds)

    def problems(self) -> list[Problem]:
        """Return all problems within the file that are known so far."""
        if self.surveyed.verdict == "leftover":
            return []
        problems = self.surveyed.problems()
        if self.end is not None and self.open_error is None:
            problems += self.end.problems
        if self.end is not None and self.lacks_footer:
            detail = "the segment has no footer although others follow: entries at its end may be missing"
            problems.append(Problem("torn_tail" if self.end.status == "torn_tail" else "truncated", self.sequence,
                                    self.end.offset, f"{detail} ({self.end.detail})" if self.end.detail else detail,
                                    "compare its last operation with the next segment's first one"))
        return problems + [index_gap(self.sequence, *jump) for jump in self.tally.jumps]

    @property
    def lacks_footer(self) -> bool:
        """Whether the entries end without corruption and without a footer, although the writer went on."""
        return self.is_followed and self.open_error is None and self.segment is not None and not self.segment.closed \
            and self.end is not None and self.end.status not in ("corrupt", "unreadable")


def index_gap(sequence: int | None, before: int, after: int, offset: int | None) -> Problem:
    """Return the problem of operations that are missing between two indexes."""
    return Problem(MissingOperations.kind, sequence, offset,
                   f"operation {before} is followed by operation {after}: {after - before - 1} are missing", RESTORE)


def _before(segment: Segment, chunk: BatchChunk, end_offset: int) -> Batches:
    return Batches(segment.sequence, chunk, sum(offset < end_offset for offset, _, _ in chunk.refs()))


def _footer_range_error(segment: Segment, tally: EntryTally) -> Contradiction | None:
    """Return an error if the footer's index range differs from the entries'. Kudu skips this check; log GC needs it."""
    if segment.footer is None:
        return None
    footer = segment.footer
    said = tuple(getattr(footer, name) if footer.HasField(name) else None
                 for name in ("min_replicate_index", "max_replicate_index"))
    read = (tally.min_replicate_index, tally.max_replicate_index)
    if said == read:
        return None
    return Contradiction(f"the footer records operations {_range(*said)}, but {_range(*read)} were read",
                         path=segment.path, segment=segment.sequence, offset=segment.end_offset)


def _range(first: int | None, last: int | None) -> str:
    return "none" if first is None and last is None else f"{first} to {last}"
