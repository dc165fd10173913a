"""Plans the leadership transfers that spread the leaders evenly: those of each table first, then all. Pure.

Leadership can only go to a server that has a replica. So the busiest server may be able to hand a tablet only to an
average one, which hands another to an idle one. The planner searches for such chains. Each chain makes the leaders of a
table or of the cluster more even, and those of no table less even, so rebalancing cannot oscillate.
"""
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

from kudu_storage.client.admin.rebalancing.layout import TabletLayout


class Transfer(NamedTuple):
    """A tablet whose leader should step down in favor of `successor`."""

    tablet_id: str
    leader: str
    successor: str


def plan_transfers(tablets: Iterable[TabletLayout], per_table_max: int) -> list[Transfer]:
    """Return the transfers. A table's planning stops with the chain that brings its transfers to `per_table_max`."""
    led = sorted(tablet for tablet in tablets if tablet.leader)
    planner = _Planner(led, per_table_max)
    for table in planner.tables:
        planner.balance_table(table)
    planner.balance_cluster()
    return [Transfer(tablet.id, tablet.leader, planner.leaders[tablet.id]) for tablet in led
            if planner.leaders[tablet.id] != tablet.leader]


_Chain = list[tuple[TabletLayout, str]]     # tablets with their new leaders


class _Planner:
    def __init__(self, tablets: Iterable[TabletLayout], per_table_max: int) -> None:
        self.leaders: dict[str, str] = {}
        # The tablets by table and leader. Each server with a replica of a table has an entry.
        self.tables: defaultdict[str, defaultdict[str, dict[str, TabletLayout]]] = defaultdict(
            lambda: defaultdict(dict))
        self._totals, self._spent, self._per_table_max = Counter[str](), Counter[str](), per_table_max
        for tablet in tablets:
            for server in tablet.servers:
                self.tables[tablet.group[0]].setdefault(server, {})
                self._totals.setdefault(server, 0)
            self._assign(tablet, tablet.leader)

    def balance_table(self, table: str) -> None:
        led = self.tables[table]
        while self._spent[table] < self._per_table_max and self._hand_over(
                {server: len(tablets) for server, tablets in led.items()}, lambda server: led[server].values(),
                lambda tablet, successor: True):
            pass

    def balance_cluster(self) -> None:
        def led_by(server: str) -> Iterable[TabletLayout]:
            for table, led in self.tables.items():
                if server in led and self._spent[table] < self._per_table_max:
                    yield from led[server].values()

        def keeps_table_even(tablet: TabletLayout, successor: str) -> bool:
            led = self.tables[tablet.group[0]]
            return len(led[successor]) < len(led[self.leaders[tablet.id]])

        while self._hand_over(dict(self._totals), led_by, keeps_table_even):
            pass

    def _hand_over(self, counts: dict[str, int], led_by: Callable[[str], Iterable[TabletLayout]],
                   is_allowed: Callable[[TabletLayout, str], bool]) -> bool:
        """Apply one chain that leads to a server with at least two leaders fewer. Returns whether there was one."""
        # What one search reaches in vain is of no use to the next, which starts at a server with no more leaders.
        chains: dict[str, _Chain] = {}
        fewest = min(counts.values(), default=0)
        for first in sorted(counts, key=lambda server: (counts[server], self._totals[server], server), reverse=True):
            if counts[first] - fewest < 2:
                break
            if first in chains:
                continue
            chains[first], queue = [], deque([first])
            while queue:
                server = queue.popleft()
                reached = self._extend(chains, server, led_by(server), is_allowed, len(counts))
                last = min(reached, key=lambda server: (counts[server], self._totals[server]), default=first)
                if counts[first] - counts[last] >= 2:
                    for tablet, successor in chains[last]:
                        self._spent[tablet.group[0]] += 1
                        self._assign(tablet, successor)
                    return True
                queue += reached
        return False

    @staticmethod
    def _extend(chains: dict[str, _Chain], server: str, tablets: Iterable[TabletLayout],
                is_allowed: Callable[[TabletLayout, str], bool], server_count: int) -> list[str]:
        """Add a chain for each new server that `server` can hand a tablet to, and return those servers."""
        reached = []
        for tablet in tablets:
            if len(chains) == server_count:
                break
            for successor in tablet.servers if tablet.is_movable else ():
                if successor not in chains and is_allowed(tablet, successor):
                    chains[successor] = [*chains[server], (tablet, successor)]
                    reached.append(successor)
        return reached

    def _assign(self, tablet: TabletLayout, leader: str) -> None:
        led = self.tables[tablet.group[0]]
        if before := self.leaders.get(tablet.id):
            del led[before][tablet.id]
            self._totals[before] -= 1
        self.leaders[tablet.id], led[leader][tablet.id] = leader, tablet
        self._totals[leader] += 1
