"""Finds the segments of one branch that continue a backup, from no more than the record of where the backup ends."""
import enum
import itertools
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from kudu_storage.errors import Contradiction, CorruptionError, MissingSegment
from kudu_storage.wal.archive.history.branches import Branch, Operation, Piece
from kudu_storage.wal.backup.manifest import LogEnd
from kudu_storage.wal.lineage import Truncation
from kudu_storage.wal.report import Problem

OR_SHORT_LOG: Final = ", or rebuild what comes before with --allow-short-log of `replay` or `archive restore`"
OTHER_HISTORY: Final = "the archive that was written after this backup, or the backup that belongs to this archive"


class Fit(enum.IntEnum):
    """How a branch relates to a backup. A lower one explains better why a rebuild does not get further."""

    CONTINUES = 0
    AFTER_GAP = 1       # It has later segments, but not the one that follows the backup.
    DIVERGES = 2
    BEHIND = 3          # It ends before the backup does.


class Leg(NamedTuple):
    """Consecutive segments. With `overlap`, Kudu has rewritten them, and they count from after that operation."""

    pieces: list[Piece]
    overlap: Operation | None = None


@dataclass(frozen=True, slots=True)
class Route:
    """The way from a backup along a branch.

    Attributes:
        problem: Why it ends before the log did, or None.
        is_cut: Whether that problem only means that the archive's end is missing.
        truncation: The deepest one that has removed operations of the backup, or None.
    """

    branch: Branch
    start: LogEnd
    fit: Fit
    legs: list[Leg] = field(default_factory=list)
    problem: Problem | None = None
    is_cut: bool = False
    truncation: Truncation | None = None

    @property
    def pieces(self) -> list[Piece]:
        """The archived segments that a rebuild reads."""
        return [piece for leg in self.legs for piece in leg.pieces]

    @property
    def end_timestamp(self) -> int:
        """When its last segment was closed, or the time of the backup's last operation."""
        ends = [timeline.end_of(sequences[-1]) for timeline, sequences in self.pieces[-1:]]
        return max([self.start.timestamp, *ends])


def problem_at(name: str, error: CorruptionError) -> Problem:
    """Return the problem of a segment that does not continue a log."""
    return Problem(error.kind, None, None, f"the log cannot be continued with {name}: {error.detail}", error.advice)


def missing_segment() -> MissingSegment:
    return MissingSegment("this segment is missing from the archive",
                          advice="restore it, or use a later backup or an earlier time")


def route_of(branch: Branch, start: LogEnd, until: int | None) -> Route:
    """Return the route from a backup along a branch, to a hybrid time or to its end."""
    cuts = list(itertools.dropwhile(lambda cut: not cut.has_removed(start.writer_id, start.last.index),
                                    branch.truncations))
    if cuts and until is not None and until <= cuts[0].timestamp:
        return Route(branch, start, Fit.BEHIND)
    if cuts:
        deepest = min(cuts, key=lambda cut: (cut.kept_index, cut.sequence))
        return _extended(Route(branch, start, Fit.CONTINUES, truncation=deepest), deepest.sequence)
    if _predates_truncation(branch, start):
        return Route(branch, start, Fit.BEHIND)
    sequence = start.sequence if branch.holder(start.sequence) else start.sequence + 1
    fit, outline = _fit(branch, start, sequence), branch.outline(sequence)
    if (fit != Fit.CONTINUES or (outline is not None and outline.writer is None)) and branch.begins_without_writer \
            and (rewritten := _rewritten(branch, start, until)) is not None:
        return rewritten
    route = Route(branch, start, fit)
    if fit == Fit.CONTINUES:
        return _extended(route, sequence)
    if fit == Fit.BEHIND:
        return _extended(route, start.sequence) if branch.last < start.sequence <= branch.timeline.promised else route
    if fit == Fit.AFTER_GAP:
        return replace(route, problem=problem_at(branch.timeline.name_of(start.sequence or 1), missing_segment()))
    return diverging(route, sequence)


def diverging(route: Route, sequence: int) -> Route:
    """Return a route with the problem that this segment of its branch contradicts the backup."""
    return replace(route, fit=Fit.DIVERGES, problem=problem_at(route.branch.timeline.name_of(sequence), Contradiction(
        "the segment is from another history of the log than the backup", advice=OTHER_HISTORY)))


def _predates_truncation(branch: Branch, start: LogEnd) -> bool:
    """Return whether the branch goes on with an operation that the log had removed before it was backed up."""
    following = branch.find(start.last.index + 1) if start.removed_writer_ids else None
    outline = None if following is None else branch.outline(following.sequence)
    if outline is None or outline.writer_id not in start.removed_writer_ids:
        return False
    # If the branch has removed it too, only an unreadable segment has joined it to that timeline.
    return not any(cut.has_removed(outline.writer_id, start.last.index + 1) for cut in branch.truncations)


def _fit(branch: Branch, start: LogEnd, sequence: int) -> Fit:
    """`sequence` is the number of the backup's last segment if the branch has it, and otherwise the next one."""
    if branch.holder(sequence) is None:
        is_behind = branch.last_index <= start.last.index if branch.last_index else branch.last < sequence
        return Fit.BEHIND if is_behind else Fit.AFTER_GAP
    if (outline := branch.outline(sequence)) is None or not start.sequence:
        return Fit.CONTINUES        # An unreadable segment fits any neighbour.
    if sequence == start.sequence:
        is_other = 0 != start.writer_id != outline.writer_id != 0
        return Fit.DIVERGES if is_other or _ends_earlier(branch, start) else Fit.CONTINUES
    if outline.writer is not None and start.writer_id not in (0, outline.writer.id, outline.writer.previous_id):
        return Fit.DIVERGES
    return Fit.AFTER_GAP if branch.index_from(sequence) > start.last.index + 1 else Fit.CONTINUES


def _ends_earlier(branch: Branch, start: LogEnd) -> bool:
    """Return whether the branch has left the backup's last segment before the backup's last operation."""
    outline = branch.outline(start.sequence)
    return outline is not None and outline.is_closed and 0 < branch.index_until(start.sequence) < start.last.index


def _rewritten(branch: Branch, start: LogEnd, until: int | None) -> Route | None:
    """Return the route through a log that a starting Kudu server has rewritten under new numbers."""
    route, overlap = Route(branch, start, Fit.CONTINUES), branch.find(start.last.index)
    # The backup's timestamp may be that of an earlier COMMIT_WAIT write.
    if overlap is None or overlap.id != start.last or overlap.timestamp > start.timestamp:
        if branch.rewrites is None:
            return None
        route, overlap = replace(route_of(branch.rewrites[0], start, until), branch=branch), branch.rewrites[1]
        if route.fit != Fit.CONTINUES or route.problem is not None:
            return None if route.fit == Fit.BEHIND else route
    return _extended(route, overlap.sequence, overlap)


def _extended(route: Route, sequence: int, overlap: Operation | None = None) -> Route:
    """Add the branch's segments from this one on."""
    branch = route.branch
    if pieces := branch.pieces_from(sequence):
        route, sequence = replace(route, legs=[*route.legs, Leg(pieces, overlap)]), pieces[-1].sequences.stop
    if sequence <= branch.last:
        name = (pieces[-1].timeline if pieces else branch.timeline).name_of(sequence)
        return replace(route, problem=problem_at(name, missing_segment()))
    if sequence <= branch.timeline.promised:
        latest = branch.timeline.latest
        known = "was archived" if latest is not None and sequence <= latest.sequence else "was written"
        return replace(route, is_cut=True, problem=problem_at(branch.timeline.name_of(sequence), MissingSegment(
            f"this segment {known}, but it is missing", advice=f"restore it{OR_SHORT_LOG}")))
    return route
