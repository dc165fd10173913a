"""What a member's state machine did with each operation, and the vote that decides whose outcome counts. Pure.

An outcome is SUCCESS or an `error_outcome()`. Only the errors are listed, so a success costs nothing.

- The voters decide between success and failure, and then between the fingerprints of those errors that have one. The
  most votes win. In a tie a success wins, and then the first fingerprint.
- Nothing is decided that the silent voters could still change.
"""
import hashlib
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field, replace
from typing import Any, Final

from consensus.replica.apply_errors import is_suspect

SUCCESS: Final = ""
UNKNOWN: Final = "?"        # A state on disk has stored the operation's index, but may have raised afterwards.
ROLLED_BACK: Final = "\t-"  # It ends an error after which a state on disk did not have the operation's index.
SUSPECT: Final = "\t!"      # It follows the fingerprint of an error that may be the machine's (agreement.py).
_STATE_HASH: Final = "#"


def error_outcome(error: BaseException, fingerprint: object) -> str:
    """The class is only for messages. The fingerprint is hashed, since it may have user data."""
    digest = "" if fingerprint is None else hashlib.sha256(ascii(fingerprint).encode()).hexdigest()[:12]
    return f"{type(error).__name__}\t{digest}{SUSPECT if is_suspect(error) else ''}"


def name_of(outcome: str) -> str:
    """Return the class of an error, without its fingerprint."""
    return outcome if outcome.startswith(_STATE_HASH) else outcome.partition("\t")[0]


def _kind_of(outcome: str) -> str:
    return outcome if outcome in (SUCCESS, UNKNOWN) or outcome.startswith(_STATE_HASH) else "failure"


def _fingerprint_of(outcome: str) -> str:
    return "".join(outcome.split("\t")[1:2])


def may_differ(one: str, other: str) -> bool:
    return _kind_of(one) != _kind_of(other) or len({_fingerprint_of(one), _fingerprint_of(other)} - {""}) > 1


def differ(one: str, other: str) -> bool:
    if UNKNOWN in (one, other):
        return one.endswith(ROLLED_BACK) or other.endswith(ROLLED_BACK)
    return may_differ(one, other)


@dataclass(slots=True)
class Outcomes:
    """The outcomes of the operations from `first` to `last`. `errors[n]` is that of operation `indexes[n]`.

    `older` is what `newest()` keeps of earlier ones: where they began, or 0, and the count and the sum of `indexes`.
    """

    first: int
    last: int
    indexes: list[int] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    older: tuple[int, ...] = field(default=(), compare=False)

    @classmethod
    def from_plain(cls, plain: Any, older: Any = ()) -> Outcomes:
        """The reverse of `plain()`. Raises ValueError or TypeError."""
        first, last, indexes, errors = plain
        if not {*map(type, [first, last, *indexes, *older])} <= {int} or not {*map(type, errors)} <= {str} \
                or len(indexes) != len(errors) or len(older) not in (0, 3):
            raise ValueError("the list of outcomes is malformed")
        return cls(first, last, list(indexes), list(errors), tuple(older))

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
        return Outcomes(first, last, self.indexes[begin:end], self.errors[begin:end],
                        self.older if first == self.first else ())

    def newest(self, errors_max: int) -> Outcomes:
        first = self.indexes[-errors_max - 1] + 1 if len(self.indexes) > errors_max else self.first
        return replace(self.part(first, self.last), older=self.summary_before(first))

    def summary_before(self, index: int) -> tuple[int, ...]:
        since, count, total = self.older or (max(self.first, 2), 0, 0)      # The first outcome is a state's hash.
        failed = self.indexes[bisect_left(self.indexes, 2):bisect_left(self.indexes, index)]
        return since, count + len(failed), total + sum(failed)

    def first_difference(self, other: Outcomes, first: int, test: Callable[[str, str], bool] = differ) -> int | None:
        """Return the first operation from `first` on whose outcomes both know, and which differ."""
        mine, theirs = self.part(max(first, other.first), other.last), other.part(max(first, self.first), self.last)
        if (mine.indexes, mine.errors) == (theirs.indexes, theirs.errors):
            return None
        unequal = {*zip(mine.indexes, mine.errors, strict=True)} ^ {*zip(theirs.indexes, theirs.errors, strict=True)}
        return next((index for index, _ in sorted(unequal) if test(mine.at(index), theirs.at(index))), None)

    def last_error_until(self, last: int) -> int:
        """Return the last operation up to this one that has raised, or 0. The first outcome is a state's hash."""
        at = bisect_right(self.indexes, last)
        return self.indexes[at - 1] if at and self.indexes[at - 1] > 1 else 0

    def last_before_suspect(self, first: int, last: int) -> int:
        positions = range(bisect_left(self.indexes, first), bisect_right(self.indexes, last))
        return next((self.indexes[at] - 1 for at in positions if SUSPECT in self.errors[at]), last)

    def rolled_back(self) -> dict[int, str]:
        return {at: error for at, error in zip(self.indexes, self.errors, strict=True) if error.endswith(ROLLED_BACK)}


def resolve(votes: dict[str, str]) -> dict[str, str]:
    """Count UNKNOWN as a success, or leave it out if other members may have stored the index with their errors."""
    abstains = any(vote not in (SUCCESS, UNKNOWN) and not vote.endswith(ROLLED_BACK) for vote in votes.values())
    return {name: SUCCESS if its == UNKNOWN else its for name, its in votes.items() if its != UNKNOWN or not abstains}


def verdict_of(votes: Collection[str], silent_count: int) -> str | None:
    """Return the outcome that counts, or None if that is still open."""
    kind = winner_of(map(_kind_of, votes), silent_count)
    winners = [vote for vote in votes if _kind_of(vote) == kind]
    if len(set(fingerprints := list(filter(None, map(_fingerprint_of, winners))))) > 1:
        winners = [vote for vote in winners if _fingerprint_of(vote) == winner_of(fingerprints, silent_count)]
    return max(winners, key=_fingerprint_of, default=None)


def winner_of(votes: Iterable[str], silent_count: int) -> str | None:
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
    detail = f" with the fingerprint {digest}" if (digest := _fingerprint_of(outcome)) else ""
    return {SUCCESS: "succeeded", UNKNOWN: "changed the state"}.get(outcome, f"raised {name_of(outcome)}{detail}")
