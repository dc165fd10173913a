"""Finds a row, or the tablet that would hold it, by its primary key."""
from collections.abc import Sequence

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.table_scan import TableScan
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablet_scan import ScanSpec
from kudu_storage.client.cluster.tablets import Tablet
from kudu_storage.table.predicates import Predicate
lazy from kudu_storage.client.cluster.cluster import Cluster


async def tablet_of_row(cluster: Cluster, table: TableInfo, key: Sequence[bytes], deadline: Deadline) -> Tablet:
    """Return the tablet for a key's raw cells, whether or not the row exists. Raises KuduNotFound outside all ranges.
    """
    found = await cluster.locations.map_of(table, deadline)
    for tablet in found.tablets:
        if table.partition_schema.contains(tablet.partition, key):
            return tablet
    raise statuses.cluster_error(statuses.NOT_FOUND, "row does not belong to any currently existing tablet",
                                 advice="kudu-storage table describe lists the ranges")


async def find_row(cluster: Cluster, table: TableInfo, tablet: Tablet, key: Sequence[bytes],
                   timeout_s: float) -> ColumnBlock:
    """Return a block with the one row that has this key. Raises KuduNotFound."""
    predicates = tuple(Predicate(column.name, "eq", (cell,))
                       for column, cell in zip(table.schema.key_columns, key, strict=True))
    scan = TableScan(cluster, table, ScanSpec(table.client_schema, predicates, timeout_s=timeout_s), tablets=[tablet])
    try:
        found = await scan.next_batch()
    finally:
        await scan.close()
    if found is None:
        raise statuses.cluster_error(statuses.NOT_FOUND, "row does not exist")
    return found
