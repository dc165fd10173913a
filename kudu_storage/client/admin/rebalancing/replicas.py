"""Plans the replica moves that balance a cluster. Pure.

No move gives a machine a second replica of a tablet. Within that rule, the goals are those of Kudu's rebalancer, in
this order of priority:

 1. The servers that are being drained have no replicas, and no machine has two of one tablet.
 2. No location has so many replicas of a tablet that the rest are no majority.
 3. The locations have about the same number of a table's replicas per server, and of each of its ranges.
 4. Within a location, the servers' replica counts differ by at most one: for each range, each table, and in total.

- Each step comes closer to one goal and costs none that has priority over it. So planning ends, and the layout that a
  plan leads to needs no further move: rebalancing cannot oscillate.
- A plan is the difference between the first layout and the last. A replica that several steps pass on is copied only
  once.
- The replicas that a server gets fit into its room together, whether or not those that it loses have left.
"""
import math
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from kudu_storage.client.admin.rebalancing.layout import (
    Group,
    TabletLayout,
    keeps_placement,
    replicas_by_location,
    replicas_per_location_max,
)
from kudu_storage.client.admin.rebalancing.machines import Machines


class Move(NamedTuple):
    """A replica to move from one server to another."""

    tablet_id: str
    source: str
    target: str


@dataclass(frozen=True, slots=True)
class Goals:
    """What to plan for.

    Attributes:
        ignored: The servers that get no replicas, and lose none unless they are drained.
        drained: The servers to move all replicas off. They get no replicas either.
        load_imbalance_threshold: By how many of a table's replicas per server two locations may differ.
    """

    ignored: Collection[str] = ()
    drained: Collection[str] = ()
    fixes_placement: bool = True
    balances_across_locations: bool = True
    balances_within_locations: bool = True
    load_imbalance_threshold: float = 1.0


def plan_moves(tablets: Iterable[TabletLayout], locations: Mapping[str, str], goals: Goals,
               machines: Machines[str] | None = None, room_bytes: Mapping[str, float] | None = None) -> list[Move]:
    """Return the moves that reach the goals as far as possible. `locations` has the location of each server.

    The moves may run in any order, but only one at a time for each tablet. `room_bytes` limits what a server gets.
    """
    return _Planner(tablets, locations, goals, machines or Machines({}), room_bytes or {}).plan()


class _Layout:
    """The layout after the steps so far, with the replica counts of each group."""

    def __init__(self, tablets: Iterable[TabletLayout], machines: Machines[str],
                 room_bytes: Mapping[str, float]) -> None:
        self.machines = machines
        self._room_bytes = defaultdict(lambda: math.inf, room_bytes)
        self.first = {tablet.id: tablet for tablet in sorted(tablets)}
        self.servers = {tablet.id: list(tablet.servers) for tablet in self.first.values()}
        self.counts: defaultdict[Group, Counter[str]] = defaultdict(Counter)
        self.subgroups: defaultdict[Group, dict[Group, None]] = defaultdict(dict)
        self.moved: dict[str, None] = {}
        self.step_count = 0
        # The movable tablets by group and server. The three dicts are in the order of _cost().
        self._movable: defaultdict[tuple[Group, str], list[dict[str, None]]] = defaultdict(lambda: [{}, {}, {}])
        for tablet in self.first.values():
            for length in range(len(tablet.group)):
                self.subgroups[tablet.group[:length]][tablet.group[:length + 1]] = None
            for server in tablet.servers:
                self._count(tablet, server, 1)

    def step(self, move: Move) -> None:
        tablet, servers = self.first[move.tablet_id], self.servers[move.tablet_id]
        servers[servers.index(move.source)] = move.target
        self._count(tablet, move.source, -1)
        self._count(tablet, move.target, 1)
        self.moved[tablet.id] = None
        self.step_count += 1

    def can_move(self, tablet_id: str, source: str, target: str) -> bool:
        tablet = self.first[tablet_id]
        return (tablet.size_bytes <= self._room_bytes[target] or target in tablet.servers) and \
            self.machines.allows_move(self.servers[tablet_id], source, target)

    def cheapest(self, group: Group, source: str, target: str,
                 is_allowed: Callable[[Move], bool] = lambda move: True) -> Move | None:
        """Return a move of one of the group's replicas that leaves none of its subgroups less even, or None."""
        return min(self._first_moves(group, source, target, is_allowed), default=None,
                   key=lambda move: _cost(self.first[move.tablet_id], source))

    def _first_moves(self, group: Group, source: str, target: str,
                     is_allowed: Callable[[Move], bool]) -> Iterator[Move]:
        for subgroup in self.subgroups.get(group, ()):
            if self.counts[subgroup][source] > self.counts[subgroup][target]:
                yield from self._first_moves(subgroup, source, target, is_allowed)
        for tablet_ids in self._movable.get((group, source), ()):
            for tablet_id in tablet_ids:
                if self.can_move(tablet_id, source, target) and is_allowed(move := Move(tablet_id, source, target)):
                    yield move
                    return

    def _count(self, tablet: TabletLayout, server: str, change: int) -> None:
        for length in range(len(tablet.group) + 1):
            self.counts[tablet.group[:length]][server] += change
        if server not in tablet.servers:        # The replicas that leave may not have freed their space yet.
            self._room_bytes[server] -= change * tablet.size_bytes
        if tablet.is_movable:
            tablet_ids = self._movable[tablet.group, server][_cost(tablet, server)]
            if change > 0:
                tablet_ids[tablet.id] = None
            else:
                del tablet_ids[tablet.id]


def _cost(tablet: TabletLayout, server: str) -> int:
    """Moving a replica on that has only been planned is free. Moving a leader also interrupts writes."""
    return 0 if server not in tablet.servers else 2 if server == tablet.leader else 1


def _mean(counts: Counter[str], servers: Sequence[str]) -> float:
    return sum(counts[server] for server in servers) / len(servers)


class _Planner:
    def __init__(self, tablets: Iterable[TabletLayout], locations: Mapping[str, str], goals: Goals,
                 machines: Machines[str], room_bytes: Mapping[str, float]) -> None:
        self._layout, self._goals, self._machines = _Layout(tablets, machines, room_bytes), goals, machines
        self._locations = {server: location for server, location in locations.items() if server not in goals.drained}
        self._targets = sorted(server for server in self._locations if server not in goals.ignored)
        self._by_location: dict[str, list[str]] = {}
        for server in self._targets:
            self._by_location.setdefault(locations[server], []).append(server)

    def plan(self) -> list[Move]:
        layout, goals = self._layout, self._goals
        movable = [tablet for tablet in layout.first.values() if tablet.is_movable]
        for tablet in movable:
            self._drain(tablet)
        groups = dict.fromkeys(tablet.group[:length] for length in (2, 1) for tablet in movable)     # ranges first
        step_count = None
        while len(self._by_location) > 1 and step_count != layout.step_count:
            step_count = layout.step_count
            for tablet in movable if goals.fixes_placement else ():
                self._fix_placement(tablet)
            for group in groups if goals.balances_across_locations else ():
                while move := self._move_across_locations(group):
                    layout.step(move)
        for servers in self._by_location.values() if goals.balances_within_locations else ():
            step_count = None
            while step_count != layout.step_count:      # a step can free a machine for a move that was not possible
                step_count = layout.step_count
                self._balance((), servers, ())
        return [move for tablet_id in layout.moved for move in self._difference(tablet_id)]

    def _difference(self, tablet_id: str) -> Iterator[Move]:
        """Yield its moves. Pairing servers of one machine or location keeps the placement valid between them."""
        first, last = self._layout.first[tablet_id].servers, self._layout.servers[tablet_id]
        pairs = [(source, target) for source in first if source not in last for target in last if target not in first]
        paired: set[str] = set()
        for pair in sorted(pairs, key=lambda pair: (self._machines.count(pair),
                                                    self._locations.get(pair[0]) != self._locations[pair[1]])):
            if paired.isdisjoint(pair):
                paired.update(pair)
                yield Move(tablet_id, *pair)

    def _load(self, group: Group, server: str) -> tuple[int, ...]:
        return tuple(self._layout.counts[group[:length]][server] for length in range(len(group), -1, -1))

    # -- goals 1 and 2 -------------------------------------------------------------------------------------------------
    def _drain(self, tablet: TabletLayout) -> None:
        goals, servers = self._goals, self._layout.servers[tablet.id]
        for source in tablet.servers:
            if source in goals.drained and (target := self._best_target(tablet, source)):
                self._layout.step(Move(tablet.id, source, target))
        for source in sorted(servers, key=lambda server: _cost(tablet, server)) if goals.fixes_placement else ():
            if self._machines.neighbor(source, servers) and source not in goals.ignored and \
                    (target := self._best_target(tablet, source)):
                self._layout.step(Move(tablet.id, source, target))

    def _fix_placement(self, tablet: TabletLayout) -> None:
        servers, allowed = self._layout.servers[tablet.id], replicas_per_location_max(len(tablet.servers))
        while True:
            present = replicas_by_location(servers, self._locations)
            crowded = [server for server in servers if server in self._locations and server not in self._goals.ignored
                       and present[self._locations[server]] > allowed]
            if not crowded:
                return
            source = max(crowded, key=lambda server: (present[self._locations[server]],
                                                      self._load(tablet.group, server), -_cost(tablet, server)))
            target = self._best_target(tablet, source)
            if target is None or present[self._locations[source]] - present[self._locations[target]] < 2:
                return
            self._layout.step(Move(tablet.id, source, target))

    def _best_target(self, tablet: TabletLayout, source: str) -> str | None:
        servers = self._layout.servers[tablet.id]
        present, allowed = replicas_by_location(servers, self._locations), replicas_per_location_max(len(servers))
        crowding = {server: max(present[self._locations[server]] + 1, allowed) for server in self._targets
                    if self._machines.allows_move(servers, source, server)}
        least = min(crowding.values(), default=0)       # a lack of room is no reason to crowd a location
        return min((server for server in crowding
                    if crowding[server] == least and self._layout.can_move(tablet.id, source, server)),
                   default=None, key=lambda server: self._load(tablet.group, server))

    # -- goal 3 --------------------------------------------------------------------------------------------------------
    def _move_across_locations(self, group: Group) -> Move | None:
        for sources, targets in self._imbalances(group, self._layout.counts[group]):
            for part in self._layout.subgroups.get(group) or (group,):
                if (part == group or self._can_spare(part, sources, targets)) and \
                        (move := self._move_between(part, sources, targets)):
                    return move
        return None

    def _imbalances(self, group: Group, counts: Counter[str]) -> Iterator[tuple[list[str], list[str]]]:
        """Yield the servers of each two locations whose loads differ too much, the more loaded one first."""
        loads = sorted((_mean(counts, servers), servers) for servers in self._by_location.values())
        for high, sources in reversed(loads):
            for low, targets in loads:
                # Between small locations, one replica could turn the imbalance around and make it no smaller. A range
                # tolerates one replica anywhere, or the table could never use its smallest location.
                steps = 1 / len(sources), 1 / len(targets)
                gain_min = max(steps) if len(group) > 1 else sum(steps) / 2
                if high - low > max(self._goals.load_imbalance_threshold, gain_min) + 1e-9:
                    yield sources, targets

    def _can_spare(self, part: Group, sources: Sequence[str], targets: Sequence[str]) -> bool:
        """Return whether a move of one of a range's replicas leaves the range balanced, or no worse than it is."""
        counts = self._layout.counts[part]
        if not any(counts[server] for server in sources):
            return False
        moved = counts.copy()
        moved.update({sources[0]: -1, targets[0]: 1})
        if not any(self._imbalances(part, moved)):
            return True
        return any(self._imbalances(part, counts)) and \
            _mean(counts, sources) - _mean(counts, targets) >= (1 / len(sources) + 1 / len(targets)) / 2 - 1e-9

    def _move_between(self, group: Group, sources: Sequence[str], targets: Sequence[str]) -> Move | None:
        for source in sorted(sources, key=lambda server: self._load(group, server), reverse=True):
            for target in sorted(targets, key=lambda server: self._load(group, server)):
                if move := self._layout.cheapest(group, source, target, self._keeps_placement):
                    return move
        return None

    def _keeps_placement(self, move: Move) -> bool:
        return keeps_placement(self._layout.servers[move.tablet_id], move.source, move.target, self._locations)

    # -- goal 4 --------------------------------------------------------------------------------------------------------
    def _balance(self, group: Group, servers: Sequence[str], tie_breakers: tuple[Counter[str], ...]) -> None:
        """Even out each subgroup, and then the group.

        A subgroup that does not divide evenly leaves its remainder where the other subgroups will leave the least. The
        group itself then needs few further moves.
        """
        subgroups, expected = self._layout.subgroups.get(group, {}), Counter[str]()
        for subgroup in subgroups:
            expected.update(self._nearest_even(subgroup, servers))
        for subgroup in subgroups:
            expected.subtract(self._nearest_even(subgroup, servers))
            self._balance(subgroup, servers, (expected, *tie_breakers))
            expected.update(self._layout.counts[subgroup])
        blocked: set[tuple[str, str]] = set()
        while move := self._move_within_location(group, servers, tie_breakers, blocked):
            self._layout.step(move)

    def _nearest_even(self, group: Group, servers: Sequence[str]) -> dict[str, int]:
        """Return the count that each server gets if it takes or gives no more of the group's replicas than it must."""
        counts = self._layout.counts[group]
        least, remainder = divmod(sum(counts.get(server, 0) for server in servers), len(servers))
        return {server: least + (remainder > 0 and counts.get(server, 0) > least) for server in servers}

    def _move_within_location(self, group: Group, servers: Sequence[str], tie_breakers: Sequence[Counter[str]],
                              blocked: set[tuple[str, str]]) -> Move | None:
        """`blocked` collects the pairs without a move, which would otherwise be searched again at each step."""
        counts = {server: self._layout.counts[group].get(server, 0) for server in servers}
        if max(counts.values()) - min(counts.values()) < 2:
            return None
        ranked = sorted(servers, key=lambda server: (counts[server], [others[server] for others in tie_breakers]))
        for source in reversed(ranked):
            for target in ranked:
                if counts[source] - counts[target] < 2:
                    break
                if (source, target) not in blocked and (move := self._layout.cheapest(group, source, target)):
                    return move
                blocked.add((source, target))
        return None
