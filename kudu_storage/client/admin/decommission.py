"""Takes tablet servers out of their cluster.

Each step can be repeated, so a run that has failed or was killed is simply run again. One that fails or is cancelled
returns the servers that it has not unregistered to service, and leaves the moved replicas where they are.
"""
import asyncio
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Final

from kudu_storage.client.admin.advice import Command, Step
from kudu_storage.client.admin.disk_usage import size_of
from kudu_storage.client.admin.health import Report, ServerHealth, SurveyedServer, TabletHealth, TabletReport
from kudu_storage.client.admin.locations import can_spread, crowded_location
from kudu_storage.client.admin.rebalancer import Rebalancer, RebalanceSettings, check_servers, inspect, target_usages
from kudu_storage.client.admin.rebalancing.replicas import Goals
from kudu_storage.client.admin.server_states import registrations, unregister
from kudu_storage.client.admin.withdrawal import MAINTENANCE, Withdrawal
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import TABLET_SERVER_PORT, parse_addresses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import enum_number
from kudu_storage.common.report_text import counted
from kudu_storage.errors import InvalidArgument
lazy from kudu_storage.client.admin.undo import UndoLog
lazy from kudu_storage.client.cluster.cluster import Cluster

_READY: Final = enum_number("kudu.tablet.TabletDataState", "TABLET_DATA_READY")


class Decommission:
    """One run. `say` gets a sentence for each step, and `on_progress` is that of a Rebalancer."""

    def __init__(self, cluster: Cluster, settings: RebalanceSettings, undo_log: UndoLog, say: Callable[[str], None],
                 on_progress: Callable[[int, int], None]) -> None:
        self._cluster, self._settings, self._say, self._on_progress = cluster, settings, say, on_progress
        self._undo_log, self._timeout_s = undo_log, settings.survey.timeout_s

    async def run(self, names: Sequence[str], *, dry_run: bool = False) -> None:
        """Decommission the servers with these UUIDs, addresses or machine names.

        Raises ClusterError. The checks are for all of them together, and fail before any change.
        """
        report = await inspect(self._cluster, self._settings.survey)
        leaving = {server.uuid: server for name in names for server in _find(report, name)}
        settings = replace(self._settings, goals=_goals(report, leaving))
        await self._check(report, leaving.values(), settings)
        if not dry_run:
            async with self._undo_log.undoing():
                await self._retire(report, leaving, settings)

    async def _retire(self, report: Report, leaving: dict[str, SurveyedServer], settings: RebalanceSettings) -> None:
        subjects = {uuid: "It" if len(leaving) == 1 else f"Tablet server {uuid} ({server.address})"
                    for uuid, server in leaving.items()}
        withdrawals = {uuid: Withdrawal(self._cluster, self._undo_log, uuid, server.address, self._timeout_s)
                       for uuid, server in leaving.items()}
        for uuid in leaving:
            await withdrawals[uuid].enter_maintenance(is_in_it=uuid in report.survey.states)
            self._say(f"{subjects[uuid]} is in maintenance mode, so it gets no new replicas.")
        for uuid, server in leaving.items():
            if server.health is ServerHealth.HEALTHY and _can_quiesce(report, uuid, leaving):
                await withdrawals[uuid].quiesce()
                self._say(f"{subjects[uuid]} is quiescing, so its leaders and new scans go to other servers.")
        replica_count = sum(len(_hosted(report, [uuid])) for uuid in leaving)
        report = await self._drain(settings)
        self._say(f"Moved {replica_count} replicas.")
        running = [uuid for uuid, server in report.survey.tablet_servers.items()
                   if uuid in leaving and server.health is ServerHealth.HEALTHY]
        tablet_ids = {tablet.id for tablet in report.tablets}
        for error in await asyncio.gather(*(self._silence(withdrawals[uuid], uuid, tablet_ids) for uuid in running),
                                          return_exceptions=True):
            if error is not None:
                raise error
        for uuid in leaving:
            if uuid not in running:     # no heartbeat would register it again
                finish = Command("tserver unregister", [self._undo_log.masters, uuid],
                                 ["--force_unregister_live_tserver"])
                self._undo_log.record(uuid, "registration", Step(
                    f"Tablet server {uuid} has no replicas, but some masters may still list it. To finish:", [finish]))
            await unregister(self._cluster, uuid, self._timeout_s, force=True)
            self._undo_log.forget(uuid)
            self._say(f"{subjects[uuid]} is unregistered. " + ("Stop it now" if uuid in running else "Keep it stopped")
                      + ": when it starts again, it rejoins the cluster as an empty server.")

    async def _check(self, report: Report, leaving: Collection[SurveyedServer], settings: RebalanceSettings) -> None:
        """Raise ClusterError unless all replicas can move. Otherwise say what is to be done, and warn of its risks."""
        check_servers(report, settings)
        _check_tablets(report, settings.goals.drained)
        if (shortage := _shortage(report, settings)) and settings.free_percent_min is not None:
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, shortage, advice="add a tablet server first")
        for server in leaving:
            await registrations(self._cluster, server.uuid, self._timeout_s)
            state = "is running" if server.health is ServerHealth.HEALTHY else "is down"
            self._say(f"Tablet server {server.uuid} ({server.address}) {state} and has "
                      f"{len(_hosted(report, [server.uuid]))} replicas to move.")
        if shortage:
            self._say(f"Warning: {shortage}.")
        if crowded_count := _crowded_count(report, settings.goals):
            self._say(f"Warning: the other servers are in too few locations for {crowded_count} of "
                      f"{'its' if len(leaving) == 1 else 'their'} tablets. Each of them will have a majority of its "
                      "replicas in one location, and will not survive its loss.")

    async def _drain(self, settings: RebalanceSettings) -> Report:
        rebalancer = Rebalancer(self._cluster, settings, self._undo_log, self._on_progress)
        try:
            report = await rebalancer.run(await inspect(self._cluster, settings.survey))
        finally:
            if rebalancer.moved_count:
                self._undo_log.record("", "replicas", Step(
                    f"The command has moved {counted(rebalancer.moved_count, 'replica')}, and moves none back. Run it "
                    "again to continue, or even out the servers:",
                    [Command("cluster rebalance", [self._undo_log.masters])]))
        for uuid in settings.goals.drained:
            if left := _hosted(report, [uuid]):
                raise statuses.cluster_error(
                    statuses.INCOMPLETE, f"tablet server {uuid} still has {len(left)} replicas that could not be "
                    f"moved, among them one of tablet {left[0].id}", advice="kudu-storage cluster doctor")
            if uuid not in report.survey.states:
                self._undo_log.forget(uuid, MAINTENANCE)
                raise statuses.cluster_error(
                    statuses.ILLEGAL_STATE, f"another command has ended the maintenance mode of tablet server {uuid}, "
                    "so it can get new replicas", advice="run this command again")
        return report

    async def _silence(self, withdrawal: Withdrawal, uuid: str, tablet_ids: set[str]) -> None:
        deadline, what = Deadline(self._timeout_s), f"waiting for tablet server {uuid} to delete its replicas"
        # Deleting a replica causes a heartbeat, whatever the interval. Those of unknown tablets are never deleted.
        while any(one.tablet_data_state == _READY and one.tablet_id in tablet_ids
                  for one in await withdrawal.server.replicas()):
            await deadline.pause(None, what)
        await withdrawal.stop_heartbeats()


def _find(report: Report, name: str) -> list[SurveyedServer]:
    servers = report.survey.tablet_servers
    if name in servers:
        return [servers[name]]
    try:
        addresses = [str(address) for address in parse_addresses(name, TABLET_SERVER_PORT)]
    except InvalidArgument:
        addresses = []
    found = [server for server in servers.values() if [server.address] == addresses]
    if len(found) > 1:
        raise statuses.cluster_error(
            statuses.INVALID_ARGUMENT, f"several tablet servers have registered at {name}",
            advice=f"one of their UUIDs: {', '.join(server.uuid for server in found)}")
    if found := found or [server for server in servers.values() if name and server.machine == name.lower()]:
        return found
    if name in report.survey.states or any(one.uuid == name for tablet in report.tablets for one in tablet.replicas):
        # It has been down since the leader master started.
        return [SurveyedServer(name, "unknown", health=ServerHealth.UNAVAILABLE)]
    raise statuses.cluster_error(
        statuses.NOT_FOUND, f"no tablet server with the UUID, address or machine name {name} is registered",
        advice="kudu-storage tserver list; leave out a server that an earlier run has unregistered")


def _hosted(report: Report, uuids: Collection[str]) -> list[TabletReport]:
    return [tablet for tablet in report.tablets if any(replica.uuid in uuids for replica in tablet.replicas)]


def _can_quiesce(report: Report, uuid: str, leaving: Collection[str]) -> bool:
    """A quiescing server neither leads nor serves scans, so its tablets need their other replicas for that."""
    others = [tablet.master_members.voters - {uuid} for tablet in _hosted(report, [uuid])]
    unfit = {*leaving, *(server.uuid for server in report.survey.tablet_servers.values() if server.is_quiescing)}
    return all(voters and voters.isdisjoint(unfit) for voters in others)


def _goals(report: Report, leaving: Collection[str]) -> Goals:
    """Only these servers' replicas move, and only to healthy servers that are not in maintenance mode.

    If all of a tablet's replicas move, a target must become its leader, which a quiescing server does not.
    """
    needs_leaders = any(tablet.master_members.voters.issubset(leaving) for tablet in _hosted(report, leaving))
    unfit = {server.uuid for server in report.survey.tablet_servers.values()
             if server.health is not ServerHealth.HEALTHY or server.uuid in report.survey.states
             or (needs_leaders and server.is_quiescing)}
    return Goals(ignored=unfit, drained=tuple(leaving), fixes_placement=False, balances_across_locations=False,
                 balances_within_locations=False)


def _shortage(report: Report, settings: RebalanceSettings) -> str:
    """Return a phrase if the other servers are known to have too little space in total, or ""."""
    needed_bytes = sum(size_of(tablet) for uuid in settings.goals.drained for tablet in _hosted(report, [uuid]))
    room_bytes = sum(max(usage.room_bytes, 0) for usage in target_usages(report, settings).values())
    if needed_bytes <= room_bytes:
        return ""
    return (f"the replicas to move take {needed_bytes / MIB:,.1f} MiB, but the other servers have room for "
            f"{room_bytes / MIB:,.1f} MiB")


def _crowded_count(report: Report, goals: Goals) -> int:
    """Count the tablets that survive the loss of any location now, and cannot without the drained servers."""
    locations = {server.uuid: server.location for server in report.survey.tablet_servers.values()}
    machines = report.survey.machines()
    hosted = [tablet.master_members.voters for tablet in _hosted(report, goals.drained)]
    staying = [uuid for uuid in locations if uuid not in goals.drained]
    return sum(len(voters) > 2 and len(set(locations.values())) > 1 and crowded_location(voters, locations) is None
               and not can_spread(len(voters), map(locations.__getitem__, machines.one_of_each(
                   uuid for uuid in staying if uuid in voters or uuid not in goals.ignored)))
               for voters in hosted)


def _check_tablets(report: Report, leaving: Collection[str]) -> None:
    """Raise ClusterError unless each tablet of these servers has a majority, and lacks at most one that is leaving."""
    for tablet in _hosted(report, leaving):
        down = [one.uuid for one in tablet.replicas if one.is_voter and not one.is_running]
        lacks_another = len(down) > 1 or any(uuid not in leaving for uuid in down)
        if not tablet.has_majority or (lacks_another and tablet.health is not TabletHealth.RECOVERING):
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, f"tablet {tablet.id} of table '{tablet.table_name}' is {tablet.health.value}: "
                f"{tablet.reason}; it must be repaired before one of its replicas is moved",
                advice="kudu-storage cluster doctor")
