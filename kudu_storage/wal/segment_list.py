"""The segments of a log at one moment, arranged so that no question of a reader has to visit them all. Pure."""
import itertools
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Final

from kudu_storage.errors import KuduStorageError
from kudu_storage.wal.retention import SegmentFacts

_INT64_MAX: Final = (1 << 63) - 1
_FIRST_INDEX: Final = attrgetter("first_index")
_SEQUENCE: Final = attrgetter("sequence")


class SegmentList:
    """It is immutable, and iterates by sequence number. Begin with an empty one, and extend it."""

    __slots__ = ("_active", "_facts", "_highest", "_owners")

    def __init__(self) -> None:
        self._facts: list[SegmentFacts] = []
        self._owners: list[SegmentFacts] = []       # those that no later one replaces entirely; first indexes ascend
        self._highest = [0]                         # for each position, the highest index in the segments before it
        self._active: SegmentFacts | None = None    # It changes with each append, so it is in none of the lists.

    def extended(self, later: Iterable[SegmentFacts]) -> SegmentList:
        """Return a list that has these segments too, in place of the active one."""
        new = SegmentList()
        new._facts, new._owners, new._highest = self._facts.copy(), self._owners.copy(), self._highest.copy()
        for facts in later:
            new._facts.append(facts)
            new._highest.append(max(new._highest[-1], facts.last_index or 0))
            if facts.first_index is not None:
                new._owners[bisect_left(new._owners, facts.first_index, key=_FIRST_INDEX):] = [facts]
        return new

    def with_active(self, active: SegmentFacts) -> SegmentList:
        """Return a list that ends with this segment. It copies nothing."""
        new = SegmentList.__new__(SegmentList)
        new._facts, new._owners, new._highest, new._active = self._facts, self._owners, self._highest, active
        return new

    def __iter__(self) -> Iterator[SegmentFacts]:
        return itertools.chain(self._facts, () if self._active is None else (self._active,))

    def __reversed__(self) -> Iterator[SegmentFacts]:
        return itertools.chain(() if self._active is None else (self._active,), reversed(self._facts))

    def __len__(self) -> int:
        return len(self._facts) + (self._active is not None)

    def first_index(self, written_index: int) -> int:
        """Return the index of the first retained operation, or the next index if there is none."""
        firsts = [facts.first_index for facts in (*self._owners[:1], self._active)
                  if facts is not None and facts.first_index is not None]
        return min(firsts, default=written_index + 1)

    def owner_of(self, index: int) -> tuple[SegmentFacts, int] | None:
        """Return the segment that holds an operation, if any, and the index from which later segments replace it."""
        position, below = bisect_right(self._owners, index, key=_FIRST_INDEX), _INT64_MAX
        for facts in (self._active, *reversed(self._owners[max(position - 1, 0):position + 1])):
            if facts is None or facts.first_index is None:
                continue
            if facts.first_index <= index:
                return (facts, below) if facts.last_index is not None and index <= facts.last_index else None
            below = min(below, facts.first_index)
        return None

    def error_of(self, sequence: int) -> KuduStorageError | None:
        """Return why a segment that `owner_of()` has returned is known to be bad, if it is."""
        return None

    def highest_index_before(self, sequence: int) -> int:
        """Return the highest index in the segments before this one, or 0 if they have no operation."""
        return self._highest[bisect_left(self._facts, sequence, key=_SEQUENCE)]
