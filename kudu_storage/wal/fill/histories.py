"""The operations of a log that are not replaced, and how those of two copies compare. Pure."""
import bisect
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from kudu_storage.wal.fill.runs import Draft, Hole, Operations, Run
from kudu_storage.wal.segment_writers import SegmentWriter


class Overlap(NamedTuple):
    """Indexes that two histories share. "replaced" means other terms, and "forked" other content under equal OpIds."""

    verdict: Literal["same", "replaced", "forked"]
    first: int
    last: int
    term: int


class OpHistory:
    """Operations by index. There may be gaps."""

    def __init__(self, operations: Iterable[Operations] = ()) -> None:
        self.ranges: list[Operations] = []
        self.extend(operations)

    def __bool__(self) -> bool:
        return bool(self.ranges)

    @property
    def first(self) -> int:
        return self.ranges[0].first

    @property
    def last(self) -> int:
        return self.ranges[-1].last

    def extend(self, operations: Iterable[Operations]) -> None:
        """Add operations in log order. Each replaces those with the same or a higher index."""
        for new in operations:
            while self.ranges and self.ranges[-1].first >= new.first:
                self.ranges.pop()
            self.ranges[-1:] = [*(old.within(0, new.first - 1) for old in self.ranges[-1:]), new]

    def between(self, first: int, last: int) -> list[Operations]:
        start = bisect.bisect_left(self.ranges, first, key=lambda one: one.last)
        end = bisect.bisect_right(self.ranges, last, key=lambda one: one.first)
        return [one.within(first, last) for one in self.ranges[start:end]] if first <= last else []

    def term_at(self, index: int) -> int | None:
        return next((one.term for one in self.between(index, index)), None)

    def gaps(self, first: int, last: int) -> Iterator[tuple[int, int]]:
        for one in self.between(first, last):
            if one.first > first:
                yield first, one.first - 1
            first = one.last + 1
        if first <= last:
            yield first, last

    def adopt(self, other: OpHistory, last: int) -> bool:
        """Take the operations up to `last` that only the other one has. Returns whether there were any."""
        new = [one for gap in self.gaps(0, last) for one in other.between(*gap)]
        self.ranges = sorted(self.ranges + new, key=lambda one: one.first)
        return bool(new)

    def compare(self, other: OpHistory) -> Iterator[Overlap]:
        for mine in self.between(other.first, other.last) if other else ():
            for theirs in other.between(mine.first, mine.last):
                yield from _overlaps(mine.within(theirs.first, theirs.last), theirs)


def _overlaps(one: Operations, other: Operations) -> Iterator[Overlap]:
    def differ(last: int) -> bool:
        return one.within(0, last).digests() != other.within(0, last).digests()

    if one.term != other.term:
        yield Overlap("replaced", one.first, one.last, one.term)
    elif not differ(one.last):
        yield Overlap("same", one.first, one.last, one.term)
    else:
        fork = one.first + bisect.bisect_left(range(one.first, one.last), True, key=differ)
        if fork > one.first:
            yield Overlap("same", one.first, fork - 1, one.term)
        yield Overlap("forked", fork, one.last, one.term)


@dataclass(slots=True)
class Part:
    """Runs without a hole between their operations, and the holes before them. Only a log's last has no operations."""

    holes: list[Hole] = field(default_factory=list)
    runs: list[Run] = field(default_factory=list)
    history: OpHistory = field(default_factory=OpHistory)
    writers: list[SegmentWriter] = field(default_factory=list)


def parts_of(drafts: Sequence[Draft]) -> list[Part]:
    """Split a log at its holes, and add one wherever indexes or writers show a gap or another history."""
    parts, writer = [Part()], None
    for draft in drafts:
        items, draft.items = draft.items, []
        if writer and draft.writer and writer != draft.writer \
                and (draft.writer.previous_id, draft.writer.first_sequence) != (writer.id, draft.sequence):
            items.insert(0, Hole(is_break=True))
        writer = draft.writer
        for given in items:
            for item in (*_hole_before(given, parts[-1].history), given):
                draft.items.append(item)
                if isinstance(item, Run):
                    parts[-1].runs.append(item)
                    parts[-1].history.extend(item.operations())
                    parts[-1].writers += filter(None, [writer])
                elif parts[-1].history:
                    parts.append(Part([item]))
                else:
                    parts[-1].holes.append(item)
    return parts


def _hole_before(item: Run | Hole, before: OpHistory) -> list[Hole]:
    for one in item.operations()[:1] if isinstance(item, Run) and before else ():
        if one.first > before.last + 1 or before.term_at(one.first) == one.term:
            return [Hole()]
    return []


def joined(parts: Sequence[Part]) -> Iterator[Part]:
    """Join the parts whose holes cannot hide a replacement or another history: the term and the writer go on."""
    line = Part()
    for part in parts:
        if line.history and not _goes_on(line, part):
            yield line
            line = Part()
        line.history.extend(part.history.ranges)
        line.writers += part.writers
    if line.history:
        yield line


def _goes_on(line: Part, part: Part) -> bool:
    return bool(part.history) and not any(hole.is_break for hole in part.holes) \
        and line.history.last < part.history.first and line.history.ranges[-1].term == part.history.ranges[0].term \
        and all(before.id in (after.id, after.previous_id)
                for before in line.writers[-1:] for after in part.writers[:1])
