"""Scan tokens: a scan split by tablet, for workers in other processes and languages.

A token is a kudu.client.ScanTokenPB, which the Java and C++ clients write and read as well.
"""
from collections.abc import Callable
from dataclasses import replace
from typing import Any
lazy from typing import Self

from kudu_storage.client.blocking_client import BlockingClient, BlockingOpenTable
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.table_scan import hear_from_leaders
from kudu_storage.client.cluster.tables import TableInfo, partitions_message, table_info_of_token
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, BATCH_BYTES, LEADER_ONLY, ScanSpec
from kudu_storage.client.cluster.tablets import Tablet, TabletMap, TabletServer
from kudu_storage.client.cluster.wire_predicates import put_predicate
from kudu_storage.client.locations import TokenTablet
from kudu_storage.client.open_table import ConnectedTable
from kudu_storage.client.scanner import Scanner, ScanSettings
from kudu_storage.common.protos import pb
from kudu_storage.errors import KuduNotSupported
from kudu_storage.schema.partition import Partition
from kudu_storage.schema.records import Record
from kudu_storage.schema.schema import PartialRow
from kudu_storage.table.partition_pruner import Pruner
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.client.settings import ClientSettings

_LEADER, _FOLLOWER = 1, 0           # kudu.consensus.RaftPeerPB.Role


class BaseScanToken[TableT: ConnectedTable]:
    """What the scan tokens of both clients share."""

    def __init__(self, table: TableT, tablet: Tablet, spec: ScanSpec) -> None:
        self._table, self._tablet, self._spec = table, tablet, spec
        self._propagated_timestamp = table.client.cluster.latest_timestamp

    def tablet(self) -> TokenTablet:
        """Return the tablet that the token reads, with the locations of its replicas."""
        return TokenTablet(self._tablet)

    def serialize(self) -> bytes:
        """Return the token as bytes, which this client and Kudu's Java and C++ clients can read."""
        return _message_of(self._table.info, self._tablet, self._spec, self._propagated_timestamp)

    def __reduce__(self) -> tuple[Any, ...]:
        return ReceivedScanToken, (self._table.client.settings, self.serialize())


class ScanToken(BaseScanToken[BlockingOpenTable]):
    """The part of a scan that reads one tablet. It can be pickled or serialized for another process.

    An unpickled token connects with the settings of the client that built it. A JWT is never pickled, so a worker that
    needs one connects by itself and passes the result of serialize() to Client.deserialize_token_into_scanner().
    """

    def into_kudu_scanner(self) -> Scanner:
        """Return a scanner for this token."""
        return Scanner(self._table, self._spec, [self._tablet])

    @staticmethod
    def deserialize_into_scanner(client: BlockingClient, serialized_token: bytes) -> Scanner:
        """Return a scanner for a serialized token."""
        return scanner_of(client, serialized_token)


class ReceivedScanToken(ScanToken):
    """A token that was unpickled. It connects when it is first read, with the settings of the client that built it."""

    def __init__(self, settings: ClientSettings[BlockingClient], serialized_token: bytes) -> None:
        self._settings, self._serialized = settings, serialized_token
        self._client: BlockingClient | None = None

    def into_kudu_scanner(self) -> Scanner:
        if self._client is None:
            self._client = self._settings.shared_client()
        return scanner_of(self._client, self._serialized)

    def tablet(self) -> TokenTablet:
        message = pb.ScanTokenPB.FromString(self._serialized)
        return TokenTablet(_tablet_of(message.tablet_metadata))

    def serialize(self) -> bytes:
        return self._serialized

    def __reduce__(self) -> tuple[Any, ...]:
        return ReceivedScanToken, (self._settings, self._serialized)


class BaseScanTokenBuilder[TableT: ConnectedTable](ScanSettings[TableT]):
    """What the scan token builders of both clients share."""

    def set_timeout_millis(self, millis: int) -> Self:
        """Set the timeout for fetching each batch, in milliseconds."""
        return self._set(timeout_s=max(int(millis), 1) / 1000)

    set_timout_millis = set_timeout_millis
    """The spelling of set_timeout_millis() in kudu-python."""

    def add_upper_bound(self, bound: PartialRow | Record) -> Self:
        """Read only rows whose primary key is less than `bound`."""
        return self._upper_bound(bound)

    async def _tokens[Token](self, kind: Callable[[TableT, Tablet, ScanSpec], Token]) -> list[Token]:
        deadline = Deadline(self._spec.timeout_s)
        tablets, spec = await self._tablets(deadline), self._spec
        if spec.read_mode == AT_SNAPSHOT and spec.snapshot is None and tablets:
            # Each tablet would choose its own time, and the tokens would show rows of different moments.
            # A snapshot excludes its own timestamp, which may be that of this client's last write.
            await hear_from_leaders(cluster := self.table.client.cluster, self.table.info, spec, tablets)
            spec = replace(spec, snapshot=1 + cluster.latest_timestamp)
        return [kind(self.table, tablet, spec) for tablet in tablets]

    async def _tablets(self, deadline: Deadline) -> list[Tablet]:
        locations = self.table.client.cluster.locations
        found = await locations.map_of(self.table.info, deadline, newer_than=deadline.began_at)
        pruner = Pruner(found.partition_schema, self._spec.predicates)
        return [tablet for tablet in found.tablets if pruner.may_match(tablet.partition)]


class ScanTokenBuilder(BaseScanTokenBuilder[BlockingOpenTable]):
    """Configures a scan and splits it into scan tokens. Created by Table.scan_token_builder()."""

    def build(self) -> list[ScanToken]:
        """Return one token for each tablet that may hold matching rows."""
        return self.table.client.run(self._tokens(ScanToken))


# -- the message -------------------------------------------------------------------------------------------------------
def _message_of(table: TableInfo, tablet: Tablet, spec: ScanSpec, propagated_timestamp: int) -> bytes:
    message = pb.ScanTokenPB()
    message.table_id, message.table_name = table.id, table.name
    _put_table(table, message.table_metadata)
    _put_tablet(tablet, message.tablet_metadata)
    for column in spec.columns:
        position = table.schema.find(column.name)
        assert position is not None
        message.projected_column_idx.append(position)
        column.to_pb(message.projected_columns.add())
    for predicate in spec.predicates:
        position = table.schema.find(predicate.column)
        assert position is not None
        put_predicate(table.schema.columns[position], predicate, message.column_predicates.add())
    for raw in spec.wire_predicates:
        message.column_predicates.add().ParseFromString(raw)
    for field, value in (
            ("lower_bound_primary_key", spec.lower_key), ("upper_bound_primary_key", spec.upper_key),
            ("snap_timestamp", spec.snapshot), ("snap_start_timestamp", spec.since), ("limit", spec.limit),
            ("propagated_timestamp", propagated_timestamp)):
        if value:
            setattr(message, field, value)
    message.lower_bound_partition_key = tablet.partition.start
    message.upper_bound_partition_key = tablet.partition.end
    message.read_mode, message.cache_blocks, message.fault_tolerant = spec.read_mode, spec.cache_blocks, spec.by_key
    message.batch_size_bytes, message.replica_selection = spec.batch_bytes or BATCH_BYTES, spec.selection
    message.scan_request_timeout_ms = int(spec.timeout_s * 1000)
    return bytes(message.SerializeToString())


def _put_table(table: TableInfo, message: pb.TableMetadataPB) -> None:
    message.table_id, message.table_name, message.num_replicas = table.id, table.name, table.num_replicas
    message.owner, message.comment = table.owner, table.comment
    table.schema.to_pb(message.schema)
    message.partition_schema.CopyFrom(partitions_message(table))
    for name, value in table.extra_configs.items():
        message.extra_configs[name] = value


def _put_tablet(tablet: Tablet, message: pb.TabletMetadataPB) -> None:
    message.tablet_id = tablet.id
    message.partition.hash_buckets.extend(tablet.partition.hash_buckets)
    message.partition.partition_key_start = tablet.partition.start
    message.partition.partition_key_end = tablet.partition.end
    for number, server in enumerate(tablet.replicas):
        entry = message.tablet_servers.add(uuid=server.uuid.encode(), location=server.location)
        entry.rpc_addresses.add(host=server.address.host, port=server.address.port)
        is_leader = tablet.leader is not None and tablet.leader.uuid == server.uuid
        message.replicas.add(ts_idx=number, role=_LEADER if is_leader else _FOLLOWER)
    message.ttl_millis = 300_000


def scanner_of(client: BlockingClient, serialized_token: bytes) -> Scanner:
    """Return the scanner that a token describes, whichever client created the token."""
    table, spec, tablets = client._admin(lambda deadline: read_token(client.cluster, serialized_token, deadline))
    return Scanner(client.table_from(table), spec, tablets)


async def read_token(cluster: Cluster, serialized_token: bytes,
                     deadline: Deadline) -> tuple[TableInfo, ScanSpec, list[Tablet]]:
    """Return what a token reads. The masters are asked only for what it does not say."""
    message = pb.ScanTokenPB.FromString(serialized_token)
    if message.feature_flags:
        raise KuduNotSupported("scan token requires features not supported by this client version",
                               status="Not implemented", code=statuses.NOT_SUPPORTED)
    if message.HasField("table_metadata"):
        table = table_info_of_token(message.table_metadata)
    else:
        table = await cluster.open_table(message.table_name, deadline, table_id=message.table_id or None)
    if message.HasField("authz_token"):
        cluster.keep_authz_token(table.id, message.authz_token.SerializeToString())
    cluster.observe(message.propagated_timestamp)       # READ_YOUR_WRITES sees the writes of the token's builder
    spec = _spec_of(table, message)
    if message.HasField("tablet_metadata"):
        return table, spec, [_tablet_of(message.tablet_metadata)]
    found = await cluster.locations.map_of(table, deadline, newer_than=deadline.began_at)
    return table, spec, _between(found, message.lower_bound_partition_key, message.upper_bound_partition_key)


def _between(found: TabletMap, lower: bytes, upper: bytes) -> list[Tablet]:
    return [tablet for tablet in found.tablets if (not upper or tablet.partition.start < upper)
            and (not tablet.partition.end or tablet.partition.end > lower)]


def _spec_of(table: TableInfo, message: pb.ScanTokenPB) -> ScanSpec:
    schema = table.client_schema
    names = [schema.names[position] for position in message.projected_column_idx] \
        or [column.name for column in message.projected_columns]
    for name in names:
        if schema.find(name) is None:
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, f"unknown column in scan token: {name}")
    spec = ScanSpec(
        columns=schema.project(names), wire_predicates=tuple(p.SerializeToString() for p in message.column_predicates),
        lower_key=message.lower_bound_primary_key, upper_key=message.upper_bound_primary_key,
        read_mode=message.read_mode, limit=message.limit or None, by_key=message.fault_tolerant,
        cache_blocks=message.cache_blocks, selection=message.replica_selection or LEADER_ONLY)
    if message.HasField("snap_timestamp"):
        spec = replace(spec, snapshot=message.snap_timestamp, read_mode=AT_SNAPSHOT)
    if message.HasField("snap_start_timestamp"):
        spec = replace(spec, since=message.snap_start_timestamp)
    if message.batch_size_bytes:
        spec = replace(spec, batch_bytes=message.batch_size_bytes)
    if message.scan_request_timeout_ms:
        spec = replace(spec, timeout_s=message.scan_request_timeout_ms / 1000)
    return spec


def _tablet_of(message: pb.TabletMetadataPB) -> Tablet:
    servers = [TabletServer(server.uuid.decode(), Address(server.rpc_addresses[0].host, server.rpc_addresses[0].port),
                            server.location) for server in message.tablet_servers]
    leader = next((servers[replica.ts_idx] for replica in message.replicas if replica.role == _LEADER), None)
    return Tablet(message.tablet_id, 0, Partition.from_pb(message.partition), tuple(servers), leader,
                  is_from_token=True)
