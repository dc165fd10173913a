"""Safe time: the timestamp up to which snapshot reads are repeatable (Kudu's TimeManager). Pure.

Timestamps are opaque increasing numbers. A timestamp lower bound (`floor`) is a promise: a replica that knows it
assigns no timestamp at or below it. A leader sends its clock's reading as a lower bound with every message. Once a
majority has it, so does any later leader, because each voter sends its lower bound with its vote. A bound that a
majority knows is therefore safe as soon as all operations below it are committed.

- The safe time that a leader declares is at most its own lower bound and one known to a majority, and precedes its
  first uncommitted operation.
- A follower adopts a declared safe time only after it has committed what the leader had when it declared it.
- Safe time never decreases.

A replica must not forget its lower bounds in a restart. Either its driver has persisted an upper limit on them
(`Recovered.floor`), as the servers do, or the replica neither votes nor starts an election until its clock has passed
any bound that it could have known. That time is `Recovered.unsure_until`: its wall clock at startup plus the maximum
clock skew. Starting with a lower bound that high instead would push all clocks further ahead with each restart.
"""
from collections import deque
from typing import Final

# The most declared safe times that wait for their commit index. Beyond this, a new one replaces the last.
DECLARED_MAX: Final = 32


class SafeTimes:
    """Timestamp lower bounds, the leader's uncommitted timestamps, and the safe times declared to a follower."""

    __slots__ = ("declared", "floor", "safe", "uncommitted")

    def __init__(self) -> None:
        self.floor = 0
        self.safe = 0
        # Leader: (last index, first timestamp) of each append that is not committed.
        self.uncommitted: deque[tuple[int, int]] = deque()
        # Follower: (commit index needed, time).
        self.declared: deque[tuple[int, int]] = deque()

    def raise_floor(self, timestamp: int) -> None:
        if timestamp > self.floor:
            self.floor = timestamp

    def appended(self, last_index: int, first_timestamp: int, last_timestamp: int) -> None:
        """Record the timestamps that the leader assigned to the operations up to `last_index`."""
        self.uncommitted.append((last_index, first_timestamp))
        self.floor = max(self.floor, last_timestamp)

    def forget(self) -> None:
        """Drop the uncommitted and declared timestamps after a change of role or leader."""
        self.uncommitted.clear()
        self.declared.clear()

    def lead(self, commit_index: int, majority_floor: int) -> int:
        """Advance and return the safe time that a leader may declare."""
        uncommitted = self.uncommitted
        while uncommitted and uncommitted[0][0] <= commit_index:
            uncommitted.popleft()
        # Peers that started later may have higher bounds than this leader, which has not promised those.
        bound = min(majority_floor, self.floor)
        if uncommitted:
            bound = min(bound, uncommitted[0][1] - 1)
        self.safe = max(self.safe, bound)
        return self.safe

    def declare(self, commit_index: int, timestamp: int) -> None:
        """Record the leader's declaration that `timestamp` is safe once `commit_index` is committed."""
        declared = self.declared
        if declared and (len(declared) == DECLARED_MAX or declared[-1][0] == commit_index):
            declared.pop()
        declared.append((commit_index, timestamp))

    def follow(self, commit_index: int) -> bool:
        """Adopt the declared safe times whose operations are committed. Returns whether safe time advanced."""
        declared, before = self.declared, self.safe
        while declared and declared[0][0] <= commit_index:
            self.safe = max(self.safe, declared.popleft()[1])
        return self.safe > before
