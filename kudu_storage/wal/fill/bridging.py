"""Fills holes with the operations of copies whose files differ, such as those of other members. Pure.

- Two copies that have the same operation, with its timestamp and content, have the same ones before it. So a source is
  trusted up to an operation that it shares with what follows the hole. What precedes the hole proves nothing.
- In a Raft group, a term has one leader. So another member is also trusted up to its last operation of the term in
  which the hole ends, if it shares an operation of that term: a copy of the whole group uses the later terms too. A
  copy of this member's own files is not trusted, because it may have been opened on its own.
- A source that has other content under an OpId before the hole is never used.
- The hole may have replaced operations before it. It is filled from the first of those on, and only if the source or an
  unchanged term shows which that is.
"""
import itertools
from collections.abc import Callable, Sequence
from typing import Final

from kudu_storage.wal.fill.histories import OpHistory, Part, joined, parts_of
from kudu_storage.wal.fill.report import KnownEnds, Missing
from kudu_storage.wal.fill.runs import Draft, Hole

_NO_SOURCE: Final = "no source has them intact, and in a history that is known to be this log's"


class Bridging:
    """Fills the holes of `drafts`. `sources` returns the joined parts of all other copies.

    Attributes:
        stop: The first hole that is still open, at which the log must end.
        known: The operations of the log, also those after `stop`.
    """

    def __init__(self, drafts: Sequence[Draft], sources: Callable[[], Sequence[Part]], ends: KnownEnds) -> None:
        self.stop: Hole | None = None
        self.missing: list[Missing] = []
        self.known = OpHistory()
        self._drafts, self._sources, self._ends = drafts, sources, ends
        self._has_commits = any(run.summary.commits for draft in drafts for run in draft.runs)
        self._committed = self._writer_id = 0       # the last ones before the hole

    def run(self) -> None:
        parts = parts_of(self._drafts)
        for place, part in enumerate(parts):
            if not part.history:
                break
            if not place:
                self._fill_start(part, next(joined(parts)).history)
            else:
                self._fill_between(part, next(joined(parts[place:])).history)
            self.known.extend(part.history.ranges)
            self._committed = max([self._committed, *(one[-1] for run in part.runs for one in run.commits())])
            self._writer_id = part.writers[-1].id if part.writers else 0
        self._fill_end([] if parts[-1].history else parts[-1].holes)

    def _fill_start(self, part: Part, truth: OpHistory) -> None:
        first, last = self._ends.first_index or _footer_range(self._drafts[0])[0], part.history.first - 1
        if not part.holes:
            if (self._ends.first_index or last + 1) <= last:
                self.missing.append(Missing(first, last, "the log's first segment begins after them"))
            return
        if not self._gather(truth, last, None) and any(run.is_found for run in part.runs[:1]):
            self.stop = part.holes[0]
        gaps = list(truth.gaps(first or 1, last))
        if gaps:
            self.missing.append(Missing(first, gaps[-1][1], _NO_SOURCE))
        part.holes[0].fill = truth.between(gaps[-1][1] + 1 if gaps else first or 1, last)
        self.known.extend(part.holes[0].fill)
        _drop_replaced(part)

    def _fill_between(self, part: Part, truth: OpHistory) -> None:
        last = part.history.first - 1
        if any(hole.is_break for hole in part.holes):
            self._give_up(part.holes[0], Missing(self.known.last + 1, None, "segments of another history follow"))
            return
        is_shared = self._gather(truth, last, truth.ranges[0].term)
        # Without COMMITs, corrupt bytes between two entries held an operation. The next one may be part of its payload.
        is_doubtful = not is_shared and not self._has_commits and last == self.known.last and part.runs[0].is_found
        self._bridge(part.holes[0], truth, last, is_doubtful=is_doubtful)
        _drop_replaced(part)

    def _fill_end(self, holes: list[Hole]) -> None:
        known, last, by_footer = self.known, self._ends.last, _footer_range(self._drafts[-1])[1]
        reached = known.last if known else (self._ends.first_index or 1) - 1
        if last is not None and ((known.ranges[-1].term, reached) < tuple(last) if known else reached < last.index):
            if not holes:
                self._drafts[-1].items += (holes := [Hole()])
            if not known:
                self._give_up(holes[0], Missing(self._ends.first_index, last.index, _NO_SOURCE))
                return
            self._gather(truth := OpHistory(), last.index, last.term)
            self._bridge(holes[0], truth, last.index)
            reached = last.index
        if any(hole.is_break for hole in holes):
            self._give_up(holes[0], Missing(reached + 1, None, "segments of another history follow"))
        elif holes and (last is None if by_footer is None else by_footer > reached):
            self._give_up(holes[0], Missing(reached + 1 if known else None, by_footer, "the end of the log is corrupt "
                                            "or partly written, and no source is known to have the same end"))

    def _gather(self, truth: OpHistory, last: int, term: int | None) -> bool:
        """Add the operations up to `last` that the sources are trusted with. Returns whether any source is."""
        usable, is_trusted = [], False
        for source in self._sources():
            overlaps = list(self.known.compare(source.history))
            # A source with other content under a known OpId has another history.
            if all(overlap.verdict != "forked" for overlap in overlaps):
                is_member = self._has_commits and any(
                    overlap.verdict == "same" and overlap.term == term for overlap in overlaps) \
                    and all(self._writer_id not in (writer.id, writer.previous_id or None) for writer in source.writers)
                usable.append((source.history, is_member))
        while True:
            has_grown = False
            for history, is_member in usable:
                overlaps = list(truth.compare(history))
                # Two copies that share an operation also share all before it.
                proven = [one.last for one in itertools.takewhile(lambda one: one.verdict == "same", overlaps)]
                if is_member and len(proven) == len(overlaps):
                    # A term has one leader, so a member's operations of that term are the same.
                    proven += [one.last for one in history.ranges if one.term == term]
                is_trusted |= bool(proven)
                has_grown |= bool(proven) and truth.adopt(history, min(last, max(proven)))
            if not has_grown:
                return is_trusted

    def _bridge(self, hole: Hole, truth: OpHistory, last: int, *, is_doubtful: bool = False) -> None:
        """Fill a hole up to the index `last`, or as far as `truth` has no gap."""
        known = self.known
        overlaps = list(known.compare(truth))
        first = min([known.last + 1, last + 1, *(one.first for one in overlaps if one.verdict != "same")])
        gaps = list(truth.gaps(first, last))
        before, term = known.term_at(first - 1), truth.term_at(first)
        fits = term not in (None, known.term_at(first)) and first > self._committed and not is_doubtful \
            and before is not None and before in (truth.term_at(first - 1), term)
        if fits:
            hole.fill = truth.between(first, gaps[0][0] - 1 if gaps else last)
        if gaps:
            self._give_up(hole, *(Missing(*gap, _NO_SOURCE) for gap in gaps))
        elif not fits:
            self._give_up(hole, Missing(first, None, "no source shows that they continue the operations before them"))
        known.extend(truth.between(first, last))

    def _give_up(self, hole: Hole, *missing: Missing) -> None:
        self.stop = self.stop or hole
        self.missing += missing


def _footer_range(draft: Draft) -> tuple[int | None, int | None]:
    footer = None if draft.own is None else draft.own.footer
    if footer is None or not 0 < footer.min_replicate_index <= footer.max_replicate_index:
        return None, None
    return footer.min_replicate_index, footer.max_replicate_index


def _drop_replaced(part: Part) -> None:
    """Leave out the replaced operations right after a hole, whose predecessors no source needs to have."""
    first = part.history.ranges[0]
    for run in part.runs:
        run.void_until = first.span.start if run is first.run else run.summary.end
        if run is first.run:
            return
