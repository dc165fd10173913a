"""Lists, reads, copies, deletes and reconfigures the replicas of one running server, without asking a master.

A change is first prepared, which validates it and words what it may lose. It happens only when it is run.
"""
import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

lazy from google.protobuf.message import Message

from kudu_storage.client.admin.health import members_of
from kudu_storage.client.admin.single_server import (
    CATALOG,
    CONSENSUS,
    TABLET_SERVER,
    TABLET_SERVER_ADMIN,
    SingleServer,
    failure,
)
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.tablet_scan import block_of
from kudu_storage.common.backoff import doubled_s
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import enum_name, pb
from kudu_storage.common.shell import command
from kudu_storage.errors import ClusterError, RpcError
from kudu_storage.rpc.proxy import Answer, CallOptions
from kudu_storage.schema.schema import Schema
lazy from kudu_storage._native.rows import ColumnBlock
lazy from kudu_storage.client.cluster.servers import Servers

TOMBSTONED: Final = "TABLET_DATA_TOMBSTONED"
_TERM_MAX: Final = 2**63 - 1
_POLL_S_MAX: Final = 1.0


class Prepared(NamedTuple):
    """A validated change: sentences that say what it does and may lose, and the function that makes it."""

    sentences: Sequence[str]
    run: Callable[[], Awaitable[object]]


def state_of(status: pb.TabletStatusPB) -> str:
    """Return the name of a replica's state, such as RUNNING."""
    return enum_name("kudu.tablet.TabletStatePB", status.state)


def data_state_of(status: pb.TabletStatusPB) -> str:
    """Return the name of a replica's data state, such as TABLET_DATA_READY."""
    return enum_name("kudu.tablet.TabletDataState", status.tablet_data_state)


def lacks_metadata(status: pb.TabletStatusPB) -> bool:
    """Whether the server could not read the replica's superblock, so that its table and partition are unknown."""
    return not status.table_name and state_of(status) == "FAILED"


class RemoteReplicas:
    """The replicas of one server. All methods raise ClusterError. `timeout_s` applies to each RPC."""

    def __init__(self, servers: Servers, address: Address, timeout_s: float) -> None:
        self.server = SingleServer(servers, address, timeout_s)
        self._servers, self._timeout_s = servers, timeout_s

    async def uuid(self) -> str:
        return (await self.server.status()).node_instance.permanent_uuid.decode()

    async def with_schemas(self) -> list[pb.ListTabletsResponsePB.StatusAndSchemaPB]:
        """Return each replica's status, role, schema and partition schema."""
        listed: pb.ListTabletsResponsePB = await self.server.call(
            TABLET_SERVER, "ListTablets", pb.ListTabletsRequestPB(need_schema_info=True))
        return list(listed.status_and_schema)

    async def last_op_id(self, uuid: str, tablet_id: str, *, committed: bool = False) -> OpId:
        """Return the last OpId in a replica's log, or the last that is committed."""
        response: pb.GetLastOpIdResponsePB = await self.server.call(CONSENSUS, "GetLastOpId", pb.GetLastOpIdRequestPB(
            dest_uuid=uuid.encode(), tablet_id=tablet_id.encode(),
            opid_type="COMMITTED_OPID" if committed else "RECEIVED_OPID"))
        return OpId(response.opid.term, response.opid.index)

    async def _status(self, tablet_id: str) -> pb.TabletStatusPB | None:
        return next((status for status in await self.server.replicas() if status.tablet_id == tablet_id), None)

    async def _last_of_running(self, uuid: str, tablet_id: str) -> OpId:
        """Like last_op_id(), but fails for a tombstone, which may know its last OpId too."""
        if tablet_id == CATALOG:        # A master lists no replicas, and only its running catalog has a last OpId.
            return await self.last_op_id(uuid, tablet_id)
        status = await self._status(tablet_id)
        if status is None:
            raise self._not_found(tablet_id)
        if state_of(status) != "RUNNING":
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, f"Tablet not RUNNING: {tablet_id} on "
                                         f"{self.server.address} is {state_of(status)}, {data_state_of(status)}")
        return await self.last_op_id(uuid, tablet_id)

    def _not_found(self, tablet_id: str) -> ClusterError:
        return statuses.cluster_error(statuses.NOT_FOUND, f"Tablet not found: {tablet_id} on {self.server.address}",
                                      advice=command("remote_replica", "list", str(self.server.address)))

    async def _send(self, service: str, method: str, request: Message) -> Answer:
        """Send an RPC, and leave an error in its response to the caller."""
        try:
            return await self._servers.proxy(self.server.address, service).call(
                method, request, CallOptions(self._timeout_s))
        except RpcError as error:
            raise failure(error, f"{service}.{method}: ") from error

    # -- reading -------------------------------------------------------------------------------------------------------
    async def rows(self, tablet_id: str) -> AsyncIterator[ColumnBlock]:
        """Yield the latest rows that the replica has applied. A snapshot scan would need a majority."""
        entry = next((entry for entry in await self.with_schemas() if entry.tablet_status.tablet_id == tablet_id), None)
        if entry is None:
            raise statuses.cluster_error(statuses.NOT_FOUND, f"cannot find replica: {tablet_id}")
        schema = Schema.from_pb(entry.schema)
        request = pb.ScanRequestPB(new_scan_request={"tablet_id": tablet_id.encode(), "cache_blocks": False})
        for column in schema:
            replace(column, id=None, is_key=False, comment="").to_pb(request.new_scan_request.projected_columns.add())
        while True:
            response, sidecars = await self._send(TABLET_SERVER, "Scan", request)
            if response.HasField("error"):
                raise statuses.error_of(response.error.status)
            yield block_of(schema, response, sidecars)
            if not response.has_more_results:
                return
            request = pb.ScanRequestPB(scanner_id=response.scanner_id or request.scanner_id,
                                       call_seq_id=request.call_seq_id + 1)

    # -- changing ------------------------------------------------------------------------------------------------------
    async def prepare_delete(self, tablet_id: str, reason: str) -> Prepared:
        """Prepare to tombstone a replica."""
        uuid = await self.uuid()
        states = (await self.server.consensus(uuid, [tablet_id])).tablets
        status = await self._status(tablet_id)
        if status is None:
            raise self._not_found(tablet_id)
        if data_state_of(status) == TOMBSTONED:
            loss = "It is a tombstone already, so nothing is lost."
        elif states and members_of(states[0].cstate).voters == {uuid}:
            loss = "It is the tablet's only voter, so all rows of the tablet are lost."
        else:
            loss = "Rows that no other replica has are lost, and the tablet needs a majority without this replica."
        request = pb.DeleteTabletRequestPB(dest_uuid=uuid.encode(), tablet_id=tablet_id.encode(), reason=reason,
                                           delete_type=TOMBSTONED)
        return Prepared([f"Tombstoning the replica of tablet {tablet_id} on {self.server.address}.", loss],
                        lambda: self.server.call(TABLET_SERVER_ADMIN, "DeleteTablet", request))

    async def prepare_unsafe_change(self, tablet_id: str, retained: Sequence[str]) -> Prepared:
        """Prepare to force a Raft configuration with only the `retained` members on a replica."""
        uuid = await self.uuid()
        states = (await self.server.consensus(uuid, [tablet_id])).tablets
        last = await self._last_of_running(uuid, tablet_id)
        if not states:
            raise self._not_found(tablet_id)
        peers = {peer.permanent_uuid.decode(): peer for peer in states[0].cstate.committed_config.peers}
        _check_retained(tablet_id, uuid, retained, peers)
        dropped = sorted(peers.keys() - set(retained))
        request = pb.UnsafeChangeConfigRequestPB(
            dest_uuid=uuid.encode(), tablet_id=tablet_id.encode(), caller_id=b"kudu-tools",
            new_config={"peers": [{"permanent_uuid": peer.encode()} for peer in retained]})
        sentences = [f"Forcing a Raft configuration of {', '.join(retained)} on the replica of tablet {tablet_id} on "
                     f"{self.server.address}, whose log ends at OpId {last.term}.{last.index}."]
        if dropped:
            sentences.append(f"Writes that only {' and '.join(dropped)} received are lost, even if they were "
                             "acknowledged. Do not start those servers again with their replicas of this tablet: "
                             "they could elect a second leader.")
        return Prepared(sentences, lambda: self.server.call(CONSENSUS, "UnsafeChangeConfig", request))

    async def prepare_copy(self, tablet_id: str, address: Address, *, force: bool,
                           progress: Callable[[str], None]) -> Prepared:
        """Prepare to copy a replica from `address` to this server and wait for it, or for a copy in progress."""
        source = RemoteReplicas(self._servers, address, self._timeout_s)
        uuid, origin = await self.uuid(), await source.server.status()
        source_uuid = origin.node_instance.permanent_uuid.decode()
        if source_uuid == uuid:
            raise statuses.cluster_error(statuses.INVALID_ARGUMENT, "the source and the destination are one server")
        # The destination deletes its own replica before it contacts the source.
        last = await source._last_of_running(source_uuid, tablet_id)
        bound = origin.bound_rpc_addresses[0]
        host, port = source.server.address if bound.host in ("0.0.0.0", "::", "[::]") else (bound.host, bound.port)
        request = pb.StartTabletCopyRequestPB(
            dest_uuid=uuid.encode(), tablet_id=tablet_id.encode(), copy_peer_uuid=source_uuid.encode(),
            copy_peer_addr={"host": host, "port": port}, caller_term=_TERM_MAX if force else None)
        sentences = [f"Copying tablet {tablet_id} from {source.server.address}, whose log ends at OpId "
                     f"{last.term}.{last.index}, to {self.server.address}."]
        present = await self._status(tablet_id)
        if present is not None and data_state_of(present) == "TABLET_DATA_READY":
            if not force:
                raise statuses.cluster_error(
                    statuses.INVALID_ARGUMENT, f"{self.server.address} already has a replica of tablet {tablet_id}",
                    advice="--force_copy, to replace it")
            sentences.append("The destination's replica is deleted first. Writes that only it has are lost.")
        return Prepared(sentences, lambda: self._copy(request, progress))

    async def _copy(self, request: pb.StartTabletCopyRequestPB, progress: Callable[[str], None]) -> None:
        tablet_id, pause_s = request.tablet_id.decode(), 0.02
        is_enough = not request.HasField("caller_term")     # a forced copy is not done just because a replica runs
        while not await self._start_copy(request):
            await asyncio.sleep(_POLL_S_MAX)
            if (status := await self._status(tablet_id)) is not None:
                is_enough |= data_state_of(status) == "TABLET_DATA_COPYING"
                if is_enough and state_of(status) == "RUNNING":
                    return
                progress(status.last_status)
        while (status := await self._status(tablet_id)) is None or state_of(status) != "RUNNING":
            if status is None or state_of(status) in ("FAILED", "STOPPED") or data_state_of(status) == TOMBSTONED:
                raise statuses.cluster_error(
                    statuses.INCOMPLETE, f"the tablet copy did not leave a running replica of {tablet_id}: "
                    f"{'it was deleted' if status is None else status.last_status}",
                    advice="the destination's log; the master deletes replicas that are not in the configuration")
            progress(status.last_status)
            await asyncio.sleep(pause_s)
            pause_s = doubled_s(pause_s, _POLL_S_MAX)

    async def _start_copy(self, request: pb.StartTabletCopyRequestPB) -> bool:
        """Start the copy. Returns False if the replica is busy, for example with the copy of an interrupted run."""
        response, _ = await self._send(CONSENSUS, "StartTabletCopy", request)
        if not response.HasField("error"):
            return True
        code = enum_name("kudu.tserver.TabletServerErrorPB.Code", response.error.code)
        if code == "ALREADY_INPROGRESS":
            return False
        raise statuses.cluster_error(
            response.error.status.code, f"Remote server returned error code {code}: {response.error.status.message}",
            advice="--force_copy, to replace a tombstone" if code == "INVALID_CONFIG" else None)


def _check_retained(tablet_id: str, own: str, retained: Sequence[str], peers: dict[str, Any]) -> None:
    """Raise the errors with which the server would reject the configuration, so that a dry run finds them too."""
    problem = None
    if unknown := [uuid for uuid in retained if uuid not in peers]:
        problem = f"Peer with uuid {unknown[0]} is not in the committed config of tablet {tablet_id} on this replica"
    elif len(set(retained)) < len(retained):
        problem = "a peer is listed twice"
    elif own not in retained or peers[own].member_type != pb.RaftPeerPB.VOTER:
        problem = f"Local replica uuid {own} is not a VOTER in the new config of tablet {tablet_id}"
    if problem is not None:
        raise statuses.cluster_error(statuses.INVALID_ARGUMENT, problem,
                                     advice=f"some of {', '.join(peers)}, with a voter's server as TSERVER")
