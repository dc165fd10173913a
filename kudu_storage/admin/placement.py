"""The current locations of tablets' replicas, including non-voters, fetched from the master without caching."""
from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.masters import Masters
from kudu_storage.client.cluster.tablets import location_pages
from kudu_storage.protos import pb
from kudu_storage.schema.partition import Partition

# kudu.consensus.RaftPeerPB.Role, kudu.master.ReplicaTypeFilter
_FOLLOWER, _LEADER = 0, 1
_ANY_REPLICA: Final = 0


class PlacedReplica(NamedTuple):
    """One replica of a tablet."""

    uuid: str               # of its server
    address: Address
    is_leader: bool
    is_voter: bool

    @property
    def letter(self) -> str:
        """L for the leader, V for another voter, N for a non-voter."""
        return "L" if self.is_leader else "V" if self.is_voter else "N"


@dataclass(frozen=True, slots=True)
class PlacedTablet:
    """One tablet with its replicas."""

    id: str
    partition: Partition
    replicas: tuple[PlacedReplica, ...]

    @property
    def leader(self) -> PlacedReplica | None:
        return next((replica for replica in self.replicas if replica.is_leader), None)


async def tablets_of(masters: Masters, table_id: str, deadline: Deadline) -> list[PlacedTablet]:
    """Fetch the locations of all tablets of a table, in partition order."""
    found: dict[str, PlacedTablet] = {}
    async for response in location_pages(masters, table_id, deadline, replica_type_filter=_ANY_REPLICA):
        for tablet in _placed(response):
            found.setdefault(tablet.id, tablet)
    return list(found.values())


async def tablet_of(masters: Masters, tablet_id: str, deadline: Deadline) -> PlacedTablet:
    """Fetch the locations of one tablet. Raises KuduNotFound."""
    request = pb.GetTabletLocationsRequestPB(tablet_ids=[tablet_id.encode()], intern_ts_infos_in_response=True,
                                             replica_type_filter=_ANY_REPLICA)
    response: pb.GetTabletLocationsResponsePB = await masters.call("GetTabletLocations", request, deadline)
    found = next((tablet for tablet in _placed(response) if tablet.id == tablet_id), None)
    if found is None:
        if response.errors:
            raise statuses.error_of(response.errors[0].status)
        raise statuses.cluster_error(statuses.NOT_FOUND, f"tablet {tablet_id} was not found")
    return found


def _placed(response: pb.GetTableLocationsResponsePB | pb.GetTabletLocationsResponsePB) -> list[PlacedTablet]:
    """Convert a response's tablet_locations and ts_infos to tablets."""
    return [PlacedTablet(location.tablet_id.decode(), Partition.from_pb(location.partition), tuple(
        _replica(response.ts_infos[replica.ts_info_idx], replica.role) for replica in location.interned_replicas))
        for location in response.tablet_locations]


def _replica(server: pb.TSInfoPB, role: int) -> PlacedReplica:
    address = server.rpc_addresses[0]
    return PlacedReplica(server.permanent_uuid.decode(), Address(address.host, address.port), role == _LEADER,
                         role in (_LEADER, _FOLLOWER))
