"""Recognizes soft-deleted tables, which can be opened, read and written until they are purged."""
import logging
from dataclasses import replace

from kudu_storage.client.admin.alterations import DISABLE_COMPACTION
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.client.cluster.tables import TableInfo

_log = logging.getLogger(__name__)


async def is_soft_deleted(cluster: Cluster, table: TableInfo, timeout_s: float) -> bool:
    """Raises ClusterError."""
    async def is_listed(*, soft_deleted: bool) -> bool:
        listed = await cluster.catalog.tables(Deadline(timeout_s), containing=table.name, soft_deleted=soft_deleted)
        return any(one.id == table.id for one in listed)

    # Masters without soft deletion ignore the filter, and list the table both times.
    return await is_listed(soft_deleted=True) and not await is_listed(soft_deleted=False)


async def require_live_target(cluster: Cluster, table: TableInfo, timeout_s: float) -> None:
    """Raise KuduNotFound if the table is soft-deleted, because the rows that a command writes would be purged."""
    if await is_soft_deleted(cluster, table, timeout_s):
        raise statuses.cluster_error(
            statuses.NOT_FOUND, f"the target, table {table.name!r}, was soft-deleted",
            advice=f"`table recall` with its ID, {table.id}, and then this command again; or another target")


async def warn_if_soft_deleted(cluster: Cluster, table: TableInfo, timeout_s: float) -> None:
    """This is no error, because the user may mean to recall the table, or need it only until it is purged."""
    if await is_soft_deleted(cluster, table, timeout_s):
        _log.warning("table %r is soft-deleted, so all its rows will be purged unless you run `table recall` with its "
                     "ID, %s", table.name, table.id)


async def as_recalled(cluster: Cluster, table: TableInfo, timeout_s: float) -> TableInfo:
    """Return the table without the property that a soft deletion sets, with which its copies would never compact."""
    configs = dict(table.extra_configs)
    if configs.pop(DISABLE_COMPACTION, None) in ("1", "true") and await is_soft_deleted(cluster, table, timeout_s):
        return replace(table, extra_configs=configs)
    return table
