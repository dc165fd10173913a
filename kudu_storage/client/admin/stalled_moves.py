"""Finds out why a tablet server does not get a replica that is being moved to it.

Only this package's servers report their disks and connections (health.proto). Kudu's show the replica's status.
"""
from contextlib import suppress
from typing import Final, NamedTuple

from kudu_storage.client.admin.remote_replicas import data_state_of, state_of
from kudu_storage.client.admin.single_server import SingleServer
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError

PATIENCE_S: Final = 5.0         # of each RPC: the command has failed already, and only its error is waiting


class Party(NamedTuple):
    """A server that takes part in a move."""

    uuid: str
    server: SingleServer

    def __str__(self) -> str:
        return f"tablet server {self.uuid} ({self.server.address})"


async def lack_of_space(target: Party) -> str:
    """Return a sentence if the server says that it takes no replicas for lack of disk space, or ""."""
    shortage = (await _health(target)).space_shortage
    return shortage and f"{target} is out of disk space: {shortage}"


async def obstacle(tablet_id: str, leader: Party | None, target: Party) -> str:
    """Return a sentence with the cause, or at least with the state that the move has reached."""
    try:
        status = next((one for one in await target.server.replicas() if one.tablet_id == tablet_id), None)
    except ClusterError as error:
        return f"{target} does not respond: {error.detail}"
    if shortage := await lack_of_space(target):
        return shortage
    if leader is None:
        return "the tablet has no leader"
    for one, other in ((leader, target), (target, leader)):
        if trouble := (await _health(one, other.uuid)).peer_errors.get(other.uuid):
            return f"{one} cannot reach {other}: {trouble}"
    if status is None:
        return f"{target} has not begun a tablet copy; the log of the leader, {leader}, says why"
    with suppress(ClusterError):
        if state_of(status) == "RUNNING" and (await target.server.quiescing()).is_quiescing:
            return f"{target} has its replica, but is quiescing, so it cannot become the tablet's leader"
    return f"the replica on {target} is {state_of(status)}, {data_state_of(status)}: {status.last_status}"


async def _health(party: Party, *peer_uuids: str) -> pb.CheckHealthResponsePB:
    response = pb.CheckHealthResponsePB()
    with suppress(ClusterError):
        response = await party.server.health(peer_uuids)
    return response
