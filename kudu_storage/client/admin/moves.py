"""Lists and cancels the replica moves in flight. The tablets' Raft configurations are their only record."""
from collections.abc import AsyncIterator, Iterable
from enum import Enum
from typing import NamedTuple

from kudu_storage.client.admin.health import Report, TabletReport
from kudu_storage.client.admin.membership import Membership
from kudu_storage.client.admin.rebalancer import incoming, inspect, leading_state
from kudu_storage.client.admin.survey import SurveySettings
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError
lazy from kudu_storage.client.cluster.cluster import Cluster


class Stage(Enum):
    """How far a move has come. The values complete a sentence about its tablet."""

    WAITING = "has a replica that is marked for replacement, but no target"
    COPYING = "is being copied to the target"
    EVICTING = "already has its new voter"
    REPLICATING = "is being re-replicated, and needs the new replica"


class MoveInFlight(NamedTuple):
    """The servers that are to lose a tablet's replica and those that are getting one, by this configuration."""

    tablet: TabletReport
    stage: Stage
    sources: list[str]
    targets: list[str]
    config: "pb.RaftConfigPB"


def moves_in_flight(report: Report) -> dict[str, MoveInFlight]:
    """Return the moves by tablet ID, except for those of `unreadable_tablets`."""
    factors, moves = {table.id: table.num_replicas for table in (*report.tables, *report.system_tables)}, {}
    for tablet in report.tablets:
        if (state := leading_state(report, tablet)) is None:
            continue
        config, targets, factor = state.committed_config, incoming(state), factors[tablet.table_id]
        voters = {peer.permanent_uuid.decode() for peer in config.peers if peer.member_type == peer.VOTER}
        sources = [peer.permanent_uuid.decode() for peer in config.peers if peer.attrs.replace]
        if targets:
            is_redundant = sum(one.is_running and one.uuid in voters for one in tablet.replicas) >= factor
            stage = Stage.COPYING if sources and is_redundant else Stage.REPLICATING
        elif sources:
            stage = Stage.EVICTING if len(voters) > factor else Stage.WAITING
        else:
            continue
        moves[tablet.id] = MoveInFlight(tablet, stage, sources, targets, config)
    return moves


def unreadable_tablets(report: Report) -> list[str]:
    """Return the IDs of the tablets whose current configuration no server can tell."""
    return [tablet.id for tablet in report.tablets if leading_state(report, tablet) is None]


async def cancel_moves(cluster: Cluster, settings: SurveySettings,
                       moves: Iterable[MoveInFlight]) -> AsyncIterator[tuple[str, str]]:
    """Yield each tablet's ID with "" once its move is cancelled, or with a phrase that says why it is too late.

    Raises ClusterError if a tablet's leader does not accept the change within the timeout.
    """
    left, deadline, trouble = {move.tablet.id: move for move in moves}, Deadline(settings.timeout_s), ""
    while left:
        for tablet_id, move in list(left.items()):
            if can_cancel := move.stage in (Stage.WAITING, Stage.COPYING):
                try:
                    await Membership(cluster, tablet_id, settings.timeout_s).revert_move(move.config, *move.targets[:1])
                except ClusterError as error:
                    trouble = f"tablet {tablet_id}: {error.detail}"
                    continue
            del left[tablet_id]
            yield tablet_id, "" if can_cancel else move.stage.value
        if not left:
            return
        await deadline.pause(trouble, "cancelling moves")
        report = await inspect(cluster, settings)
        current = moves_in_flight(report)
        states = {tablet.id: leading_state(report, tablet) for tablet in report.tablets}
        for tablet_id in list(left):
            if tablet_id in current:
                left[tablet_id] = current[tablet_id]
            elif (state := states.get(tablet_id, pb.ConsensusStatePB())) is not None:
                # The change may have taken effect although its response was lost.
                members = {peer.permanent_uuid.decode() for peer in state.committed_config.peers}
                yield tablet_id, "" if members.issuperset(left.pop(tablet_id).sources) else "has left its source"
