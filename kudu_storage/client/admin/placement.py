"""The current locations of tablets' replicas, including non-voters, fetched from the master without caching."""
from collections.abc import Set
from dataclasses import dataclass
from typing import Final, NamedTuple

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.masters import Masters
from kudu_storage.client.cluster.tablets import location_pages
from kudu_storage.common.protos import pb
from kudu_storage.schema.partition import Partition

# kudu.consensus.RaftPeerPB.Role, kudu.master.ReplicaTypeFilter
_FOLLOWER, _LEADER = 0, 1
_ANY_REPLICA: Final = 0
_TABLET_IDS_AT_ONCE: Final = 1000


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


class TableTablet(NamedTuple):
    """A tablet with its table's name and replication factor."""

    table_name: str
    num_replicas: int
    tablet: PlacedTablet


async def tablets_of(masters: Masters, table_id: str, deadline: Deadline) -> list[PlacedTablet]:
    """Fetch the locations of all tablets of a table, in partition order."""
    found: dict[str, PlacedTablet] = {}
    async for response in location_pages(masters, table_id, deadline, replica_type_filter=_ANY_REPLICA):
        for tablet in _placed(response):
            found.setdefault(tablet.id, tablet)
    return list(found.values())


async def started_tablets_of(masters: Masters, table_id: str, deadline: Deadline, *,
                             is_soft_deleted: bool) -> tuple[list[PlacedTablet], int]:
    """Fetch the locations of a table's tablets that have started, and count the others, for which tablets_of() waits.
    """
    listed: pb.ListTablesResponsePB = await masters.call("ListTables", pb.ListTablesRequestPB(
        list_tablet_with_partition=True, show_soft_deleted=is_soft_deleted), deadline)
    ids = [tablet.tablet_id.encode() for table in listed.tables if table.id.decode() == table_id
           for tablet in table.tablet_with_partition]
    if not ids:     # The table is gone, or the master is too old to list tablets.
        return await tablets_of(masters, table_id, deadline), 0
    found = await _started(masters, ids, deadline)
    return sorted(found, key=lambda tablet: tablet.partition.start), len(ids) - len(found)


async def started_tablets_except(masters: Masters, known_ids: Set[str], deadline: Deadline) -> list[TableTablet]:
    """Fetch the locations of all other tablets that have started, also those of soft-deleted tables."""
    tables = {}
    for is_soft_deleted in (False, True):
        listed: pb.ListTablesResponsePB = await masters.call("ListTables", pb.ListTablesRequestPB(
            list_tablet_with_partition=True, show_soft_deleted=is_soft_deleted), deadline)
        tables.update({tablet.tablet_id: table for table in listed.tables for tablet in table.tablet_with_partition
                       if tablet.tablet_id not in known_ids})
    return [TableTablet(tables[tablet.id].name, tables[tablet.id].num_replicas, tablet)
            for tablet in await _started(masters, [one.encode() for one in tables], deadline)]


async def _started(masters: Masters, ids: list[bytes], deadline: Deadline) -> list[PlacedTablet]:
    found: list[PlacedTablet] = []
    for first in range(0, len(ids), _TABLET_IDS_AT_ONCE):
        found += _placed(await _locations(masters, ids[first:first + _TABLET_IDS_AT_ONCE], deadline))
    return found


async def tablet_of(masters: Masters, tablet_id: str, deadline: Deadline) -> PlacedTablet:
    """Fetch the locations of one tablet. Raises KuduNotFound."""
    response = await _locations(masters, [tablet_id.encode()], deadline)
    found = next((tablet for tablet in _placed(response) if tablet.id == tablet_id), None)
    if found is None:
        if response.errors:
            raise statuses.error_of(response.errors[0].status)
        raise statuses.cluster_error(statuses.NOT_FOUND, f"tablet {tablet_id} was not found")
    return found


async def _locations(masters: Masters, tablet_ids: list[bytes], deadline: Deadline) -> pb.GetTabletLocationsResponsePB:
    request = pb.GetTabletLocationsRequestPB(tablet_ids=tablet_ids, intern_ts_infos_in_response=True,
                                             replica_type_filter=_ANY_REPLICA)
    response: pb.GetTabletLocationsResponsePB = await masters.call("GetTabletLocations", request, deadline)
    return response


def _placed(response: pb.GetTableLocationsResponsePB | pb.GetTabletLocationsResponsePB) -> list[PlacedTablet]:
    """Convert a response's tablet_locations and ts_infos to tablets."""
    return [PlacedTablet(location.tablet_id.decode(), Partition.from_pb(location.partition), tuple(
        _replica(response.ts_infos[replica.ts_info_idx], replica.role) for replica in location.interned_replicas))
        for location in response.tablet_locations]


def _replica(server: pb.TSInfoPB, role: int) -> PlacedReplica:
    address = server.rpc_addresses[0]
    return PlacedReplica(server.permanent_uuid.decode(), Address(address.host, address.port), role == _LEADER,
                         role in (_LEADER, _FOLLOWER))
