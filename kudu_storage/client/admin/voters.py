"""Checks that the voters of a planned Raft configuration could commit, for tablets and masters alike."""
import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, Literal

from kudu_storage.client.admin.single_server import CONSENSUS, SingleServer
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.majority import is_majority
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError
lazy from kudu_storage.client.cluster.cluster import Cluster

_PATIENCE_S: Final = 5.0        # A new leader does not know the health of its followers at once.
_POLL_S: Final = 0.25
_PEER_TIMEOUT_MS: Final = 2000


async def missing_for_majority(cluster: Cluster, tablet_id: str, leader: str, voters: Mapping[str, Address],
                               timeout_s: float, *, new: str = "") -> dict[str, str]:
    """Return nothing if a majority of these voters replicates, and otherwise why each of the others does not, by UUID.

    `leader` is "" if it is unknown. For `new`, which has no replica yet, a running server is enough.
    Raises ClusterError.
    """
    deadline = Deadline(min(timeout_s, _PATIENCE_S))
    servers = {uuid: SingleServer(cluster.servers, address, min(timeout_s, _PATIENCE_S))
               for uuid, address in voters.items()}
    committed = await _last_index(servers[leader], leader, tablet_id, "COMMITTED_OPID") if leader in servers else 0

    async def trouble_of(uuid: str) -> str:
        """Ask the replica itself, since Kudu's leader calls a silent one healthy for minutes."""
        try:
            if uuid == new:
                await servers[uuid].consensus(uuid, [tablet_id])
            elif await _last_index(servers[uuid], uuid, tablet_id, "RECEIVED_OPID") < committed:
                return "it has not caught up with the leader"
        except ClusterError as error:
            return error.detail
        return ""

    while True:
        troubles = {uuid: trouble for uuid, trouble in
                    zip(servers, await asyncio.gather(*map(trouble_of, servers)), strict=True) if trouble}
        if leader in servers:
            troubles |= await _seen_by_leader(servers[leader], leader, tablet_id, {*servers} - {leader, new, *troubles})
        if is_majority(len(voters) - len(troubles), len(voters)):
            return {}
        if deadline.left_s <= _POLL_S:
            return troubles
        await asyncio.sleep(_POLL_S)


async def _last_index(server: SingleServer, uuid: str, tablet_id: str,
                      kind: Literal["COMMITTED_OPID", "RECEIVED_OPID"]) -> int:
    response: pb.GetLastOpIdResponsePB = await server.call(CONSENSUS, "GetLastOpId", pb.GetLastOpIdRequestPB(
        dest_uuid=uuid.encode(), tablet_id=tablet_id.encode(), opid_type=kind))
    return response.opid.index


async def _seen_by_leader(server: SingleServer, leader: str, tablet_id: str, followers: set[str]) -> dict[str, str]:
    failing = {peer.permanent_uuid.decode()
               for state in (await server.consensus(leader, [tablet_id], with_health=True)).tablets
               for peer in state.cstate.committed_config.peers
               if peer.HasField("health_report") and peer.health_report.overall_health != pb.HealthReportPB.HEALTHY}
    with suppress(ClusterError):        # Kudu's servers cannot be asked to try their connections.
        failing.update((await server.health(sorted(followers), _PEER_TIMEOUT_MS)).peer_errors)
    return dict.fromkeys(sorted(failing & followers), "the leader cannot replicate to it")
