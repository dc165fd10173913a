"""Formats a cluster's health as the text sections of the real tool's `cluster ksck`. Pure."""
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import count
from typing import Final

from kudu_storage.cli.table import table_text
from kudu_storage.client.admin.checksums import TableChecksums
from kudu_storage.client.admin.health import (
    FlagReport,
    FlagServers,
    Members,
    ReplicaReport,
    Report,
    ServerHealth,
    SurveyedServer,
    TableReport,
    TabletHealth,
    TabletReport,
)
from kudu_storage.common.protos import enum_name

SECTIONS: Final = ("MASTER_SUMMARIES", "TSERVER_STATES", "TSERVER_SUMMARIES", "VERSION_SUMMARIES", "TABLET_SUMMARIES",
                   "TABLE_SUMMARIES", "SYSTEM_TABLE_SUMMARIES", "CHECKSUM_RESULTS", "TOTAL_COUNT")
_LABELS: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
_COLORS: Final = {"red": "31", "green": "32", "yellow": "33", "blue": "34"}
_HEALTH_COLORS: Final = {TabletHealth.HEALTHY: "green", TabletHealth.UNAVAILABLE: "red"}
_RULE: Final = "==================\n"


class HealthText:
    """Formats one report as text.

    Args:
        full: Whether to include what is healthy.
        form: The table format.
        servers_max: The most servers to list in one cell.
    """

    def __init__(self, report: Report, checksums: TableChecksums | None = None, *, full: bool = False,
                 form: str = "pretty", colored: bool = False, servers_max: int = 3) -> None:
        self._report, self._checksums = report, checksums
        self._full, self._form, self._colored, self._servers_max = full, form, colored, servers_max

    def text(self, sections: Iterable[str] = SECTIONS) -> str:
        """Return the sections in their fixed order, followed by warnings and errors."""
        wanted = set(sections)
        parts = (("MASTER_SUMMARIES", self._masters), ("TSERVER_STATES", self._states),
                 ("TSERVER_SUMMARIES", self._tablet_servers), ("VERSION_SUMMARIES", self._versions),
                 ("TABLET_SUMMARIES", self._tablets), ("SYSTEM_TABLE_SUMMARIES", self._system_tables),
                 ("TABLE_SUMMARIES", self._tables), ("CHECKSUM_RESULTS", self._checksum_results),
                 ("TOTAL_COUNT", self._totals))
        return "".join(part() for section, part in parts if section in wanted) + self._messages()

    def _table(self, headers: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
        return table_text(headers, rows, self._form)

    def _paint(self, color: str, text: str) -> str:
        return f"\x1b[{_COLORS[color]}m{text}\x1b[m" if self._colored else text

    # -- servers -------------------------------------------------------------------------------------------------------
    def _masters(self) -> str:
        report, masters = self._report, sorted(self._report.survey.masters, key=_by_health)
        text = "Master Summary\n" + self._table(("UUID", "Address", "Status"), [
            (master.uuid, master.address, master.health.name) for master in masters]) + _troubles(masters)
        if self._full or report.masters_disagree:
            text += self._matrix(report.compared_masters, None, report.master_members)
        return text + "\n" + self._flags(report.master_flags, "Master", "Tablet Server", len(masters))

    def _states(self) -> str:
        states = self._report.survey.states
        return f"Tablet Server States\n{self._table(('Server', 'State'), [*states.items()])}\n" if states else ""

    def _tablet_servers(self) -> str:
        servers = sorted(self._report.survey.tablet_servers.values(), key=_by_health)
        text = "Tablet Server Summary\n"
        if servers:
            text += self._server_table(servers) + "\nTablet Server Location Summary\n" + self._table(
                ("Location", "Count"), [(name, f"{number:7}") for name, number in _counted(
                    server.location or "<none>" for server in servers).items()]) + _troubles(servers) + "\n"
        return text + self._flags(self._report.tablet_server_flags, "Tablet Server", "Master", len(servers))

    def _server_table(self, servers: Sequence[SurveyedServer]) -> str:
        headers = ["UUID", "Address", "Status", "Location"]
        rows = [[server.uuid, server.address, server.health.name, server.location or "<none>"] for server in servers]
        states = [server.quiescing for server in servers]
        columns: list[tuple[str, Callable[..., str]]] = []
        if any(one is not None and one.is_quiescing for one in states):
            columns.append(("Quiescing", lambda one: str(one.is_quiescing).lower()))
        if any(states):
            columns += [("Tablet Leaders", lambda one: f"{one.leaders:7}"),
                        ("Active Scanners", lambda one: f"{one.scanners:7}")]
        for header, text_of in columns:
            headers.append(header)
            for row, one in zip(rows, states, strict=True):
                row.append("n/a" if one is None else text_of(one))
        return self._table(headers, rows)

    def _flags(self, flags: FlagReport, kind: str, other: str, servers: int) -> str:
        text = ""
        if flags.unusual:
            text += f"Unusual flags for {kind}:\n" + self._table(("Flag", "Value", "Tags", kind), [
                (name, value, flags.tags[name], self._named(addresses, servers))
                for (name, value), addresses in flags.unusual.items()]) + "\n"
        for title, found in ((f"Flags of checked categories for {kind}:", flags.checked),
                             (f"Flags of checked categories for {kind} diverging from {other} flags:", flags.diverged)):
            if found:
                text += f"{title}\n{self._flag_table(found, kind, servers)}\n"
        return text

    def _flag_table(self, flags: FlagServers, kind: str, servers: int) -> str:
        return self._table(("Flag", "Value", kind), [
            (name, value, self._named(addresses, servers)) for (name, value), addresses in flags.items()])

    def _named(self, servers: Sequence[str], total: int) -> str:
        if len(servers) == total:
            return f"all {total} server(s) checked"
        rest = len(servers) - self._servers_max
        return ", ".join([*servers[:self._servers_max], *([f"and {rest} other server(s)"] if rest > 0 else [])])

    def _versions(self) -> str:
        survey = self._report.survey
        total = len(survey.masters) + len(survey.tablet_servers)
        return "Version Summary\n" + self._table(("Version", "Servers"), [
            (version, self._named(servers, total)) for version, servers in self._report.versions.items()]) + "\n"

    # -- tablets -------------------------------------------------------------------------------------------------------
    def _tablets(self) -> str:
        if not self._report.tablets:
            return "The cluster doesn't have any matching tablets\n\n"
        return "Tablet Summary\n" + "".join(self._tablet(tablet) for tablet in self._report.tablets
                                            if self._full or tablet.health is not TabletHealth.HEALTHY)

    def _tablet(self, tablet: TabletReport) -> str:
        return (tablet_status(tablet, self._paint) + "\n" + "".join(map(self._replica, tablet.replicas))
                + self._matrix([replica.uuid for replica in tablet.replicas], tablet.master_members,
                               {replica.uuid: replica.members for replica in tablet.replicas
                                if replica.members is not None}) + "\n")

    def _replica(self, replica: ReplicaReport) -> str:
        role = " [LEADER]" if replica.is_leader else "" if replica.is_voter else " [NONVOTER]"
        server = replica.uuid if replica.address is None else f"{replica.uuid} ({replica.address})"
        if not replica.is_server_healthy:
            state = self._paint("yellow", "TS unavailable")
        elif replica.is_running:
            state = self._paint("green", "RUNNING")
        elif replica.status is None:
            state = self._paint("yellow", "missing")
        else:
            status = replica.status
            return (f"  {server}: {self._paint('yellow', 'not running')}{role}\n"
                    f"    State:       {self._paint('blue', enum_name('kudu.tablet.TabletStatePB', replica.state))}\n"
                    f"    Data state:  "
                    f"{self._paint('blue', enum_name('kudu.tablet.TabletDataState', status.tablet_data_state))}\n"
                    f"    Last status: {self._paint('blue', status.last_status)}\n")
        return f"  {server}: {state}{role}\n"

    def _matrix(self, uuids: Sequence[str], reference: Members | None, known: Mapping[str, Members]) -> str:
        """Format the consensus matrix: the group's members according to each server."""
        labels: dict[str, str] = {}
        numbers = count()
        for uuid in (*uuids, *(uuid for _, members in sorted(known.items())
                               for uuid in (*sorted(members.voters), *sorted(members.others)))):
            if uuid not in labels:
                labels[uuid] = _LABELS[next(numbers) % len(_LABELS)]
        rows = [] if reference is None else [_matrix_row("master", reference, labels)]
        rows += [_matrix_row(labels[uuid], known[uuid], labels) if uuid in known
                 else (labels[uuid], "[config not available]", "", "", "") for uuid in uuids]
        return ("All reported replicas are:\n"
                + "".join(f"  {label} = {uuid}\n" for label, uuid in sorted((lb, uuid) for uuid, lb in labels.items()))
                + "The consensus matrix is:\n"
                + self._table(("Config source", "Replicas", "Current term", "Config index", "Committed?"), rows))

    # -- tables --------------------------------------------------------------------------------------------------------
    def _system_tables(self) -> str:
        return self._table_reports(self._report.system_tables, "system table")

    def _tables(self) -> str:
        return self._table_reports(self._report.tables, "table") + self._replica_counts()

    def _table_reports(self, tables: Sequence[TableReport], kind: str) -> str:
        if not tables:
            return f"The cluster doesn't have any matching {kind}s\n"
        ordered = sorted(tables, key=lambda table: (table.health is not TabletHealth.HEALTHY, table.name))
        return f"Summary by {kind}\n" + self._table(
            ("Name", "RF", "Status", "Total Tablets", "Healthy", "Recovering", "Under-replicated", "Unavailable"),
            [(table.name, str(table.num_replicas), table.health.name, *map(str, (
                table.tablet_count, table.counts[TabletHealth.HEALTHY], table.counts[TabletHealth.RECOVERING],
                table.counts[TabletHealth.UNDER_REPLICATED],
                table.counts[TabletHealth.CONSENSUS_MISMATCH] + table.counts[TabletHealth.UNAVAILABLE])))
             for table in ordered]) + "\n"

    def _replica_counts(self) -> str:
        addresses = {uuid: server.address for uuid, server in self._report.survey.tablet_servers.items()}
        counts = dict.fromkeys(addresses, 0)
        for tablet in self._report.tablets:
            for replica in tablet.replicas:
                addresses.setdefault(replica.uuid, replica.address or "unavailable")
                counts[replica.uuid] = counts.get(replica.uuid, 0) + 1
        return replica_statistics([(uuid, addresses[uuid], counts[uuid]) for uuid in sorted(counts)], self._table,
                                  with_all=self._full) if counts else ""

    def _checksum_results(self) -> str:
        found = self._checksums
        if found is None or not found.tables:
            return ""
        text = "Checksum Summary\n"
        if found.snapshot is not None:
            text += f"Using snapshot timestamp: {found.snapshot}\n"
        for name, tablets in found.tables.items():
            text += f"{'-' * 23}\n{name}\n{'-' * 23}\n"
            for tablet_id, tablet in tablets.items():
                for uuid, replica in tablet.replicas.items():
                    said = f"Checksum: {replica.checksum}" if replica.trouble is None else f"Error: {replica.trouble}"
                    text += f"T {tablet_id} P {uuid} ({replica.address}): {said}\n"
                if tablet.has_mismatch:
                    text += f">> Mismatch found in table {name} tablet {tablet_id}\n"
        return text + "\n"

    def _totals(self) -> str:
        report = self._report
        if not report.tables:
            return "\n"
        numbers = {"Masters": len(report.survey.masters), "Tablet Servers": len(report.survey.tablet_servers),
                   "Tables": len(report.tables), "Tablets": len(report.tablets),
                   "Replicas": sum(len(tablet.replicas) for tablet in report.tablets)}
        return "Total Count Summary\n" + self._table(
            ("", "Total Count"), [(name, str(number)) for name, number in numbers.items()]) + "\n"

    def _messages(self) -> str:
        text = ""
        if self._report.warnings:
            text += f"{_RULE}Warnings:\n{_RULE}" + "".join(f"{w.message}\n" for w in self._report.warnings) + "\n"
        if not self._report.errors:
            return text + "OK\n"
        return text + f"{_RULE}Errors:\n{_RULE}" + "".join(f"{error}\n" for error in self._report.errors) + "\nFAILED\n"


def tablet_status(tablet: TabletReport, paint: Callable[[str, str], str] = lambda color, text: text) -> str:
    """Describe a tablet's health in one sentence."""
    health = paint(_HEALTH_COLORS.get(tablet.health, "yellow"), tablet.health.value)
    return f"Tablet {tablet.id} of table '{tablet.table_name}' is {health}" + (f": {tablet.reason}" if tablet.reason
                                                                               else ".")


def replica_statistics(counts: Sequence[tuple[str, str, int]], table: Callable[..., str], *, with_all: bool) -> str:
    """Summarize the replica counts of the tablet servers. `counts` has (uuid, address, number), sorted by uuid."""
    ordered = sorted(counts, key=lambda one: one[2])
    numbers = [number for _, _, number in ordered]
    first, third = numbers[len(numbers) // 4], numbers[3 * len(numbers) // 4]
    text = "Tablet Replica Count Summary\n" + table(("Statistic", "Replica Count"), [
        (name, str(number)) for name, number in (
            ("Minimum", numbers[0]), ("First Quartile", first), ("Median", numbers[len(numbers) // 2]),
            ("Third Quartile", third), ("Maximum", numbers[-1]))]) + "\n"
    reach = 1.5 * (third - first)
    outliers = [("Big", *one) for one in ordered if one[2] > third + reach]
    outliers += [("Small", *one) for one in reversed(ordered) if one[2] < first - reach]
    headers = ("UUID", "Host", "Replica Count")
    if outliers:
        text += "Tablet Replica Count Outliers\n" + table(
            ("Type", *headers), [(kind, uuid, host, str(number)) for kind, uuid, host, number in outliers]) + "\n"
    if with_all:
        text += "Tablet Replica Count by Tablet Server\n" + table(
            headers, [(uuid, host, str(number)) for uuid, host, number in counts]) + "\n"
    return text


def _matrix_row(source: str, members: Members, labels: Mapping[str, str]) -> tuple[str, ...]:
    cells = ""
    for label, uuid in sorted((label, uuid) for uuid, label in labels.items()):
        is_member = uuid in members.voters or uuid in members.others
        sign = "*" if uuid == members.leader else "~" if uuid in members.others else ""
        cells += f"{label + sign if is_member else '':4}"
    return (source, cells, *("" if number is None else str(number) for number in (members.term, members.opid_index)),
            "No" if members.source == "PENDING" else "Yes")


def _by_health(server: SurveyedServer) -> tuple[ServerHealth, str, str]:
    return server.health, server.uuid, server.address


def _troubles(servers: Iterable[SurveyedServer]) -> str:
    return "".join(f"Error from {server.address}: {server.trouble} ({server.health.name})\n"
                   for server in servers if server.health is not ServerHealth.HEALTHY)


def _counted(names: Iterable[str]) -> dict[str, int]:
    found: dict[str, int] = {}
    for name in names:
        found[name] = found.get(name, 0) + 1
    return found
