"""What the doctor knows about a cluster, and what it concludes. Pure."""
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum, auto
from functools import cached_property
from typing import Final, NamedTuple

from kudu_storage.client.admin.advice import Step, listed
from kudu_storage.client.admin.health import Report, SurveyedServer, SurveyedTable, TabletReport
from kudu_storage.client.admin.placement import TableTablet
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb

FAILED_PROBES_MAX: Final = 8        # of one kind on one server; the others are then not tried
REPAIR_LOGS: Final = Step(
    "If servers report a corrupt WAL, stop them. On each, run `kudu-storage wal repair WAL_DIR/wals/TABLET --out "
    "NEW`, with a `--from` for a copy of each other replica's log. Move the old directory out of `wals`, put the new "
    "one in its place, and start them. Writes are lost only from the first entry that cannot be filled.")


class Probe(IntEnum):
    """What was tried on a replica."""

    WRITE = auto()      # on the leader
    SCAN = auto()       # on the leader
    FOLLOW = auto()     # a scan on a follower
    CHANGED = auto()    # any of these, on a replica that is no longer what the survey has found


class FailedProbe(NamedTuple):
    """`uuid` is the server that was asked, and `leader` that of the tablet's leader."""

    kind: Probe
    tablet: TabletReport
    uuid: str
    leader: str
    error: str


@dataclass
class Evidence:
    """The report of ksck, and what else was asked of the servers.

    Attributes:
        last_op_ids: Where the logs of tablets without a majority end, by tablet ID and server UUID.
        master_directories: Each master's --fs_* flags by its UUID, if the masters have no leader.
        master_troubles: By UUID, why a master has no running catalog, in its own words, unless it is only starting.
        failed_after_s: The tablet servers' --follower_unavailable_considered_failed_sec.
        examined_at: The Unix time of the survey.
        patience_s: For how long a check that fails is repeated.
        health: What the servers report of themselves, by UUID.
        unheard: For each master, the tablet servers that respond but send it no heartbeats. All are UUIDs.
        lagging_masters: The UUIDs of the followers that do not keep up with the leader master.
        unknown_tablets: The IDs of tablets that have a replica, and that the catalog has no record of.
        unlisted_tablets: The IDs of the catalog's live tablets that have a replica, and that the report lacks because
            the master did not know them to have started.
        late_tablets: The tablets that the report lacks, and that had started at the end of examine_for_restart().
        outdated_tables: The names of tables whose replicas have a newer schema than the catalog.
        missing_tablet_counts: By table name, the number of hash buckets that have no tablet.
        without_health_service: The addresses of servers that cannot report `health`.
        unchecked: The errors of checks that could not be made, by their subject and the server's address.
        unprobed_tables: The names of tables that this user may not write or scan.
        policies: The state of each master's policy of privileges by UUID, if any master has one.
        access_flags: In that case, each server's flags for access control that differ from their defaults, by UUID.
        encryption_flags: The names of each server's flags for encryption that differ from their defaults, by UUID.
    """

    report: Report
    last_op_ids: dict[tuple[str, str], OpId] = field(default_factory=dict)
    master_directories: dict[str, Mapping[str, str]] = field(default_factory=dict)
    master_troubles: dict[str, str] = field(default_factory=dict)
    failed_after_s: int = 300
    examined_at: float = 0.0
    patience_s: float = 0.0
    failed_probes: list[FailedProbe] = field(default_factory=list)
    health: "dict[str, pb.CheckHealthResponsePB]" = field(default_factory=dict)
    unheard: dict[str, list[str]] = field(default_factory=dict)
    lagging_masters: list[str] = field(default_factory=list)
    unknown_tablets: set[str] = field(default_factory=set)
    unlisted_tablets: set[str] = field(default_factory=set)
    late_tablets: list[TableTablet] = field(default_factory=list)
    outdated_tables: set[str] = field(default_factory=set)
    missing_tablet_counts: dict[str, int] = field(default_factory=dict)
    without_health_service: list[str] = field(default_factory=list)
    unchecked: dict[tuple[str, str], str] = field(default_factory=dict)
    unprobed_tables: set[str] = field(default_factory=set)
    policies: "dict[str, pb.GetPolicyStatusResponsePB]" = field(default_factory=dict)
    access_flags: dict[str, dict[str, str]] = field(default_factory=dict)
    encryption_flags: dict[str, set[str]] = field(default_factory=dict)

    @cached_property
    def servers(self) -> dict[str, SurveyedServer]:
        """The masters and tablet servers by UUID."""
        return {master.uuid: master for master in self.report.survey.masters} | self.report.survey.tablet_servers

    @cached_property
    def tables(self) -> dict[str, SurveyedTable]:
        """All tables by ID."""
        return {table.id: table for table in (*self.report.survey.system_tables, *self.report.survey.tables)}

    @cached_property
    def leader_master(self) -> SurveyedServer | None:
        """The master that leads by its own account, in the latest term."""
        terms = {uuid: one.term or 0 for uuid, one in self.report.master_members.items() if one.leader == uuid}
        return self.servers[max(terms, key=terms.__getitem__)] if terms else None

    @cached_property
    def _by_voter(self) -> Mapping[str, Sequence[TabletReport]]:
        found: dict[str, list[TabletReport]] = defaultdict(list)
        for tablet in self.report.tablets:
            for uuid in tablet.master_members.voters:
                found[uuid].append(tablet)
        return found

    def voted_on(self, uuid: str) -> Sequence[TabletReport]:
        """Return the tablets that have a voter on this server."""
        return self._by_voter.get(uuid, ())

    def named(self, uuid: str) -> str:
        """Return a server's name, for the beginning of a sentence."""
        address = self.servers[uuid].address
        return f"Tablet server {uuid} ({address})" if uuid in self.report.survey.tablet_servers else \
            f"The master at {address}"

    @property
    def masters(self) -> str:
        """The MASTERS argument of a command."""
        return ",".join(master.address for master in self.report.survey.masters)

    def longest_log(self, tablet_id: str, uuids: Sequence[str]) -> str | None:
        """Return the server whose log is the most up to date by Raft's rule, or None unless all logs are known."""
        if not uuids or any((tablet_id, uuid) not in self.last_op_ids for uuid in uuids):
            return None
        return max(uuids, key=lambda uuid: (*self.last_op_ids[tablet_id, uuid], uuid))


class Finding(NamedTuple):
    """One cause. Its steps begin with the one that loses least. A warning does not make the cluster unhealthy.

    With `hides_health`, the cause only keeps this user from examining the cluster.
    """

    cause: str
    steps: Sequence[Step]
    tablets: Sequence[TabletReport] = ()
    is_warning: bool = False
    hides_health: bool = False


def tables_named(names: Collection[str]) -> str:
    quoted = {f'"{name}"' for name in names}
    return f"table{'s' * (len(quoted) > 1)} {listed(quoted)}"
