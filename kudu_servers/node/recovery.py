"""The way out of a lost majority: the nodes that still have their files go on without the others.

- Each tablet that has lost its majority goes on from the survivor with the newest log, and the catalog comes last. So
  an interrupted recovery can be repeated.
- The lost nodes stay members, and refill themselves when they come back.
Runs on the caller's event loop.
"""
import contextlib
from collections.abc import Iterator
from typing import Final

from kudu_servers.master.group import host_port, placeholder_of
from kudu_servers.node.group import Group
from kudu_servers.node.settings import master_address
from kudu_servers.node.status import Survey
from kudu_storage.client.admin.single_server import CATALOG, CONSENSUS
from kudu_storage.errors import ClusterError, Timeout

_RECOVERY_S: Final = 60.0


async def survey_of_loss(group: Group, patience_s: float) -> Survey:
    """Give nodes that are only starting some time."""
    with contextlib.suppress(Timeout):
        async for survey in group.surveys("waiting for a majority", patience_s):
            if survey.status().is_available:
                break
    return survey


def objection(survey: Survey) -> str | None:
    """Return why there is nothing to recover, or None."""
    if survey.members and not _lost(survey):
        return "the group has not lost its majority"
    if survey.distrusted:
        return f"node {survey.name(survey.distrusted[0])} runs, so a recovery would split the group"
    return None if survey.address in survey.quorums[CATALOG].survivors else "this node has no catalog to go on from"


def consequences(survey: Survey) -> Iterator[str]:
    """Say what a recovery would give up."""
    lost = _lost(survey)
    kept = [at for at in survey.members if all(at in survey.quorums[one].survivors for one in lost)]
    others = ", ".join(survey.name(at) for at in survey.members if at not in kept)
    yield f"The recovery gives up the copies of {survey.text_of(lost)} that these nodes may still have: {others}."
    yield ("Writes and alterations that only they have received are lost, even if they were acknowledged. Those that "
           "the remaining nodes have received are kept, even if they were not.")
    yield ("Those that still have their files must not be running. Start them again only while a remaining node runs: "
           "they then set their files aside, and refill themselves.")
    if without := [one for one in survey.tablets if not survey.quorums[one].survivors]:
        yield f"No remaining node has all rows of {survey.text_of(without)}. Drop them, and restore them from a backup."


async def recover(group: Group, survey: Survey) -> None:
    """Raises ClusterError or Timeout."""
    lost = _lost(survey)
    for tablet_id in reversed(lost):        # The catalog comes last, so that the recovery can be repeated.
        survivors = survey.quorums[tablet_id].survivors
        address = max(survivors, key=lambda at: survivors[at].last)
        best = survivors[address]
        await group.call(
            master_address(address) if tablet_id == CATALOG else address, CONSENSUS, "UnsafeChangeConfig",
            dest_uuid=best.uuid.encode(), tablet_id=tablet_id.encode(), caller_id=b"kudu-tools",
            new_config={"peers": [{"permanent_uuid": one.uuid.encode()} for one in survivors.values()
                                  if one.uuid in best.peers]})
    catalog = survey.quorums[CATALOG]
    assert catalog.newest is not None
    kept = {replica.uuid for replica in catalog.survivors.values()}
    given_up = {uuid: at for uuid, at in catalog.newest.peers.items() if uuid not in kept and CATALOG in lost}
    async for now in group.surveys("recovering the group", _RECOVERY_S):
        if now.leader is not None and await _has_placeholders(group, now, now.leader, given_up) \
                and all(now.quorum(tablet_id).is_available for tablet_id in lost if tablet_id in now.quorums):
            return


async def _has_placeholders(group: Group, survey: Survey, leader: str, given_up: dict[str, str]) -> bool:
    """Return whether each lost node has a placeholder among the masters, and ask for those that are missing."""
    catalog = survey.nodes[leader].replicas[CATALOG]
    changes = [{"type": "ADD_PEER", "peer": {"permanent_uuid": placeholder_of(uuid).encode(),
                                             "member_type": "NON_VOTER", "last_known_addr": host_port(at)}}
               for uuid, at in given_up.items() if uuid in catalog.peers or at not in catalog.peers.values()]
    if changes:
        with contextlib.suppress(ClusterError):
            await group.call(master_address(leader), CONSENSUS, "BulkChangeConfig", dest_uuid=catalog.uuid.encode(),
                             tablet_id=CATALOG.encode(), cas_config_opid_index=catalog.config_index,
                             config_changes=changes)
            given_up.clear()    # A node that runs without a catalog now takes its place again, under the same UUID.
    return not changes


def _lost(survey: Survey) -> list[str]:
    return [tablet_id for tablet_id, quorum in survey.quorums.items() if quorum.has_lost_majority and quorum.survivors]
