"""Reads a table for a command: one row, or all rows of several tablets at a time.

- The scanners on the servers stay open however long the reader pauses between blocks: its output may go to a pager.
- A snapshot scan reads all tablets at one timestamp, as in cluster/table_scan.py.
"""
import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.consistency import ReadLevel
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.metrics import Metrics
from kudu_storage.client.cluster.table_scan import TableScan, hear_from_leaders, tablets_with_matches
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablet_scan import (
    AT_SNAPSHOT,
    BATCH_BYTES,
    BATCH_BYTES_MAX,
    LATEST,
    LEADER_ONLY,
    ScanSpec,
    TabletScan,
)
from kudu_storage.client.cluster.tablets import Tablet
from kudu_storage.common.background.tasks import start_task
from kudu_storage.errors import KuduNotAuthorized, KuduStorageError
from kudu_storage.table.predicates import Predicate
lazy from kudu_storage.client.arrow_writes import Connected
lazy from kudu_storage.client.cluster.cluster import Cluster


@dataclass(frozen=True, slots=True)
class Wanted:
    """The options of a scan of a table."""

    columns: tuple[str, ...] | None = None      # None: all
    predicates: "tuple[Predicate, ...]" = ()
    tablets: frozenset[str] = frozenset()       # none: all
    batch_bytes: int | None = None              # None: as servers have it by default
    at_once: int = 2                            # tablets
    by_key: bool = False
    cache_blocks: bool = True
    selection: int = LEADER_ONLY
    read_mode: int = LATEST
    snapshot: int | None = None                 # a hybrid time, for AT_SNAPSHOT; None: now
    level: ReadLevel = ReadLevel.CONFIRMED

    def spec(self, table: TableInfo, timeout_s: float) -> ScanSpec:
        """Return the scan's specification. Raises ClusterError for an unknown column."""
        schema = table.client_schema
        for name in self.columns or ():
            if schema.find(name) is None:
                raise statuses.cluster_error(statuses.NOT_FOUND, f'Column: "{name}" was not found in the table schema.',
                                             advice=f"one of {', '.join(schema.names)}")
        return ScanSpec(
            schema if self.columns is None else schema.project(list(self.columns)), self.predicates,
            read_mode=AT_SNAPSHOT if self.by_key else self.read_mode, snapshot=self.snapshot,
            by_key=self.by_key, cache_blocks=self.cache_blocks, selection=self.selection, timeout_s=timeout_s,
            batch_bytes=BATCH_BYTES if self.batch_bytes is None else min(self.batch_bytes, BATCH_BYTES_MAX),
            level=self.level)


@dataclass(frozen=True, slots=True)
class TabletRead:
    """The event that a tablet has no more rows."""

    tablet_id: str
    rows: int
    blocks: int
    seconds: float
    metrics: dict[str, int]


class TableReading:
    """A scan of some tablets. run() reads while another thread consumes the results with next()."""

    def __init__(self, cluster: Cluster, table: TableInfo, spec: ScanSpec, tablets: Sequence[Tablet],
                 at_once: int) -> None:
        self._cluster, self.table, self.spec = cluster, table, spec
        scans = ((tablet, Metrics()) for tablet in tablets)
        refusing: set[str] = set()
        self._waiting = deque((TabletScan(cluster, table, tablet, spec, metrics, refusing), metrics)
                              for tablet, metrics in scans)
        self._open: set[TabletScan] = set()
        self._shares_snapshot = spec.read_mode == AT_SNAPSHOT and spec.snapshot is None
        self._at_once = at_once
        self._found: asyncio.Queue[ColumnBlock | TabletRead | None] = asyncio.Queue(at_once)
        self._failure: KuduStorageError | None = None

    async def next(self) -> ColumnBlock | TabletRead | None:
        """Return the next result, or None at the end. An error is raised after the blocks that preceded it."""
        found = await self._found.get()
        if found is None and self._failure is not None:
            raise self._failure
        return found

    async def run(self) -> None:
        """Read until all tablets are done or one fails."""
        tasks: list[asyncio.Task[None]] = []
        try:
            if self._shares_snapshot and self._waiting:
                first, *others = (scan for scan, _ in self._waiting)
                if self.spec.chooses_snapshot:
                    await hear_from_leaders(self._cluster, self.table, self.spec, [scan.tablet for scan in others])
                self._open.add(first)
                await first.open()
                for scan, _ in self._waiting:
                    scan.snapshot = first.snapshot
            tasks = [start_task(self._read_tablets()) for _ in range(self._at_once)]
            await asyncio.gather(*tasks)
        except KuduStorageError as error:
            self._failure = error
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await asyncio.gather(*(scan.close() for scan in self._open))
        await self._found.put(None)

    async def _read_tablets(self) -> None:
        """Read the waiting tablets one after another, until none is left."""
        clock = asyncio.get_running_loop().time
        while self._waiting:
            scan, metrics = self._waiting.popleft()
            self._open.add(scan)
            began, rows, blocks = clock(), 0, 0
            while (block := await scan.next_batch()) is not None:
                rows += len(block)
                blocks += 1
                await self._found.put(block)
            self._open.discard(scan)
            await self._found.put(TabletRead(scan.tablet.id, rows, blocks, clock() - began, metrics.totals))


async def rows_expected(cluster: Cluster, reading: TableReading, deadline: Deadline) -> int | None:
    """Return the table's approximate row count, or None if the master does not tell it. Raises ClusterError."""
    try:
        response = await cluster.catalog.statistics(reading.table.id, deadline)
    except KuduNotAuthorized:       # the user may read only some columns
        return None
    return response.live_row_count if response.HasField("live_row_count") else None


async def reading_of(cluster: Cluster, table: TableInfo, wanted: Wanted, timeout_s: float) -> TableReading:
    """Prepare a scan of the table. Raises ClusterError."""
    spec = wanted.spec(table, timeout_s)
    tablets = await tablets_with_matches(cluster, table, spec)
    return TableReading(cluster, table, spec, [tablet for tablet in tablets
                                               if not wanted.tablets or tablet.id in wanted.tablets], wanted.at_once)


def read(client: Connected, reading: TableReading) -> Iterator[ColumnBlock | TabletRead]:
    """Iterate over the results while another thread reads ahead. Raises ClusterError."""
    client.start(reading.run())
    while (found := client.run(reading.next())) is not None:
        yield found


# -- one row -----------------------------------------------------------------------------------------------------------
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
