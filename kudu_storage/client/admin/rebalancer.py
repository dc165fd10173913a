"""Rebalances a cluster: surveys it, plans (kudu_storage.client.admin.rebalancing), and runs the moves.

- All state is in the tablets' Raft configurations, so a run can be interrupted at any time. The next one first finishes
  the moves that it finds in flight.
- Kudu has no lock for rebalancing. A run that sees new moves begin while it waits for those has met another rebalancer,
  and fails before it has begun a move of its own.
- A failed move ends its plan. Once the other moves have finished, the cluster is surveyed and planned again.
- A move whose target is down, or is ignored and copies nothing, is cancelled. The cluster would wait for minutes.
- A move that another command cancels ends the run. The next plan would only begin it again.
- A plan that depends on free space is made after the sources of earlier moves have deleted their replicas. It begins no
  move after a minute, because writes use space too.
- Replicas are swapped for their sizes only while their counts need no move. No swap returns a replica to a server that
  it has left in this run, so the run ends however the sizes change.
"""
import asyncio
import math
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from kudu_storage.client.admin.disk_usage import size_of, usages_of
from kudu_storage.client.admin.health import (
    Report,
    ServerHealth,
    SurveyedServer,
    TabletHealth,
    TabletReport,
    judge,
    require_complete,
)
from kudu_storage.client.admin.membership import Membership, MoveCancelled
from kudu_storage.client.admin.rebalancing.layout import TabletLayout
from kudu_storage.client.admin.rebalancing.replicas import Goals, Move, plan_moves
from kudu_storage.client.admin.rebalancing.schedule import Schedule
from kudu_storage.client.admin.rebalancing.sizes import Swap, SwapPlanner, Usage
from kudu_storage.client.admin.remote_replicas import data_state_of
from kudu_storage.client.admin.single_server import SingleServer
from kudu_storage.client.admin.survey import SurveySettings, survey
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.protos import pb
from kudu_storage.common.shell import command
from kudu_storage.errors import ClusterError, KuduTimedOut
lazy from kudu_storage.client.admin.undo import UndoLog
lazy from kudu_storage.client.cluster.cluster import Cluster

TURN_AUTOMATIC_OFF: Final = "kudu-storage master set_flag_for_all MASTERS auto_rebalancing_enabled false"
_PLAN_AGE_S_MAX: Final = 60.0   # Writes use space too, so a plan becomes outdated.
_BOOTSTRAPPING: Final = 0       # kudu.tablet.TabletStatePB
_RESURVEY_S: Final = 10.0       # without a finished move; a server may have failed
_PAUSE_S_MIN, _PAUSE_S_MAX = 0.2, 5.0   # between two surveys that find nothing to do yet


class TargetAdvice(NamedTuple):
    """What to advise if a server cannot take replicas, which depends on the command. Each may mention `{uuid}`."""

    if_down: str
    if_in_maintenance: str
    if_full: str


@dataclass(frozen=True, slots=True)
class RebalanceSettings:
    """How to rebalance.

    Attributes:
        by_range: Whether to spread each range of a table evenly too.
        uses_servers_in_maintenance: Whether such servers may get replicas. Otherwise they must be ignored.
        staleness_s_max: For how long to go on trying while no move finishes and no tablet copy runs.
        free_percent_min: How much of each disk the moves must leave free, or None to disregard space. It needs a survey
            with disks.
        size_imbalance_threshold: By which fraction of the mean two servers' fullness may differ, or None to disregard
            it. It needs `free_percent_min`.
    """

    survey: SurveySettings
    goals: Goals
    advice: TargetAdvice
    moves_per_server_max: int = 5
    moves_single_replicas: bool = True
    by_range: bool = False
    uses_servers_in_maintenance: bool = False
    staleness_s_max: float = 300.0
    free_percent_min: float | None = None
    size_imbalance_threshold: float | None = None


async def inspect(cluster: Cluster, settings: SurveySettings) -> Report:
    """Return ksck's report. Raises ClusterError if there is no leader master, or if this user is no administrator."""
    report = judge(await survey(cluster, settings), categories=())
    require_complete(report)
    return report


def layouts_of(report: Report, settings: RebalanceSettings) -> list[TabletLayout]:
    """Return the tablets that take part in rebalancing."""
    factors = {table.id: table.num_replicas for table in (*report.tables, *report.system_tables)}
    return [TabletLayout(tablet.id,
                         (tablet.table_id, tablet.range_start.hex()) if settings.by_range else (tablet.table_id,),
                         tuple(replica.uuid for replica in tablet.replicas if replica.is_voter),
                         tablet.master_members.leader or "", is_movable(tablet, settings.goals.drained),
                         size_of(tablet))
            for tablet in report.tablets if settings.moves_single_replicas or factors[tablet.table_id] > 1]


def locations_of(report: Report) -> dict[str, str]:
    return {uuid: server.location for uuid, server in report.survey.tablet_servers.items()}


def _targets(report: Report, goals: Goals) -> list[SurveyedServer]:
    return [server for server in report.survey.tablet_servers.values()
            if server.uuid not in goals.ignored and server.uuid not in goals.drained]


def target_usages(report: Report, settings: RebalanceSettings) -> dict[str, Usage]:
    """Return the usage of each responding server that may get replicas."""
    return usages_of(report, [server for server in _targets(report, settings.goals) if server.has_listed_replicas],
                     settings.free_percent_min or 0)


async def rebalances_automatically(cluster: Cluster, report: Report, timeout_s: float) -> bool:
    """Return whether a running master has --auto_rebalancing_enabled. Raises ClusterError."""
    for master in report.survey.masters:
        if master.health is ServerHealth.HEALTHY:
            server = SingleServer(cluster.servers, parse_addresses(master.address)[0], timeout_s)
            if any(flag.value == "true" for flag in await server.flags(names=["auto_rebalancing_enabled"])):
                return True
    return False


def is_movable(tablet: TabletReport, drained: Collection[str]) -> bool:
    """Return whether a tablet is healthy, or has a majority and lacks only replicas that are to be moved anyway."""
    down = [replica.uuid for replica in tablet.replicas if not replica.is_running]
    return tablet.health is TabletHealth.HEALTHY or (
        tablet.health is TabletHealth.UNDER_REPLICATED and bool(down) and all(uuid in drained for uuid in down))


def check_servers(report: Report, settings: RebalanceSettings) -> None:
    """Raise ClusterError unless the servers that are not ignored can take all replicas."""
    goals, states = settings.goals, report.survey.states
    targets = _targets(report, goals)
    for server in targets:
        if server.health is not ServerHealth.HEALTHY:
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, f"tablet server {server.uuid} ({server.address}): unacceptable health status "
                f"{server.health.name}", advice=settings.advice.if_down.format(uuid=server.uuid))
        if server.uuid in states and not settings.uses_servers_in_maintenance:
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, f"tablet server {server.uuid}: unacceptable state {states[server.uuid]}",
                advice=settings.advice.if_in_maintenance.format(uuid=server.uuid))
        if settings.free_percent_min and not server.disks:
            raise statuses.cluster_error(
                statuses.NOT_SUPPORTED, f"tablet server {server.uuid} ({server.address}) has not reported its free "
                "space; Kudu's servers and those before version 0.4 cannot",
                advice="check that its disks have enough, and pass --min_free_disk_percent=0")
    factor_max = max((table.num_replicas for table in (*report.tables, *report.system_tables)), default=0)
    if goals.drained and len(targets) < factor_max:
        raise statuses.cluster_error(
            statuses.INVALID_ARGUMENT, f"Too many ignored tservers; {len(targets)} healthy non-ignored servers exist "
            f"but {factor_max} are required.", advice="add a tablet server first")
    machine_count = report.survey.machines().count(server.uuid for server in targets)
    if goals.drained and machine_count < factor_max:
        raise statuses.cluster_error(
            statuses.INVALID_ARGUMENT, f"the healthy tablet servers that would be left are on too few machines: "
            f"{machine_count}, but a table has {factor_max} replicas", advice="add a machine first")


def _check_targets_can_lead(report: Report, layouts: list[TabletLayout], moves: list[Move]) -> None:
    """Raise ClusterError if a tablet's only replica would move to a server that cannot take over its leadership."""
    unreplicated = {layout.id for layout in layouts if len(layout.servers) == 1}
    for move in moves:
        if move.tablet_id in unreplicated and (target := report.survey.tablet_servers[move.target]).is_quiescing:
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, f"tablet server {target.uuid} ({target.address}) is quiescing, so it cannot "
                f"take the only replica of tablet {move.tablet_id}",
                advice=command("tserver", "quiesce", "stop", str(target.address)))


def tablets_with_duplicates(report: Report) -> list[str]:
    """Return the IDs of the tablets that have several voters on one machine."""
    machines = report.survey.machines()
    return [tablet.id for tablet in report.tablets
            if machines.count(tablet.master_members.voters) < len(tablet.master_members.voters)]


class Rebalancer:
    """One run. `on_progress` gets the number of replicas that were moved, and of those that are left to move."""

    def __init__(self, cluster: Cluster, settings: RebalanceSettings, undo_log: UndoLog,
                 on_progress: Callable[[int, int], None] = lambda moved_count, left_count: None) -> None:
        self._cluster, self._settings, self._undo_log, self._on_progress = cluster, settings, undo_log, on_progress
        self.moved_count = 0
        self._in_doubt: list[Move] = []     # they have failed, but may take effect all the same
        self._left: set[tuple[str, str]] = set()        # the tablet and the source of each finished move
        # The swaps whose smaller replica has yet to move, with the voters that its tablet had in their plan.
        self._swaps: dict[Swap, frozenset[str]] = {}
        self._stale = Deadline(settings.staleness_s_max)

    async def run(self, report: Report) -> Report:
        """Rebalance, starting from a fresh report, and return the last one. Raises ClusterError."""
        settings = self._settings
        inherited: set[tuple[str, str]] | None = _replaced_anywhere(report)
        while True:
            if self._undo_log.moving:
                self._undo_log.moving &= {tablet_id for tablet_id, _ in _replaced_anywhere(report)}
            await self._cancel_hopeless_moves(report)
            check_servers(report, settings)
            moved_count, changing = self.moved_count, _changing(report)
            # Kudu has no lock for rebalancing.
            if inherited is not None and (foreign := _replaced(changing) - inherited):
                raise statuses.cluster_error(
                    statuses.ILLEGAL_STATE, f"another rebalancer is moving replicas, among them one of tablet "
                    f"{min(foreign)[0]}", advice="wait until it has finished, or stop it; it may be a master that runs "
                    "with --auto_rebalancing_enabled")
            layouts = layouts_of(report, settings)
            if not changing:
                self._count_doubtful_moves(layouts)
            if changing:
                await self._step_down_replaced_leaders(changing)
                obstacle = f"the configuration change of tablet {min(changing)} has not finished"
            elif obstacle := self._awaited_space(report):
                pass
            elif moves := self._take_returns(report) or self._plan_counts(report, layouts):
                _check_targets_can_lead(report, layouts, moves)
                inherited, obstacle = None, await self._run_plan(moves)
            elif swaps := self._plan_swaps(report):
                _check_targets_can_lead(report, layouts, [move for swap in swaps for move in swap])
                inherited, obstacle = None, await self._begin_swaps(report, swaps)
            elif not (obstacle := self._unhealthy_obstacle(report, layouts)):
                self._check_nothing_lacks_room(report, layouts)
                return report
            if self.moved_count == moved_count:
                await self._pause(report, obstacle)
            report = await inspect(self._cluster, settings.survey)

    # -- planning ------------------------------------------------------------------------------------------------------
    def _plan_counts(self, report: Report, layouts: list[TabletLayout]) -> list[Move]:
        settings = self._settings
        usages = {} if settings.free_percent_min is None else target_usages(report, settings)
        moves = plan_moves(layouts, locations_of(report), settings.goals, report.survey.machines(),
                           {uuid: usage.room_bytes for uuid, usage in usages.items()})
        # A replica that is down moves first, because the master evicts no working one while it is a member.
        down = {(tablet.id, one.uuid) for tablet in report.tablets for one in tablet.replicas if not one.is_running}
        degraded = {tablet_id for tablet_id, uuid in down if uuid in settings.goals.drained}
        return [move for move in moves if move.tablet_id not in degraded or (move.tablet_id, move.source) in down]

    def _plan_swaps(self, report: Report, *, as_if_healthy: bool = False) -> list[Swap]:
        """Plan swaps that even out sizes. None undoes an earlier one, so that the run ends."""
        settings = self._settings
        if settings.size_imbalance_threshold is None:
            return []
        layouts = [layout._replace(is_movable=layout.is_movable or as_if_healthy)
                   for layout in layouts_of(report, replace(settings, by_range=True))]
        planner = SwapPlanner(layouts, locations_of(report), settings.goals, report.survey.machines(),
                              target_usages(report, settings), settings.size_imbalance_threshold, self._left)
        return planner.plan(settings.moves_per_server_max)

    def _take_returns(self, report: Report) -> list[Move]:
        """Return the moves that complete the swaps. If one is no longer valid, the next plan evens the counts out."""
        voters = {tablet.id: tablet.master_members.voters for tablet in report.tablets if is_movable(tablet, ())}
        swaps, self._swaps = self._swaps, {}
        return [swap.smaller for swap, planned in swaps.items() if voters.get(swap.smaller.tablet_id) == planned]

    def _awaited_space(self, report: Report) -> str:
        """Describe space that finished moves have yet to free, or return "" if there is none."""
        if self._settings.free_percent_min is None:
            return ""
        servers, tablets = report.survey.tablet_servers, {tablet.id: tablet for tablet in report.tablets}
        usages, needed_bytes = target_usages(report, self._settings), Counter[str]()
        for tablet_id, uuid in self._left:
            if uuid in usages and tablet_id in tablets and uuid not in tablets[tablet_id].master_members.voters and \
                    _has_data(servers[uuid].replicas.get(tablet_id)):
                return f"tablet server {uuid} has not deleted its replica of tablet {tablet_id}"
        for tablet_id, _, uuid in (swap.smaller for swap in self._swaps):
            if uuid in usages and tablet_id in tablets:
                needed_bytes[uuid] += size_of(tablets[tablet_id])
                if servers[uuid].lacks_space or needed_bytes[uuid] > usages[uuid].free_bytes:
                    return f"tablet server {uuid} ({servers[uuid].address}) has no space for tablet {tablet_id}"
        return ""

    def _unhealthy_obstacle(self, report: Report, layouts: list[TabletLayout]) -> str:
        """Describe an unhealthy tablet that has to be moved, or return "" if there is none."""
        if all(layout.is_movable for layout in layouts):
            return ""
        goals = self._settings.goals
        moves = plan_moves([layout._replace(is_movable=True) for layout in layouts], locations_of(report), goals,
                           report.survey.machines())
        moves += (move for swap in self._plan_swaps(report, as_if_healthy=True) for move in swap)
        wanted = {move.tablet_id for move in moves}
        return next((f"tablet {tablet.id} is {tablet.health.value}: {tablet.reason}" for tablet in report.tablets
                     if tablet.id in wanted and not is_movable(tablet, goals.drained)), "")

    def _check_nothing_lacks_room(self, report: Report, layouts: list[TabletLayout]) -> None:
        """Raise ClusterError if the last plan was empty only for lack of space."""
        settings = self._settings
        if settings.free_percent_min is not None and \
                (moves := plan_moves(layouts, locations_of(report), settings.goals, report.survey.machines())):
            target = report.survey.tablet_servers[moves[0].target]
            raise statuses.cluster_error(
                statuses.INCOMPLETE, f"moved {self.moved_count} replicas, but there is no room for {len(moves)} more, "
                f"such as that of tablet {moves[0].tablet_id} on tablet server {target.uuid} ({target.address})",
                advice=f"free some space, add a tablet server, or lower --min_free_disk_percent from "
                       f"{settings.free_percent_min:g}")

    # -- moving --------------------------------------------------------------------------------------------------------
    async def _begin_swaps(self, report: Report, swaps: list[Swap]) -> str:
        """Move the larger replica of each swap. Returns as _run_plan() does."""
        voters = {tablet.id: tablet.master_members.voters for tablet in report.tablets}
        self._swaps = {swap: voters[swap.smaller.tablet_id] for swap in swaps}
        return await self._run_plan([swap.larger for swap in swaps])

    def _count_doubtful_moves(self, layouts: list[TabletLayout]) -> None:
        replicas = {(layout.id, server) for layout in layouts for server in layout.servers}
        for move in self._in_doubt:
            if (move.tablet_id, move.target) in replicas and (move.tablet_id, move.source) not in replicas:
                self._count(move)
            else:
                self._swaps = {swap: voters for swap, voters in self._swaps.items() if swap.larger != move}
        self._in_doubt.clear()

    def _count(self, move: Move) -> None:
        self.moved_count += 1
        self._left.add((move.tablet_id, move.source))

    async def _pause(self, report: Report, obstacle: str) -> None:
        """Raises ClusterError if there has been no progress for too long."""
        if any(tablet.health is TabletHealth.RECOVERING or any(one.state == _BOOTSTRAPPING for one in tablet.replicas)
               for tablet in report.tablets):
            self._stale = Deadline(self._settings.staleness_s_max)
        try:
            await asyncio.sleep(_PAUSE_S_MIN)
            await self._stale.pause(None, "", at_most_s=_PAUSE_S_MAX)
        except KuduTimedOut:
            if changing := _changing(report):
                for target in incoming(changing[tablet_id := min(changing)])[:1]:
                    obstacle = (f"the move of tablet {tablet_id} has not finished: "
                                + await self._members(tablet_id).obstacle(target))
            raise statuses.cluster_error(
                statuses.INCOMPLETE, f"stalled with no progress for more than {self._stale.timeout_s:g} seconds, "
                f"aborting: {obstacle}", advice="kudu-storage cluster doctor") from None

    async def _step_down_replaced_leaders(self, changing: dict[str, pb.ConsensusStatePB]) -> None:
        """A leader is not evicted, and Kudu's master does not ask it to step down."""
        for tablet_id, state in changing.items():
            peers = state.committed_config.peers
            if not any(peer.attrs.promote for peer in peers) and \
                    any(peer.attrs.replace and peer.permanent_uuid.decode() == state.leader_uuid for peer in peers):
                members = self._members(tablet_id)
                with suppress(ClusterError):        # the next survey shows whether it is still needed
                    await members.step_down(await members.replica(state.leader_uuid))

    async def _cancel_hopeless_moves(self, report: Report) -> None:
        """Cancel the moves whose targets will not copy, for which the cluster would wait for minutes."""
        goals, servers = self._settings.goals, report.survey.tablet_servers
        for tablet_id, state in _changing(report).items():
            if not any(peer.attrs.replace for peer in state.committed_config.peers):
                continue
            for target in incoming(state):
                server = servers.get(target)
                is_unwanted = target in goals.ignored or target in goals.drained
                if server is None or server.health is not ServerHealth.HEALTHY or \
                        (is_unwanted and not _has_data(server.replicas.get(tablet_id))):
                    with suppress(ClusterError):    # the next survey shows whether it is still needed
                        await self._members(tablet_id).cancel_move(target)

    async def _run_plan(self, moves: list[Move]) -> str:
        """Run the moves, and return why the last failed one did, or ""."""
        schedule, failure = Schedule(moves, self._settings.moves_per_server_max), ""
        running: dict[asyncio.Task[None], Move] = {}
        age = Deadline(math.inf if self._settings.free_percent_min is None else _PLAN_AGE_S_MAX)
        try:
            while running or schedule.waiting_count:
                running |= {start_task(self._move(move)): move for move in schedule.start_more()}
                self._on_progress(self.moved_count, len(running) + schedule.waiting_count)
                done, _ = await asyncio.wait(running, timeout=_RESURVEY_S, return_when=asyncio.FIRST_COMPLETED)
                if not done:
                    await self._cancel_hopeless_moves(report := await inspect(self._cluster, self._settings.survey))
                    check_servers(report, self._settings)
                    if not any(task.done() for task in running):
                        await self._pause(report, f"the move of tablet {min(running.values())[0]} has not finished")
                for task in [task for task in running if task in done]:
                    schedule.finish(move := running.pop(task))
                    try:
                        task.result()
                        self._count(move)
                        self._stale = Deadline(self._settings.staleness_s_max)
                    except MoveCancelled:       # The next plan would only begin it again.
                        raise
                    except ClusterError as error:
                        schedule.abandon()
                        self._in_doubt.append(move)
                        failure = f"moving tablet {move.tablet_id} from {move.source} to {move.target}: {error.detail}"
                if age.is_over:
                    schedule.abandon()
        finally:
            for task in running:
                task.cancel()
            await asyncio.gather(*running, return_exceptions=True)
        # The master has given those replicas to other servers, and the next plan would only move them here again.
        for move in {move.target: move for move in self._in_doubt}.values():
            if shortage := await self._members(move.tablet_id).lack_of_space(move.target):
                raise statuses.cluster_error(
                    statuses.INCOMPLETE, f"the move of tablet {move.tablet_id} has failed: {shortage}",
                    advice=self._settings.advice.if_full.format(uuid=move.target))
        return failure

    def _members(self, tablet_id: str) -> Membership:
        return Membership(self._cluster, tablet_id, self._settings.survey.timeout_s, self._undo_log.moving)

    async def _move(self, move: Move) -> None:
        members = self._members(move.tablet_id)
        await members.begin_move(move.source, move.target)
        await members.finish_move(move.source, move.target, math.inf)


def _changing(report: Report) -> dict[str, pb.ConsensusStatePB]:
    """Return the leader's state of each tablet that is moving or re-replicating a replica.

    A failed move leaves its source marked for replacement. That is no change while no server could take the replica.
    A move has not finished until the master has learned that its source is gone, since plans begin with its view.
    """
    servers, machines, found = report.survey.tablet_servers, report.survey.machines(), {}
    factors = {table.id: table.num_replicas for table in (*report.tables, *report.system_tables)}
    fit = {uuid for uuid, server in servers.items()
           if server.health is ServerHealth.HEALTHY and uuid not in report.survey.states}
    for tablet in report.tablets:
        if (state := leading_state(report, tablet)) is None:
            continue
        peers = state.committed_config.peers
        members = {peer.permanent_uuid.decode() for peer in peers}
        staying = {peer.permanent_uuid.decode() for peer in peers if not peer.attrs.replace}
        is_replacing = staying != members and (len(peers) > factors[tablet.table_id]
                                               or machines.spares(fit, members, staying))
        if is_replacing or any(peer.attrs.promote for peer in peers) or \
                any(replica.uuid not in members for replica in tablet.replicas):
            found[tablet.id] = state
    return found


def _has_data(status: pb.TabletStatusPB | None) -> bool:
    return status is not None and data_state_of(status) in ("TABLET_DATA_COPYING", "TABLET_DATA_READY")


def incoming(state: pb.ConsensusStatePB) -> list[str]:
    """Return the servers whose replicas are waiting to be promoted."""
    return [peer.permanent_uuid.decode() for peer in state.committed_config.peers if peer.attrs.promote]


def leading_state(report: Report, tablet: TabletReport) -> pb.ConsensusStatePB | None:
    """Return the leader's state or, while a majority is electing one, the state with the newest configuration."""
    servers = report.survey.tablet_servers
    states = {one.uuid: servers[one.uuid].consensus[tablet.id] for one in tablet.replicas
              if one.uuid in servers and tablet.id in servers[one.uuid].consensus}
    if (state := states.get(tablet.master_members.leader or "")) is not None:
        return state
    if not tablet.has_majority:
        return None
    return max(states.values(), key=lambda one: one.committed_config.opid_index, default=None)


def _replaced(changing: dict[str, pb.ConsensusStatePB]) -> set[tuple[str, str]]:
    """Return the tablet and the source of each move."""
    return {(tablet_id, peer.permanent_uuid.decode()) for tablet_id, state in changing.items()
            for peer in state.committed_config.peers if peer.attrs.replace}


def _replaced_anywhere(report: Report) -> set[tuple[str, str]]:
    """Like _replaced(), but by any replica's word: a move may be uncommitted, or its tablet may be in an election."""
    return {(tablet_id, peer.permanent_uuid.decode()) for server in report.survey.tablet_servers.values()
            for tablet_id, state in server.consensus.items()
            for peer in (*state.committed_config.peers, *state.pending_config.peers) if peer.attrs.replace}
