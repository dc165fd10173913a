"""Lets a tablet go on if no voter has the operations that one of its replicas has lost.

A replica whose log was shortened, by a power loss or by `wal repair`, votes by its former end until a leader has
refilled it (R17). If all logs are shorter than that, no leader could be elected. So the floor is lowered.

G1  The new floor is the end of the longest log, so the election loses nothing that a voter still has.
G2  With synced logs, every voter must report its log. Without fsync a power loss is expected to lose writes, and must
    need no operator: a majority is then enough, once the others have been silent for as long as a leader would wait.
G3  Without fsync, a voter whose log is corrupt counts as having none. A power loss can leave such a log, and waiting
    would not repair it. It still votes by its own floor, and is set aside before it is replaced.
May not touch: files. Runs on the event loop.
"""
from __future__ import annotations

import asyncio
from typing import Final

from consensus.transport.codes import TabletError
from consensus.transport.service import SERVICE as CONSENSUS
from consensus.transport.wire import parse
from kudu_servers.base.health import call_peer
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage.common.majority import is_majority
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.errors import BadFrame, RpcError
from kudu_storage.protos import pb
from kudu_storage.rpc.core.framing import Method

_GET_LAST: Final = Method(CONSENSUS, "GetLastOpId")
_INTERVAL_S: Final = 1.0
_TIMEOUT_S: Final = 3.0


async def reachable_floor(shared: Shared, tablet: ReplicatedTablet) -> OpId | None:
    """Wait until the replica's floor must be lowered, and return the new one. Returns None if there is no need."""
    raft, asked_at, stuck_s = tablet.member.raft, shared.loop.time(), 0.0
    while raft.state.lacks_acknowledged and not tablet.has_ended:
        voters = raft.state.configs.active.voters
        responses = await asyncio.gather(*(_log_end(shared, uuid, tablet.tablet_id)
                                           for uuid in voters if uuid != tablet.member.name))
        ends = [raft.state.terms.last, *(end for end in responses if end is not None)]
        before, asked_at = asked_at, shared.loop.time()
        if max(ends) >= raft.state.vote_floor:
            stuck_s = 0.0
        elif is_majority(len(ends), len(voters)):       # A peer that reopens with its new floor only pauses the count.
            stuck_s += asked_at - before
            has_waited = not _is_synced(shared) and stuck_s * 1e6 > shared.options.timing.follower_failed_us
            if has_waited or None not in responses:
                return max(ends)
        await asyncio.sleep(_INTERVAL_S)
    return None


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
    if response.HasField("error"):      # A replica with a corrupt log is "not found" too (G3).
        # Another server at the peer's address says nothing: the peer's disk may only be unmounted.
        return MINIMUM_OPID if response.error.code == TabletError.TABLET_NOT_FOUND and not _is_synced(shared) else None
    return OpId(response.opid.term, response.opid.index)
