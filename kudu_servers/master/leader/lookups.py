"""Read-only requests of clients, served from memory. Each function fills a response or raises MasterRefusal.

May not touch: files, sockets.
"""
import bisect
import time
from typing import Any, Final

from google.protobuf.message import Message

from consensus.transport.codes import AppStatus
from kudu_servers.base.generic import printable
from kudu_servers.master.leader.catalog import Table, Tablet
from kudu_servers.master.leader.term import Leader
from kudu_servers.master.rules import tables
from kudu_servers.master.rules.entries import TableState, forgotten_before, is_soft_deleted
from kudu_servers.master.rules.refusals import MasterError, MasterRefusal
from kudu_storage.common.protos import pb

TABLET_IDS_MAX: Final = 10_000      # in one request
_ANY_REPLICA: Final = 0             # ReplicaTypeFilter
_FOLLOWER, _LEADER, _LEARNER = pb.RaftPeerPB.FOLLOWER, pb.RaftPeerPB.LEADER, pb.RaftPeerPB.LEARNER


def is_create_done(leader: Leader, message: pb.IsCreateTableDoneRequestPB,
                   response: pb.IsCreateTableDoneResponsePB) -> None:
    response.done = not leader.catalog.find(message.table, or_soft_deleted=False).creating


def is_alter_done(leader: Leader, message: pb.IsAlterTableDoneRequestPB,
                  response: pb.IsAlterTableDoneResponsePB) -> None:
    entry = leader.catalog.find(message.table, or_soft_deleted=False).entry
    response.schema_version, response.done = entry.version, entry.state != TableState.ALTERING


def table_schema(leader: Leader, message: pb.GetTableSchemaRequestPB, response: pb.GetTableSchemaResponsePB) -> None:
    table = leader.catalog.find(message.table)
    entry, (schema, partition_schema) = table.entry, table.layout
    response.MergeFrom(type(response)(
        schema=schema, partition_schema=partition_schema, num_replicas=entry.num_replicas, table_id=table.id,
        table_name=table.name, owner=entry.owner, comment=entry.comment, extra_configs=tables.configs_of(entry)))


def table_statistics(leader: Leader, message: pb.GetTableStatisticsRequestPB,
                     response: pb.GetTableStatisticsResponsePB) -> None:
    table = leader.catalog.find(message.table)
    response.on_disk_size = min(sum(tablet.disk_bytes for tablet in table.tablets), (1 << 63) - 1)
    if all(tablet.row_count is not None for tablet in table.tablets):
        response.live_row_count = _row_count(table)


def list_tables(leader: Leader, message: pb.ListTablesRequestPB, response: pb.ListTablesResponsePB) -> None:
    part, types = printable(message.name_filter), set(message.type_filter) or {0}
    for _, table in sorted(leader.catalog.by_name.items()):
        entry = table.entry
        if part in table.name and entry.table_type in types and is_soft_deleted(entry) == message.show_soft_deleted:
            listed = response.tables.add(id=table.id, name=table.name, live_row_count=_row_count(table),
                                         num_tablets=len(table.tablets), num_replicas=entry.num_replicas)
            for tablet in table.tablets if message.list_tablet_with_partition else ():
                listed.tablet_with_partition.add(tablet_id=tablet.id.decode(), partition=tablet.entry.partition)


def list_in_flight(leader: Leader, _: Message, response: pb.ListInFlightTablesResponsePB) -> None:
    for table in leader.catalog.unsettled:
        if table.creating:
            response.tables.add(id=table.id, name=table.name, num_tablets=len(table.tablets),
                                num_tablets_in_flight=len(table.creating), state=table.entry.state)


def table_locations(leader: Leader, message: pb.GetTableLocationsRequestPB,
                    response: pb.GetTableLocationsResponsePB) -> None:
    """List tablets from the one at or before the start key, so that a client sees where a gap begins, to the end key.
    """
    _check_span(message)
    tablets = leader.catalog.find(message.table).tablets
    start, end = _key(message, "start"), _key(message, "end")
    first = 0 if start is None else max(bisect.bisect_right(tablets, start, key=_start) - 1, 0)
    stop = len(tablets) if end is None else bisect.bisect_right(tablets, end, key=_start)
    if message.HasField("max_returned_locations"):
        stop = min(stop, first + message.max_returned_locations)
    places: dict[bytes, int] = {}
    for tablet in tablets[first:stop]:
        _locate(leader, tablet, message, response, places)
    response.ttl_millis = leader.flags["table_locations_ttl_ms"]


def tablet_locations(leader: Leader, message: pb.GetTabletLocationsRequestPB,
                     response: pb.GetTabletLocationsResponsePB) -> None:
    if len(message.tablet_ids) > TABLET_IDS_MAX:
        raise MasterRefusal(f"a request may name at most {TABLET_IDS_MAX} tablets")
    places: dict[bytes, int] = {}
    for tablet_id in message.tablet_ids:
        try:
            if tablet_id not in leader.catalog.tablets:
                raise MasterRefusal(f"Unknown tablet {printable(tablet_id[:80])}", AppStatus.NOT_FOUND)
            _locate(leader, leader.catalog.tablets[tablet_id], message, response, places)
        except MasterRefusal as refusal:
            refusal.fill_status(response.errors.add(tablet_id=tablet_id).status)
    if response.errors and (table_id := pb.ForgottenTabletsPB.FromString(message.SerializeToString()).table_id):
        forgotten = pb.ForgottenTabletsPB(deleted_before=_forgotten_before(leader, table_id))
        response.MergeFromString(forgotten.SerializeToString())


def _forgotten_before(leader: Leader, table_id: bytes) -> int:
    table, now = leader.catalog.tables.get(table_id), int(time.time())
    if table is None or table.is_removed:
        return now
    if (recorded := forgotten_before(table.entry)) is not None:
        return recorded
    # Kudu's master, or ours up to release 0.3.0, may have forgotten tablets without a record.
    if leader.flags["enable_metadata_cleanup_for_deleted_tables_and_tablets"]:
        return now - int(leader.flags["metadata_for_deleted_table_and_tablet_reserved_secs"])
    return 0


def is_electing(leader: Leader, located: pb.TabletLocationsPB) -> bool:
    """Return whether the tablet's known leader was just lost, and the other replicas are enough to replace it."""
    tablet = leader.catalog.tablets.get(located.tablet_id)
    if tablet is None or len(tablet.known.members) < 3:
        return False
    server = leader.tservers.by_uuid.get(tablet.known.leader)
    return server is not None and server.was_just_lost


def _locate(leader: Leader, tablet: Tablet, message: pb.GetTableLocationsRequestPB | pb.GetTabletLocationsRequestPB,
            response: pb.GetTableLocationsResponsePB | pb.GetTabletLocationsResponsePB,
            places: dict[bytes, int]) -> None:
    """Add a tablet's replicas to the response. `places` has the index of each server in its `ts_infos`."""
    entry = tablet.entry
    if tablet.is_gone:
        raise MasterRefusal(f"Tablet deleted: {printable(entry.state_msg)}", AppStatus.NOT_FOUND)
    if tablet in tablet.table.creating:
        raise MasterRefusal("Tablet not running", AppStatus.SERVICE_UNAVAILABLE, MasterError.TABLET_NOT_RUNNING)
    located = response.tablet_locations.add(tablet_id=tablet.id, partition=entry.partition, DEPRECATED_stale=False)
    label = entry.dimension_label if entry.HasField("dimension_label") else None
    for peer in entry.consensus_state.committed_config.peers:
        uuid, votes = peer.permanent_uuid, peer.member_type == peer.VOTER
        if not votes and message.replica_type_filter != _ANY_REPLICA:
            continue
        role = _LEARNER if not votes else _LEADER if uuid == tablet.known.leader else _FOLLOWER
        if not message.intern_ts_infos_in_response:
            _describe(leader, peer, located.DEPRECATED_replicas.add(role=role).ts_info)
            continue
        if uuid not in places:
            places[uuid] = len(places)
            _describe(leader, peer, response.ts_infos.add())
        located.interned_replicas.add(ts_info_idx=places[uuid], role=role, dimension_label=label)


def _describe(leader: Leader, peer: pb.RaftPeerPB, info: pb.TSInfoPB) -> None:
    """Fill in a server's addresses. A master that has just started knows servers only from Raft configurations."""
    server = leader.tservers.by_uuid.get(peer.permanent_uuid)
    if server is not None:
        info.CopyFrom(server.info)
    else:
        info.permanent_uuid = peer.permanent_uuid
        if peer.HasField("last_known_addr"):
            info.rpc_addresses.append(leader.tservers.expected.get(peer.permanent_uuid, peer.last_known_addr))


def _check_span(message: pb.GetTableLocationsRequestPB) -> None:
    if message.HasField("partition_key_end") and message.partition_key_start > message.partition_key_end:
        raise MasterRefusal("start partition key is greater than the end partition key")
    if message.key_end.HasField("range_key") and message.key_start.range_key > message.key_end.range_key:
        raise MasterRefusal("start partition range key must not be greater than the end partition range key")
    if not message.max_returned_locations:
        raise MasterRefusal("max_returned_locations must be greater than 0 if specified")


def _key(message: Any, side: str) -> bytes | None:
    if message.HasField(f"key_{side}"):
        parts = getattr(message, f"key_{side}")
        return parts.hash_key + parts.range_key if parts.ListFields() else None
    return getattr(message, f"partition_key_{side}") if message.HasField(f"partition_key_{side}") else None


def _start(tablet: Tablet) -> bytes:
    return tablet.partition.start


def _row_count(table: Table) -> int:
    return min(sum(tablet.row_count or 0 for tablet in table.tablets), (1 << 63) - 1)
