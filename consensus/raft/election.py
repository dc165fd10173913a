"""The vote count of one election or pre-election. Pure.

Only voters of the active configuration count (R10), each once.
"""
from enum import Enum

from consensus.raft.quorum import majority_size


class Mode(Enum):
    PRE = "pre-election"
    REAL = "election"
    FORCED = "election although a leader is alive"


class Outcome(Enum):
    OPEN = "open"
    WON = "won"
    LOST = "lost"


class Election:
    """The votes received so far for `term`."""

    __slots__ = ("mode", "term", "votes", "withheld")

    def __init__(self, mode: Mode, term: int, me: str) -> None:
        self.mode = mode
        self.term = term
        self.votes: dict[str, bool] = {me: True}
        # A voter has a live leader or cannot vote yet; there is no rival, so backoff need not grow.
        self.withheld = False

    def outcome(self, voters: tuple[str, ...]) -> Outcome:
        votes = self.votes
        need = majority_size(len(voters))
        granted = sum(1 for v in voters if votes.get(v, False))
        if granted >= need:
            return Outcome.WON
        denied = sum(1 for v in voters if not votes.get(v, True))
        return Outcome.LOST if denied > len(voters) - need else Outcome.OPEN
