"""Lookups of rows by primary key: one scan of each tablet that has some of the keys, all in flight together.

Kudu has no RPC for this, so a scan carries one IN list for each key column. With a compound key, Kudu's servers return
every combination of those values, and the rows that were not asked for are dropped here.

 K1  A tablet is read as by a scan with the default settings: at its leader, and with this client's writes.
 K2  The cached tablet map is used until it fails, so a lookup usually needs no master. Keys whose tablet is gone are
     routed again. A key is in no range only if a map that is as fresh as a scan's says so.
 K3  Requests have a bounded size. A tablet with more keys gets several, one after the other.
Runs on the event loop.
"""
from __future__ import annotations

import asyncio
from array import array
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from kudu_storage._native.rows.key_encoder import KeyEncoder
from kudu_storage._native.rows.layout import RowLayout
from kudu_storage._native.rows.request import RowBatch
from kudu_storage._native.rows.router import RoutedRows
from kudu_storage._native.rows.wanted_keys import WantedKeys
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.metrics import Metrics
from kudu_storage.client.cluster.table_scan import MAP_FRESH_S
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, LATEST, ScanSpec, TabletScan
from kudu_storage.client.cluster.tablets import Tablet, TabletMap
from kudu_storage.common.limits import MIB
from kudu_storage.errors import KuduNotFound
from kudu_storage.schema.schema import Schema
from kudu_storage.table.result import Row, row_type

if TYPE_CHECKING:
    from kudu_storage.client.cluster.cluster import Cluster

# A server sorts a request's keys in one step, so this bounds how long that delays its other work.
REQUEST_BYTES_MAX: Final = 2 * MIB
_CELL_OVERHEAD_BYTES: Final = 24


class TableKeys:
    """Converts the keys of one table, as `Tablet.get()` takes them. Threads may share it."""

    def __init__(self, table: TableInfo) -> None:
        self._encoder = KeyEncoder(RowLayout(table.schema))
        self._empty = RowBatch(Schema(tuple(table.client_schema.key_columns)))

    def wanted(self, keys: list[Any]) -> WantedKeys:
        """Raises InvalidArgument for a key that the table cannot have."""
        return WantedKeys(self._encoder, self._empty, keys)


async def look_up(cluster: Cluster, table: TableInfo, keys: WantedKeys, snapshot: int | None,
                  timeout_s: float) -> list[Row | None]:
    """Return a row or None for each key, at the snapshot or else the latest. Raises ClusterError."""
    if keys.distinct:
        await _Lookup(cluster, table, keys, snapshot, Deadline(timeout_s)).run()
    return keys.rows()


class _Lookup:
    def __init__(self, cluster: Cluster, table: TableInfo, keys: WantedKeys, snapshot: int | None,
                 deadline: Deadline) -> None:
        self._cluster, self._table, self._keys = cluster, table, keys
        self._snapshot, self._deadline = snapshot, deadline
        self._row_type = row_type(table.schema)
        self._refusing: set[str] = set()
        self._unread = array("q")       # the positions of the keys that must be routed again

    async def run(self) -> None:
        deadline, locations = self._deadline, self._cluster.locations
        tablets, positions = await locations.map_of(self._table, deadline), None
        while True:
            parts, uncovered = tablets.router.split(self._keys.batch, positions)
            await self._read_parts(tablets, parts)
            if tablets.made_at <= deadline.began_at - MAP_FRESH_S:
                self._unread.extend(uncovered)
            if not self._unread:
                return
            positions, self._unread = memoryview(array("q", sorted(self._unread))), array("q")
            tablets = await locations.map_of(self._table, deadline, newer_than=tablets.made_at)

    async def _read_parts(self, tablets: TabletMap, parts: list[RoutedRows]) -> None:
        if len(parts) == 1:
            await self._read_part(tablets.tablets[parts[0].tablet], parts[0])
            return
        reads = [asyncio.create_task(self._read_part(tablets.tablets[part.tablet], part), name="look up keys")
                 for part in parts]
        try:
            await asyncio.gather(*reads)
        except BaseException:
            for read in reads:
                read.cancel()
            await asyncio.gather(*reads, return_exceptions=True)
            raise

    async def _read_part(self, tablet: Tablet, part: RoutedRows) -> None:
        positions, keys = part.positions_in_batch(), self._keys
        key_bytes = keys.key_bytes_max + _CELL_OVERHEAD_BYTES * self._table.schema.key_column_count
        step = max(1, REQUEST_BYTES_MAX // key_bytes)
        for first in range(0, len(positions), step):
            try:
                await self._scan(tablet, list(map(keys.distinct.__getitem__, positions[first:first + step])))
            except KuduNotFound as error:
                # Its range or its table was dropped. A master may still name the tablet for a moment.
                await self._deadline.pause(error, f"looking up keys in {self._table.name}")
                self._unread.extend(positions[first:])
                return

    async def _scan(self, tablet: Tablet, keys: Sequence[tuple[bytes, ...]]) -> None:
        spec = ScanSpec(self._table.client_schema, keys=keys, snapshot=self._snapshot,
                        read_mode=LATEST if self._snapshot is None else AT_SNAPSHOT, timeout_s=self._deadline.timeout_s)
        scan = TabletScan(self._cluster, self._table, tablet, spec, Metrics(), self._refusing)
        try:
            while not scan.is_over:
                self._keys.take(await scan.next_response(self._deadline), self._row_type)
        except BaseException:
            await scan.close()
            raise
