"""get_range() on a cluster's table: an ordered scan of the tablets that may have keys of the range.

- Kudu's servers accept only whole keys as bounds, so each bound becomes the least key that is not below it.
- All tablets are read at one snapshot. A local read takes each tablet's latest rows.
- The timeout covers the whole call, as for a lookup, and not each batch.
Runs on the event loop.
"""
import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.client.cluster.consistency import ReadLevel
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.merged_scan import MergedScan
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, LATEST, ScanSpec
from kudu_storage.client.cluster.tablets import Tablet
from kudu_storage.table.key_ranges import WantedRange, implied_predicates, least_key_from
from kudu_storage.table.predicates import Predicate
lazy from kudu_storage.client.cluster.cluster import Cluster

# A batch's own timeout gets to expire first, because its error names the cause.
_GRACE_S: Final = 0.05


def range_spec(table: TableInfo, keys: WantedRange, predicates: Sequence[Predicate] = ()) -> ScanSpec | None:
    """Return None if the range has no key."""
    schema = table.client_schema
    lower = least_key_from(schema, keys.lower)
    upper = None if keys.upper is None else least_key_from(schema, keys.upper)
    if keys.is_empty or lower is None or lower == upper:
        return None
    return ScanSpec(schema if keys.names is None else schema.project(keys.names), tuple(predicates),
                    lower_key=lower if keys.lower else b"", upper_key=upper or b"", limit=keys.limit, by_key=True,
                    implied=implied_predicates(schema, keys), merges=True, descending=keys.is_descending)


async def read_whole(cluster: Cluster, table: TableInfo, spec: ScanSpec | None, snapshot: int | None, timeout_s: float,
                     level: ReadLevel = ReadLevel.CONFIRMED, *, tablets: list[Tablet] | None = None
                     ) -> list[ColumnBlock]:
    """Return the rows of a range_spec(). Raises ClusterError."""
    if spec is None:
        return []
    scan = MergedScan(cluster, table, replace(spec, snapshot=snapshot, timeout_s=timeout_s, level=level,
                                              read_mode=LATEST if level is ReadLevel.LOCAL else AT_SNAPSHOT),
                      tablets=tablets)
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
