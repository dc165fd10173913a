"""A scan of a table, which reads its tablets one after the other or several at a time.

- A snapshot scan reads all tablets at one timestamp, which the first server chooses. Clocks differ, so a scan of the
  leaders first hears from those of the other tablets. Its timestamp is then after all acknowledged writes. A local scan
  takes the latest snapshot that all its replicas have, unless that lacks a write of this client.
- A scan that has failed stays failed: the rows of its other tablets would be an incomplete result.
- Memory holds one batch for each tablet that is being read, however large the table is.
- Only RPCs are read ahead. Waits and retries run within next_batch(), so a reader's pause uses up no timeout.
- Tablets whose responses have arrived are read round-robin.
- A tablet whose server is too busy to open a scanner waits until another tablet is done. Retrying it at once could wait
  for memory that this scan's other scanners hold.
- A cached map may have tablets that were dropped before the scan began. A scan that meets one goes on with the current
  tablets, unless it has returned rows of a dropped one: those would be a part of their range.
- A scan asks the master first if it may match a range that the cached map lacks. A local scan goes on without it.
Runs on the event loop.
"""
import asyncio
from collections import deque
from collections.abc import Coroutine, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.client.cluster.attempts import PATIENCE_S
from kudu_storage.client.cluster.consistency import ASK_FOR_LESS, ReadLevel
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.following import TableReplaced
from kudu_storage.client.cluster.metrics import Metrics
from kudu_storage.client.cluster.predicate_types import PredicateTypes
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, LATEST, ScanSpec, TabletScan, scan_closed
from kudu_storage.client.cluster.tablets import Tablet, TabletMap, TabletServer
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.errors import KuduNotFound, KuduTimedOut, ServerTooBusy
from kudu_storage.rpc.proxy import Answer
from kudu_storage.schema.keys import decode_key, is_greatest_key
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.table.partition_pruner import Pruner
lazy from kudu_storage.client.cluster.cluster import Cluster

AT_ONCE: Final = 4
OPENING_MAX: Final = 16         # Kudu's servers queue only 50 RPCs by default.
# A scan that begins fetches the map again if it is older: only the master tells that a leader of Kudu was replaced.
MAP_FRESH_S: Final = 1.0


async def tablets_with_matches(cluster: Cluster, table: TableInfo, spec: ScanSpec) -> list[Tablet]:
    """The tablets that may have rows for the scan, in the order of their partitions."""
    return matching(await _recent_map(cluster, table, spec), spec)


async def _recent_map(cluster: Cluster, table: TableInfo, spec: ScanSpec) -> TabletMap:
    locations, deadline = cluster.locations, Deadline(spec.timeout_s)
    if (cached := locations.cached_map(table)) is None:
        return await locations.map_of(table, deadline)
    pruner = Pruner(cached.partition_schema, spec.predicates + spec.implied) if cached.gaps else None
    must_ask = (spec.needs_all_ranges and not leave_no_room(cached.tablets)) or (
        pruner is not None and any(pruner.may_match_range(*gap) for gap in cached.gaps))
    fetch = partial(locations.map_of, table, newer_than=deadline.began_at - (0 if must_ask else MAP_FRESH_S))
    if spec.is_local:
        await cluster.leader_checks.ask_masters(fetch, deadline)
        return locations.cached_map(table) or cached
    try:
        return await fetch(deadline)
    except KuduTimedOut as error:
        error.advice = ASK_FOR_LESS
        raise


async def hear_from_leaders(cluster: Cluster, table: TableInfo, spec: ScanSpec, tablets: Sequence[Tablet]) -> int:
    """Return a snapshot with all acknowledged writes of the tablets, which the client observes. Raises ClusterError."""
    level = spec.level if spec.level is ReadLevel.STRICT else ReadLevel.CONFIRMED
    scans = await _probed(cluster, table, spec, tablets, limit=0, level=level)
    return max((scan.server_time for scan in scans), default=0) + 1


async def time_between_writes(cluster: Cluster, table: TableInfo, timeout_s: float) -> int:
    """Return a hybrid time after all acknowledged writes, and before all later ones. Raises ClusterError."""
    spec = ScanSpec(table.client_schema, timeout_s=timeout_s, needs_all_ranges=True)
    if not (tablets := await tablets_with_matches(cluster, table, spec)):
        return await cluster.leaders_now((), Deadline(timeout_s))
    snapshot = await hear_from_leaders(cluster, table, spec, tablets)
    await _probed(cluster, table, spec, tablets, limit=1, snapshot=snapshot)        # which closes that snapshot
    return snapshot


async def _local_snapshot(cluster: Cluster, table: TableInfo, spec: ScanSpec, tablets: Sequence[Tablet]) -> int | None:
    scans = await _probed(cluster, table, spec, tablets, limit=1, by_key=True, read_mode=LATEST, level=ReadLevel.LOCAL)
    written = max((cluster.propagation.last_writes.get(tablet.id, 0) for tablet in tablets), default=0)
    return max(min(found), written + 1) if (found := [scan.snapshot for scan in scans if scan.snapshot]) else None


async def _probed(cluster: Cluster, table: TableInfo, spec: ScanSpec, tablets: Sequence[Tablet],
                  **settings: Any) -> list[TabletScan]:
    """Scan one column of each tablet. A scan without columns needs the privilege to read them all."""
    stored = spec.columns.names if spec.since is None else spec.columns.names[:-1]
    probe = ScanSpec(spec.columns.project(stored[:1]), timeout_s=spec.timeout_s, **settings)
    scans = [TabletScan(cluster, table, tablet, probe, Metrics(), set()) for tablet in tablets]
    unheard = iter(scans)

    async def hear() -> None:
        for scan in unheard:
            try:
                await scan.next_batch()
            except KuduNotFound as error:       # The scan itself deals with a dropped tablet.
                if isinstance(error, TableReplaced):
                    raise
            finally:
                await scan.close()

    await all_or_none([hear() for _ in tablets[:OPENING_MAX]])
    return scans


async def all_or_none(reads: Sequence[Coroutine[Any, Any, None]]) -> None:
    """Run the reads concurrently. The first failure cancels the others."""
    if len(reads) == 1:
        return await reads[0]
    tasks = [start_task(read, name="read a tablet") for read in reads]
    try:
        await asyncio.gather(*tasks)
    except BaseException:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        raise


def leave_no_room(tablets: Sequence[Tablet]) -> bool:
    """Whether the tablets are of an unbounded range, beside which there can be no other."""
    return bool(tablets) and not (tablets[0].partition.range_start or tablets[0].partition.range_end)


def matching(found: TabletMap, spec: ScanSpec) -> list[Tablet]:
    pruner = Pruner(found.partition_schema, spec.predicates + spec.implied)
    tablets = [tablet for tablet in found.tablets if pruner.may_match(tablet.partition)]
    if spec.merges:
        return in_key_order(found.partition_schema, tablets, spec)
    return tablets[::-1] if spec.descending else tablets


def in_key_order(partitions: PartitionSchema, tablets: Iterable[Tablet], spec: ScanSpec) -> list[Tablet]:
    """Sort tablets by range in the scan's direction, and leave out those that can have no key after `spec.after`."""
    found = sorted(tablets, key=lambda tablet: tablet.partition.range_start, reverse=spec.descending)
    if spec.after is not None and not spec.descending and is_greatest_key(partitions.schema, spec.after):
        return []
    if spec.after is None or not partitions.has_ranges_in_key_order:
        return found
    reached = partitions.encode_range(decode_key(partitions.schema, spec.after))
    if spec.descending:
        return [tablet for tablet in found if tablet.partition.range_start <= reached]
    return [tablet for tablet in found if not tablet.partition.range_end or reached < tablet.partition.range_end]


def _was_too_busy_to_open(scan: TabletScan) -> bool:
    call = scan.pending
    return (scan.server is None and call is not None and call.done() and not call.cancelled()
            and isinstance(call.exception(), ServerTooBusy))


class TableScan:
    """One scan of a table, or of some of its tablets.

    Args:
        tablets: The tablets to read, in order. By default, those that may have matching rows.
        at_once: How many tablets are read at a time. A scan with a limit or in key order reads one.
        interleaved: Whether several tablets are read at a time even if each is read in key order.
    """

    def __init__(self, cluster: Cluster, table: TableInfo, spec: ScanSpec, *, tablets: list[Tablet] | None = None,
                 at_once: int = AT_ONCE, interleaved: bool = False) -> None:
        self.spec = spec
        self.metrics = Metrics()
        self.server: TabletServer | None = None         # that gave the last batch
        self.snapshot = spec.snapshot
        self.cluster, self._table = cluster, table
        self._limit = None if spec.limits_each_tablet else spec.limit
        self._at_once = 1 if (spec.by_key and not interleaved) or self._limit is not None else at_once
        self._deferred_count = 0                        # So many fewer tablets are read while servers are busy.
        if tablets is not None and spec.merges:
            tablets = in_key_order(table.partition_schema, tablets, spec)
        self._waiting: deque[Tablet] | None = None if tablets is None else deque(tablets)
        self._cached_map: TabletMap | None = None       # that gave the tablets, if it is older than the scan
        self._with_rows: set[str] = set()               # the IDs of the tablets that have given rows
        self.has_ended = False                          # next_batch() has returned None after the last row
        self._reading: list[TabletScan] = []            # the least recently read is first
        self._refusing: set[str] = set()
        self._predicate_types = PredicateTypes(cluster, table, spec)
        self._turn = asyncio.Lock()                     # of tasks that share the scan
        self._is_closed = False
        self._is_open = False
        self._rows = 0
        self._failure: Exception | None = None

    @property
    def holds_scanners(self) -> bool:
        """Whether servers may have scanners for it. Any thread may ask."""
        return any(scan.holds_scanner for scan in self._reading.copy())

    @property
    def has_all_responses(self) -> bool:
        """Whether an open scan has received all its rows, so that next_batch() need not wait for a server."""
        return not self._waiting and not self.holds_scanners

    async def wait_for_last_responses(self, timeout_s: float) -> None:
        """Wait for the RPCs in flight, unless further tablets must be opened anyway."""
        if not self._waiting and (pending := self._pending()):
            await asyncio.wait(pending, timeout=timeout_s)

    def _pending(self) -> list[asyncio.Task[Answer]]:
        return [call for scan in self._reading if (call := scan.pending) is not None and not call.done()]

    async def open(self) -> None:
        """Find the tablets, and open the first scanner, which determines `snapshot` and `server`."""
        if self._waiting is None:
            began_at = asyncio.get_running_loop().time()
            found = await _recent_map(self.cluster, self._table, self.spec)
            self._cached_map = found if found.made_at < began_at else None
            self._waiting = deque(() if self._is_closed else matching(found, self.spec))
        if self.spec.chooses_snapshot and not self._reading and self.spec.is_local:
            self.snapshot = await _local_snapshot(self.cluster, self._table, self.spec, [*self._waiting])
        elif self.spec.chooses_snapshot and not self._reading:
            await hear_from_leaders(self.cluster, self._table, self.spec, [*self._waiting][1:])
        while True:
            await self._start_tablets(1)
            if not self._reading:
                break
            first = self._reading[0]
            try:
                await first.open()
            except KuduNotFound:
                if await self._replace_dropped(first.tablet):
                    continue
                raise
            self.server = first.server
            if first.snapshot is not None:
                self.snapshot = first.snapshot
            break
        self._is_open, self._table = True, self._table.unbound      # A scan that has begun goes on after a swap.

    async def _replace_dropped(self, failed: Tablet) -> bool:
        """Go on with the table's current tablets after one was not found. Returns False if the scan must fail."""
        before = self._cached_map
        if before is None or not failed.is_gone:
            return False
        try:
            current = await self.cluster.locations.map_of(self._table, Deadline(self.spec.timeout_s),
                                                          newer_than=asyncio.get_running_loop().time())
        except KuduNotFound:        # the whole table was dropped
            return False
        known = {tablet.id for tablet in before.tablets}
        dropped = known - {tablet.id for tablet in current.tablets}
        if self._is_closed or failed.id not in dropped or dropped & self._with_rows:
            return False
        ended = [scan for scan in self._reading if scan.tablet.id in dropped]
        self._reading = [scan for scan in self._reading if scan not in ended]
        unread = {tablet.id for tablet in self._waiting or ()}
        self._waiting = deque(tablet for tablet in matching(current, self.spec)
                              if tablet.id in unread or tablet.id not in known)
        self._cached_map, self._deferred_count = None, 0
        await shielded(asyncio.gather(*(scan.close() for scan in ended)))
        return True

    async def _start_tablets(self, at_once: int) -> None:
        if self._waiting and len(self._reading) < at_once:
            await self._predicate_types.check()
        while self._waiting and len(self._reading) < at_once:
            scan = self._scan_of(self._waiting.popleft())
            self._reading.append(scan)
            scan.start()

    def _scan_of(self, tablet: Tablet) -> TabletScan:
        return TabletScan(self.cluster, self._table, tablet, self._tablet_spec(), self.metrics, self._refusing)

    def _tablet_spec(self) -> ScanSpec:
        spec = self.spec
        if self.snapshot != spec.snapshot and spec.read_mode == AT_SNAPSHOT:
            spec = replace(spec, snapshot=self.snapshot)
        if self._limit is not None and self._rows:
            spec = replace(spec, limit=self._limit - self._rows)
        return spec

    def hand_out(self, block: ColumnBlock) -> ColumnBlock:
        """Return a batch as a scanner's user gets it. Any thread may call it, for each batch in turn."""
        return block

    async def next_batch(self) -> ColumnBlock | None:
        """Return the next rows, or None at the end. Raises ClusterError. A cancelled caller loses no rows."""
        async with self._turn:
            if self._failure is not None:
                raise self._failure
            if self._is_closed:
                return None
            try:
                return await self._next_batch()
            except Exception as error:
                self._failure = error
                await self.close()
                raise

    async def _next_batch(self) -> ColumnBlock | None:
        # With its tablets and its snapshot given, a scan need not wait for the first tablet before it starts others.
        if not self._is_open and (self._waiting is None or self.snapshot is None):
            await self.open()
        while self._limit is None or self._rows < self._limit:
            await self._start_tablets(self._at_once - self._deferred_count)
            if self._is_closed:
                raise scan_closed()
            if not self._reading:
                break
            deadline = Deadline(self.spec.timeout_s)
            scan = await self._next_in_turn(deadline)
            if len(self._reading) > 1 and _was_too_busy_to_open(scan):
                assert self._waiting is not None
                self._reading.remove(scan)
                self._waiting.appendleft(scan.tablet)
                self._deferred_count += 1
                continue
            try:
                block = await scan.next_response(deadline)
            except KuduNotFound:
                if await self._replace_dropped(scan.tablet):
                    continue
                raise
            if self._is_closed:
                raise scan_closed()
            self._reading.remove(scan)
            if not scan.is_over:
                self._reading.append(scan)
            elif self._deferred_count:
                self._deferred_count -= 1
            if len(block):
                self.server = scan.server
                self._rows += len(block)
                self._with_rows.add(scan.tablet.id)
                return block
        self.has_ended = True
        await self.close()
        return None

    async def _next_in_turn(self, deadline: Deadline) -> TabletScan:
        """Return the first scan that need not wait for a response. If all must, return the one waiting longest."""
        scans, pending = self._reading.copy(), self._pending()
        if len(pending) == len(scans) > 1:
            await asyncio.wait(pending, timeout=min(PATIENCE_S, deadline.left_s), return_when=asyncio.FIRST_COMPLETED)
        elif pending and len(scans) > 1:
            await asyncio.sleep(0)      # send the requests that are queued, and receive the other tablets' responses
        return next((scan for scan in scans if scan.pending is None or scan.pending.done()), scans[0])

    async def keep_alive(self) -> None:
        """Send a keep-alive for each open scanner."""
        await asyncio.gather(*(scan.keep_alive() for scan in self._reading))

    async def close(self) -> None:
        """Close all scanners, and discard the rows that were not returned yet."""
        self._is_closed = True
        reading, self._reading = self._reading, []
        self._waiting = deque()
        if reading:
            await shielded(asyncio.gather(*(scan.close() for scan in reading)))
