"""The code versions of a group's members, and those that its operations have needed. Pure.

- A leader refuses an operation that a voter would not know. A voter that is down counts with its last version.
- A voter that states no version is trusted with the versions that the group has used. One that has never responded is
  also trusted with the version that this member began with.
- Each success raises a floor, below which no code may run, to its version or that of the oldest voter.
- Version 1 sets no floor if code without versions has applied it: a program may number its old operations afterwards.
"""
import operator
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, NamedTuple

from consensus.raft.quorum import majority_size
from kudu_storage.errors import InvalidArgument, KuduStorageError, RequestDenied, StateDiverged, WrongType


class Use(NamedTuple):
    floor: int
    op_index: int


Uses = Mapping[int, Use]        # by version


def uses_from_plain(plain: Any) -> Uses:
    return {int(version): Use(*map(int, use)) for version, use in plain.items()}


class Versions:
    def __init__(self, me: str, own: int, version_needed: Callable[[bytes], int] | None) -> None:
        """The arguments are those of the user's state machine. Without `version_needed`, no operation is checked."""
        self._version_needed, self.is_checked = version_needed, version_needed is not None
        self.own = own
        if type(self.own) is not int or self.own < 0:
            if self.is_checked:
                raise WrongType(f"sm.code_version must be a whole number that is not negative, not {self.own!r:.80}")
            self.own = 0
        self.known = {me: self.own}
        self.uses: Uses = {}
        self.first = self.previous = 0      # this member's, at its first start and in its last run
        self.has_zero = False               # An operation has needed version 0, so 1 is not that of the old ones.
        self._first_hand = {me}

    def learn(self, versions: Mapping[str, int], uses: Uses, speaker: str | None = None) -> bool:
        """Take over what a member, or an earlier run, knows. Returns whether that changes anything."""
        before = self.known, self.uses
        self.known = self.known | {name: max(version, self.known.get(name, 0)) for name, version in versions.items()
                                   if name not in self._first_hand}
        if speaker is not None:
            self._first_hand.add(speaker)
            self.known[speaker] = versions.get(speaker, 0)
        self.uses = {**self.uses, **{version: use for version, use in uses.items()
                                     if version not in self.uses or use.floor > self.uses[version].floor}}
        return before != (self.known, self.uses)

    def use(self, version: int, index: int, voters: Collection[str], *, is_replayed: bool) -> None:
        heard = [self.known[name] for name in voters if name in self.known]
        floor = min(version, *heard) if len(heard) >= majority_size(len(voters)) else 0
        if not self.is_settled(version):
            self.learn({}, {version: Use(min(floor, self.previous) if is_replayed else floor, index)})

    def is_settled(self, version: int) -> bool:
        return version in self.uses and (self.uses[version].floor == version or (version == 1 and not self.has_zero))

    def uses_until(self, index: int) -> Uses:
        return {version: use for version, use in self.uses.items() if use.op_index <= index}

    def newest_of(self, names: Iterable[str]) -> int:
        return max((self.known.get(name, 0) for name in names), default=0)

    def obsolescence(self) -> StateDiverged | None:
        """Return the error with which this member must stop if its code is too old."""
        if not (beyond := [use for use in self.uses.values() if use.floor > self.own]):
            return None
        index = min(use.op_index for use in beyond)
        known = "" if self.own else "; if this code knows the operation, give it that code_version"
        return StateDiverged(
            f"the group has applied operation {index}, which needs newer code than this member has", index=index,
            advice=f"upgrade this member from code version {self.own} to {max(beyond).floor}, and start it again"
                   + known)

    def why_too_old(self, name: str, voters: Iterable[str]) -> str | None:
        """Return why operations that the group uses would be refused if this member were a voter."""
        needed = min(max(self.uses, default=0), *map(self._trusted, voters))
        return None if self._trusted(name) >= needed else \
            f"{name} has code version {self.known[name]}, but the group's operations need {needed}"

    def _trusted(self, name: str) -> int:
        return self.known.get(name) or max([*self.uses, 0 if name in self.known else self.first])

    def refusal_of(self, payload: bytes, voters: Collection[str]) -> KuduStorageError | None:
        try:
            needed = operator.index(self._version_needed(payload)) if self._version_needed else 0
        except Exception as error:
            return InvalidArgument(f"version_needed() failed for this payload: {type(error).__name__}: {error}")
        older = [f"{name} has {self.known.get(name, 'not stated its version')}" for name in voters
                 if self.known.get(name, 0) < needed and self._trusted(name) < needed]
        if not older:
            return None
        advice = "upgrade all voters first" + (", or correct the operation" if needed > self.own else "")
        if any(self.known.get(name) == 0 for name in voters):
            advice += "; version_needed() must return 0 for the operations that code without a version knows"
        return RequestDenied(f"the operation needs code version {needed}, but {' and '.join(older)}",
                             reason="OLD_VERSION", advice=advice)
