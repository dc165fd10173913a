"""The code versions of a group's members, by which a leader refuses operations that a voter would not know. Pure."""
from __future__ import annotations

import operator
from collections.abc import Iterable, Mapping

from consensus.replica.state_machine import StateMachine
from kudu_storage.errors import InvalidArgument, KuduStorageError, RequestDenied, WrongType


class Versions:
    """A member that is down counts with the version that it had last, and one that never stated any with 0."""

    def __init__(self, me: str, machine: StateMachine) -> None:
        self._machine = machine
        self.is_checked = getattr(type(machine), "version_needed", None) not in (None, StateMachine.version_needed)
        self.own = getattr(machine, "code_version", 0) if self.is_checked else 0
        if type(self.own) is not int or self.own < 0:
            raise WrongType(f"sm.code_version must be a whole number that is not negative, not {self.own!r:.80}")
        self.known = {me: self.own} if self.own else {}
        self._first_hand = {me}

    def learn(self, versions: Mapping[str, int], speaker: str | None = None) -> bool:
        """Take over what a member, or an earlier run, knows. Returns whether that changes anything."""
        known = self.known | {name: max(version, self.known.get(name, 0)) for name, version in versions.items()
                              if name not in self._first_hand}
        if speaker is not None:
            self._first_hand.add(speaker)
            known[speaker] = versions.get(speaker, 0)
        before, self.known = self.known, {name: version for name, version in known.items() if version}
        return before != self.known

    def refusal_of(self, payload: bytes, voters: Iterable[str]) -> KuduStorageError | None:
        try:
            needed = operator.index(self._machine.version_needed(payload))
        except Exception as error:
            return InvalidArgument(f"version_needed() failed for this payload: {type(error).__name__}: {error}")
        older = [f"{name} has {version}" for name in voters if (version := self.known.get(name, 0)) < needed]
        if not older:
            return None
        advice = "upgrade all voters first" + (", or correct the operation" if needed > self.own else "")
        return RequestDenied(f"the operation needs code version {needed}, but {' and '.join(older)}",
                             reason="OLD_VERSION", advice=advice)
