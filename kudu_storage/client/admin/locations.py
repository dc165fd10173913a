"""Which tablets would lose their majority with one location. Pure."""
from collections import Counter
from collections.abc import Collection, Iterable, Mapping

from kudu_storage.client.admin.rebalancing.layout import replicas_by_location, replicas_per_location_max


def crowded_location(voters: Collection[str], locations: Mapping[str, str]) -> str | None:
    """Return the location without which these voters are no majority. A cluster with one location has none."""
    if len(voters) > 2 and len(set(locations.values())) > 1:
        for location, count in replicas_by_location(voters, locations).most_common(1):
            if count > replicas_per_location_max(len(voters)):
                return location
    return None


def can_spread(voter_count: int, locations: Iterable[str]) -> bool:
    """Return whether machines in these locations, one entry for each, can take the voters without crowding one."""
    return sum(min(count, replicas_per_location_max(voter_count)) for count in Counter(locations).values()) \
        >= voter_count
