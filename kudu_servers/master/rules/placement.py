"""The replica placement policy: which tablet servers get a tablet's replicas. Pure, given its random numbers.

A machine never gets a second replica of a tablet. The goals, in order of priority: no location has a majority of a
tablet's replicas; doubtful servers come last; and the replicas of a dimension label, of a range, of a table and of the
cluster are spread evenly. Loads are counted from the catalog, not reported by servers. Ties are broken at random, so
that servers do not form fixed groups whose members would re-replicate only from each other.
"""
from collections import Counter
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from random import Random
from typing import NamedTuple

from kudu_storage.schema.partition import Partition

Load = Mapping[Hashable, Mapping[bytes, int]]       # replicas by share and server


class Candidate(NamedTuple):
    """A live server. It is doubtful if it lacks disk space, or has been silent but is not yet presumed dead."""

    server: bytes
    location: str = ""
    is_doubtful: bool = False
    machine: str = ""


def machine_count(candidates: Iterable[Candidate]) -> int:
    """Return how many replicas of one tablet these servers can have."""
    return len({one.machine or one.server for one in candidates})


def shares_of(label: str, table_id: bytes, partition: Partition) -> tuple[Hashable, ...]:
    """Return the keys of the loads that a tablet's replicas count toward, most important first. `label` may be empty.
    """
    shares = (table_id, partition.range_start), table_id, None
    return ((label,), *shares) if label else shares


class Placer:
    """Places a series of tablets, taking the earlier ones into account. It does not modify `load`."""

    def __init__(self, candidates: Iterable[Candidate], load: Load, random: Random) -> None:
        self._candidates, self._load, self._random = list(candidates), load, random
        self._counts: dict[Hashable, dict[bytes, int]] = {}
        self._firsts: Counter[bytes] = Counter()

    def place(self, shares: Sequence[Hashable], count: int, *, members: Collection[bytes] = (),
              locations: Sequence[str] = (), machines: Collection[str] = (),
              shunned: Collection[bytes] = ()) -> list[bytes]:
        """Return `count` servers, or none if too few machines are left. The first should become the leader.

        Args:
            members: The servers that already have a replica.
            locations: The locations of the members that will keep theirs.
            machines: The names of their machines.
            shunned: The servers on which this tablet has failed.
        """
        counts = [self._counts_of(share) for share in shares]
        left = [one for one in self._candidates if one.server not in members and one.machine not in machines]
        left.sort(key=lambda one: (
            one.is_doubtful or one.server in shunned, [of[one.server] for of in counts], self._random.random()))
        if machine_count(left) < count:
            return []
        taken, minority = Counter(locations), max(1, (count + len(locations) - 1) // 2)
        chosen = []
        for _ in range(count):
            below = max(minority, min(taken[location] for location in {one.location for one in left}) + 1)
            best = next(one for one in left if taken[one.location] < below)
            left.remove(best)
            if best.machine:
                left = [one for one in left if one.machine != best.machine]
            taken[best.location] += 1
            chosen.append(best.server)
            for of in counts:
                of[best.server] += 1
        chosen.sort(key=self._firsts.__getitem__)
        self._firsts[chosen[0]] += 1
        return chosen

    def _counts_of(self, share: Hashable) -> dict[bytes, int]:
        if share not in self._counts:
            before = self._load.get(share, {})
            self._counts[share] = {one.server: before.get(one.server, 0) for one in self._candidates}
        return self._counts[share]
