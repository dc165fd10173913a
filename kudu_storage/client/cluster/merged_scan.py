"""A scan of a whole table in primary key order, which merges the ordered scans of its tablets.

- Tablets whose keys may interleave form a group, and are read at the same time. If the range columns are a prefix of
  the key, each range is a group, and the groups are read one after the other. Otherwise all tablets are one group.
- Memory holds two batches for each tablet of one group. The more tablets it has, the smaller the batches are.
- A server that is too busy to open a scanner may lack the memory that the group's other scanners hold. They are then
  closed, and each further batch of the group comes from a new scanner at the same snapshot.
- All state is in the object while a call waits, so a cancelled caller loses no rows.
Runs on the event loop.
"""
import asyncio
from collections import deque
from collections.abc import Iterator
from dataclasses import replace
from itertools import takewhile
from typing import Final

from kudu_storage._native.rows import BlockFilter, BlockMerge, ColumnBlock
from kudu_storage.client.cluster.table_scan import OPENING_MAX, TableScan, in_key_order
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablet_scan import BATCH_BYTES, ScanSpec, TabletScan, scan_closed, with_columns
from kudu_storage.client.cluster.tablets import Tablet
from kudu_storage.common.limits import KIB, MIB
from kudu_storage.errors import KuduNotFound
from kudu_storage.table.keyed_columns import KeyedColumns
from kudu_storage.table.scan_position import ScanPosition
lazy from kudu_storage.client.cluster.cluster import Cluster

GROUP_BYTES: Final = 32 * MIB       # for one batch of each tablet
_BATCH_BYTES_MIN: Final = 16 * KIB
_MERGED_ROWS_MIN: Final = 256
_MERGED_ROWS_MAX: Final = 16_384


class _Source(Iterator[ColumnBlock]):
    """Feeds one tablet's batches to the merge, which cannot await. An empty block makes the merge return."""

    def __init__(self, scan: TabletScan, block: ColumnBlock | None, empty: ColumnBlock) -> None:
        self.scan, self.block, self._empty = scan, block, empty
        self.is_awaited = False

    def __next__(self) -> ColumnBlock:
        block, self.block = self.block, None
        if block is None and self.scan.is_over:
            raise StopIteration
        self.is_awaited = block is None
        return self._empty if block is None else block


class MergedScan(TableScan):
    """Its batches have all key columns. hand_out() removes those that the caller has not asked for."""

    def __init__(self, cluster: Cluster, table: TableInfo, spec: ScanSpec, *,
                 tablets: list[Tablet] | None = None) -> None:
        schema = table.client_schema
        read = with_columns(table, spec, schema.primary_keys())
        super().__init__(cluster, table, replace(spec, columns=read), tablets=tablets)
        self._columns = KeyedColumns(schema, read, spec.columns)
        self._empty = ColumnBlock.from_tuples(read, [])
        self._sources: list[_Source] = []       # for the first scans of `_reading`, which is the group
        self._merge: BlockMerge | None = None   # once each tablet of the group has a source
        self._group_size = 1
        self._keeps_scanners = True             # False once a server is too busy for the group's open scanners.
        self._last_merged: ColumnBlock | None = None
        self._last_handed_out: ColumnBlock | None = None

    def hand_out(self, block: ColumnBlock) -> ColumnBlock:
        shown = self._columns.shown(block)
        self._last_handed_out = block
        return shown

    def position(self, unread_count: int = 0) -> ScanPosition:
        """Return the position after the rows that were handed out, except for the last ones of the last batch."""
        return ScanPosition.of(self._table.id, 0, self.snapshot or 0, self.spec.since,
                               self._last_key(self._last_handed_out, unread_count), descending=self.spec.descending)

    def _last_key(self, block: ColumnBlock | None, unread_count: int = 0) -> bytes | None:
        return self.spec.after if block is None else self._columns.key_at(block, len(block) - unread_count - 1)

    async def _next_batch(self) -> ColumnBlock | None:
        if not self._is_open:
            await self.open()
        while (self._reading or self._waiting) and (self._limit is None or self._rows < self._limit):
            if self._merge is None:
                self._merge = await self._open_group()
            for source in self._sources:
                if source.is_awaited:
                    source.block, source.is_awaited = await self._fetch(source.scan), False
            if (block := next(self._merge, None)) is None:
                self._reading, self._sources, self._merge, self._keeps_scanners = [], [], None, True
            elif len(block):
                if self._limit is not None:
                    block = BlockFilter(block.schema, block.schema, []).apply(block, self._limit - self._rows)
                self._rows += len(block)
                self._last_merged = block
                return block
        if self._is_closed:
            raise scan_closed()
        self.has_ended = True
        await self.close()
        return None

    async def _open_group(self) -> BlockMerge:
        """Fetch the first batch of each tablet of the next group."""
        while True:
            opening_max = OPENING_MAX if self._keeps_scanners else 1
            while self._waiting and len(self._reading) < len(self._sources) + opening_max and (
                    not self._reading or self._interleave(self._reading[0].tablet, self._waiting[0])):
                await self._start_tablets(len(self._reading) + 1)
            if len(self._sources) >= len(self._reading):
                break
            scan = self._reading[len(self._sources)]
            try:
                self._sources.append(_Source(scan, await self._fetch(scan), self._empty))
            except KuduNotFound:
                if not await self._replace_dropped(scan.tablet):
                    raise
        counts = {source.scan.tablet.id: len(source.block) for source in self._sources if source.block is not None}
        self._with_rows.update(counts)
        return BlockMerge(self._sources, self.spec.columns, self._columns.key_positions,
                          min(max([_MERGED_ROWS_MIN, *counts.values()]), _MERGED_ROWS_MAX), pulses=True,
                          descending=self.spec.descending)

    async def _replace_dropped(self, failed: Tablet) -> bool:
        try:
            return await super()._replace_dropped(failed)
        finally:
            self._sources = [source for source in self._sources if source.scan in self._reading]
            rest = replace(self.spec, after=self._last_key(self._last_merged))
            self._waiting = deque(in_key_order(self._table.partition_schema, self._waiting or (), rest))

    def _interleave(self, one: Tablet, other: Tablet) -> bool:
        """Whether two tablets are in one group."""
        return (not self._table.partition_schema.has_ranges_in_key_order
                or one.partition.range_start == other.partition.range_start)

    def _scan_of(self, tablet: Tablet) -> TabletScan:
        if not self._reading:
            others = takewhile(lambda other: self._interleave(tablet, other), self._waiting or ())
            self._group_size = 1 + len(list(others))
        spec = self._tablet_spec()
        if self._group_size > 1:
            share_bytes = max(GROUP_BYTES // self._group_size, _BATCH_BYTES_MIN)
            spec = replace(spec, batch_bytes=min(spec.batch_bytes or BATCH_BYTES, share_bytes))
        return TabletScan(self.cluster, self._table, tablet, spec, self.metrics, self._refusing)

    async def _fetch(self, scan: TabletScan) -> ColumnBlock | None:
        async def release_others() -> None:
            self._keeps_scanners = False
            await asyncio.gather(*(other.release() for other in self._reading
                                   if other is not scan and other.holds_scanner))

        if not self._keeps_scanners:
            await release_others()
        block = await scan.next_batch(release_others)
        if self._is_closed:
            raise scan_closed()
        self.server = scan.server
        return block

    async def close(self) -> None:
        self._sources, self._merge, self._last_merged = [], None, None
        await super().close()
