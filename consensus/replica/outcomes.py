"""What a member's state machine did with each operation, and the vote that decides whose outcome counts. Pure.

An outcome is SUCCESS or the name of an exception's class. Only the exceptions are listed, so a success costs nothing.

V1  The outcome of the most voters wins. In a tie a success wins, and then the first name.
V2  Nothing is decided that the silent voters could still change.
"""
from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final

SUCCESS: Final = ""
UNKNOWN: Final = "?"        # The member abstains.
_STATE_HASH: Final = "#"


@dataclass(slots=True)
class Outcomes:
    """The outcomes of the operations from `first` to `last`. `errors[n]` is that of operation `indexes[n]`."""

    first: int
    last: int
    indexes: list[int] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    @classmethod
    def from_plain(cls, plain: Any) -> Outcomes:
        """The reverse of `plain()`. Raises ValueError or TypeError."""
        first, last, indexes, errors = plain
        if not {*map(type, [first, last, *indexes])} <= {int} or not {*map(type, errors)} <= {str} \
                or len(indexes) != len(errors):
            raise ValueError("the list of outcomes is malformed")
        return cls(first, last, list(indexes), list(errors))

    def plain(self) -> list[Any]:
        return [self.first, self.last, self.indexes, self.errors]

    def add(self, index: int, error: str) -> None:
        self.indexes.append(index)
        self.errors.append(error)
        self.last = index

    def at(self, index: int) -> str:
        at = bisect_left(self.indexes, index)
        return self.errors[at] if self.indexes[at:at + 1] == [index] else SUCCESS

    def part(self, first: int, last: int, errors_max: int | None = None) -> Outcomes:
        """Return what is known of this range. It ends earlier if it would have more than `errors_max` errors."""
        first, last = max(first, self.first), min(last, self.last)
        begin, end = bisect_left(self.indexes, first), bisect_right(self.indexes, last)
        if errors_max is not None and end - begin > errors_max:
            end = begin + errors_max
            last = self.indexes[end] - 1
        return Outcomes(first, last, self.indexes[begin:end], self.errors[begin:end])

    def newest(self, errors_max: int) -> Outcomes:
        return self.part(self.indexes[-errors_max - 1] + 1 if len(self.indexes) > errors_max else 0, self.last)

    def first_difference(self, other: Outcomes, first: int) -> int | None:
        """Return the first operation from `first` on whose outcomes both know, and which differ."""
        mine, theirs = self.part(max(first, other.first), other.last), other.part(max(first, self.first), self.last)
        if (mine.indexes, mine.errors) == (theirs.indexes, theirs.errors):
            return None
        return min({*zip(mine.indexes, mine.errors, strict=True)}
                   ^ {*zip(theirs.indexes, theirs.errors, strict=True)})[0]


def winner_of(votes: Iterable[str], silent_count: int) -> str | None:
    """Return the outcome that counts, or None if that is still open (V1, V2)."""
    counts = Counter(votes)
    ranked = sorted(counts, key=lambda outcome: (-counts[outcome], outcome))
    rival_count = counts[ranked[1]] if len(ranked) > 1 else 0
    return ranked[0] if ranked and (not silent_count or counts[ranked[0]] > rival_count + silent_count) else None


def first_state_outcome(state_hash: str) -> str:
    """Return the outcome of a log's first operation, which changes nothing, for a state with this hash."""
    return _STATE_HASH + state_hash


def outcome_text(outcome: str) -> str:
    if outcome.startswith(_STATE_HASH):
        return f"found a state with the hash {outcome.removeprefix(_STATE_HASH)}"
    return f"raised {outcome}" if outcome else "succeeded"
