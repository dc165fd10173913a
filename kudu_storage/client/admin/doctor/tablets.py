"""The doctor's findings about tablet servers and tablets. Pure.

Each unhealthy tablet is filed under its causes. A cause is a function that words a finding, and the servers that it
concerns; all tablets with the same cause get one finding (diagnosis.py).
"""
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from enum import Enum, auto

from kudu_storage.client.admin.advice import Command, Step, listed
from kudu_storage.client.admin.doctor.attempts import attempt_findings, lost_follower_findings
from kudu_storage.client.admin.doctor.findings import REPAIR_LOGS, Evidence, Finding, tables_named
from kudu_storage.client.admin.health import ReplicaReport, ServerHealth, TabletHealth, TabletReport
from kudu_storage.common.majority import is_majority
from kudu_storage.common.protos import enum_name
from kudu_storage.common.report_text import counted

_Tablets = Sequence[TabletReport]
_Uuids = tuple[str, ...]


class _Condition(Enum):
    RUNNING = auto()
    UNREACHABLE = auto()        # its server does not respond, or is not registered
    BOOTSTRAPPING = auto()
    COPYING = auto()
    FAILED = auto()
    MISSING = auto()            # its server has no replica, or only a tombstone


def _condition(replica: ReplicaReport) -> _Condition:
    if not replica.is_server_healthy:
        return _Condition.UNREACHABLE
    if replica.is_running:
        return _Condition.RUNNING
    if replica.status is None:
        return _Condition.MISSING
    if enum_name("kudu.tablet.TabletStatePB", replica.state) == "FAILED":
        return _Condition.FAILED
    data_state = enum_name("kudu.tablet.TabletDataState", replica.status.tablet_data_state)
    return {"TABLET_DATA_READY": _Condition.BOOTSTRAPPING,
            "TABLET_DATA_COPYING": _Condition.COPYING}.get(data_state, _Condition.MISSING)


def _voters(tablet: TabletReport, *conditions: _Condition) -> _Uuids:
    return tuple(sorted(replica.uuid for replica in tablet.replicas
                        if replica.is_voter and _condition(replica) in conditions))


def tablet_findings(evidence: Evidence) -> Iterator[Finding]:
    """Yield the findings about servers that are down, and then those about tablets."""
    doctor = _Doctor(evidence)
    filed: dict[tuple[Callable[[_Uuids, _Tablets], Finding], _Uuids], list[TabletReport]] = defaultdict(list)
    for server in evidence.report.survey.tablet_servers.values():
        if server.trouble is not None:
            filed[doctor.server_down, (server.uuid,)] = []
    failures = list(attempt_findings(evidence))
    stuck = {tablet.id for finding in failures for tablet in finding.tablets}
    predictions = (doctor.too_few, doctor.missing, doctor.copying, doctor.failed)
    for tablet in evidence.report.tablets:
        if tablet.health is not TabletHealth.HEALTHY:
            for cause in doctor.causes(tablet):
                if tablet.id not in stuck or cause[0] not in predictions:
                    filed[cause].append(tablet)
    for (word, uuids), tablets in filed.items():
        finding = word(uuids, tablets)
        if deleted := {one.table_name for one in tablets if evidence.tables[one.table_id].is_soft_deleted}:
            finding = finding._replace(steps=[*finding.steps, Step(
                f"ksck leaves out the soft-deleted {tables_named(deleted)}. If you will not recall such a table, "
                "delete it once more, which purges it.")])
        yield finding._replace(tablets=tablets)
    yield from failures
    yield from lost_follower_findings(evidence)


class _Doctor:
    """Finds and words the causes."""

    def __init__(self, evidence: Evidence) -> None:
        survey = evidence.report.survey
        tables = (*survey.system_tables, *survey.tables)
        self._evidence, self._masters = evidence, evidence.masters
        self._servers, self._in_maintenance = survey.tablet_servers, survey.states.keys()
        self._live = {uuid for uuid, server in self._servers.items() if server.trouble is None}
        self._machines = survey.machines()
        self._full = {uuid for uuid, health in evidence.health.items() if health.space_shortage}
        self._addresses = {replica.uuid: str(replica.address) for table in tables for tablet in table.tablets
                           for replica in tablet.replicas} | {uuid: one.address for uuid, one in self._servers.items()}

    def causes(self, tablet: TabletReport) -> list[tuple[Callable[[_Uuids, _Tablets], Finding], _Uuids]]:
        """Return at least one cause of an unhealthy tablet."""
        running = _voters(tablet, _Condition.RUNNING)
        if not tablet.replicas:
            return [(self.unreported, ())]
        if not tablet.has_majority:
            if any(replica.is_running and replica.members is not None and
                   is_majority(len(replica.members.voters.intersection(running)), len(replica.members.voters))
                   for replica in tablet.replicas):
                return [(self.reconfigured, ())]
            # A replica that is about to run may complete the majority, or turn out to have the longest log.
            coming = [replica for replica in tablet.replicas if _condition(replica) is _Condition.BOOTSTRAPPING
                      or (running and _condition(replica) is _Condition.COPYING)]
            if coming:
                return [self._cause_of(replica) for replica in coming]
            return [(self.lost_majority if running else self.lost_all,
                     tuple(sorted(tablet.master_members.voters - set(running))))]
        causes = [self._cause_of(replica) for replica in tablet.replicas
                  if not replica.is_running and (replica.is_voter or _condition(replica) is _Condition.COPYING)]
        has_leader = any(replica.members is not None and replica.members.leader == replica.uuid
                         for replica in tablet.replicas)
        if not has_leader and all(self._servers[uuid].is_quiescing for uuid in running):
            return [(self.quiescing, ()), *causes]
        if causes:
            return causes
        if len(running) < self._evidence.tables[tablet.table_id].num_replicas:
            return [(self.too_few, ())]
        return [(self.disagreement if has_leader else self.no_leader, ())]

    def _cause_of(self, replica: ReplicaReport) -> tuple[Callable[[_Uuids, _Tablets], Finding], _Uuids]:
        return {_Condition.UNREACHABLE: self.server_down, _Condition.BOOTSTRAPPING: self.bootstrapping,
                _Condition.COPYING: self.copying, _Condition.FAILED: self.failed,
                _Condition.MISSING: self.missing}[_condition(replica)], (replica.uuid,)

    def _named(self, uuids: Sequence[str]) -> str:
        return f"tablet server{'s' * (len(uuids) > 1)} " + listed(f"{uuid} ({self._addresses[uuid]})" for uuid in uuids)

    def _last_status(self, uuid: str, tablet: TabletReport) -> str:
        return self._servers[uuid].replicas[tablet.id].last_status.rstrip(".")

    # -- servers -------------------------------------------------------------------------------------------------------
    def server_down(self, uuids: _Uuids, tablets: _Tablets) -> Finding:
        [uuid], name = uuids, "T" + self._named(uuids)[1:]
        server = self._servers.get(uuid)
        cause = f"{name} is not registered with the leader master." if server is None else \
            f"{name} was replaced by a server with another UUID." if server.health is ServerHealth.WRONG_SERVER_UUID \
            else f"{name} does not respond: {server.trouble}."
        steps = [Step("Start it again with its directories, or repair its network. That loses nothing.")]
        if server is not None:
            steps.append(Step("If it is lost for good, make sure that it is stopped, and unregister it:", [
                Command("tserver unregister", [self._masters, uuid], ["--force_unregister_live_tserver"])]))
        when = f"once the lost server has been silent for {self._evidence.failed_after_s} s"
        if tablets and uuid in self._in_maintenance:
            steps.append(Step("Its replicas are not re-replicated until its maintenance mode ends:",
                              [self._exit_maintenance(uuid)]))
            when += " and has left maintenance mode"
        return Finding(cause, [*steps, *self._rereplication(tablets, when)])

    def _exit_maintenance(self, uuid: str) -> Command:
        return Command("tserver state exit_maintenance", [self._masters, uuid])

    def _rereplication(self, tablets: _Tablets, when: str) -> Iterator[Step]:
        """Say when the master adds replicas to these tablets, or what keeps it from doing so."""
        healing_count, blocking, cramped = 0, set[str](), set[str]()
        for tablet in tablets:
            holders = {replica.uuid for replica in tablet.replicas if replica.is_voter}
            spares = self._machines.spares(self._live - self._full, holders, holders & self._live)
            if spares - self._in_maintenance:
                healing_count += 1
            elif spares:
                blocking |= spares
            else:
                cramped.add(tablet.table_id)
        if healing_count:
            yield Step(f"The master re-replicates {counted(healing_count, 'tablet')} by itself {when}.")
        if blocking:
            yield Step("The only servers that could take new replicas are in maintenance mode. End it:",
                       [self._exit_maintenance(uuid) for uuid in sorted(blocking)])
        if cramped:
            machine_count = self._machines.count(self._live)
            factor = machine_count - 1 + machine_count % 2      # the largest odd number that fits
            lack = "No other tablet server can take a new replica. Start another one" \
                if machine_count == len(self._live) else \
                "Each machine that could take a new replica already has one. Start a tablet server on another machine"
            yield Step(f"{lack}, and the master re-replicates to it {when}.")
            names = [table.name for table in map(self._evidence.tables.__getitem__, cramped)
                     if factor < table.num_replicas and not table.is_soft_deleted]      # those cannot be altered
            if names:
                yield Step("If there will be no other server, lower the replication factor. The tables then survive "
                           "fewer failures.",
                           [Command("table set_replication_factor", [self._masters, name, str(factor)])
                            for name in sorted(names)])

    # -- tablets without a majority ------------------------------------------------------------------------------------
    def _recovery(self, uuids: _Uuids, tablets: _Tablets) -> Iterator[Step]:
        """The steps that lose least: getting the lost replicas back, and saving rows."""
        if down := [uuid for uuid in uuids if uuid not in self._live]:
            yield Step(f"Bring back {self._named(down)}. That loses nothing, so try it first.")
        for uuid in self._live.intersection(uuids):
            failed = next((tablet for tablet in tablets if uuid in _voters(tablet, _Condition.FAILED)), None)
            if failed is not None:
                yield Step(f"Repair the disks of {self._named([uuid])} and restart it, which loses nothing. It "
                           f"reports: {self._last_status(uuid, failed)}.")
            else:
                yield Step(f"The replicas on {self._named([uuid])} were deleted. If it runs with the wrong "
                           "directories, restart it with the right ones, which loses nothing. Tombstones still vote, "
                           "so a survivor may also be elected within seconds, and copy the tablet back.")
        if any(_voters(tablet, _Condition.FAILED) for tablet in tablets):
            yield REPAIR_LOGS
        if dumps := [Command("remote_replica dump", [str(replica.address), tablet.id]) for tablet in tablets
                     for replica in tablet.replicas if replica.is_running and not replica.is_voter]:
            yield Step("A non-voter cannot take over, but may have rows that no running voter has. Save them:", dumps)

    def lost_majority(self, uuids: _Uuids, tablets: _Tablets) -> Finding:
        commands: dict[str | None, list[Command]] = defaultdict(list)
        for tablet in tablets:
            survivors = _voters(tablet, _Condition.RUNNING)
            best = self._evidence.longest_log(tablet.id, survivors)
            commands[best] += [] if best is None else [
                Command("remote_replica unsafe_change_config", [self._addresses[best], tablet.id, *survivors])]
        steps = list(self._recovery(uuids, tablets))
        for best, found in commands.items():
            steps.append(Step("Some survivors did not report their logs. Run this command again before you force a "
                              "configuration on their tablets.") if best is None else Step(
                "If those replicas are lost for good, and not merely unreachable from here, go on without them. For "
                f"{counted(len(found), 'tablet')}, the survivor with the longest log is {self._named([best])}. Writes "
                "that no survivor has are lost, even if they were acknowledged, and the lost replicas must never run "
                "again.", found))
        return Finding(f"A majority of the voters is not running: those on {self._named(uuids)}.", steps)

    def lost_all(self, uuids: _Uuids, tablets: _Tablets) -> Finding:
        steps = list(self._recovery(uuids, tablets))
        steps.append(Step("If those replicas are lost for good, and not merely unreachable from here, replace the "
                          "tablets with empty ones. All their rows are lost.",
                          [Command("tablet unsafe_replace_tablet", [self._masters, tablet.id]) for tablet in tablets]))
        return Finding(f"No voter is running: all are on {self._named(uuids)}.", steps)

    def reconfigured(self, _uuids: _Uuids, _tablets: _Tablets) -> Finding:
        return Finding("Survivors have a Raft configuration with a running majority, which the master has not learned.",
                       [Step("This heals by itself within seconds, when they have elected a leader. Do not force the "
                             "configuration again.")])

    def unreported(self, _uuids: _Uuids, _tablets: _Tablets) -> Finding:
        return Finding("No tablet server has reported a replica since the masters' catalog was rebuilt.",
                       [Step("Start or restart all tablet servers. This heals with their first heartbeats."),
                        Step("If the servers of those tablets are lost for good, give each an empty successor with "
                             "`kudu-storage tablet unsafe_replace_tablet MASTERS TABLET`. All its rows are lost.")])

    # -- single replicas -----------------------------------------------------------------------------------------------
    def bootstrapping(self, uuids: _Uuids, tablets: _Tablets) -> Finding:
        return Finding(f"Replicas on {self._named(uuids)} are still bootstrapping.",
                       [self._progress("the server has replayed their logs", uuids[0], tablets)])

    def copying(self, uuids: _Uuids, tablets: _Tablets) -> Finding:
        return Finding(f"Replicas are being copied to {self._named(uuids)}.",
                       [self._progress("the tablet copies have finished", uuids[0], tablets)])

    def _progress(self, when: str, uuid: str, tablets: _Tablets) -> Step:
        return Step(f"This heals by itself when {when}. One reports: {self._last_status(uuid, tablets[0])}.")

    def failed(self, uuids: _Uuids, tablets: _Tablets) -> Finding:
        return Finding(f"Replicas on {self._named(uuids)} have failed: {self._last_status(uuids[0], tablets[0])}.", [
            Step("The master replaces failed replicas by itself, starting within seconds. Check that server's disks."),
            Step("If they stay, delete them, and their leaders copy them again. A majority has their rows.",
                 [Command("remote_replica delete", [self._addresses[uuids[0]], tablet.id, "the replica has failed"])
                  for tablet in tablets])])

    def missing(self, uuids: _Uuids, _tablets: _Tablets) -> Finding:
        return Finding(f"Replicas that belong on {self._named(uuids)} were deleted, or have not been created yet.", [
            Step("This heals by itself: their leaders start tablet copies within seconds. If it lasts, that server's "
                 "log says why it refuses them, such as a full disk.")])

    # -- configurations and leaders ------------------------------------------------------------------------------------
    def too_few(self, _uuids: _Uuids, tablets: _Tablets) -> Finding:
        return Finding("Tablets have fewer voters than their table's replication factor.",
                       list(self._rereplication(tablets, "within seconds")))

    def quiescing(self, _uuids: _Uuids, tablets: _Tablets) -> Finding:
        uuids = sorted({uuid for tablet in tablets for uuid in _voters(tablet, _Condition.RUNNING)})
        return Finding("Tablets have no leader, because all their running voters are on quiescing servers.", [
            Step("Let those servers lead again:",
                 [Command("tserver quiesce stop", [self._addresses[uuid]]) for uuid in uuids])])

    def no_leader(self, _uuids: _Uuids, _tablets: _Tablets) -> Finding:
        return Finding("Tablets have no leader, although their voters are running.", [
            Step("This heals by itself when an election ends, within seconds. If it lasts, the tablet servers cannot "
                 "reach each other or are overloaded, and their logs say why the elections fail.")])

    def disagreement(self, _uuids: _Uuids, _tablets: _Tablets) -> Finding:
        return Finding("Replicas and the master do not agree on a tablet's leader or members.", [
            Step("This heals by itself within seconds after an election or a configuration change. If it lasts, a "
                 "server cannot reach its peers or the leader master; `cluster ksck` shows which one differs.")])
