"""The health checks of `cluster ksck`, computed from the responses that survey.py collected. Pure.

- The same responses give the same report as Kudu's tool: the same findings, in its words and order. Only the comparison
  of clocks is an addition.
- An error reduces availability or shows that something is wrong. A warning is something that an operator should know.
"""
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple

from kudu_storage.client.admin.placement import PlacedReplica, PlacedTablet
from kudu_storage.client.admin.rebalancing.machines import Machines
from kudu_storage.client.admin.tablet_health import TabletHealth as TabletHealth
from kudu_storage.client.admin.tablet_health import tablet_health
from kudu_storage.client.cluster import statuses
from kudu_storage.common.hybrid_time import AHEAD_US_MAX
from kudu_storage.common.majority import is_majority
from kudu_storage.common.protos import pb

TIME_SOURCE, UNUSUAL = "time_source", "unusual"     # categories of flags
_NON_VOTER: Final = 0       # kudu.consensus.RaftPeerPB.MemberType
_RUNNING: Final = 1         # kudu.tablet.TabletStatePB
_UNKNOWN_STATE: Final = 999
_COPYING: Final = 0         # kudu.tablet.TabletDataState


class Trouble(NamedTuple):
    """A Kudu status other than OK."""

    code: int               # kudu.AppStatusPB.ErrorCode
    message: str

    def within(self, what: str) -> Trouble:
        """Return the status with a prefix that gives its context."""
        return Trouble(self.code, f"{what}: {self.message}")

    def __str__(self) -> str:
        return statuses.status_text(self.code, self.message)


class ServerHealth(IntEnum):
    """A server's health, from best to worst."""

    HEALTHY = 0
    UNAUTHORIZED = 1
    UNAVAILABLE = 2
    WRONG_SERVER_UUID = 3


# -- what was asked for ------------------------------------------------------------------------------------------------
class Flag(NamedTuple):
    """A server's flag."""

    name: str
    value: str
    tags: str = ""


class Quiescing(NamedTuple):
    """Whether a tablet server is quiescing, and how many leaders and scanners it still has."""

    is_quiescing: bool
    leaders: int
    scanners: int


@dataclass(slots=True)
class SurveyedServer:
    """One server's responses. Whatever it did not report is None or empty."""

    uuid: str
    address: str
    location: str = ""
    version: str | None = None
    health: ServerHealth = ServerHealth.HEALTHY
    trouble: Trouble | None = None
    error_kind: str = ""        # the `kind` of the RpcError behind the trouble
    flags: dict[str, list[Flag]] = field(default_factory=dict)              # by category
    consensus: "dict[str, pb.ConsensusStatePB]" = field(default_factory=dict)     # by tablet
    # These fields apply only to tablet servers.
    machine: str = ""
    has_listed_replicas: bool = False
    replicas: "dict[str, pb.TabletStatusPB]" = field(default_factory=dict)    # by tablet
    quiescing: Quiescing | None = None
    # The least and the most by which its hybrid clock can be ahead of the surveying process's monotonic clock.
    clock_offset_us: tuple[int, int] | None = None
    disks: "Sequence[pb.DataDiskPB]" = ()
    lacks_space: bool = False

    @property
    def is_quiescing(self) -> bool:
        return self.quiescing is not None and self.quiescing.is_quiescing


@dataclass(slots=True)
class SurveyedTable:
    """One table, as the leader master describes it."""

    id: str
    name: str
    num_replicas: int
    tablets: list[PlacedTablet]
    columns: "Sequence[pb.ColumnSchemaPB]" = ()
    authz_token: "pb.SignedTokenPB | None" = None
    partition_schema: "pb.PartitionSchemaPB | None" = None
    is_soft_deleted: bool = False
    unstarted_count: int = 0        # of new tablets that have had no leader yet, which `tablets` lacks


@dataclass(slots=True)
class Survey:
    """The responses of all servers."""

    masters: list[SurveyedServer]
    tablet_servers: dict[str, SurveyedServer] = field(default_factory=dict)     # by uuid, sorted
    states: dict[str, str] = field(default_factory=dict)    # of tablet servers in a special one, by uuid
    tables: list[SurveyedTable] = field(default_factory=list)
    system_tables: list[SurveyedTable] = field(default_factory=list)
    has_more: bool = False          # tables or tablets that were not asked for
    # Why the rest is empty: there is no leader master, or it did not list its tables.
    stopped_by: Trouble | None = None

    def machines(self) -> Machines[str]:
        return Machines({uuid: server.machine for uuid, server in self.tablet_servers.items()})


# -- the report --------------------------------------------------------------------------------------------------------
@dataclass(frozen=True, slots=True)
class Members:
    """A tablet's Raft configuration, as the master or one replica sees it."""

    source: str                     # MASTER, COMMITTED or PENDING
    term: int | None
    opid_index: int | None
    leader: str | None
    voters: frozenset[str]
    others: frozenset[str]

    def agrees(self, other: Members) -> bool:
        """Return whether both have the same leader and members, and the same term unless one is the master's."""
        same = (self.leader, self.voters, self.others) == (other.leader, other.voters, other.others)
        return same and ("MASTER" in (self.source, other.source)
                         or (self.source, self.term) == (other.source, other.term))


@dataclass(frozen=True, slots=True)
class ReplicaReport:
    """A replica that the master knows of, and what its server reports about it."""

    uuid: str
    address: str | None
    is_server_healthy: bool
    is_leader: bool
    is_voter: bool
    state: int = _UNKNOWN_STATE     # kudu.tablet.TabletStatePB
    status: "pb.TabletStatusPB | None" = None
    members: Members | None = None

    @property
    def is_running(self) -> bool:
        return self.state == _RUNNING


@dataclass(frozen=True, slots=True)
class TabletReport:
    """The health of one tablet."""

    id: str
    table_id: str
    table_name: str
    health: TabletHealth
    reason: str                     # empty for a healthy one
    master_members: Members
    replicas: tuple[ReplicaReport, ...]
    range_start: bytes

    @property
    def has_majority(self) -> bool:
        """Whether a majority of the voters is running."""
        running_count = sum(one.is_voter and one.is_running for one in self.replicas)
        return is_majority(running_count, len(self.master_members.voters))

    @property
    def confirmed_leader(self) -> str | None:
        """The UUID of the leader that the master names, if it leads by its own account too and a majority runs."""
        return next((one.uuid for one in self.replicas if one.is_leader and one.is_running and one.members
                     and one.members.leader == one.uuid and self.has_majority), None)


@dataclass(frozen=True, slots=True)
class TableReport:
    """The health of one table, as the number of its tablets in each state."""

    id: str
    name: str
    num_replicas: int
    counts: Mapping[TabletHealth, int]

    @property
    def tablet_count(self) -> int:
        return sum(self.counts.values())

    @property
    def health(self) -> TabletHealth:
        worst_first = (TabletHealth.UNAVAILABLE, TabletHealth.CONSENSUS_MISMATCH, TabletHealth.UNDER_REPLICATED,
                       TabletHealth.RECOVERING)
        return next((health for health in worst_first if self.counts[health]), TabletHealth.HEALTHY)


FlagServers = dict[tuple[str, str], list[str]]      # addresses by (name, value), sorted


@dataclass(slots=True)
class FlagReport:
    """The unusual and the diverging flags of the masters, or of the tablet servers."""

    unusual: FlagServers = field(default_factory=dict)
    tags: dict[str, str] = field(default_factory=dict)
    checked: FlagServers = field(default_factory=dict)
    diverged: FlagServers = field(default_factory=dict)


@dataclass(slots=True)
class Report:
    """All findings of ksck."""

    survey: Survey
    master_members: dict[str, Members] = field(default_factory=dict)        # by uuid, sorted
    masters_disagree: bool = False
    master_flags: FlagReport = field(default_factory=FlagReport)
    tablet_server_flags: FlagReport = field(default_factory=FlagReport)
    versions: dict[str, list[str]] = field(default_factory=dict)        # servers by version, sorted
    tablets: list[TabletReport] = field(default_factory=list)
    tables: list[TableReport] = field(default_factory=list)
    system_tables: list[TableReport] = field(default_factory=list)
    errors: list[Trouble] = field(default_factory=list)
    warnings: list[Trouble] = field(default_factory=list)

    @property
    def compared_masters(self) -> list[str]:
        """The masters' UUIDs, or none if their configurations are unknown."""
        return [master.uuid for master in self.survey.masters] if self.master_members else []

    @property
    def result(self) -> Trouble | None:
        """The overall error, or None if the cluster is healthy."""
        if self.survey.stopped_by is not None:
            return self.survey.stopped_by
        if any(error.code == statuses.NOT_AUTHORIZED for error in self.errors):
            return Trouble(statuses.NOT_AUTHORIZED, "re-run ksck with administrator privileges")
        return Trouble(statuses.RUNTIME_ERROR, "ksck discovered errors") if self.errors else None


def require_complete(report: Report) -> None:
    """Raise ClusterError if there is no leader master, or if this user is no administrator."""
    if report.survey.stopped_by is not None:
        raise statuses.cluster_error(*report.survey.stopped_by)
    if denials := [error for error in report.errors if error.code == statuses.NOT_AUTHORIZED]:
        raise statuses.cluster_error(
            statuses.NOT_AUTHORIZED, f"this command needs administrator privileges: {denials[0].message}",
            advice="run it as a user in the servers' --superuser_acl")


def judge(survey: Survey, *, categories: Sequence[str] = (TIME_SOURCE,), check_consensus: bool = True) -> Report:
    """Check a survey. `categories` are the categories of flags that should be equal on all servers."""
    report = Report(survey)
    masters = survey.masters
    _note(report.errors, _troubled(masters, "masters", "from all masters"), "error fetching info from masters")
    if check_consensus:
        _note(report.errors, _compare_masters(report), "master consensus error")
    _check_flags(report, masters, report.master_flags, ("master", "masters", "masters"), categories)
    if survey.stopped_by is not None:
        report.errors.append(survey.stopped_by)
        return report
    servers = list(survey.tablet_servers.values())
    _note(report.errors, _troubled(servers, "tablet servers", "for all tablet servers"),
          "error fetching info from tablet servers")
    _check_flags(report, servers, report.tablet_server_flags, ("tserver", "tservers", "tablet servers"), categories)
    _note(report.errors, compare_clocks(servers), "clock check error")
    _note(report.warnings, _compare_versions(report), "version check error")
    _note_diverged(report)
    _note(report.errors, _check_tables(report), "table consistency check error")
    return report


def _note(where: list[Trouble], trouble: Trouble | None, what: str) -> None:
    if trouble is not None:
        where.append(trouble.within(what))


def _troubled(servers: Sequence[SurveyedServer], kind: str, scope: str) -> Trouble | None:
    unauthorized = sum(server.health is ServerHealth.UNAUTHORIZED for server in servers)
    bad = sum(server.trouble is not None for server in servers)
    if unauthorized:
        return Trouble(statuses.NOT_AUTHORIZED, f"failed to gather info from {unauthorized} of {len(servers)} {kind} "
                                                "due to lack of admin privileges")
    return Trouble(statuses.NETWORK_ERROR, f"failed to gather info {scope}: {bad} of {len(servers)} had errors") \
        if bad else None


def compare_clocks(servers: Sequence[SurveyedServer]) -> Trouble | None:
    """Tablet servers refuse timestamps that clients bring from a server whose clock is too far ahead."""
    offsets = [(*server.clock_offset_us, server.address) for server in servers if server.clock_offset_us is not None]
    if not offsets:
        return None
    (fastest_us, _, fastest), (_, slowest_us, slowest) = max(offsets), min(offsets, key=lambda offset: offset[1])
    if fastest_us - slowest_us <= AHEAD_US_MAX:
        return None
    return Trouble(statuses.ILLEGAL_STATE,
                   f"the hybrid clock of tablet server {fastest} is {(fastest_us - slowest_us) / 1e6:.0f} s ahead of "
                   f"that of {slowest}; one of their clocks is wrong, or was wrong when a replica was last written")


# -- masters among themselves ------------------------------------------------------------------------------------------
def members_of(cstate: pb.ConsensusStatePB) -> Members:
    """Return a replica's active configuration: the pending one if there is one, otherwise the committed one."""
    is_pending = cstate.HasField("pending_config")
    config = cstate.pending_config if is_pending else cstate.committed_config
    uuids = [(peer.permanent_uuid.decode(), peer.member_type == _NON_VOTER) for peer in config.peers]
    return Members("PENDING" if is_pending else "COMMITTED", cstate.current_term,
                   config.opid_index if config.HasField("opid_index") else None,
                   cstate.leader_uuid or None, frozenset(uuid for uuid, is_other in uuids if not is_other),
                   frozenset(uuid for uuid, is_other in uuids if is_other))


def _compare_masters(report: Report) -> Trouble | None:
    masters = report.survey.masters
    found = {master.uuid: members_of(cstate) for master in masters for cstate in master.consensus.values()}
    report.master_members = dict(sorted(found.items()))
    report.masters_disagree = len(found) < len(masters)
    if not found:
        return Trouble(statuses.NOT_FOUND, "no master consensus state available")
    first = next(iter(report.master_members.values()))
    report.masters_disagree |= any(not first.agrees(other) for other in found.values())
    return Trouble(statuses.CORRUPTION, "there are master consensus conflicts") if report.masters_disagree else None


# -- flags and versions ------------------------------------------------------------------------------------------------
def _gathered(servers: Iterable[SurveyedServer], category: str) -> tuple[FlagServers, dict[str, str], int]:
    """Return the servers' addresses by flag, the flags' tags by name, and the number of servers that gave no flags."""
    found: dict[tuple[str, str], list[str]] = defaultdict(list)
    tags: dict[str, str] = {}
    silent = 0
    for server in servers:
        flags = server.flags.get(category)
        silent += flags is None
        for flag in flags or ():
            found[flag.name, flag.value].append(server.address)
            tags.setdefault(flag.name, flag.tags)
    return dict(sorted(found.items())), tags, silent


def _check_flags(report: Report, servers: Sequence[SurveyedServer], flags: FlagReport, words: tuple[str, str, str],
                 categories: Sequence[str]) -> None:
    """words: what the servers are called, for one, for some, and in sentences."""
    one, some, people = words
    flags.unusual, flags.tags, silent = _gathered(servers, UNUSUAL)
    if flags.unusual:
        report.warnings.append(Trouble(statuses.CONFIGURATION_ERROR,
                                       f"Some {people} have unsafe, experimental, or hidden flags set"))
    if silent:
        report.warnings.append(Trouble(
            statuses.INCOMPLETE, f"{one} unusual flags check error: {silent} of {len(servers)} {some} were not "
                                 "available to retrieve unusual flags"))
    for category in sorted(set(categories), key=(TIME_SOURCE, UNUSUAL).index):
        found, _, silent = _gathered(servers, category)
        for key, addresses in found.items():
            flags.checked.setdefault(key, []).extend(addresses)
        if any(len(addresses) + silent != len(servers) for addresses in found.values()):
            report.warnings.append(Trouble(
                statuses.CONFIGURATION_ERROR, f"Different {people} have different settings for same flags of checked "
                                              f"category '{category}'"))
        if silent:
            report.warnings.append(Trouble(
                statuses.INCOMPLETE, f"{one} diverged flags check error: {silent} of {len(servers)} {some} were not "
                                     f"available to retrieve {category} category flags"))
            break
    flags.checked = dict(sorted(flags.checked.items()))


def _note_diverged(report: Report) -> None:
    masters, servers = report.master_flags, report.tablet_server_flags
    masters.diverged = {key: found for key, found in masters.checked.items() if key not in servers.checked}
    servers.diverged = {key: found for key, found in servers.checked.items() if key not in masters.checked}
    if masters.diverged or servers.diverged:
        report.warnings.append(Trouble(
            statuses.CONFIGURATION_ERROR, "Same flags have different values between masters and tablet servers for at "
                                          "least one checked flag category"))


def _compare_versions(report: Report) -> Trouble | None:
    found: dict[str, list[str]] = defaultdict(list)
    for kind, servers in (("master", report.survey.masters), ("tserver", report.survey.tablet_servers.values())):
        for server in servers:
            if server.version is not None:
                found[server.version].append(f"{kind}@{server.address}")
    report.versions = dict(sorted(found.items()))
    return None if len(found) < 2 else Trouble(
        statuses.CONFIGURATION_ERROR,
        f"not all servers are running the same version: {len(found)} different versions were seen")


# -- tablets -----------------------------------------------------------------------------------------------------------
def _check_tables(report: Report) -> Trouble | None:
    for tables, reports in ((report.survey.system_tables, report.system_tables), (report.survey.tables, report.tables)):
        for table in tables:
            if not table.tablets:       # none that was asked for
                continue
            counts = dict.fromkeys(TabletHealth, 0)
            for tablet in table.tablets:
                found = judge_tablet(tablet, table, report.survey.tablet_servers.get)
                report.tablets.append(found)
                counts[found.health] += 1
            reports.append(TableReport(table.id, table.name, table.num_replicas, counts))
    all_of_them = report.system_tables + report.tables
    bad = sum(table.health is not TabletHealth.HEALTHY for table in all_of_them)
    return Trouble(statuses.CORRUPTION, f"{bad} out of {len(all_of_them)} table(s) are not healthy") if bad else None


def judge_tablet(tablet: PlacedTablet, table: SurveyedTable,
                 server_of: Callable[[str], SurveyedServer | None]) -> TabletReport:
    """Compare the master's view of a tablet with that of the servers that host its replicas."""
    leader = tablet.leader
    members = Members("MASTER", None, None, None if leader is None else leader.uuid,
                      frozenset(replica.uuid for replica in tablet.replicas if replica.is_voter),
                      frozenset(replica.uuid for replica in tablet.replicas if not replica.is_voter))
    replicas = tuple(_judge_replica(tablet.id, replica, server_of(replica.uuid)) for replica in tablet.replicas)
    health, reason = _verdict(replicas, members, table.num_replicas)
    return TabletReport(tablet.id, table.id, table.name, health, reason, members, replicas,
                        tablet.partition.range_start)


def _judge_replica(tablet_id: str, replica: PlacedReplica, server: SurveyedServer | None) -> ReplicaReport:
    if server is None or not server.has_listed_replicas:
        return ReplicaReport(replica.uuid, None if server is None else server.address, False, replica.is_leader,
                             replica.is_voter)
    status, cstate = server.replicas.get(tablet_id), server.consensus.get(tablet_id)
    return ReplicaReport(replica.uuid, server.address, True, replica.is_leader, replica.is_voter,
                         _UNKNOWN_STATE if status is None else status.state, status,
                         None if cstate is None else members_of(cstate))


def _verdict(replicas: Sequence[ReplicaReport], members: Members, num_replicas: int) -> tuple[TabletHealth, str]:
    return tablet_health(
        replication_factor=num_replicas,
        voter_count=sum(replica.is_voter for replica in replicas),
        running_count=sum(replica.is_running and replica.is_voter for replica in replicas),
        copying_count=sum(not (replica.is_running and replica.is_voter) and replica.status is not None
                          and replica.status.tablet_data_state == _COPYING for replica in replicas),
        leader_count=sum(replica.is_leader for replica in replicas),
        conflict_count=sum(replica.members is not None and not replica.members.agrees(members) for replica in replicas))
