"""Lookups with consistency="local": in this node's replica, which may lag but has this process's own writes.

- The serving process reads the replica's rows in the caller's thread, as an embedded tablet does.
- Other processes ask this node's tablet server, which waits until it has their last write.
- In any other case, such as a replica that is being copied or has other columns, the lookup is a client's local one,
  which prefers the leader. That path also raises all errors.
- A range of keys is read in the caller's thread only by the serving process, and only if the known partitions cover it:
  another client of this process may have added one and written to it. Otherwise it is a client's local scan.
"""
import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kudu_storage._native.rows import RowLayout, RowLookup, WantedKeys
from kudu_storage._native.tablet import PointReader
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.attempts import PATIENCE_S, Attempt
from kudu_storage.client.cluster.lookups import Lookup, TableKeys
from kudu_storage.client.cluster.servers import TABLET_SERVER
from kudu_storage.client.cluster.tablet_scan import COLUMN_PREDICATES, YOUR_WRITES
from kudu_storage.client.cluster.tablets import TabletServer
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, InvalidArgument, KuduStorageError, LimitExceeded, RpcError
from kudu_storage.rpc.connection import Reply
from kudu_storage.rpc.core.framing import Method
from kudu_storage.table.key_ranges import WantedRange, implied_predicates, merge_ranges
from kudu_storage.table.marks import mark_of
from kudu_storage.table.partition_pruner import Pruner
from kudu_storage.table.result import Row
from kudu_storage.tablet.scans.range_reads import Blocks, read_range, read_short_range
from kudu_storage.tablet.stores.view import View
lazy from kudu_servers.tablet_manager.manager import TabletManager
lazy from kudu_servers.tablet_replica.replicated import ReplicatedTablet
lazy from kudu_storage.client.base_client import BaseClient
lazy from kudu_storage.client.cluster.cluster import Cluster

MISS: Final[Any] = object()
_SCAN: Final = Method(TABLET_SERVER, "Scan")


class LocalReplicas:
    """What the threads of one node's process share.

    Attributes:
        readable: The replicas that may be read, by tablet ID, and by table ID if they have all keys of their table. The
            servers' thread replaces the dict.
        last_writes: The timestamps of this process's last writes by tablet ID, which its clients record.
    """

    def __init__(self) -> None:
        self.readable: dict[str, ReplicatedTablet] = {}
        self.last_writes: dict[str, int] = {}

    def publish(self, manager: TabletManager) -> None:
        self._loop = asyncio.get_running_loop()
        readable = {tablet.tablet_id: tablet for tablet in manager.tablets()
                    if self.readable.get(tablet.tablet_id) is tablet or tablet.has_caught_up}
        self.readable = readable | {
            tablet.superblock.table_id.decode(): tablet for tablet in readable.values()
            if not (partition := tablet.superblock.partition).partition_key_start and not partition.partition_key_end}

    def clear(self) -> None:
        self.readable = {}

    def report(self, tablet: ReplicatedTablet, error: Exception) -> None:
        """Fail a replica if a read has found it corrupt, so that it is replaced."""
        if isinstance(error, CorruptionError) and not isinstance(error, LimitExceeded) and not tablet.has_ended:
            self._loop.call_soon_threadsafe(tablet.fail, error)


class LocalReader:
    """The local lookups of one open table. Without `waits`, a row that is not in memory is a miss."""

    def __init__(self, client: BaseClient, replicas: LocalReplicas, form: TableKeys, *, waits: bool) -> None:
        self._client = client
        self._replicas, self._form, self._table_id, self._waits = replicas, form, form.table.id, waits
        self.table = form.table
        self._readers: dict[str, tuple[RowLayout, int, PointReader]] = {}        # by tablet ID
        self._row_after_write = form.lookup_with(pb.NewScanRequestPB(read_mode=YOUR_WRITES).SerializePartialToString())
        self._awaited: dict[str, int] = {}      # by tablet ID, the last write that this node's server has waited for

    def get(self, key: Any) -> Any:
        """Return a row, None, or MISS. Only a table of one tablet needs no routing."""
        readable = self._replicas.readable
        if (tablet := readable.get(self._table_id)) is None and readable:
            ids = self._tablets_of(self._client.cluster, self._form.wanted((key,)))
            tablet = readable.get(ids[0]) if ids else None
        return MISS if tablet is None else self._read(tablet, PointReader.get, key)

    def get_many(self, cluster: Cluster, keys: list[Any]) -> Any:
        """Return a row or None for each key, or MISS."""
        readable = self._replicas.readable
        if self._table_id in readable:
            return self._read(readable[self._table_id], PointReader.get_many, keys)
        ids = self._tablets_of(cluster, self._form.wanted(keys)) if readable else []
        found = [self._read(readable[one], PointReader.get_many, keys) if one in readable else MISS for one in ids]
        if not found or MISS in found:
            return MISS
        return found[0] if len(found) == 1 else [next(filter(None, rows), None) for rows in zip(*found, strict=True)]

    def _tablets_of(self, cluster: Cluster, keys: WantedKeys) -> list[str]:
        """Return the IDs of the tablets that have these keys, or none if the client does not know them all."""
        if (tablets := cluster.locations.cached_map(self._form.table)) is None:
            return []
        parts, uncovered = tablets.router.split(keys.batch)
        return [] if uncovered else [tablets.tablets[part.tablet].id for part in parts]

    def _read(self, tablet: ReplicatedTablet, read: Callable[..., Any], keys: Any) -> Any:
        """Read the replica's rows in the caller's thread, or return MISS."""
        rows, tablet_id = tablet.rows, tablet.tablet_id
        if rows.applied_timestamp < self._replicas.last_writes.get(tablet_id, 0):
            return MISS
        try:
            rows.require_usable()
            snapshot, view = rows.read_point(rows.latest)
            reader = self._reader_of(tablet, view)
            return MISS if reader is None else read(reader, view.keyed, snapshot, keys)
        except (KuduStorageError, BlockingIOError) as error:
            self._replicas.report(tablet, error)
            return MISS

    def _reader_of(self, tablet: ReplicatedTablet, view: View) -> PointReader | None:
        """Return None if the replica has another name or other columns than the table."""
        known, layout = self._readers.get(tablet.tablet_id), view.layout
        if known is None or known[0] is not layout or known[1] != view.schema_version:
            if self.table.mark != mark_of(tablet.store.metadata.table_name, layout.schema):
                return None
            known = self._readers[tablet.tablet_id] = layout, view.schema_version, PointReader(
                layout, self._form.row_type, waits=self._waits)
        return known[2]

    def replicas_for(self, keys: WantedRange) -> list[ReplicatedTablet]:
        """Return the replicas that may have keys of the range, or none unless all can be read here."""
        readable, table = self._replicas.readable, self._form.table
        if self._table_id in readable:
            return [readable[self._table_id]]
        if not readable or (known := self._client.cluster.locations.cached_map(table)) is None:
            return []
        pruner = Pruner(known.partition_schema, implied_predicates(table.client_schema, keys))
        ids = [tablet.id for tablet in known.tablets if pruner.may_match(tablet.partition)]
        if not readable.keys() >= set(ids) or any(pruner.may_match_range(*gap) for gap in known.gaps):
            return []
        return [readable[one] for one in ids]

    def get_range(self, tablets: list[ReplicatedTablet], keys: WantedRange, *, waits: bool) -> Blocks | None:
        """Return the rows that these replicas have, in key order, or None for a miss."""
        if len(tablets) < 2:
            return self._read_range(tablets[0], keys, waits) if tablets else None
        schema = self._form.table.schema
        keyed, sources = keys.keyed(schema), []
        for tablet in tablets:
            if (blocks := self._read_range(tablet, keyed, waits)) is None:
                return None
            sources.append(blocks)
        return merge_ranges(sources, schema, keys)

    def _read_range(self, tablet: ReplicatedTablet, keys: WantedRange, waits: bool) -> Blocks | None:
        """Read the replica's rows in the caller's thread, or return None for a miss."""
        rows, tablet_id = tablet.rows, tablet.tablet_id
        if rows.applied_timestamp < self._replicas.last_writes.get(tablet_id, 0):
            return None
        try:
            rows.require_usable()
            snapshot, view = rows.read_point(rows.latest)
            if self._reader_of(tablet, view) is None:
                return None
            if waits:
                return list(read_range(view, snapshot, keys))
            return read_short_range(view, snapshot, keys, waits=False)
        except KuduStorageError as error:
            self._replicas.report(tablet, error)
            return None

    def by_rpc(self, cluster: Cluster, home: Address, keys: list[Any], fallback: Lookup) -> Lookup | _HomeLookup:
        """Return the lookup for a miss."""
        wanted = self._form.wanted(keys)
        if len(keys) != 1 or len(ids := self._tablets_of(cluster, wanted)) != 1:
            return fallback
        written = self._replicas.last_writes.get(ids[0], 0)
        if written == self._awaited.get(ids[0], 0):
            one_row, propagated = self._form.one_row, 0
        else:
            one_row, propagated = self._row_after_write, written
        request = one_row.request(ids[0], wanted.distinct[0], propagated, cluster.authz_token(self._table_id))
        return _HomeLookup(cluster, home, request, one_row, partial(self._awaited.__setitem__, ids[0], written),
                           fallback)


class _HomeLookup:
    """Asks one tablet server once, and leaves all else to another lookup. Implements direct_calls.DirectCall."""

    def __init__(self, cluster: Cluster, home: Address, request: bytes, one_row: RowLookup,
                 on_success: Callable[[], None], fallback: Lookup) -> None:
        self._servers, self._home, self._request = cluster.servers, home, request
        self._one_row, self._on_success, self._fallback = one_row, on_success, fallback
        self._attempt: Attempt | None = None

    def send(self) -> Attempt | None:
        return None if self._servers.open_channel(self._home) is None else self._send()

    def _send(self) -> Attempt | None:
        try:
            self._attempt = Attempt(self._servers.channel(self._home), TabletServer("", self._home), _SCAN,
                                    self._request, PATIENCE_S, required_flags=(COLUMN_PREDICATES,))
        except (RpcError, InvalidArgument):
            return None
        return self._attempt

    def result_of(self, reply: Reply) -> list[Row | None] | None:
        if (found := self._one_row.parse(reply.message, reply.sidecars)) is None:
            return None
        self._on_success()
        return [found[1]]

    async def run(self) -> list[Row | None]:
        attempt = self._attempt or self._send()
        reply = None if attempt is None else await attempt.within(None)
        return (self.result_of(reply) if isinstance(reply, Reply) else None) or await self._fallback.run()

    def close(self) -> None:
        if self._attempt is not None:
            self._attempt.cancel()
