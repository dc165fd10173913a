"""Lists a cluster's tables with their tablets, for `table list`."""
import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from kudu_storage.client.admin.placement import PlacedTablet, tablets_of
from kudu_storage.client.cluster.catalog import ListedTable
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.errors import KuduNotFound
from kudu_storage.schema.partition import PartitionSchema
lazy from kudu_storage.client.cluster.cluster import Cluster

# Tables that the master is asked about at a time.
AT_ONCE = 8


@dataclass(frozen=True, slots=True)
class TableEntry:
    """One table, with its tablets and partition schema if they were requested."""

    table: ListedTable
    tablets: tuple[PlacedTablet, ...] = ()
    partition_schema: PartitionSchema | None = None


async def list_tables(cluster: Cluster, deadline: Deadline, *, matches: Callable[[str], bool] = lambda name: True,
                      soft_deleted: bool = False, with_tablets: bool = False,
                      with_partitions: bool = False) -> list[TableEntry]:
    """Return the tables in the master's order. Tables that are dropped in the meantime are omitted."""
    listed = [table for table in await cluster.catalog.tables(deadline, soft_deleted=soft_deleted)
              if matches(table.name)]
    if not with_tablets:
        return [TableEntry(table) for table in listed]
    turns = asyncio.Semaphore(AT_ONCE)

    async def entry(table: ListedTable) -> TableEntry | None:
        async with turns:
            try:
                partitions = (await cluster.open_table(table.name, deadline, table_id=table.id)).partition_schema \
                    if with_partitions else None
                return TableEntry(table, tuple(await tablets_of(cluster.masters, table.id, deadline)), partitions)
            except KuduNotFound:
                return None

    return [one for one in await asyncio.gather(*map(entry, listed)) if one is not None]
