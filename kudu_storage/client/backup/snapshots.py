"""Chooses the time of a backup, and checks afterwards that the table still fits what was read.

- A table has the same columns and tablets before and after the time is chosen. Kudu gives DDL no timestamp, so only
  then are they known to be those of the snapshot.
- Servers match a scan's columns by name. A backup is discarded if a name may have meant another column meanwhile. The
  schemas before and after show that for one alteration, but a second one may have undone the first.
- A range that the table's range policy drops meanwhile leaves the snapshot. A new attempt would lack it too, and one
  that takes longer than the policy's period would never succeed. Any other drop discards the backup.
"""
import asyncio
import logging
from collections.abc import Sequence
from dataclasses import dataclass, replace

from kudu_storage.client.admin.ranges.planner import Planner
from kudu_storage.client.admin.ranges.policy import KEEP, parse_policy, policy_configs
from kudu_storage.client.backup import layout
from kudu_storage.client.backup.definition import Definition, definition_of, schema_version_of
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.change_watch import ChangeWatch
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.table_scan import hear_from_leaders
from kudu_storage.client.cluster.tablet_scan import ScanSpec
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.schema.schema import Schema
from kudu_storage.table.changes.rounds import newest_column_id
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.client.cluster.tablets import Tablet

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A table at one time."""

    cluster: "(Cluster)"
    definition: Definition
    schema_version: int         # read before the definition
    tablets: "Sequence[Tablet]"
    to_ms: int
    timeout_s: float

    @property
    def table(self) -> TableInfo:
        return self.definition.table

    @property
    def timestamp(self) -> int:
        return layout.timestamp_of(self.to_ms)

    async def allows_diff_scans(self, highest_column_id: int) -> bool:
        """Whether no server would take a dropped column for IS_DELETED, as those of Apache Kudu do."""
        return (highest_column_id <= newest_column_id(self.table.schema)
                or await ChangeWatch(self.cluster, self.table).is_ours(self.tablets, self.timeout_s))

    async def confirmed(self, work: str) -> Snapshot:
        """Return this snapshot, or one without the ranges that have expired since.

        Raises KuduAborted, which names the `work`, if a column or another tablet may have been renamed or dropped.
        """
        await self.cluster.catalog.until_altered(self.table.id, Deadline(self.timeout_s))
        now = await definition_of(self.cluster, self.table, self.timeout_s)
        remaining = await self._without_expired(now, work)
        if not ({(column.id, column.name) for column in self.table.schema}
                <= {(column.id, column.name) for column in now.table.schema}
                and remaining.definition.tablets.keys() <= now.tablets.keys()):
            change = f"a column or range of table {self.table.name!r} was dropped or renamed"
        elif await schema_version_of(self.cluster, self.table, Deadline(self.timeout_s)) > self.schema_version + 1:
            change = f"table {self.table.name!r} was altered more than once"
        else:
            return remaining
        raise statuses.cluster_error(statuses.ABORTED, f"{change} during the {work}", advice=f"the {work} again")

    async def _without_expired(self, now: Definition, work: str) -> Snapshot:
        ranges, rules = self.definition.ranges(), self.table.partition_schema
        dropped = set(ranges.values()) - set(now.ranges().values())
        if not dropped or KEEP not in now.table.extra_configs:
            return self
        now_s = to_micros(await self.cluster.leaders_now((), Deadline(self.timeout_s))) / 1e6
        planner = Planner(parse_policy(policy_configs(now.table.extra_configs)), rules)
        if not dropped <= set(planner.expired(dropped | set(now.ranges().values()), [now_s])):
            return self
        for bounds in sorted(dropped):
            _log.warning("the %s leaves out the range %s of table %r, which has expired and was dropped meanwhile",
                         work, rules.describe_range(*bounds), self.table.name)
        kept = {one: partition for one, partition in self.definition.tablets.items() if ranges[one] not in dropped}
        return replace(self, definition=replace(self.definition, tablets=kept),
                       tablets=[tablet for tablet in self.tablets if tablet.id in kept])


async def take_snapshots(cluster: Cluster, tables: Sequence[TableInfo], timeout_s: float) -> list[Snapshot]:
    """Choose one time after all acknowledged writes, and describe the tables as they are then."""
    deadline = Deadline(timeout_s)
    while True:
        versions, maps = [], []
        for table in tables:
            versions.append(await schema_version_of(cluster, table, deadline))
            await cluster.catalog.until_altered(table.id, deadline)
            maps.append(await cluster.locations.map_of(table, deadline, newer_than=asyncio.get_running_loop().time()))
            await hear_from_leaders(cluster, table, ScanSpec(Schema(()), timeout_s=timeout_s), maps[-1].tablets)
        to_ms = await _next_millisecond(cluster, [tablet for before in maps for tablet in before.tablets], deadline)
        snapshots = []
        for table, version, before in zip(tables, versions, maps, strict=True):
            found = await definition_of(cluster, table, timeout_s)
            if found.table.schema != before.table.schema or found.tablets.keys() != {one.id for one in before.tablets}:
                await deadline.pause("the table keeps being altered", f"taking a snapshot of table {table.name}")
                break
            snapshots.append(Snapshot(cluster, found, version, before.tablets, to_ms, timeout_s))
        else:
            return snapshots


async def _next_millisecond(cluster: Cluster, tablets: Sequence[Tablet], deadline: Deadline) -> int:
    """Return the whole millisecond after all leaders' clocks, as the format needs it, once a server has reached it."""
    to_ms = to_micros(await cluster.leaders_now(tablets, deadline)) // 1000 + 1
    while await cluster.leaders_now(tablets, deadline) < layout.timestamp_of(to_ms):
        await deadline.pause("the server's clock is behind that of another", "choosing the time of the snapshot")
    return to_ms
