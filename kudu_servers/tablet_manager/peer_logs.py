"""Asks a tablet's peers where their logs end, so that a replica can lower a vote floor that none of them reaches.

Without fsync, a voter whose log is corrupt counts as having none. A power loss can leave such a log, and waiting would
not repair it. It still votes by its own floor, and is set aside before it is replaced.
May not touch: files. Runs on the event loop.
"""
from typing import Final

from consensus.member.vote_floor import reachable_floor
from consensus.transport.codes import TabletError
from consensus.transport.service import SERVICE as CONSENSUS
from consensus.transport.wire import parse
from kudu_servers.base.health import call_peer
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFrame, RpcError
from kudu_storage.rpc.core.framing import Method

_GET_LAST: Final = Method(CONSENSUS, "GetLastOpId")
_TIMEOUT_S: Final = 3.0


async def floor_within_reach(shared: Shared, tablet: ReplicatedTablet) -> OpId | None:
    return await reachable_floor(tablet.member, lambda uuid: _log_end(shared, uuid, tablet.tablet_id),
                                 is_synced=_is_synced(shared))


def _is_synced(shared: Shared) -> bool:
    return shared.options.log.get("durability") == "fsync"


async def _log_end(shared: Shared, uuid: str, tablet_id: str) -> OpId | None:
    """Return the last operation of a peer, or None if that is unknown."""
    request = pb.GetLastOpIdRequestPB(dest_uuid=uuid.encode(), tablet_id=tablet_id.encode(), opid_type="RECEIVED_OPID")
    try:
        reply = await call_peer(shared.endpoint.peers, uuid, _GET_LAST, request.SerializeToString(), _TIMEOUT_S)
        response = parse(pb.GetLastOpIdResponsePB, reply.message)
    except (RpcError, BadFrame):
        return None
    if response.HasField("error"):      # A replica with a corrupt log is "not found" too.
        # Another server at the peer's address says nothing: the peer's disk may only be unmounted.
        return MINIMUM_OPID if response.error.code == TabletError.TABLET_NOT_FOUND and not _is_synced(shared) else None
    return OpId(response.opid.term, response.opid.index)
