"""Collects the doctor's evidence: the survey of ksck, what ksck does not ask, and the facts that a repair needs."""
import asyncio
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from kudu_storage.client.admin.doctor.catalog import missing_tablet_count
from kudu_storage.client.admin.doctor.findings import Evidence, Probe
from kudu_storage.client.admin.doctor.probes import RETRY_S, probe_tablets
from kudu_storage.client.admin.doctor.security import ACCESS_FLAGS, ENCRYPTION_FLAGS, POLICY_FLAG
from kudu_storage.client.admin.health import Report, Survey, SurveyedServer, TabletHealth, judge
from kudu_storage.client.admin.placement import started_tablets_except
from kudu_storage.client.admin.remote_replicas import RemoteReplicas, data_state_of, lacks_metadata
from kudu_storage.client.admin.single_server import CATALOG, PRIVILEGES, lacks_service
from kudu_storage.client.admin.survey import BRIEF_START_WAIT_S, SurveySettings, survey, trouble_of
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.servers import MASTER
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, KuduNotFound
lazy from kudu_storage.client.cluster.cluster import Cluster

# -- a settled survey --------------------------------------------------------------------------------------------------
# Repeats the survey of ksck until elections and DDL in flight have settled. A survey asks the master before the tablet
# servers. So a tablet that is being created or dropped looks broken, and on a cluster with frequent DDL some tablet
# always does.
_SETTLING_S: Final = 3.0


async def settled_survey(cluster: Cluster, timeout_s: float, start_wait_s: float) -> tuple[Survey, Report]:
    """Return the last survey, and its report without the tablets that are newer than the first and not ready yet.

    If a server fails, the survey is not repeated: that is a finding anyway, and each survey would wait for it.
    """
    settings = SurveySettings(timeout_s, with_soft_deleted=True, start_wait_s=start_wait_s)
    report = judge(found := await survey(cluster, settings))
    older, deadline = {tablet.id for tablet in report.tablets}, Deadline(min(timeout_s, _SETTLING_S))
    while _unhealthy(report) & older and _all_respond(found) and deadline.left_s > RETRY_S:
        await asyncio.sleep(RETRY_S)
        report = judge(found := await survey(cluster, settings))
    if _all_respond(found) and (unready := _unhealthy(report) - older):
        report = judge(replace(found, tables=[
            replace(table, tablets=[tablet for tablet in table.tablets if tablet.id not in unready])
            for table in found.tables]))
    return found, report


def _unhealthy(report: Report) -> set[str]:
    return {tablet.id for tablet in report.tablets if tablet.health is not TabletHealth.HEALTHY}


def _all_respond(found: Survey) -> bool:
    return found.stopped_by is None and all(server.trouble is None for server in found.tablet_servers.values()) \
        and all(master.trouble is None for master in found.masters)


# -- the examination ---------------------------------------------------------------------------------------------------
_FAILED_AFTER: Final = "follower_unavailable_considered_failed_sec"
_RAFT_INTERVAL: Final = "raft_heartbeat_interval_ms"
_INTERVAL: Final = "heartbeat_interval_ms"
_DEAD_AFTER: Final = "tserver_unresponsive_timeout_ms"
_DIRECTORIES: Final = ("fs_wal_dir", "fs_data_dirs", "fs_metadata_dir")
_PATIENCE_S_MIN: Final = 10.0
_PATIENCE_HEARTBEATS: Final = 4
_SILENCE_MS_MIN: Final = 3000
_MISSED_HEARTBEATS: Final = 3
_TABLET_IDS_AT_ONCE: Final = 1000


async def examine(cluster: Cluster, timeout_s: float, start_wait_s: float = BRIEF_START_WAIT_S) -> Evidence:
    """Ask all servers, concurrently. What a concurrent move, election or DDL can cause counts only if seen twice."""
    first = await _Examination(cluster, timeout_s).run(start_wait_s)
    changed = {one.tablet.id for one in first.failed_probes if one.kind is Probe.CHANGED}
    if first.report.errors:
        evidence, changed = first, set()
    elif changed or first.missing_tablet_counts:
        await asyncio.sleep(2 * RETRY_S)
        evidence = await _Examination(cluster, timeout_s).run(start_wait_s)
    else:
        return first
    evidence.failed_probes = [one for one in evidence.failed_probes
                              if one.kind is not Probe.CHANGED or one.tablet.id in changed]
    return evidence


async def examine_for_restart(cluster: Cluster, timeout_s: float) -> Evidence:
    """Examine a cluster, and then ask which tablets have started meanwhile. A silent server makes that a long time."""
    evidence = await examine(cluster, timeout_s)
    report = evidence.report
    if report.survey.stopped_by is None:
        try:
            evidence.late_tablets = await started_tablets_except(
                cluster.masters, {tablet.id for tablet in report.tablets}, Deadline(timeout_s))
        except ClusterError as error:
            report.survey.stopped_by = trouble_of(error).within("error listing new tablets")
    return evidence


class _Examination:
    def __init__(self, cluster: Cluster, timeout_s: float) -> None:
        self._cluster, self._timeout_s = cluster, timeout_s
        self._flags: dict[str, dict[str, str]] = defaultdict(dict)      # by server

    async def run(self, start_wait_s: float) -> Evidence:
        found, report = await settled_survey(self._cluster, self._timeout_s, start_wait_s)
        evidence = self._evidence = Evidence(report, examined_at=time.time(),
                                             patience_s=min(self._timeout_s, _PATIENCE_S_MIN))
        masters = self._masters = [master for master in found.masters if master.trouble is None]
        tservers = self._tservers = [server for server in found.tablet_servers.values() if server.trouble is None]
        if found.stopped_by is not None or report.masters_disagree:
            await asyncio.gather(*map(self._check_catalog_runs, masters))
        if found.stopped_by is not None:
            for master in masters:
                await self._ask(master, [CATALOG], _DIRECTORIES)
                evidence.master_directories[master.uuid] = self._flags[master.uuid]
            await asyncio.gather(*(self._check_server(master, []) for master in masters))
            return evidence
        await self._ask_all()
        peers: dict[str, set[str]] = defaultdict(set)
        for voters in {tablet.master_members.voters for tablet in evidence.report.tablets} | \
                {members.voters for members in evidence.report.master_members.values()}:
            for uuid in voters:
                peers[uuid] |= voters - {uuid}
        up = {server.uuid for server in (*masters, *tservers)}
        evidence.missing_tablet_counts = {table.name: count for table in found.tables
                                          if (count := missing_tablet_count(table))}
        await asyncio.gather(
            probe_tablets(self._cluster, evidence), self._check_followers(), self._compare_catalog(),
            *map(self._check_heartbeats, masters), self._check_privileges(),
            *map(self._check_encryption, (*masters, *tservers)),
            *(self._check_server(server, peers[server.uuid] & up) for server in (*masters, *tservers)))
        return evidence

    def _replicas(self, server: SurveyedServer) -> RemoteReplicas:
        return RemoteReplicas(self._cluster.servers, parse_addresses(server.address)[0], self._timeout_s)

    async def _until(self, what: str, server: SurveyedServer, is_well: Callable[[], Awaitable[bool]]) -> None:
        """Repeat a check until it passes or the patience ends. If its RPCs fail, record that `what` was not checked."""
        deadline = Deadline(self._evidence.patience_s)
        try:
            while not await is_well() and deadline.left_s > RETRY_S:
                await asyncio.sleep(RETRY_S)
        except ClusterError as error:
            self._evidence.unchecked[what, server.address] = error.detail

    # -- flags and logs ------------------------------------------------------------------------------------------------
    async def _ask_all(self) -> None:
        evidence = self._evidence
        wanted: dict[str, list[str]] = defaultdict(list)
        for tablet in evidence.report.tablets:
            for replica in () if tablet.has_majority else tablet.replicas:
                if replica.is_running:
                    wanted[replica.uuid].append(tablet.id)
        await asyncio.gather(
            *(self._ask(one, wanted[one.uuid], (_FAILED_AFTER, _RAFT_INTERVAL, _INTERVAL)) for one in self._tservers),
            *(self._ask(one, [], (_RAFT_INTERVAL, _DEAD_AFTER, POLICY_FLAG)) for one in self._masters))
        for flags in self._flags.values():
            evidence.failed_after_s = int(flags.get(_FAILED_AFTER, evidence.failed_after_s))
        heartbeat_ms = max((int(flags.get(_RAFT_INTERVAL, 0)) for flags in self._flags.values()), default=0)
        evidence.patience_s = min(self._timeout_s, max(_PATIENCE_S_MIN, _PATIENCE_HEARTBEATS * heartbeat_ms / 1000))

    async def _ask(self, server: SurveyedServer, tablet_ids: list[str], flag_names: tuple[str, ...]) -> None:
        replicas = self._replicas(server)
        for tablet_id in tablet_ids:
            try:
                self._evidence.last_op_ids[tablet_id, server.uuid] = await replicas.last_op_id(server.uuid, tablet_id)
            except ClusterError as error:
                if isinstance(error, TimeoutError):     # each further tablet would cost another timeout
                    return
        with suppress(ClusterError):
            self._flags[server.uuid] = {flag.name: flag.value for flag in await replicas.server.flags(names=flag_names)}

    # -- servers and their connections ---------------------------------------------------------------------------------
    async def _check_server(self, server: SurveyedServer, peers: Collection[str]) -> None:
        evidence, single = self._evidence, self._replicas(server).server

        async def reaches_peers() -> bool:
            try:
                evidence.health[server.uuid] = await single.health(sorted(peers), round(500 * evidence.patience_s))
            except ClusterError as error:
                if not lacks_service(error):
                    raise
                evidence.without_health_service.append(server.address)
                return True
            return not evidence.health[server.uuid].peer_errors

        await self._until("disks, certificates and connections", server, reaches_peers)

    async def _check_encryption(self, server: SurveyedServer) -> None:
        async def read_flags() -> bool:
            flags = await self._replicas(server).server.flags(names=ENCRYPTION_FLAGS)
            self._evidence.encryption_flags[server.uuid] = {flag.name for flag in flags if not flag.is_default_value}
            return True

        await self._until("encryption", server, read_flags)

    async def _check_catalog_runs(self, master: SurveyedServer) -> None:
        try:
            await self._replicas(master).server.call(MASTER, "ConnectToMaster")
        except ClusterError as error:
            state = error.detail.partition("Catalog manager is not initialized. State: ")[2]    # Kudu's words
            if state not in ("", "Starting"):
                self._evidence.master_troubles[master.uuid] = state

    async def _check_heartbeats(self, master: SurveyedServer) -> None:
        single, dead_ms = self._replicas(master).server, int(self._flags[master.uuid].get(_DEAD_AFTER, 60_000))

        def limit_ms(uuid: str) -> int:
            return min(dead_ms, max(_SILENCE_MS_MIN, _MISSED_HEARTBEATS * int(self._flags[uuid].get(_INTERVAL, 1000))))

        async def hears_all() -> bool:
            listed: pb.ListTabletServersResponsePB = await single.call(MASTER, "ListTabletServers")
            silent_ms = {one.instance_id.permanent_uuid.decode(): one.millis_since_heartbeat for one in listed.servers}
            unheard = self._evidence.unheard[master.uuid] = [
                one.uuid for one in self._tservers if not 0 <= silent_ms.get(one.uuid, -1) < limit_ms(one.uuid)]
            return not unheard

        await self._until("heartbeats", master, hears_all)

    async def _check_followers(self) -> None:
        """The catalog cannot be scanned, so its leader's view of the followers and their logs stand in for a probe."""
        leader = self._evidence.leader_master
        followers = [master for master in self._masters if master is not leader]
        if leader is None or len(voters := self._evidence.report.master_members[leader.uuid].voters) < 2:
            return
        committed_index = None

        async def all_follow() -> bool:
            nonlocal committed_index
            replicas = self._replicas(leader)
            if committed_index is None:
                committed_index = (await replicas.last_op_id(leader.uuid, CATALOG, committed=True)).index
            states = await replicas.server.consensus(leader.uuid, with_health=True)
            lagging = {peer.permanent_uuid.decode() for one in states.tablets
                       for peer in one.cstate.committed_config.peers if peer.member_type == peer.VOTER
                       and peer.HasField("health_report")
                       and peer.health_report.overall_health != peer.health_report.HEALTHY}
            if len(self._masters) < len(self._evidence.report.survey.masters):      # those that are down have findings
                lagging.intersection_update(one.uuid for one in followers)
            lagging.update([one.uuid for one in followers if one.uuid in voters and
                            (await self._replicas(one).last_op_id(one.uuid, CATALOG)).index < committed_index])
            self._evidence.lagging_masters = sorted(lagging)
            return not self._evidence.lagging_masters

        await self._until("followers", leader, all_follow)

    # -- privileges ----------------------------------------------------------------------------------------------------
    async def _check_privileges(self) -> None:
        evidence = self._evidence

        async def read_policy(master: SurveyedServer) -> bool:
            try:
                evidence.policies[master.uuid] = await self._replicas(master).server.call(PRIVILEGES, "GetPolicyStatus")
            except ClusterError as error:
                if not lacks_service(error):
                    raise
                evidence.policies[master.uuid] = pb.GetPolicyStatusResponsePB()
            return True

        async def read_flags(server: SurveyedServer) -> bool:
            flags = await self._replicas(server).server.flags(names=ACCESS_FLAGS)
            evidence.access_flags[server.uuid] = {flag.name: flag.value for flag in flags if not flag.is_default_value}
            return True

        if any(self._flags[master.uuid].get(POLICY_FLAG) for master in self._masters):
            await asyncio.gather(*(self._until("policy", one, partial(read_policy, one)) for one in self._masters),
                                 *(self._until("access control", one, partial(read_flags, one))
                                   for one in (*self._masters, *self._tservers)))

    # -- the catalog ---------------------------------------------------------------------------------------------------
    async def _compare_catalog(self) -> None:
        """Tablet servers are asked first, so what a concurrent DDL adds there is in the catalog when that is asked."""
        evidence, versions = self._evidence, dict[str, int]()
        listed = {tablet.id: tablet.table_id for tablet in evidence.report.tablets}

        async def read_versions(server: SurveyedServer) -> bool:
            for entry in await self._replicas(server).with_schemas():
                if (table_id := listed.get(entry.tablet_status.tablet_id)) is not None:
                    versions[table_id] = max(versions.get(table_id, 0), entry.schema_version)
            return True

        async def compare() -> bool:
            await self._find_unknown(sorted({
                status.tablet_id for server in self._tservers for status in server.replicas.values()
                if status.tablet_id not in listed
                and (data_state_of(status) == "TABLET_DATA_READY" or lacks_metadata(status))}))
            for table in evidence.report.survey.tables:
                if versions.get(table.id) and not table.is_soft_deleted:
                    request = pb.IsAlterTableDoneRequestPB(table={"table_id": table.id.encode()})
                    with suppress(KuduNotFound):
                        response = await self._cluster.masters.call("IsAlterTableDone", request,
                                                                    Deadline(self._timeout_s))
                        if response.schema_version < versions[table.id]:
                            evidence.outdated_tables.add(table.name)
            return True

        await asyncio.gather(*(self._until("schemas", one, partial(read_versions, one)) for one in self._tservers))
        await self._until("catalog", evidence.leader_master or evidence.report.survey.masters[0], compare)

    async def _find_unknown(self, tablet_ids: list[str]) -> None:
        """A master remembers deleted tablets. Only the error's text tells them from those that it has never had."""
        for first in range(0, len(tablet_ids), _TABLET_IDS_AT_ONCE):
            request = pb.GetTabletLocationsRequestPB(
                tablet_ids=[one.encode() for one in tablet_ids[first:first + _TABLET_IDS_AT_ONCE]])
            response = await self._cluster.masters.call("GetTabletLocations", request, Deadline(self._timeout_s))
            self._evidence.unknown_tablets.update(error.tablet_id.decode() for error in response.errors
                                                  if error.status.message.startswith("Unknown tablet"))
            gone = {error.tablet_id for error in response.errors if error.status.code == statuses.NOT_FOUND}
            self._evidence.unlisted_tablets.update(one.decode() for one in request.tablet_ids if one not in gone)
