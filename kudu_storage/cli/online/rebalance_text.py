"""The report of `cluster rebalance` on the distribution of replicas, as Kudu's tool prints it. Pure."""
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence

from kudu_storage.cli.table import human_bytes, table_text
from kudu_storage.client.admin.health import Report
from kudu_storage.client.admin.rebalancer import RebalanceSettings, layouts_of, locations_of, target_usages
from kudu_storage.client.admin.rebalancing.layout import Group, replicas_by_location
from kudu_storage.client.admin.rebalancing.sizes import Loads, Usage

_RULE = "-" * 50 + "\n"


class DistributionText:
    """`with_details` adds the counts of each server, table and range."""

    def __init__(self, report: Report, settings: RebalanceSettings, *, with_details: bool, form: str) -> None:
        self._report, self._settings, self._with_details, self._form = report, settings, with_details, form
        self._tablets = layouts_of(report, settings)
        self._tables = {table.id: table for table in (*report.tables, *report.system_tables)}
        self._locations = {uuid: location for uuid, location in locations_of(report).items()
                           if uuid not in settings.goals.ignored}
        self._counts: defaultdict[Group, Counter[str]] = defaultdict(Counter)
        self._totals = Counter[str]()
        for tablet in self._tablets:
            self._counts[tablet.group].update(tablet.servers)
            self._totals.update(tablet.servers)

    def text(self) -> str:
        return "".join(self._parts()) if self._locations else "an empty cluster\n"

    def _parts(self) -> Iterator[str]:
        if drained := self._settings.goals.drained:
            yield self._section("Per-server replica distribution summary for tservers_to_empty:",
                                ("Server UUID", "Replica Count"), [(one, self._totals[one]) for one in sorted(drained)])
        servers = {location: [uuid for uuid, own in self._locations.items() if own == location]
                   for location in sorted(set(self._locations.values()))}
        if len(servers) > 1:
            yield self._section("Locations load summary:", ("Location", "Load"), [
                (location, f"{sum(self._totals[uuid] for uuid in uuids) / len(uuids):f}")
                for location, uuids in servers.items()])
        for location, uuids in servers.items():
            if location:
                yield f"{_RULE}Location: {location}\n{_RULE}"
            yield from self._servers(uuids)
            yield from self._groups(uuids)
        if len(servers) > 1:
            yield from self._violations()

    def _section(self, title: str, headers: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
        return f"{title}\n{table_text(headers, [[str(cell) for cell in row] for row in rows], self._form)}\n"

    def _address(self, uuid: str) -> str:
        return self._report.survey.tablet_servers[uuid].address

    def _servers(self, uuids: Sequence[str]) -> Iterator[str]:
        yield self._section("Per-server replica distribution summary:", ("Statistic", "Value"),
                            _statistics([self._totals[uuid] for uuid in uuids], " Replica Count"))
        if self._with_details:
            yield self._section("Per-server replica distribution details:", ("UUID", "Address", "Replica Count"),
                                [(uuid, self._address(uuid), self._totals[uuid])
                                 for uuid in sorted(uuids, key=self._totals.__getitem__)])

    def _groups(self, uuids: Sequence[str]) -> Iterator[str]:
        counts = {group: own for group, all_counts in sorted(self._counts.items())
                  if any((own := {uuid: all_counts[uuid] for uuid in uuids}).values())}
        yield self._section("Per-table replica distribution summary:", ("Replica Skew", "Value"),
                            _statistics([_skew(own.values()) for own in counts.values()], ""))
        if not self._with_details:
            return
        by_range = self._settings.by_range
        ranged = {tablet.table_id for tablet in self._report.tablets if by_range and tablet.range_start}
        if by_range:
            yield "Per-range replica distribution details for tables\n"
            for table_id in sorted(ranged & {group[0] for group in counts}):
                yield from self._ranges(table_id, {group[1]: own for group, own in counts.items()
                                                   if group[0] == table_id})
        plain = sorted((_skew(own.values()), group[0]) for group, own in counts.items() if group[0] not in ranged)
        if by_range and not plain:
            yield "\n"
            return
        yield self._section(
            f"Per-table replica distribution details for {'non range partitioned ' if by_range else ''}tables:",
            ("Table Id", "Replica Count", "Replica Skew", "Table Name"),
            [(table.id, table.num_replicas * table.tablet_count, skew, table.name)
             for skew, table in ((skew, self._tables[table_id]) for skew, table_id in plain)])

    def _ranges(self, table_id: str, counts: dict[str, dict[str, int]]) -> Iterator[str]:
        yield f"\nTable: {table_id} ({self._tables[table_id].name})\n\n"
        yield self._section("Number of tablet replicas at servers for each range",
                            ("Max Skew", "Total Count", "Range Start Key"),
                            [(_skew(own.values()), sum(own.values()), start) for start, own in counts.items()])
        for start, own in counts.items():
            yield self._section(f"Range start key: '{start}'", ("UUID", "Server address", "Replica Count"),
                                [(uuid, self._address(uuid), count) for uuid, count in own.items()])

    def _violations(self) -> Iterator[str]:
        violations = []
        for tablet in self._tablets:
            table = self._tables[tablet.group[0]]
            for location, count in replicas_by_location(tablet.servers, self._locations).most_common(1):
                if table.num_replicas > 1 and 2 * count >= table.num_replicas:
                    violations.append((location, table, tablet.id, count))
        if not violations:
            yield "Placement policy violations:\n  none\n\n"
            return
        table_ids = defaultdict(list)
        for location, table, _, _ in violations:
            table_ids[location].append(table.id)
        yield self._section("Placement policy violations:",
                            ("Location", "Number of non-complying tables", "Number of non-complying tablets"),
                            [(location, len(set(ids)), len(ids)) for location, ids in sorted(table_ids.items())])
        if self._with_details:
            yield self._section("Placement policy violation details:",
                                ("Location", "Table Name", "Tablet", "RF", "Replicas at location"),
                                [(location, table.name, tablet_id, table.num_replicas, count)
                                 for location, table, tablet_id, count in violations])


def _skew(counts: Collection[int]) -> int:
    return max(counts) - min(counts)


def _statistics(values: Sequence[int], suffix: str) -> list[tuple[str, object]]:
    if not values:
        return [("N/A", "N/A")]
    return [(f"Minimum{suffix}", min(values)), (f"Maximum{suffix}", max(values)),
            (f"Average{suffix}", f"{sum(values) / len(values):f}")]


# -- sizes, which Kudu's tool does not report --------------------------------------------------------------------------
_LARGE_SKEW = 0.5       # of the servers' mean size; it is mentioned even if only counts are to be balanced


def sizes_text(report: Report, settings: RebalanceSettings, form: str) -> str:
    """Return a section of the report with each server's size and free space."""
    rows = [(uuid, report.survey.tablet_servers[uuid].address, human_bytes(usage.size_bytes), *_space(usage))
            for uuid, usage in target_usages(report, settings).items()]
    headers = ("UUID", "Address", "Replica Size", "Fullness", "Free Space", "Room For Moves")
    return f"Per-server disk usage:\n{table_text(headers, rows, form)}\n"


def size_skew(report: Report, settings: RebalanceSettings) -> str:
    """Return a phrase that compares the fullest server with the emptiest, or "" if they are close enough."""
    usages, threshold = target_usages(report, settings), settings.size_imbalance_threshold

    def describe(uuid: str) -> str:
        usage, address = usages[uuid], report.survey.tablet_servers[uuid].address
        capacity = f" of {human_bytes(int(usage.capacity_bytes))}" if usage.capacity_bytes else ""
        return f"{human_bytes(usage.size_bytes)}{capacity} on {address}"

    pair = next(Loads(usages, _LARGE_SKEW if threshold is None else threshold).imbalances(), None)
    return f"the replicas take {describe(pair[0])}, but {describe(pair[1])}" if pair else ""


def _space(usage: Usage) -> tuple[str, ...]:
    if usage.capacity_bytes is None:
        return ("N/A",) * 3
    return (f"{min(usage.size_bytes / usage.capacity_bytes, 1):.1%}",
            *(human_bytes(max(int(size), 0)) for size in (usage.free_bytes, usage.room_bytes)))
