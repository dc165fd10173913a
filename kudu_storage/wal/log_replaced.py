"""Finds the operations that a later Raft leader overwrote, so that readers skip them.

An operation replaces all earlier ones with the same or a higher index. Across segments, the smallest index in each
footer reveals this. Within a segment nothing records it, so the segment is scanned once, natively, unless its writer or
footer shows that there is nothing to find. May not touch: segments, except to read them.
"""
from kudu_storage._native.wal import CutFinder, LogWriter
from kudu_storage.wal.reader import Segment
from kudu_storage.wal.segment_list import SegmentList

# An operation that replaces others: its index, its batch's offset, and its position in that batch.
Cut = tuple[int, int, int]


class ReplacedOperations:
    """Finds and caches the positions at which a log's segments replace their own operations."""

    def __init__(self) -> None:
        self._known: dict[int, list[Cut]] = {}      # by sequence
        self._active: tuple[int, int, list[Cut]] = 0, 0, []

    def of_active(self, segment: Segment, count: int) -> list[Cut]:
        """Return the active segment's replacements, of which its writer has counted so many."""
        if (known := self._active)[:2] != (segment.sequence, count):
            known = self._active = segment.sequence, count, cuts_of(segment) if count else []
        return known[2]

    def of_closed(self, segment: Segment, segments: SegmentList, writer: LogWriter | None) -> list[Cut]:
        """Return a closed segment's replacements. `segments` are all segments of the log."""
        if writer is not None and writer.wrote_plain(segment.sequence):
            return []
        if (cuts := self._known.get(segment.sequence)) is None:
            cuts = self._known[segment.sequence] = [] if _is_plain(segment, segments) else cuts_of(segment)
        return cuts

    def forget_below(self, first_sequence: int) -> None:
        self._known = {sequence: cuts for sequence, cuts in self._known.copy().items() if sequence >= first_sequence}


def cuts_of(segment: Segment) -> list[Cut]:
    """Scan the entire segment for the replacements that are still in effect."""
    finder = CutFinder()
    for chunk in segment.scan():
        finder.add(chunk)
    return finder.cuts


def _is_plain(segment: Segment, segments: SegmentList) -> bool:
    """Whether the footer proves that the segment has no COMMITs and no replaced operations.

    That holds if its operations follow those of all earlier segments, so that its index range has no gap, and it has
    exactly one entry for each index.
    """
    footer = segment.footer
    if footer is None or not footer.HasField("min_replicate_index"):
        return False
    if highest := segments.highest_index_before(segment.sequence):
        follows = footer.min_replicate_index > highest
    else:
        # The segments that log GC removed are unknown, but nothing precedes index 1.
        follows = footer.min_replicate_index == 1
    return bool(follows and footer.num_entries == footer.max_replicate_index - footer.min_replicate_index + 1)
