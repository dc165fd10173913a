"""Lookups of rows by primary key: one scan of each tablet that has some of the keys, all in flight together.

Kudu has no RPC for this, so a scan carries one IN list for each key column. With a compound key, Kudu's servers return
every combination of those values, and the rows that were not asked for are dropped here.

- A tablet is read as by a scan with the same consistency.
- The cached tablet map is used until it fails, so a lookup usually needs no master. Keys whose tablet is gone are
  routed again. A key is in no range only if a map that is newer than the lookup says so.
- Requests have a bounded size. A tablet with more keys gets several, one after the other.
- Several requests read one snapshot, which has all acknowledged writes. Those of a local lookup do not.
- A lookup of one key's latest row is a direct call (direct_calls.py).
- A leader that cannot check that it still is one is taken from a map as fresh as a scan's (leader_search.py).
Runs on the event loop.
"""
from array import array
from collections.abc import Iterable, Sequence
from functools import cached_property, partial
from typing import Any, Final

from kudu_storage._native.rows import KeyEncoder, RoutedRows, RowBatch, RowLayout, RowLookup, WantedKeys
from kudu_storage.client.cluster.attempts import Attempt
from kudu_storage.client.cluster.consistency import ReadLevel
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.following import TableReplaced
from kudu_storage.client.cluster.leader_search import LEADER_READS, REQUIRES_BARRIER, REQUIRES_LEADER
from kudu_storage.client.cluster.metrics import Metrics
from kudu_storage.client.cluster.servers import TABLET_SERVER
from kudu_storage.client.cluster.table_scan import MAP_FRESH_S, all_or_none, hear_from_leaders
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablet_scan import (
    AT_SNAPSHOT,
    BATCH_BYTES,
    COLUMN_PREDICATES,
    LATEST,
    ScanSpec,
    TabletScan,
    projection_of,
)
from kudu_storage.client.cluster.tablets import Tablet, TabletMap
from kudu_storage.common.limits import MIB
from kudu_storage.errors import InvalidArgument, KuduNotFound, RpcError
from kudu_storage.rpc.connection import Reply
from kudu_storage.rpc.core.framing import Method
from kudu_storage.schema.schema import Schema
from kudu_storage.table.key_ranges import KeyRanges
from kudu_storage.table.marks import mark_field
from kudu_storage.table.result import Row, row_type
lazy from kudu_storage.client.cluster.cluster import Cluster

# A server sorts a request's keys in one step, so this bounds how long that delays its other work.
REQUEST_BYTES_MAX: Final = 2 * MIB
_CELL_OVERHEAD_BYTES: Final = 24
_SCAN: Final = Method(TABLET_SERVER, "Scan")
_FLAGS: Final = (COLUMN_PREDICATES,)
_LEADER_FLAGS: Final = (COLUMN_PREDICATES, LEADER_READS)


class TableKeys:
    """Converts the keys of one table, as `Tablet.get()` takes them. Threads may share it."""

    def __init__(self, table: TableInfo) -> None:
        self.table, self.names, self.row_type = table, table.schema.primary_keys(), row_type(table.schema)
        # They differ only in what their requests require of the replica.
        self.one_row, self.leaders_row, self.linearizable_row = (
            map(self.lookup_with, (b"", REQUIRES_LEADER, REQUIRES_BARRIER)))
        self._encoder = KeyEncoder(RowLayout(table.schema))
        self._empty = RowBatch(Schema(tuple(table.client_schema.key_columns)))

    def lookup_with(self, fields: bytes) -> RowLookup:
        """Return what looks up one row with these further fields of a NewScanRequestPB."""
        schema, mark = self.table.client_schema, mark_field(self.table.mark)
        return RowLookup(schema, self.row_type, projection_of(schema) + fields + mark, BATCH_BYTES)

    @cached_property
    def ranges(self) -> KeyRanges:
        return KeyRanges(self.table.schema, self.table.id)

    def wanted(self, keys: Iterable[Any]) -> WantedKeys:
        """Raises InvalidArgument for a key that the table cannot have."""
        return WantedKeys(self._encoder, self._empty, keys)


class Lookup:
    """Finds a row or None for each key, at the snapshot or else the latest. Implements direct_calls.DirectCall."""

    __slots__ = ("_began_at", "_cluster", "_deadline", "_first", "_form", "_keys", "_level", "_refusing", "_snapshot",
                 "_table", "_timeout_s", "_unread")
    _deadline: Deadline

    def __init__(self, cluster: Cluster, form: TableKeys, keys: WantedKeys, snapshot: int | None,
                 timeout_s: float, level: ReadLevel) -> None:
        self._cluster, self._form, self._table, self._keys = cluster, form, form.table, keys
        self._snapshot, self._timeout_s, self._began_at = snapshot, timeout_s, cluster.time()
        self._level = level
        self._first: tuple[Tablet, Attempt] | None = None       # until it is completed, or a scan adopts it

    def send(self) -> Attempt | None:
        cluster, keys = self._cluster, self._keys
        if self._snapshot is not None or len(keys.distinct) != 1 \
                or (route := cluster.direct_route(self._table, keys.batch)) is None:
            return None
        tablet, server = route.tablet, route.server
        flags: tuple[int, ...] = _LEADER_FLAGS
        one_row = self._form.leaders_row if self._level is ReadLevel.LOCAL else self._form.linearizable_row
        if cluster.leader_checks.lacking and cluster.leader_checks.is_lacking(server):
            if self._level is ReadLevel.STRICT or self._is_outdated(route.tablets):
                return None
            one_row, flags = self._form.one_row, _FLAGS
        if one_row is not self._form.linearizable_row and cluster.propagation.awaited_write(tablet, server):
            return None     # Without a read barrier, it must wait for our last write.
        propagated = cluster.propagation.timestamp_for(tablet, server, cluster.latest_timestamp)
        request = one_row.request(tablet.id, keys.distinct[0], propagated, cluster.authz_token(self._table.id))
        try:
            attempt = Attempt(route.channel, server, _SCAN, request, self._timeout_s, required_flags=flags,
                              propagated=propagated)
        except (RpcError, InvalidArgument):     # nothing was sent
            return None
        self._first = tablet, attempt
        return attempt

    def result_of(self, reply: Reply) -> list[Row | None] | None:
        if (found := self._form.one_row.parse(reply.message, reply.sidecars)) is None:
            return None
        self._first = None
        self._cluster.observe(found[0])
        return [found[1]] * len(self._keys)

    def close(self) -> None:
        if self._first is not None:
            self._first[1].cancel()

    async def run(self) -> list[Row | None]:
        """Raises ClusterError."""
        if self._keys.distinct:
            self._deadline = Deadline(self._timeout_s, self._began_at)
            self._refusing: set[str] = set()
            self._unread = array("q")       # the positions of the keys that must be routed again
            await self._read_all()
        return self._keys.rows()

    async def _read_all(self) -> None:
        deadline, locations = self._deadline, self._cluster.locations
        tablets, positions = await self._first_map(), None
        while True:
            parts, uncovered = tablets.router.split(self._keys.batch, positions)
            await self._choose_snapshot(tablets, parts)
            await all_or_none([self._read_part(tablets.tablets[part.tablet], part) for part in parts])
            if tablets.made_at <= deadline.began_at:
                self._unread.extend(uncovered)
            if not self._unread:
                return
            positions, self._unread = memoryview(array("q", sorted(self._unread))), array("q")
            tablets = await locations.map_of(self._table, deadline, newer_than=tablets.made_at)

    def _is_outdated(self, tablets: TabletMap) -> bool:
        return tablets.made_at <= self._began_at - MAP_FRESH_S and not self._cluster.leader_checks.are_masters_silent

    async def _first_map(self) -> TabletMap:
        """Return the cached map, or a fresh one if only that can show a change of the leader."""
        checks, locations = self._cluster.leader_checks, self._cluster.locations
        tablets = await locations.map_of(self._table, self._deadline)
        if not checks.lacking or not self._is_outdated(tablets):
            return tablets
        leaders = [tablets.tablets[part.tablet].leader for part in tablets.router.split(self._keys.batch)[0]]
        if any(map(checks.is_lacking, filter(None, leaders))):
            await checks.ask_masters(partial(locations.map_of, self._table, newer_than=self._began_at - MAP_FRESH_S),
                                     self._deadline)
        return locations.cached_map(self._table) or tablets

    @property
    def _request_keys_max(self) -> int:
        key_bytes = self._keys.key_bytes_max + _CELL_OVERHEAD_BYTES * self._table.schema.key_column_count
        return max(1, REQUEST_BYTES_MAX // key_bytes)

    async def _choose_snapshot(self, tablets: TabletMap, parts: Sequence[RoutedRows]) -> None:
        if self._snapshot is None and self._level is not ReadLevel.LOCAL and (
                len(parts) > 1 or (parts and parts[0].count > self._request_keys_max)):
            spec = ScanSpec(self._table.client_schema, timeout_s=self._deadline.left_s, level=self._level)
            asked = [tablets.tablets[part.tablet] for part in parts]
            snapshot = await hear_from_leaders(self._cluster, self._table, spec, asked)
            self._snapshot = None if all(tablet.is_gone for tablet in asked) else snapshot

    async def _read_part(self, tablet: Tablet, part: RoutedRows) -> None:
        positions, keys, step = part.positions_in_batch(), self._keys, self._request_keys_max
        for first in range(0, len(positions), step):
            try:
                await self._scan(tablet, list(map(keys.distinct.__getitem__, positions[first:first + step])))
            except TableReplaced:
                raise
            except KuduNotFound as error:
                # Its range or its table was dropped. A master may still name the tablet for a moment.
                await self._deadline.pause(error, f"looking up keys in {self._table.name}")
                self._unread.extend(positions[first:])
                return

    async def _scan(self, tablet: Tablet, keys: Sequence[tuple[bytes, ...]]) -> None:
        spec = ScanSpec(self._table.client_schema, keys=keys, snapshot=self._snapshot,
                        read_mode=LATEST if self._snapshot is None else AT_SNAPSHOT, timeout_s=self._deadline.timeout_s,
                        level=self._level)
        scan = TabletScan(self._cluster, self._table, tablet, spec, Metrics(), self._refusing)
        if self._first is not None and self._first[0] is tablet:
            scan.adopt(self._first[1])
            self._first = None
        try:
            while not scan.is_over:
                self._keys.take(await scan.next_response(self._deadline), self._form.row_type)
        except BaseException:
            await scan.close()
            raise
