"""A table without its rows: its columns, properties and tablets. Reads one from a cluster, and creates one like it."""
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kudu_storage.client.admin.alterations import settable_configs
from kudu_storage.client.admin.placement import PlacedTablet, tablets_of
from kudu_storage.client.admin.soft_deletion import as_recalled
from kudu_storage.client.admin.table_copy import partitions_of
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.masters import ADD_DROP_RANGE_PARTITIONS, IMMUTABLE_COLUMN, RANGE_SPECIFIC_HASH_SCHEMA
from kudu_storage.client.cluster.partitioning import KeyRange, Partitions
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.common.protos import pb
from kudu_storage.schema.partition import Partition
from kudu_storage.schema.schema import Schema
lazy from kudu_storage.client.client import Client, Table
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.table.changes.checkpoints import Bounds

Step = pb.AlterTableRequestPB.Step
_RANGES_PER_ALTERATION: Final = 16


@dataclass(frozen=True, slots=True)
class Definition:
    """A table, and the partitions of its tablets by tablet ID."""

    table: TableInfo
    tablets: Mapping[str, Partition]

    def ranges(self) -> dict[str, Bounds]:
        """Return the range of each tablet."""
        return {tablet_id: one.range_bounds for tablet_id, one in self.tablets.items()}

    def partitions(self, buckets: Sequence[int] = ()) -> Partitions:
        """Return the partitioning, with the ranges in order. `buckets` replaces the table's bucket counts."""
        in_order = sorted(self.tablets.items(), key=lambda item: item[1].range_start)
        return partitions_of(self.table, [PlacedTablet(*tablet, replicas=()) for tablet in in_order], buckets)


def open_table(client: Client, name: str, timeout_s: float, table_id: str | None = None) -> Table:
    """Open a table once no alteration of it is in progress. Until then, masters describe it with its old columns."""
    async def fetch() -> TableInfo:
        cluster, deadline = client.cluster, Deadline(timeout_s)
        found_id = table_id or (await cluster.open_table(name, deadline)).id
        await cluster.catalog.until_altered(found_id, deadline)
        return await cluster.open_table(name, deadline, table_id=found_id)

    return client.table_from(client.run(fetch()))


async def definition_of(cluster: Cluster, table: TableInfo, timeout_s: float) -> Definition:
    """Fetch the current definition of a table. Raises ClusterError."""
    # The tablets come first, because only a later schema has the hash schemas of all their ranges.
    tablets = await tablets_of(cluster.masters, table.id, Deadline(timeout_s))
    table = await cluster.open_table(table.name, Deadline(timeout_s), table_id=table.id)
    return Definition(await as_recalled(cluster, table, timeout_s), {tablet.id: tablet.partition for tablet in tablets})


async def schema_version_of(cluster: Cluster, table: TableInfo, deadline: Deadline) -> int:
    """Return a number that rises by one as each alteration of the table's columns begins. Raises ClusterError."""
    request = pb.IsAlterTableDoneRequestPB(table={"table_id": table.id.encode()})
    return int((await cluster.masters.call("IsAlterTableDone", request, deadline)).schema_version)


async def create_like(cluster: Cluster, table: TableInfo, partitions: Partitions, timeout_s: float) -> TableInfo:
    """Create a table with the name, columns and properties of `table`, owned by the current user.

    It gets only the first range, because masters limit the number of tablets of a new table; see add_ranges().
    """
    table_id = await cluster.catalog.create(
        table.name, table.schema, replace(partitions, ranges=partitions.ranges[:1]), Deadline(timeout_s),
        num_replicas=table.num_replicas, comment=table.comment, extra_configs=settable_configs(table))
    return await cluster.open_table(table.name, Deadline(timeout_s), table_id=table_id)


async def add_ranges(cluster: Cluster, table: TableInfo, ranges: Sequence[KeyRange], timeout_s: float) -> None:
    """Add range partitions to a table, a few at a time."""
    for first in range(0, len(ranges), _RANGES_PER_ALTERATION):
        steps = [add_range_step(table, one) for one in ranges[first:first + _RANGES_PER_ALTERATION]]
        await alter(cluster, table, pb.AlterTableRequestPB(alter_schema_steps=steps), timeout_s)


def add_range_step(table: TableInfo, added: KeyRange) -> Step:
    """Return the step of an alteration that adds a range partition."""
    step = Step(type=pb.AlterTableRequestPB.ADD_RANGE_PARTITION)
    added.put(table.client_schema, step.add_range_partition.range_bounds)
    for level in added.hashed or ():
        level.put(step.add_range_partition.custom_hash_schema.hash_schema.add())
    return step


def all_mutable(schema: Schema) -> Schema:
    """Return the schema without immutable columns, to replay changes into.

    A row that was deleted and inserted again arrives as an upsert, which may have a new value in such a column.
    """
    return Schema(tuple(column if column.is_key else replace(column, immutable=False) for column in schema))


async def alter(cluster: Cluster, table: TableInfo, changes: pb.AlterTableRequestPB, timeout_s: float) -> TableInfo:
    """Apply the changes in one alteration, and return the altered table. Raises ClusterError."""
    def fill(request: pb.AlterTableRequestPB) -> list[int]:
        request.MergeFrom(changes)
        features = set()
        for step in changes.alter_schema_steps:
            if step.HasField("add_range_partition") or step.HasField("drop_range_partition"):
                features.add(ADD_DROP_RANGE_PARTITIONS)
            if step.add_range_partition.HasField("custom_hash_schema"):
                features.add(RANGE_SPECIFIC_HASH_SCHEMA)
            if step.alter_column.delta.HasField("immutable"):
                features.add(IMMUTABLE_COLUMN)
        if ADD_DROP_RANGE_PARTITIONS in features:
            table.client_schema.to_pb(request.schema)
        return sorted(features)

    await cluster.catalog.alter(table, fill, Deadline(timeout_s))
    return await cluster.open_table(table.name, Deadline(timeout_s), table_id=table.id)
