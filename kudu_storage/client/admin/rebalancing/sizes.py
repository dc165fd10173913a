"""Plans the swaps of replicas that even out how full the tablet servers are. Pure.

- A swap keeps each server's number of replicas, and leaves no table and no range less evenly spread. It follows the
  rules for machines and locations. So it gives the planner in replicas.py nothing to undo.
- Each swap lowers the sum of size ** 2 / capacity over the servers, so rounds come to an end. It does so by a margin,
  so that a small change of the sizes does not reverse it.
- The larger replica moves first, to a server that has room for it without counting on any deletion. The smaller one
  then takes a part of the space that this has freed, so a nearly full server can be relieved too.
"""
import math
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import product
from operator import attrgetter
from statistics import fmean
from typing import Final, NamedTuple

from kudu_storage.client.admin.rebalancing.layout import Group, TabletLayout, keeps_placement
from kudu_storage.client.admin.rebalancing.machines import Machines
from kudu_storage.client.admin.rebalancing.replicas import Goals, Move
from kudu_storage.common.limits import MIB

_SKEW_BYTES_MIN: Final = 4 * MIB    # between two servers; their logs alone make smaller differences
_GAIN_BYTES_MIN: Final = MIB // 4   # between the two replicas of a swap
_MARGIN: Final = 0.1                # A small change of the sizes must not reverse a swap.
_size_of = attrgetter("size_bytes")


class Usage(NamedTuple):
    """A server's use of its disks.

    Attributes:
        size_bytes: The size of its replicas.
        capacity_bytes: What they could grow to, or None if that is not known.
        free_bytes: The free space beyond the server's reserve. Negative if some of the reserve is in use.
        room_bytes: The part of that which moves may fill.
    """

    size_bytes: int
    capacity_bytes: float | None = None
    free_bytes: float = math.inf
    room_bytes: float = math.inf


class Swap(NamedTuple):
    """The move of a replica off the fuller of two servers, and that of a smaller one in return."""

    larger: Move
    smaller: Move


class Loads:
    """The size of each server's replicas, scaled to a server of average capacity if all capacities are known."""

    def __init__(self, usages: Mapping[str, Usage], threshold: float) -> None:
        capacities = {server: usage.capacity_bytes for server, usage in usages.items() if usage.capacity_bytes}
        if len(capacities) < len(usages):
            capacities = dict.fromkeys(usages, 1.0)
        self._scales = {server: fmean(capacities.values()) / own for server, own in capacities.items()}
        self._loads = {server: usage.size_bytes * self._scales[server] for server, usage in sorted(usages.items())}
        mean_bytes = sum(map(_size_of, usages.values())) / max(len(usages), 1)
        self._tolerance_bytes = max(threshold * mean_bytes, _SKEW_BYTES_MIN)

    def imbalances(self) -> Iterator[tuple[str, str]]:
        """Yield each two servers that differ by more than the threshold, from the fullest and the emptiest on."""
        ranked = sorted(self._loads, key=self._loads.__getitem__)
        return ((fuller, emptier) for fuller, emptier in product(reversed(ranked), ranked)
                if self._loads[fuller] - self._loads[emptier] > self._tolerance_bytes)

    def excess_bytes(self, fuller: str, emptier: str) -> float:
        """Return how many bytes must move to make two servers equally full."""
        return (self._loads[fuller] - self._loads[emptier]) / (self._scales[fuller] + self._scales[emptier])

    def add(self, server: str, size_bytes: int) -> None:
        self._loads[server] += size_bytes * self._scales[server]


class SwapPlanner:
    """Plans one round of swaps between the servers in `usages`.

    The tablets' groups must be their ranges. `barred` has the tablet and the target of each move that is not to be
    planned.
    """

    def __init__(self, tablets: Iterable[TabletLayout], locations: Mapping[str, str], goals: Goals,
                 machines: Machines[str], usages: Mapping[str, Usage], threshold: float,
                 barred: Collection[tuple[str, str]] = ()) -> None:
        self._locations, self._goals, self._machines = locations, goals, machines
        self._usages, self._barred, self._loads = usages, barred, Loads(usages, threshold)
        self._room_bytes = {server: usage.room_bytes for server, usage in usages.items()}
        self._counts: defaultdict[Group, Counter[str]] = defaultdict(Counter)
        self._location_counts: defaultdict[Group, Counter[str | None]] = defaultdict(Counter)
        self._movable: defaultdict[str, dict[str, TabletLayout]] = defaultdict(dict)    # by server, smallest first
        for tablet in sorted(tablets, key=attrgetter("size_bytes", "id")):
            for server in tablet.servers:
                self._count(tablet, server, 1)
                if tablet.is_movable:
                    self._movable[server][tablet.id] = tablet

    def plan(self, per_server_max: int) -> list[Swap]:
        """Return swaps that can run at once: at most one for each tablet, and `per_server_max` for each server."""
        swaps: list[Swap] = []
        busy, blocked = Counter[str](), set[tuple[str, str]]()
        while True:
            for fuller, emptier in self._loads.imbalances():
                if (fuller, emptier) in blocked or max(busy[fuller], busy[emptier]) >= per_server_max:
                    continue
                if best := min(self._candidates(fuller, emptier), default=None):
                    _, larger, smaller = best
                    swaps.append(Swap(self._step(larger, fuller, emptier), self._step(smaller, emptier, fuller)))
                    self._room_bytes[emptier] -= larger.size_bytes
                    busy.update((fuller, emptier))
                    break
                blocked.add((fuller, emptier))
            else:
                return swaps

    def _step(self, tablet: TabletLayout, source: str, target: str) -> Move:
        for server, change in ((source, -1), (target, 1)):
            self._count(tablet, server, change)
            self._loads.add(server, change * tablet.size_bytes)
        for server in tablet.servers:
            del self._movable[server][tablet.id]
        return Move(tablet.id, source, target)

    def _count(self, tablet: TabletLayout, server: str, change: int) -> None:
        for group in _groups_of(tablet):
            self._counts[group][server] += change
            self._location_counts[group][self._locations.get(server)] += change

    def _candidates(self, fuller: str, emptier: str) -> Iterator[tuple[float, TabletLayout, TabletLayout]]:
        """Yield the best partners for each replica of the fuller server, after a cost that ranks the swaps."""
        is_local = self._locations[fuller] == self._locations[emptier]
        if not (self._goals.balances_within_locations if is_local else self._goals.balances_across_locations):
            return
        partners = defaultdict(list)        # by a group that they are in, and the group that they need in return
        for tablet, needed in self._offers(emptier, fuller):
            for group in _groups_of(tablet):
                partners[group, needed].append(tablet)
        excess_bytes = self._loads.excess_bytes(fuller, emptier)
        for larger, needed in self._offers(fuller, emptier) if partners else ():
            if larger.size_bytes > self._room_bytes[emptier]:  # It moves first, so it cannot count on a deletion.
                return
            gain_bytes_min = max(_GAIN_BYTES_MIN, _MARGIN * larger.size_bytes, -self._usages[fuller].free_bytes)
            for group in _groups_of(larger):
                tablets = partners[needed, group]
                index = bisect_left(tablets, larger.size_bytes - max(excess_bytes, gain_bytes_min), key=_size_of)
                for smaller in tablets[max(index - 1, 0):index + 1]:
                    gain_bytes = larger.size_bytes - smaller.size_bytes
                    # Twice the excess would only turn the imbalance around.
                    if gain_bytes_min < gain_bytes < 2 * excess_bytes * (1 - _MARGIN):
                        yield abs(gain_bytes - excess_bytes) + _MARGIN * smaller.size_bytes, larger, smaller

    def _offers(self, source: str, target: str) -> Iterator[tuple[TabletLayout, Group]]:
        """Yield the tablets that may move, each with the group from which a replica must come in return."""
        for tablet in self._movable[source].values():
            if self._machines.allows_move(tablet.servers, source, target) and (tablet.id, target) not in self._barred \
                    and keeps_placement(tablet.servers, source, target, self._locations):
                needed = tablet.group
                while needed and self._can_spare(needed, source, target):
                    needed = needed[:-1]
                yield tablet, needed

    def _can_spare(self, group: Group, source: str, target: str) -> bool:
        """Return whether a table or a range is spread as evenly after a move of one of its replicas as before."""
        if self._locations[source] == self._locations[target]:
            return self._counts[group][source] > self._counts[group][target]
        # With at most one replica in each location a range is always balanced, and a table is at the default threshold.
        present = self._location_counts[group]
        return not present[self._locations[target]] and max(present.values()) == 1 and \
            (len(group) > 1 or self._goals.load_imbalance_threshold >= 1)


def _groups_of(tablet: TabletLayout) -> list[Group]:
    return [tablet.group[:length] for length in range(len(tablet.group) + 1)]
