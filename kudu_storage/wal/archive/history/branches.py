"""Follows a timeline back through the others, by the writers and the operation indexes of their segments.

A timeline begins with the segments that its log still had. Those before them are in the timeline that the log, or the
log that it was copied from, had until then.

- A segment follows one of another timeline only if its writer continues that one's, and its operations do too.
- A starting Kudu server rewrites its log under new numbers and without writers. Such a log continues any other whose
  last operation it has, with the same term and timestamp.
- A segment that cannot be read fits any neighbour. A rebuild checks each segment again, and ends at that one.
- Release 0.5.0 may continue a timeline whose last segment the log has truncated since. So two branches can share a
  segment, and yet differ in an earlier one, which is then the last of its writer.
"""
import contextlib
import itertools
import math
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from functools import cached_property
from typing import NamedTuple

from kudu_storage.common.hybrid_time import time_text
from kudu_storage.common.opid import OpId
from kudu_storage.errors import MissingKey
from kudu_storage.wal.archive.history.stored_timeline import UNREADABLE, StoredTimeline
from kudu_storage.wal.archive.outline import Outline
from kudu_storage.wal.find_operation import find_operation
from kudu_storage.wal.lineage import Truncation
from kudu_storage.wal.log_inspection import first_entries
from kudu_storage.wal.reader import open_segment


class Piece(NamedTuple):
    """Consecutive segments of one timeline."""

    timeline: StoredTimeline
    sequences: range


class Operation(NamedTuple):
    """An operation, and the segment that has it."""

    id: OpId
    timestamp: int
    sequence: int


class Branch:
    """The history of a log that ends with a timeline. `older` has the branches of the timelines before it."""

    def __init__(self, timeline: StoredTimeline, older: list[Branch]) -> None:
        self.timeline, self.name, self.last, self._older = timeline, timeline.name, timeline.last, older

    def __str__(self) -> str:
        owner = self.timeline.owner
        return (f"{self.timeline.location} (written{f' in {owner.place}' if owner else ''} until "
                f"{time_text(self.end_timestamp)})")

    # -- its segments --------------------------------------------------------------------------------------------------
    @cached_property
    def pieces(self) -> list[Piece]:
        """Its segments in order, with gaps where none is left."""
        pieces, branch, sequence = [], self, self.last
        while run := branch.timeline.run_until(sequence):
            pieces.append(Piece(branch.timeline, run))
            branch, sequence = branch._parent(run) or branch, run.start - 1
        return pieces[::-1]

    def _parent(self, run: range) -> Branch | None:
        """Return the branch whose timeline has the segment before these."""
        sequence, own = run.start - 1, self.timeline
        if not (holders := [branch for branch in self._older if branch.timeline.has(sequence)]):
            return None
        after = own.outline(run.start)
        first_index = next((one.first_index if one else 0 for one in map(own.outline, run)
                            if one is None or one.first_index), 0)

        def goes_on_alike(other: StoredTimeline) -> bool:
            return other.has(run.start) and other.outline(run.start) == after

        def fits(other: StoredTimeline) -> bool:
            if (before := other.outline(sequence)) is None or after is None:
                return True
            if after.writer is None:
                return goes_on_alike(other)
            if after.writer.first_sequence < run.start:     # A leader may have replaced operations in between.
                return before.writer == after.writer and not 0 < before.last_index < first_index - 1
            return after.writer.previous_id == before.writer_id \
                and (not before.last_index or first_index in (0, before.last_index + 1))

        parents = [branch for branch in holders if fits(branch.timeline)] \
            or [branch for branch in holders if goes_on_alike(branch.timeline)]
        return max(parents, default=None, key=lambda branch: (
            branch.timeline.outline(sequence) is not None, self.has_owner_of(branch), branch.timeline.number))

    @property
    def first(self) -> int:
        """The number of its first segment, or 0."""
        return self.pieces[0].sequences.start if self.pieces else 0

    @property
    def gaps(self) -> list[range]:
        """The numbers of the segments that are missing after its first one."""
        between = (range(a.sequences.stop, b.sequences.start) for a, b in itertools.pairwise(self.pieces))
        return [gap for gap in (*between, range(self.last + 1, self.timeline.promised + 1)) if gap]

    def holder(self, sequence: int) -> StoredTimeline | None:
        if self.timeline.runs and sequence in self.timeline.runs[-1]:
            return self.timeline
        return next((piece.timeline for piece in self.pieces if sequence in piece.sequences), None)

    def outline(self, sequence: int) -> Outline | None:
        holder = self.holder(sequence)
        return None if holder is None else holder.outline(sequence)

    def pieces_from(self, sequence: int) -> list[Piece]:
        """Return the segments from this one to the next gap."""
        pieces = []
        for timeline, sequences in self.pieces:
            if sequence in sequences:
                pieces.append(Piece(timeline, range(sequence, sequences.stop)))
                sequence = sequences.stop
        return pieces

    # -- its operations ------------------------------------------------------------------------------------------------
    def _outlines(self, sequence: int, step: int) -> Iterator[Outline]:
        while (outline := self.outline(sequence)) is not None:
            yield outline
            sequence += step

    def index_until(self, sequence: int) -> int:
        """Return the last operation up to the end of a segment, or 0 if it is unknown."""
        return next((outline.last_index for outline in self._outlines(sequence, -1) if outline.last_index), 0)

    def index_from(self, sequence: int) -> int:
        """Return the first operation from a segment on, or 0 if there is none or it is unknown."""
        return next((outline.first_index for outline in self._outlines(sequence, 1) if outline.first_index), 0)

    @cached_property
    def last_index(self) -> int:
        return self.index_until(self.last)

    @property
    def end_timestamp(self) -> int:
        """When its last segment was closed."""
        owner = self.timeline.owner
        return self.timeline.end_of(self.last) if self.last else owner.since if owner else 0

    def find(self, index: int) -> Operation | None:
        """Return an operation, or None if it is missing or cannot be read. It reads one whole segment."""
        for _, sequences in reversed(self.pieces):
            if count := bisect_right(sequences, index, key=lambda sequence: self.index_from(sequence) or index + 1):
                return self._find_in(sequences[count - 1], index)
        return None

    def _find_in(self, sequence: int, index: int) -> Operation | None:
        with contextlib.suppress(*UNREADABLE, MissingKey):
            if (timeline := self.holder(sequence)) and (found := find_operation([timeline.path_of(sequence)], index)):
                return Operation(OpId(found[0], index), found[1], sequence)
        return None

    def schema_version_before(self, timestamp: int) -> int | None:
        """Return the schema version with which the last segment before a hybrid time began, or None if unknown."""
        with contextlib.suppress(*UNREADABLE, MissingKey):
            for timeline, sequences in reversed(self.pieces):
                count = bisect_left(sequences, timestamp, key=timeline.end_of)
                for sequence in reversed(sequences[:count + 1]):
                    if (first_entries(timeline.path_of(sequence)).min_timestamp or timestamp) < timestamp:
                        with open_segment(timeline.path_of(sequence)) as segment:
                            return int(segment.header.schema_version)
        return None

    # -- its relatives -------------------------------------------------------------------------------------------------
    def has_owner_of(self, other: Branch) -> bool:
        """Return whether both are of one branch of a name. The surviving directory continues any."""
        return self.timeline.is_surviving or self.timeline.directory_id == other.timeline.directory_id

    @property
    def truncations(self) -> tuple[Truncation, ...]:
        return () if self.timeline.owner is None else self.timeline.owner.truncations

    def truncation_of(self, older: Branch) -> Truncation | None:
        """Return the truncation with which its log has left an older branch."""
        if not self.truncations or (end := older.outline(older.last)) is None:
            return None
        return next((cut for cut in self.truncations if cut.has_removed(end.writer_id, older.last_index)), None)

    def with_removed(self, cut: Truncation, until: int) -> Branch | None:
        """Return an older branch that has an operation from before a hybrid time which a truncation has removed."""
        for older in self._older:
            outline = older.timeline.outline(cut.sequence) if older.timeline.has(cut.sequence) else None
            if outline is not None and cut.has_removed(outline.writer_id, outline.last_index):
                with contextlib.suppress(*UNREADABLE):
                    first = find_operation([older.timeline.path_of(cut.sequence)], cut.kept_index + 1)
                    if first is not None and first[1] < until:
                        return older
        return None

    @property
    def begins_without_writer(self) -> bool:
        return (outline := self.outline(self.first)) is not None and outline.writer is None

    @cached_property
    def rewrites(self) -> tuple[Branch, Operation] | None:
        """The branch that it continues under other numbers, and where it has that one's last operation."""
        if self._older and self.begins_without_writer:
            for older in sorted(self._older, key=lambda branch: -branch.last_index):
                if older.pieces and older.pieces[0].timeline is not self.pieces[0].timeline \
                        and (own := self.find(older.last_index)) and (other := older.find(older.last_index)) \
                        and own[:2] == other[:2]:
                    return older, own
        return None

    def contains(self, older: Branch) -> bool:
        """Return whether it has all operations of an older branch."""
        if self.holder(older.last) is older.timeline or (self.rewrites is not None and self.rewrites[0] is older):
            return True
        return self._shares(older, older.last) and all(
            self.index_until(sequence) >= older.index_until(sequence) for sequence in self._partings(older, older.last))

    def _shares(self, other: Branch, sequence: int) -> bool:
        """Return whether both have a segment that began as the same file."""
        own, others = self.outline(sequence), other.outline(sequence)
        return own is not None and others is not None \
            and (own == others or (own.writer is not None and own.writer == others.writer))

    def _partings(self, other: Branch, sequence: int) -> Iterator[int]:
        """Yield the last segment that both share, and each earlier one of which they have different lengths."""
        yield sequence
        while (own := self.outline(sequence)) and own.writer and self.holder(sequence) is not other.holder(sequence):
            sequence = min(own.writer.first_sequence, sequence) - 1
            if self._shares(other, sequence) and self.index_until(sequence) != other.index_until(sequence):
                yield sequence

    def differs_from(self, other: Branch) -> float:
        """Return the time of its first operation that another branch lacks: infinity for none, and 0 if unknown."""
        both = range(max(self.first, other.first), min(self.last, other.last) + 1)
        count = bisect_left(both, True, key=lambda sequence: not self._shares(other, sequence))
        if not count:
            return 0
        parting = min(self._partings(other, both[count - 1]))
        if not (index := min(self.index_until(parting), other.index_until(parting))):
            return 0
        if index < self.index_until(parting) and (first := self._find_in(parting, index + 1)):
            return first.timestamp
        index = min(index + 1, self.index_from(parting + 1) or index + 1)
        if 0 < self.last_index < index:
            return self.end_timestamp if self.timeline.promised > self.last else math.inf
        return 0 if (first := self.find(index)) is None else first.timestamp
