"""Knows the closed segments of an open log. It inspects the old ones only when their facts are needed. Read-only.

- A bad segment, which is missing, corrupt or unreadable, fails only the readers of its operations. Its facts claim all
  indexes between those of its neighbours, so that anchors retain it and no reader skips it.
- Any later segment may replace an operation. So a reader inspects all of them, unless the log index has the operation
  in the log's current term: Raft replaces none by one of the same term.
"""
import contextlib
import copy
import itertools
import os
import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any, Final

from kudu_storage.errors import KuduStorageError, Truncated
from kudu_storage.wal.log_index import SLOT_BYTES
from kudu_storage.wal.log_inspection import facts_of
from kudu_storage.wal.log_reader import LogReading, is_fault_of_segment
from kudu_storage.wal.log_recovery import INDEX_MAX
from kudu_storage.wal.manifest import read_log_manifest
from kudu_storage.wal.reader import Segment, check_sequence, renamed
from kudu_storage.wal.report import error_class
from kudu_storage.wal.retention import SegmentFacts
from kudu_storage.wal.segment_list import SegmentList
from kudu_storage.wal.survey import NEWEST_INSPECTED

_TERM_AND_SEGMENT: Final = struct.Struct("<qQ")


class ClosedSegments:
    """The log's closed segments, by sequence number. Each intact one is inspected at most once.

    Args:
        sequences: Those that were closed before. Later ones are inspected as soon as they are seen.
        known: The facts of some of them.
    """

    def __init__(self, reading: LogReading, sequences: range, known: Iterable[SegmentFacts] = ()) -> None:
        self.reading = reading
        self.freed_index = 0        # This process has freed the log index's slots below it.
        self.errors: dict[int, KuduStorageError] = {}       # of the bad segments
        self.facts = {facts.sequence: facts for facts in known}
        self._earlier = sequences
        # With the list of the newest ones that are all known. It is one value, because a signal may come at any time.
        self._known = sequences, SegmentList()
        for sequence in sequences[-NEWEST_INSPECTED:]:
            self.look(sequence)
        self._known = sequences, self._newest_of(sequences)

    @property
    def first_sequence(self) -> int:
        """The number of the first retained segment, which may not be closed yet."""
        return self._known[0].start

    def as_of(self, state: dict[str, Any]) -> SegmentList:
        """Return all segments as of the writer's `state`, including the active one."""
        end = state["sequence"] if state["open"] else state["sequence"] + 1
        while (known := self._known)[0].stop < end:
            later = [facts for sequence in range(known[0].stop, end) if (facts := self.look(sequence))]
            sequences = range(known[0].start, end)
            newest = known[1].extended(later) if len(later) == end - known[0].stop else self._newest_of(sequences)
            if self._known is known:        # A finalizer may have looked meanwhile.
                self._known = sequences, newest
        sequences, newest = known
        older = sequences[:len(sequences) - len(newest)]
        if state["open"]:
            first = state["segment_first_index"] or None
            # No caller asks for an operation above the last one, so the last one will do for what it replaced too.
            written = state["written_index"] if first else None
            newest = newest.with_active(SegmentFacts(state["sequence"], first, written, state["offset"], None, True))
        return LazySegmentList(self, older, newest, state) if older else newest

    def _newest_of(self, sequences: range) -> SegmentList:
        newest = list(itertools.takewhile(bool, map(self.facts.get, reversed(sequences))))
        return SegmentList().extended(filter(None, reversed(newest)))

    def look(self, sequence: int) -> SegmentFacts | None:
        """Return a closed segment's facts, or None if it is bad. Raises LogPoisoned, and DiskError for a shortage."""
        if sequence not in self.facts and sequence not in self.errors and sequence >= self.first_sequence:
            try:
                with self.reading.open_segment(sequence) as segment:
                    self._check(segment, sequence)
                    self.facts[sequence] = replace(facts_of(segment), sequence=sequence)
            except KuduStorageError as error:
                if not is_fault_of_segment(error):
                    raise
                self.errors[sequence] = copy.copy(error)        # The traceback would keep the log alive.
            if sequence in (known := self._known)[0] and len(self.facts) == len(known[0]):
                complete = known[0], self._newest_of(known[0])
                if self._known is known:    # Iterators do not hold the log's mutex.
                    self._known = complete
        return self.facts.get(sequence)

    def _check(self, segment: Segment, sequence: int) -> None:
        """Raise for what the survey would have found."""
        if not segment.closed and not segment.had_no_space_for_footer(segment.end_of_entries()):
            raise Truncated("the segment has lost its footer since it was closed", path=segment.path)
        if (error := renamed(segment)) is not None:
            raise error
        problems = []
        if sequence in self._earlier:
            with contextlib.suppress(KuduStorageError), self.reading.open_segment(sequence + 1) as successor:
                problems = [] if renamed(successor) else check_sequence([segment, successor])
        for problem in problems:
            raise error_class(problem.kind)(problem.detail, path=segment.path)

    def may_replace(self, sequence: int) -> bool:
        """Whether the writer has replaced operations in this segment or a later one, since this object was made."""
        return sequence >= self._earlier.stop and not self.reading.writer.wrote_plain(sequence)

    def forget_below(self, sequence: int) -> None:
        """Forget the segments that are no longer part of the log."""
        sequences = range(max(sequence, self.first_sequence), max(sequence, self._known[0].stop))
        self._known = sequences, self._newest_of(sequences)
        self.facts = {number: facts for number, facts in self.facts.copy().items() if number >= sequence}


class LazySegmentList(SegmentList):
    """A list of which the `older` segments may be bad, or not inspected yet. Its methods raise as look()."""

    __slots__ = ("_bounds", "_closed", "_newest", "_older", "_state")

    def __init__(self, closed: ClosedSegments, older: range, newest: SegmentList, state: dict[str, Any]) -> None:
        self._closed, self._older, self._newest, self._state = closed, older, newest, state
        self._bounds: dict[int, tuple[int, int]] = {}       # of the bad segments

    def __iter__(self) -> Iterator[SegmentFacts]:
        return itertools.chain(map(self._facts_of, self._older), self._newest)

    def __reversed__(self) -> Iterator[SegmentFacts]:
        return itertools.chain(reversed(self._newest), map(self._facts_of, reversed(self._older)))

    def __len__(self) -> int:
        return len(self._older) + len(self._newest)

    def first_index(self, written_index: int) -> int:
        first = next(filter(None, (facts.first_index for facts in self)), INDEX_MAX)
        return min(first, self._newest.first_index(written_index))

    def owner_of(self, index: int) -> tuple[SegmentFacts, int] | None:
        below = self._newest.first_index(self._state["written_index"])
        if index >= below:
            return self._newest.owner_of(index)
        self._closed.errors.clear()     # The files may have been restored.
        term, sequence = slot = self._slot(index)
        # Raft replaces no operation by one of the same term, so later segments need no inspection.
        if term == self._state["term"] and sequence in self._older[:-NEWEST_INSPECTED]:
            facts = self._facts_of(sequence)
            last = min(facts.last_index or 0, below - 1)
            if (facts.first_index or INDEX_MAX) <= index <= last and self._slot(last) == slot:
                return facts, last + 1
        for facts in map(self._facts_of, reversed(self._older)):
            if (first := facts.first_index or INDEX_MAX) <= index:
                return facts, below     # If a gap follows the segment, its reader reports that.
            below = min(below, first)
        return None

    def highest_index_before(self, sequence: int) -> int:
        """The previous segment's will do, since the log ended there. If that is unknown, no index is above it."""
        if sequence == self._older.start:
            return 0
        return facts.last_index if (facts := self._closed.look(sequence - 1)) and facts.last_index else INDEX_MAX

    def error_of(self, sequence: int) -> KuduStorageError | None:
        return self._closed.errors.get(sequence)

    def _slot(self, index: int) -> tuple[int, int]:
        """Return an operation's term and segment according to the log index, or zeros."""
        return _TERM_AND_SEGMENT.unpack_from(self._closed.reading.slots(index, index).ljust(SLOT_BYTES, b"\0"))

    def _facts_of(self, sequence: int) -> SegmentFacts:
        if (facts := self._closed.look(sequence)) is not None:
            return facts
        known = self._bounds.get(sequence - 1) or self._bounds.get(sequence + 1)
        first, last = self._bounds[sequence] = known or self._bounds_of(sequence)
        size = 1        # Callers would pass over a segment without bytes.
        with contextlib.suppress(OSError):
            size = os.stat(self._closed.reading.path_of(sequence)).st_size or 1
        return SegmentFacts(sequence, first, last, size) if first <= last else SegmentFacts(sequence, None, None, size)

    def _bounds_of(self, sequence: int) -> tuple[int, int]:
        """Return the first and last index that a bad segment and its bad neighbours may hold."""
        closed, older = self._closed, self._older
        earlier = filter(None, map(closed.look, reversed(range(older.start, sequence))))
        later = itertools.chain(filter(None, map(closed.look, range(sequence + 1, older.stop))), self._newest)
        end = next(filter(None, (facts.first_index for facts in later)), self._state["written_index"] + 1)
        previous = next((facts for facts in earlier if facts.last_index), None)
        if previous is None or closed.may_replace(sequence):
            manifest = read_log_manifest(closed.reading.path)
            return max(0 if manifest is None else manifest.first_index, 1), end - 1
        # The log index may know of earlier operations that it has replaced.
        indexes = range((previous.last_index or 0) + 1)
        return bisect_left(indexes, True, key=lambda index: self._slot(index)[1] > previous.sequence), end - 1
