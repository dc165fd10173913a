"""Tells a tablet that `tablet unsafe_replace_tablet` has emptied from one whose range was dropped on purpose."""
from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from kudu_storage.admin.placement import tablet_of
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.errors import KuduNotFound

if TYPE_CHECKING:
    from kudu_storage.backup.definition import Definition
    from kudu_storage.changes.checkpoints import Bounds
    from kudu_storage.client.cluster.cluster import Cluster


async def replaced_tablets(cluster: Cluster, before: Mapping[str, Bounds], now: Definition,
                           timeout_s: float) -> list[str]:
    """Return those of a table's earlier tablets, given with their ranges, that were replaced. Raises ClusterError."""
    ranges = now.ranges()
    present = set(ranges.values())
    kept = {bounds for one, bounds in before.items() if one in ranges}      # a range is dropped with all its tablets
    has_ranges = bool(now.table.partition_schema.range_columns)
    return [one for one, bounds in sorted(before.items()) if one not in ranges and bounds in present
            and (bounds in kept or not has_ranges or await _says_replaced(cluster, one, timeout_s))]


async def _says_replaced(cluster: Cluster, tablet_id: str, timeout_s: float) -> bool:
    """Ask the master why a tablet is gone. Kudu has no code for that, but its masters and ours use these words."""
    try:
        await tablet_of(cluster.masters, tablet_id, Deadline(timeout_s))
    except KuduNotFound as error:
        return "replaced by" in error.detail.lower()
    return False
