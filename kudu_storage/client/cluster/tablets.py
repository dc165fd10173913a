"""The meta cache: tablet locations, and the routing of rows to tablets. `Locations` fetches them from the master.

- A table's map is replaced entirely when tablets were added or dropped, and a tablet's replicas when they moved.
- A map may be stale at any time. A server that no longer has the tablet says so, and the caller looks it up again.
- A range may have its own hash schema, which only the table's metadata shows. So each map is built with metadata that
  was fetched after the tablets.
- Rows that no range covers are looked up once more, in a map fetched after the write began: a range may have been
  added.
- A hash bucket that the catalog has lost gets a stand-in, which fails every operation that needs it. Otherwise a scan
  would return a part of the table as if it were all.
- A map takes several RPCs, between which a range may be added or dropped. So tablets that do not fit the metadata are
  listed again, until two lists are equal.
"""
import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final, NamedTuple

from kudu_storage._native.rows import RoutedRows, Router
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.masters import Masters
from kudu_storage.client.cluster.shared_task import SharedTask
from kudu_storage.client.cluster.tables import TableInfo, table_info
from kudu_storage.common.protos import pb
from kudu_storage.errors import KuduTimedOut
from kudu_storage.rpc.channel import Channel
from kudu_storage.schema.coverage import are_whole_ranges, missing_partitions
from kudu_storage.schema.partition import BUCKET_BYTES, Partition

_LEADER: Final = 1              # kudu.consensus.RaftPeerPB.Role
# Between two questions who leads: what a writer waits at most once an election has ended.
ELECTION_PAUSE_S: Final = 0.1
_MISSING: Final = "missing-"    # A lost bucket's stand-in has this and its partition key as its ID.
_PAGE: Final = 5000             # tablets a call; some 150 bytes each


class TabletServer(NamedTuple):
    """A server that hosts replicas."""

    uuid: str
    address: Address
    location: str = ""


@dataclass(slots=True, eq=False)
class Tablet:
    """One tablet and its replicas. `leader` changes whenever a server or the master reports another."""

    id: str
    number: int                 # in its map
    partition: Partition
    replicas: tuple[TabletServer, ...]
    leader: TabletServer | None
    # Servers that did not respond, or are not the leader, since the master was last asked.
    avoided: set[str] = field(default_factory=set)
    is_gone: bool = False       # the master did not know it when it was last asked
    is_from_token: bool = False     # of a scan token, which may be of any age

    def usable_leader(self) -> TabletServer | None:
        """Return the cached leader, or None if the master must be asked."""
        return self.leader if self.leader is not None and self.leader.uuid not in self.avoided else None

    def leader_or_guess(self) -> TabletServer | None:
        """Return the cached leader, else a replica that was not tried yet, or None if the master must be asked."""
        return self.usable_leader() or next((one for one in self.replicas if one.uuid not in self.avoided), None)

    def avoid(self, server: TabletServer) -> None:
        """Skip a server that is not the leader or does not respond, until the master is asked again."""
        self.avoided.add(server.uuid)


class TabletMap:
    """All tablets of a table, by partition."""

    def __init__(self, table: TableInfo, tablets: Sequence[Tablet], made_at: float) -> None:
        self.tablets = tuple(tablets)
        self.made_at = made_at              # by the loop's clock
        self.table = table                  # as the master described it after the tablets
        self.partition_schema = table.partition_schema
        self.router = router_of(table, self.tablets)

    @cached_property
    def gaps(self) -> list[tuple[bytes, bytes]]:
        """The bounds of the ranges that have no partition, where another client may add one. An empty bound is open."""
        ranges = sorted({tablet.partition.range_bounds for tablet in self.tablets})
        starts, ends = [b"", *(end for _, end in ranges)], [*(start for start, _ in ranges), b""]
        return [(start, end) for start, end in zip(starts, ends, strict=True) if start != end or not ranges]


@dataclass(slots=True)
class Route:
    """The one tablet that has all rows of a batch, with its cached leader and an open channel to that."""

    tablets: TabletMap
    part: RoutedRows
    tablet: Tablet
    server: TabletServer
    channel: Channel


class Locations:
    """The tablet maps of all tables that a client uses. Runs on the event loop."""

    def __init__(self, masters: Masters) -> None:
        self._masters = masters
        self._maps: dict[str, TabletMap] = {}
        self.loads: defaultdict[str, SharedTask[TabletMap]] = defaultdict(SharedTask)       # by table id

    async def map_of(self, table: TableInfo, deadline: Deadline, *, newer_than: float = float("-inf")) -> TabletMap:
        """Return the table's map, fetching a new one unless the cached one was made after `newer_than`."""
        found = self._maps.get(table.id)
        while found is None or found.made_at <= newer_than:
            try:
                async with asyncio.timeout_at(deadline.at):
                    found = await self.loads[table.id].result(lambda: self._load(table, deadline))
            except TimeoutError as error:       # KuduTimedOut is one: perhaps only another caller's time is over
                if deadline.is_over or not isinstance(error, KuduTimedOut):
                    raise deadline.expired(f"finding the tablets of {table.name}") from error
        return found

    def cached_map(self, table: TableInfo) -> TabletMap | None:
        return self._maps.get(table.id)

    def forget(self, table_id: str) -> None:
        """Drop the map of a table that was altered or deleted."""
        self._maps.pop(table_id, None)

    async def _load(self, table: TableInfo, deadline: Deadline) -> TabletMap:
        loop = asyncio.get_running_loop()
        asked_at = loop.time()
        table, found = await self._list(table, deadline)
        if missing := missing_partitions(table.partition_schema, (tablet.partition for tablet in found)):
            found += (Tablet(_MISSING + partition.start.hex(), 0, partition, (), None) for partition in missing)
            found.sort(key=lambda tablet: tablet.partition.start)
        for number, tablet in enumerate(found):
            tablet.number = number
        self._maps[table.id] = made = TabletMap(table, found, asked_at)
        return made

    async def _list(self, table: TableInfo, deadline: Deadline) -> tuple[TableInfo, list[Tablet]]:
        tablets: dict[str, Tablet] = {}
        while True:     # A range may be added or dropped between the RPCs.
            earlier, tablets = tablets, {}
            async for response in location_pages(self._masters, table.id, deadline):
                for tablet in _tablets_of(response, len(tablets)):
                    tablets.setdefault(tablet.id, tablet)
            table = await self._described_again(table, deadline)
            if tablets.keys() == earlier.keys() \
                    or are_whole_ranges(table.partition_schema, (tablet.partition for tablet in tablets.values())):
                return table, [*tablets.values()]

    async def _described_again(self, table: TableInfo, deadline: Deadline) -> TableInfo:
        request = pb.GetTableSchemaRequestPB()
        request.table.table_id = table.id.encode()
        return table_info(await self._masters.call("GetTableSchema", request, deadline))

    async def leader_of(self, tablet: Tablet, deadline: Deadline, what: str, *,
                        may_guess: bool = True) -> TabletServer | None:
        """Return the server to try next as the leader, or None if the tablet no longer exists.

        With `may_guess`, any replica is tried while the leader is unknown; a follower rejects writes. When all replicas
        were tried, an election is probably in progress, and the master is asked after a backoff.
        """
        while (server := tablet.leader_or_guess() if may_guess else tablet.usable_leader()) is None:
            await deadline.pause(deadline.last_trouble or "the tablet has no leader", what, at_most_s=ELECTION_PAUSE_S)
            if not await self.find_again(tablet, deadline):
                return None
        return server

    async def find_again(self, tablet: Tablet, deadline: Deadline) -> bool:
        """Refresh the tablet's replicas from the master. Returns False if it does not know the tablet.

        Raises ClusterError for a stand-in.
        """
        if tablet.id.startswith(_MISSING):
            self._forget_maps_with(tablet)
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, "the table is incomplete: the catalog has no tablet for hash bucket "
                + ", ".join(map(str, tablet.partition.hash_buckets)) + " of one of its ranges",
                advice="start all tablet servers, and rebuild the table with `master unsafe_rebuild --tables`")
        request = pb.GetTabletLocationsRequestPB(tablet_ids=[tablet.id.encode()],
                                                 intern_ts_infos_in_response=True)
        response: pb.GetTabletLocationsResponsePB = await self._masters.call("GetTabletLocations", request, deadline)
        for found in _tablets_of(response, 0):
            if found.id == tablet.id:
                tablet.replicas, tablet.leader, tablet.is_gone = found.replicas, found.leader, False
                tablet.avoided.clear()
                return True
        tablet.is_gone = True
        self._forget_maps_with(tablet)
        return False

    def _forget_maps_with(self, tablet: Tablet) -> None:
        self._maps = {table_id: found for table_id, found in self._maps.items()
                      if tablet not in found.tablets[tablet.number:tablet.number + 1]}


async def location_pages(masters: Masters, table_id: str, deadline: Deadline,
                         **wanted: Any) -> AsyncIterator[pb.GetTableLocationsResponsePB]:
    """Yield as many GetTableLocations responses as the table's tablets need, in partition order."""
    request = pb.GetTableLocationsRequestPB(max_returned_locations=_PAGE, intern_ts_infos_in_response=True,
                                            **wanted)
    request.table.table_id = table_id.encode()
    request.partition_key_start = b""
    last_id = b""
    while True:
        response: pb.GetTableLocationsResponsePB = await masters.call("GetTableLocations", request, deadline)
        yield response
        last = response.tablet_locations[-1] if response.tablet_locations else None
        if last is None or not last.partition.partition_key_end or len(response.tablet_locations) < _PAGE \
                or last.tablet_id == last_id:
            return
        last_id, partition = last.tablet_id, last.partition
        hashed = BUCKET_BYTES * len(partition.hash_buckets)
        request.key_start.hash_key = partition.partition_key_end[:hashed]
        request.key_start.range_key = partition.partition_key_end[hashed:]
        request.partition_key_start = partition.partition_key_end


def _tablets_of(response: pb.GetTableLocationsResponsePB | pb.GetTabletLocationsResponsePB,
                first_number: int) -> list[Tablet]:
    """Convert a response's tablet_locations and ts_infos to tablets, numbered from `first_number`."""
    servers = [TabletServer(info.permanent_uuid.decode(), _address(info), info.location) for info in response.ts_infos]
    tablets = []
    for number, location in enumerate(response.tablet_locations, first_number):
        replicas = [(servers[replica.ts_info_idx], replica.role) for replica in location.interned_replicas]
        tablets.append(Tablet(
            location.tablet_id.decode(), number, Partition.from_pb(location.partition), tuple(s for s, _ in replicas),
            next((server for server, role in replicas if role == _LEADER), None)))
    return tablets


def _address(info: pb.TSInfoPB) -> Address:
    first = info.rpc_addresses[0]
    return Address(first.host, first.port)


def router_of(table: TableInfo, tablets: Sequence[Tablet]) -> Router:
    """Return the native router. It lists the tablets of each range in the order of their hash buckets."""
    partitions = table.partition_schema
    ranges: dict[bytes, tuple[bytes, Any, list[int]]] = {}
    for tablet in tablets:
        partition = tablet.partition
        start = partition.range_start
        if start not in ranges:
            dimensions = partitions.dimensions_at(start)
            count = 1
            for dimension in dimensions:
                count *= dimension.bucket_count
            ranges[start] = (partition.range_end, dimensions, [-1] * count)
        _, dimensions, numbers = ranges[start]
        slot = 0
        for dimension, bucket in zip(dimensions, partition.hash_buckets, strict=True):
            slot = slot * dimension.bucket_count + bucket
        numbers[slot] = tablet.number
    # Masters accept a table that is partitioned by its auto-incrementing column. Only inserts cannot be routed then.
    hashed = [column for _, dimensions, _ in ranges.values() for one in dimensions for column in one.columns]
    key_count = max([table.given_key_count, *(column + 1 for column in (*hashed, *partitions.range_columns))])
    return Router(key_count, partitions.range_columns, [
        (start, end, [(d.columns, d.bucket_count, d.seed) for d in dimensions], numbers)
        for start, (end, dimensions, numbers) in sorted(ranges.items())])
