"""Administrative RPCs to a single server, such as reading its status and reading or setting its flags."""
from collections.abc import Sequence
from typing import Any, Final

from google.protobuf.message import Message

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.masters import said_by_server
from kudu_storage.client.cluster.servers import Servers
from kudu_storage.common.protos import enum_name, pb
from kudu_storage.errors import ClusterError, ConnectionLost, NegotiationFailed, RemoteError, RpcError
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.proxy import CallOptions

GENERIC: Final = "kudu.server.GenericService"
CONSENSUS: Final = "kudu.consensus.ConsensusService"
TABLET_SERVER: Final = "kudu.tserver.TabletServerService"
TABLET_SERVER_ADMIN: Final = "kudu.tserver.TabletServerAdminService"
HEALTH: Final = "kudu_storage.HealthService"
PRIVILEGES: Final = "kudu_storage.PrivilegeService"
CATALOG: Final = "0" * 32       # the ID of the masters' tablet
_QUIESCING: Final = 3           # kudu.tserver.TabletServerFeatures
_UNAUTHORIZED: Final = "Not authorized: unauthorized access to method"
_FLAG_SET, _FLAG_NOT_SAFE = 1, 4    # kudu.server.SetFlagResponsePB.Code


class SingleServer:
    """One master or tablet server. No RPC is retried, since its error is what the caller wants to know."""

    def __init__(self, servers: Servers, address: Address, timeout_s: float) -> None:
        self.address = address
        self._servers, self._timeout_s = servers, timeout_s

    async def call(self, service: str, method: str, request: Message | None = None, *,
                   flags: Sequence[int] = ()) -> Any:
        """Send an RPC and return its response. Raises ClusterError, also for an error in the response."""
        options = CallOptions(self._timeout_s, required_flags=flags)
        try:
            message = (await self._servers.proxy(self.address, service).call(method, request, options)).message
        except RpcError as error:
            raise failure(error, f"{service}.{method}: ") from error
        if "error" in message.DESCRIPTOR.fields_by_name and message.HasField("error"):
            raise statuses.error_of(getattr(message.error, "status", message.error))
        return message

    async def status(self) -> pb.ServerStatusPB:
        """Return the server's UUID, addresses and version."""
        response: pb.GetStatusResponsePB = await self.call(GENERIC, "GetStatus")
        return response.status

    async def timestamp(self) -> int:
        """Return the time of the server's hybrid clock."""
        return int((await self.call(GENERIC, "ServerClock")).timestamp)

    async def health(self, peer_uuids: Sequence[str], peer_timeout_ms: int | None = None, *,
                     with_disks: bool | None = None) -> pb.CheckHealthResponsePB:
        """Return the server's disks and certificates, and which peers it cannot reach. Kudu has no such service."""
        request = pb.CheckHealthRequestPB(peer_uuids=peer_uuids, peer_timeout_ms=peer_timeout_ms, with_disks=with_disks)
        response: pb.CheckHealthResponsePB = await self.call(HEALTH, "CheckHealth", request)
        return response

    async def flags(self, *, all_flags: bool = False, names: Sequence[str] = (),
                    tags: Sequence[str] = ()) -> list[pb.GetFlagsResponsePB.Flag]:
        """Return the flags that were set, or all flags, that have one of the names and one of the tags.

        Servers older than 1.14 ignore these filters, so they are applied here again.
        """
        request = pb.GetFlagsRequestPB(all_flags=all_flags, flags=names, tags=tags)
        response: pb.GetFlagsResponsePB = await self.call(GENERIC, "GetFlags", request)
        return [flag for flag in response.flags
                if (not names or flag.name in names) and (not tags or set(tags) & set(flag.tags))]

    async def set_flag(self, name: str, value: str, *, force: bool = False, check_consistency: bool = True) -> str:
        """Change a flag until the server exits. Returns the server's warning, which is usually empty.

        Raises ClusterError for an unknown flag, an invalid value, or a flag that is not safe to change at runtime.
        """
        request = pb.SetFlagRequestPB(
            flag=name, value=value, force=force, run_consistency_check=check_consistency)
        response: pb.SetFlagResponsePB = await self.call(GENERIC, "SetFlag", request)
        if response.result == _FLAG_SET:
            return "" if "\n" in value else str(response.msg).partition("\n")[2].strip()
        code = enum_name("kudu.server.SetFlagResponsePB.Code", response.result)
        said = response.msg if response.result == _FLAG_NOT_SAFE else f"{code}: {response.msg}" \
            if response.msg else code
        advice = "get_flags --all_flags lists the flags"
        if response.result == _FLAG_NOT_SAFE:
            advice = "--force, to change the flag at runtime anyway"
        raise statuses.cluster_error(statuses.REMOTE_ERROR, f"{name}={value}: {said}", advice=advice)

    async def quiescing(self, *, change_to: bool | None = None) -> pb.QuiesceTabletServerResponsePB:
        """Return the quiescing state, after starting or stopping to quiesce if `change_to` is given."""
        request = pb.QuiesceTabletServerRequestPB(return_stats=True, quiesce=change_to)
        response: pb.QuiesceTabletServerResponsePB = await self.call(
            TABLET_SERVER_ADMIN, "Quiesce", request, flags=(_QUIESCING,))
        return response

    async def replicas(self) -> list[pb.TabletStatusPB]:
        """Return the status of each replica."""
        request = pb.ListTabletsRequestPB(need_schema_info=False)
        response: pb.ListTabletsResponsePB = await self.call(TABLET_SERVER, "ListTablets", request)
        return [one.tablet_status for one in response.status_and_schema]

    async def consensus(self, uuid: str, tablet_ids: Sequence[str] = (), *,
                        with_health: bool = False) -> pb.GetConsensusStateResponsePB:
        """Return the consensus state of these tablets, or of all tablets on the server."""
        request = pb.GetConsensusStateRequestPB(
            dest_uuid=uuid.encode(), tablet_ids=[tablet.encode() for tablet in tablet_ids],
            report_health="INCLUDE_HEALTH_REPORT" if with_health else None)
        response: pb.GetConsensusStateResponsePB = await self.call(CONSENSUS, "GetConsensusState", request)
        return response


def failure(error: RpcError, method: str = "") -> ClusterError:
    """Convert an RPC error to the error of Kudu's clients. `method` is a prefix to remove from its text."""
    code = statuses.REMOTE_ERROR
    if isinstance(error, TimeoutError):
        code = statuses.TIMED_OUT
    elif isinstance(error, ConnectionLost) or type(error) is NegotiationFailed:
        code = statuses.NETWORK_ERROR
    elif isinstance(error, NegotiationFailed):
        code = statuses.NOT_AUTHORIZED
    return statuses.cluster_error(code, said_by_server(error).removeprefix(method), advice=error.advice)


def lacks_service(error: ClusterError) -> bool:
    """Return whether the server does not have the RPC's service, as Kudu's lack those that this package adds."""
    return isinstance(error.__cause__, RemoteError) and error.__cause__.code == RpcCode.ERROR_NO_SUCH_SERVICE


def is_unauthorized(error: ClusterError) -> bool:
    """Return whether the server denied this user the method. Only the error's text shows that."""
    cause = error.__cause__
    return isinstance(cause, RemoteError) and said_by_server(cause).startswith(_UNAUTHORIZED)
