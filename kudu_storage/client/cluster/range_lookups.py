"""get_range() on a cluster's table: an ordered scan of the tablets that may have keys of the range.

- Kudu's servers accept only whole keys as bounds, so each bound becomes the least key that is not below it.
- All tablets are read at one snapshot. A local read takes each tablet's latest rows.
- The timeout covers the whole call, as for a lookup, and not each batch.
Runs on the event loop.
"""
import asyncio
from typing import Final

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.client.cluster.consistency import ReadLevel
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.merged_scan import MergedScan
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, LATEST, ScanSpec
from kudu_storage.table.key_ranges import WantedRange, implied_predicates, least_key_from
lazy from kudu_storage.client.cluster.cluster import Cluster

# A batch's own timeout gets to expire first, because its error names the cause.
_GRACE_S: Final = 0.05


async def read_range(cluster: Cluster, table: TableInfo, keys: WantedRange, snapshot: int | None, timeout_s: float,
                     level: ReadLevel) -> list[ColumnBlock]:
    """Raises ClusterError."""
    schema = table.client_schema
    lower = least_key_from(schema, keys.lower)
    upper = None if keys.upper is None else least_key_from(schema, keys.upper)
    if keys.is_empty or lower is None or lower == upper:
        return []
    scan = MergedScan(cluster, table, ScanSpec(
        schema if keys.names is None else schema.project(keys.names), lower_key=lower if keys.lower else b"",
        upper_key=upper or b"", implied=implied_predicates(schema, keys), limit=keys.limit, snapshot=snapshot,
        read_mode=LATEST if level is ReadLevel.LOCAL else AT_SNAPSHOT, by_key=True, merges=True, timeout_s=timeout_s,
        level=level))
    blocks, deadline, limit = [], Deadline(timeout_s), asyncio.timeout(timeout_s + _GRACE_S)
    try:
        async with limit:
            while (block := await scan.next_batch()) is not None:
                blocks.append(scan.hand_out(block))
    except TimeoutError:
        if limit.expired():
            raise deadline.expired(f"reading a range of keys in {table.name}") from None
        raise
    finally:
        await scan.close()
    return blocks
