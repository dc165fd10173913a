"""The planners' view of a tablet, and Kudu's placement policy for locations. Pure."""
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

# A set of tablets whose replicas should be spread evenly: `(table_id,)` or `(table_id, range_start_key)`. Each prefix
# of a group is a group too, so `()` is the whole cluster.
Group = tuple[str, ...]


class TabletLayout(NamedTuple):
    """The servers that have a tablet's voters. The replicas of a tablet that is not movable count, but stay."""

    id: str
    group: Group
    servers: tuple[str, ...]
    leader: str = ""
    is_movable: bool = True
    size_bytes: int = 0


def replicas_by_location(servers: Iterable[str], locations: Mapping[str, str]) -> Counter[str]:
    """Count a tablet's replicas in each location. Those on unknown servers are in none."""
    return Counter(locations[server] for server in servers if server in locations)


def replicas_per_location_max(replication_factor: int) -> int:
    """Return how many replicas one location may have, so that a majority survives its loss."""
    return max(1, (replication_factor - 1) // 2)


def keeps_placement(servers: Collection[str], source: str, target: str, locations: Mapping[str, str]) -> bool:
    """Return whether a tablet on these servers follows the placement policy as well after a move as before."""
    if locations[source] == locations[target]:
        return True
    present = replicas_by_location(servers, locations)
    return present[locations[target]] < max(replicas_per_location_max(len(servers)), present[locations[source]])
