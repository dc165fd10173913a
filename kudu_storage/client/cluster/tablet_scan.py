"""A scan of one tablet: the scanner on a server, its batches, and failover to another replica.

- The next batch is requested while the previous one is being used, so server and client work in parallel.
- A response that was read ahead can wait indefinitely: its timeout starts when the reader asks for it.
- A scan that has returned no row yet restarts on another replica. A fault-tolerant (ordered) scan resumes after its
  last row, at the same snapshot. Any other fails with an error that says so, since a reader must get each row once.
  Only the reader of a lookup (`ScanSpec.keys`) accepts a row twice, so that scan always restarts.
- A server that rejected an RPC as too busy did not execute it, so the same scanner is asked again.
- A scan that leaves its timestamp to the leader finds the current one (leader_search.py). Its latest rows include this
  client's writes even without a read barrier: a server that may lack the last one is told to wait for it.
- A server that hangs is abandoned while there is still time to try another.
- A replica that cannot open a scanner for now, for example because it has not caught up with the snapshot, is retried
  only after the other eligible replicas. So is a follower that keeps waiting for the snapshot.
- A caller that is cancelled loses nothing: the RPC stays in flight, and the next call takes its response.
- A scanner is kept alive from its first response until its last one or close().
- A replica matches columns by name in its own schema, which may lag even if it has the snapshot. If the snapshot is
  before `schema_time`, each replica must first serve a row at that time.
- On Kudu's servers a stored NaN equals every number. Unless the request shows that the server is ours, the columns of
  floating-point comparisons are read too, and those are evaluated again. The server then gets no limit.
- Only a snapshot can be read in key order, and a new one needs a majority. So a local scan of the latest rows in key
  order first asks the replica for the latest snapshot that it has.
Runs on the event loop.
"""
import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any, Final, NamedTuple

from kudu_storage._native.rows import BlockFilter, ColumnBlock, decode_columnar, decode_rowwise
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.attempts import PATIENCE_S, Attempt, has_missed_alteration, leads_no_more
from kudu_storage.client.cluster.consistency import ASK_FOR_LESS, ReadLevel
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.following import refuses_mark, require_not_replaced
from kudu_storage.client.cluster.keep_alive import KeepAlive
from kudu_storage.client.cluster.leader_search import LEADER_READS, REQUIRES_BARRIER, LeaderSearch
from kudu_storage.client.cluster.metrics import Metrics
from kudu_storage.client.cluster.retry_policy import NOT_THE_LEADER, Next, after_call, after_tablet_error
from kudu_storage.client.cluster.servers import TABLET_SERVER
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablets import Tablet, TabletServer
from kudu_storage.client.cluster.wire_predicates import may_match_nan, nan_filters, put_keys, put_predicate
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.protos import pb
from kudu_storage.errors import CallTimeout, ClusterError, KuduTimedOut, RequestRefused, RpcError, ServerTooBusy
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.proxy import Answer, CallOptions, Proxy, typed_method
from kudu_storage.schema.keys import is_greatest_key
from kudu_storage.schema.schema import Schema, with_deleted_column
from kudu_storage.table.marks import mark_field
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.rankings import Ranking
lazy from kudu_storage.client.cluster.cluster import Cluster

# kudu.ReadMode, kudu.OrderMode, kudu.ReplicaSelection
LATEST, AT_SNAPSHOT, YOUR_WRITES = 1, 2, 3
_UNORDERED, _ORDERED = 1, 2
LEADER_ONLY, CLOSEST_REPLICA, FIRST_REPLICA = 1, 2, 3
# kudu.tserver.TabletServerFeatures, and the flag of a request
COLUMN_PREDICATES, _COLUMNAR_LAYOUT, _COLUMNAR_ROWS = 1, 5, 2
_OUR_SERVER: Final = pb.WriteConditionsPB.CONDITIONAL_WRITES
_IS_DELETED: Final = 18     # kudu.DataType of a diff scan's virtual column
BATCH_BYTES: Final = 1 << 20
# A scan that needs more than one batch is likely a long one, and each RPC costs both sides as much as copying a MiB.
LATER_BATCH_BYTES: Final = 4 << 20
BATCH_BYTES_MAX: Final = 8 << 20


@dataclass(frozen=True)
class ScanSpec:
    """What a scan reads from each tablet. Keys are encoded, and timestamps are hybrid times."""

    columns: Schema                             # without ids, in the order wanted
    predicates: tuple[Predicate, ...] = ()
    wire_predicates: tuple[bytes, ...] = ()     # kudu.ColumnPredicatePB, of scan tokens
    keys: Sequence[tuple[bytes, ...]] = ()      # raw cells; the rows with these keys, and perhaps others
    lower_key: bytes = b""
    upper_key: bytes = b""                      # empty: open
    read_mode: int = LATEST
    snapshot: int | None = None
    since: int | None = None                    # a diff scan from then on; an extra last column is IS_DELETED
    schema_time: int = 0                        # the alterations that gave `columns` their meaning are before it
    limit: int | None = None
    by_key: bool = False                        # and therefore able to go on elsewhere
    batch_bytes: int | None = None              # None: BATCH_BYTES for a scanner's first batch, then LATER_BATCH_BYTES
    cache_blocks: bool = True
    selection: int = LEADER_ONLY
    timeout_s: float = 30.0                     # of one batch
    descending: bool = False                    # with `by_key`: the last tablet and its greatest key come first
    rankings: Sequence[Ranking] = ()            # a hint; only for a scan without `by_key` and `limit`
    limits_each_tablet: bool = False            # `limit` counts the rows of each tablet, and not those of all
    needs_all_ranges: bool = False              # also one that another client has just dropped and added again
    merges: bool = False                        # with `by_key`: the whole table is read in key order
    after: bytes | None = None                  # with `merges`: the key of the last row that an earlier scan returned
    level: ReadLevel = ReadLevel.CONFIRMED      # with LEADER_ONLY, and without a given snapshot
    implied: tuple[Predicate, ...] = ()         # by the key bounds; they only prune tablets, and are not sent

    @property
    def is_local(self) -> bool:
        """Whether any replica will do."""
        return self.level is ReadLevel.LOCAL

    @property
    def chooses_snapshot(self) -> bool:
        """Whether the scan chooses a snapshot, which must have all acknowledged writes unless it is local."""
        return self.read_mode == AT_SNAPSHOT and self.snapshot is None and self.selection == LEADER_ONLY

    def doubtful(self, schema: Schema) -> list[Predicate]:
        """Return the predicates that the client may have to evaluate. `schema` is the table's."""
        return [one for one in self.predicates if may_match_nan(schema, one)] + nan_filters(
            schema, self.wire_predicates)


_OnBusy = Callable[[], Awaitable[None]] | None


class _ScanCall(NamedTuple):
    server: TabletServer
    response: asyncio.Task[Answer]


class TabletScan:
    """Reads one tablet, batch by batch.

    Args:
        refusing: UUIDs of the servers that have refused to open a scanner. The tablets of a scan share the set.
    """

    def __init__(self, cluster: Cluster, table: TableInfo, tablet: Tablet, spec: ScanSpec,
                 metrics: Metrics, refusing: set[str]) -> None:
        self.tablet = tablet
        self.spec = spec
        self.server: TabletServer | None = None     # that has the scanner, or had it last
        self.snapshot: int | None = spec.snapshot   # that the first server chose
        self.server_time = 0                        # the server's clock at its last response
        self._cluster, self._table, self._metrics = cluster, table, metrics
        self._scanner = b""                         # its id there; empty: none is open
        self._calls = 0                             # made for it
        # In an ascending scan it replaces the lower bound, so it must not be below that.
        self._last_key = spec.after if spec.descending or (spec.after or b"") >= spec.lower_key else None
        self._rows = 0                              # handed out
        self._columnar = True
        self._propagated = 0                        # the timestamp that the scan was opened with
        self._awaited = 0                           # the timestamp of the write that the server must wait for
        self._refusing = refusing
        self._search: LeaderSearch | None = None    # while the scan needs the leader
        if spec.selection == LEADER_ONLY and (spec.snapshot is None or spec.is_local):
            self._search = LeaderSearch(cluster.leader_checks, cluster.locations, tablet, spec.level)
        self._ahead: _ScanCall | None = None        # the RPC whose response has not been taken yet
        self._keep_alive: KeepAlive | None = None
        self._over = False
        self._columns = spec.columns                # that the server returns
        self._recheck: BlockFilter | None = None

    # -- what its user calls -------------------------------------------------------------------------------------------
    @property
    def is_over(self) -> bool:
        return self._over

    @property
    def pending(self) -> asyncio.Task[Answer] | None:
        """The RPC that next_response() would wait for; None if it has yet to find a server."""
        return None if self._ahead is None else self._ahead.response

    @property
    def holds_scanner(self) -> bool:
        """Whether a scanner is being kept alive, or an RPC in flight may open one. Any thread may ask."""
        call = self._ahead
        if call is not None and not call.response.done():
            return True
        return (keep_alive := self._keep_alive) is not None and keep_alive.is_active

    async def next_batch(self, on_busy: _OnBusy = None) -> ColumnBlock | None:
        """Return the next rows, or None at the end. Raises ClusterError.

        `on_busy` is awaited before each retry at a server that was too busy to open a scanner.
        """
        while not self._over:
            if len(block := await self.next_response(Deadline(self.spec.timeout_s), on_busy)):
                return block
        return None

    async def next_response(self, deadline: Deadline, on_busy: _OnBusy = None) -> ColumnBlock:
        """Return the rows of the next response, possibly none. Do not call it once `is_over`. Raises ClusterError."""
        block = self._taken(await self._next_response(deadline, on_busy))
        if self._recheck is not None:
            block = self._recheck.apply(block, None if self.spec.limit is None else self.spec.limit - self._rows)
        self._rows += len(block)
        return block

    def start(self) -> None:
        """Send the first RPC without waiting for its response, if a server to send it to is known."""
        if (server := self._candidate()) is not None:
            self._send(server, Deadline(self.spec.timeout_s))

    def adopt(self, attempt: Attempt) -> None:
        """Take an RPC that was sent already for the first one. It must be a READ_LATEST request of this scan."""
        self._propagated = attempt.propagated
        self._await(attempt.server, self._adopted(attempt))

    async def open(self) -> None:
        """Open a scanner if there is none yet, so that `snapshot` and `server` are known."""
        if self.server is None and not self._over:
            await self._next_response(Deadline(self.spec.timeout_s))

    async def keep_alive(self) -> None:
        """Send a keep-alive for the scanner. Raises ClusterError if the scan cannot continue."""
        scanner, server = self._scanner, self.server
        if not scanner or server is None:
            return
        deadline = Deadline(self.spec.timeout_s)
        request = pb.ScannerKeepAliveRequestPB(scanner_id=scanner)
        try:
            message, _ = await self._proxy(server).call("ScannerKeepAlive", request, CallOptions(deadline.left_s))
        except RpcError as error:
            if self.spec.by_key or after_call(error) in (Next.AGAIN, Next.AUTHENTICATE):
                return
            failure = self._cluster.refusal(error)
        else:
            if self.spec.by_key or not message.HasField("error"):
                return
            failure = statuses.error_of(message.error.status)
        # The server drops a scanner with its last batch, and the read-ahead may be fetching that one.
        if (pending := self.pending) is not None:
            await asyncio.wait((pending,), timeout=deadline.left_s)
        if self._scanner == scanner:
            raise failure

    async def release(self) -> None:
        """Close the scanner of an ordered scan, which opens another when it needs one. Rows in flight are kept."""
        if (pending := self.pending) is None or (await asyncio.wait((pending,), timeout=PATIENCE_S))[0]:
            await self._close_scanner(self._forget_scanner())

    async def close(self) -> None:
        """Close the scanner on the server, ignoring any error."""
        self._over = True
        pending, self._ahead = self.pending, None
        scanner = self._forget_scanner()
        if pending is not None:
            pending.cancel()
            await asyncio.gather(pending, return_exceptions=True)
        await self._close_scanner(scanner)

    async def _close_scanner(self, scanner: bytes) -> None:
        if scanner and self.server is not None:
            request = pb.ScanRequestPB(
                scanner_id=scanner, call_seq_id=self._calls, batch_size_bytes=0, close_scanner=True)
            with suppress(RpcError, ClusterError):      # it forgets the scanner by itself after a minute
                await self._proxy(self.server).call("Scan", request, CallOptions(1.0))

    # -- calls ---------------------------------------------------------------------------------------------------------
    def _proxy(self, server: TabletServer) -> Proxy:
        return self._cluster.servers.proxy(server.address, TABLET_SERVER)

    async def _next_response(self, deadline: Deadline, on_busy: _OnBusy = None) -> Answer:
        """Return the next successful response, failing over between replicas as needed. It stays in `_ahead`."""
        try:
            return await self._first_success(deadline, on_busy)
        except KuduTimedOut as error:
            if self._search is not None and self._search.has_missed_leader and not self.spec.is_local:
                error.advice = ASK_FOR_LESS
            raise

    async def _first_success(self, deadline: Deadline, on_busy: _OnBusy) -> Answer:
        what = f"scanning tablet {self.tablet.id} of {self._table.name}"
        while True:
            if (call := self._ahead) is None:
                server = self.server if self._scanner else await self._choose(deadline, what)
                assert server is not None
                self._require_not_closed()
                call = self._send(server, deadline)
            server = call.server
            try:
                response = await self._within(call, deadline, what)
            except RpcError as error:
                call.response.cancel()
                self._ahead = None
                if on_busy is not None and isinstance(error, ServerTooBusy) and not self._scanner:
                    await on_busy()
                await self._after_rpc_error(error, server, deadline, what)
                continue
            if not response.message.HasField("error"):
                return response
            self._ahead, reply = None, response.message.error
            if reply.code == NOT_THE_LEADER and self._search is not None and not self._scanner:
                self._search.refused_by(server, knows_leader=reply.status.code == statuses.ILLEGAL_STATE)
                deadline.note(f"{server.address}: {reply.status.message}", what)
                continue
            if self._table.mark and refuses_mark(reply):
                await require_not_replaced(self._cluster, self._table, deadline, may_be_outdated=self.spec.is_local)
                self._table = self._table.unbound
                continue
            next_ = after_tablet_error(reply.code, reply.status.code)
            if server is not None and not self._scanner and await self._cluster.propagation.was_too_far_ahead(
                    self._propagated, reply.status, self.tablet, server):
                next_ = Next.AGAIN
            if self.spec.selection == LEADER_ONLY and await has_missed_alteration(
                    reply.code, self._cluster.locations, self.tablet, server, deadline):
                next_ = Next.AGAIN
            await self._go_on_after(next_, statuses.error_of(reply.status), server, deadline, what)

    def _require_not_closed(self) -> None:
        if self._over:
            raise scan_closed()

    async def _after_rpc_error(self, error: RpcError, server: TabletServer, deadline: Deadline, what: str) -> None:
        """Prepare another attempt, or raise ClusterError."""
        if isinstance(error, RequestRefused):
            if pb.ScanOrderPB.DESCENDING_SCANS in error.unsupported_flags:
                raise statuses.cluster_error(
                    statuses.NOT_SUPPORTED, f"{what}: {server.address} cannot scan in descending order",
                    advice="tablet servers of kudu-storage 0.4 or newer, or ORDER BY in client.sql()") from error
            if _OUR_SERVER in error.unsupported_flags:
                raise statuses.cluster_error(statuses.NOT_SUPPORTED, f"{what}: set_diff() cannot read {server.address}",
                                             advice="changes(), which also reads Apache Kudu") from error
            if self._search is not None and LEADER_READS in error.unsupported_flags:
                self._search.unsupported_by(server)
                deadline.note(error, what)
            elif self._columnar and _COLUMNAR_LAYOUT in error.unsupported_flags:
                self._columnar = False      # a server from before 1.12
            else:
                raise self._cluster.refusal(error) from error
        elif self._scanner and (next_ := after_call(error)) in (Next.AGAIN, Next.AUTHENTICATE):
            # The server has not executed the RPC, so the same scanner is asked again.
            await self._cluster.after_failure(next_, error, self.tablet, server, self._table, deadline, what)
        else:
            await self._go_on_after(after_call(error), self._cluster.refusal(error), server, deadline, what)

    def _candidate(self) -> TabletServer | None:
        """Choose a replica for a new scanner from the cached locations, or return None."""
        tablet = self.tablet
        if self.spec.selection == LEADER_ONLY:
            return tablet.leader_or_guess() if self._search is None else self._search.candidate()
        replicas = [server for server in tablet.replicas if server.uuid not in tablet.avoided]
        if self._refusing:
            replicas.sort(key=lambda server: server != tablet.leader)
        return min(self._cluster.by_distance(replicas), key=lambda server: server.uuid in self._refusing, default=None)

    @property
    def _reads_snapshot(self) -> bool:
        """Whether a replica first waits until it has all rows, so that a follower is as good as the leader."""
        return self.snapshot is not None or self.spec.read_mode != LATEST

    @property
    def _can_move(self) -> bool:
        """Whether the scan may go on with another scanner."""
        return self.spec.by_key or bool(self.spec.keys) or not self._rows

    async def _choose(self, deadline: Deadline, what: str) -> TabletServer:
        """Choose a replica for a new scanner, asking the master if necessary."""
        if self._search is not None:
            server = await self._search.next_server(deadline, what)
        else:
            server = self._candidate() or await self._cluster.locations.leader_of(self.tablet, deadline, what,
                                                                                  may_guess=self._reads_snapshot)
        if server is None:
            raise self._gone()
        return server

    async def _after_refusal(self, server: TabletServer, trouble: ClusterError, deadline: Deadline, what: str) -> None:
        """Prepare to try another replica after one has refused the scan.

        If no replica is left, back off and ask the master: the leader may have been partitioned and replaced.
        """
        self._refusing.add(server.uuid)
        if (other := self._candidate()) is not None and other.uuid not in self._refusing:
            deadline.note(trouble, what)
            return
        await deadline.pause(trouble, what)
        with suppress(ClusterError):    # the replicas that are known can still be tried without a master
            await self._cluster.locations.find_again(self.tablet, Deadline(min(PATIENCE_S, deadline.left_s)))
        self._refusing.difference_update(replica.uuid for replica in self.tablet.replicas)
        if self._search is not None:
            self._search.begin_round()

    def _gone(self) -> ClusterError:
        return statuses.cluster_error(statuses.NOT_FOUND, f"tablet {self.tablet.id} of {self._table.name} is gone",
                                      advice="the table was altered or dropped: open it again")

    async def _within(self, call: _ScanCall, deadline: Deadline, what: str) -> Answer:
        """Await the response. Raises CallTimeout at the deadline, or if the server hangs and the scan can fail over."""
        server, response = call
        patience_s = min(PATIENCE_S, self.spec.timeout_s / 2)
        while not response.done():
            if (await asyncio.wait((response,), timeout=min(patience_s, deadline.left_s)))[0]:
                break
            if deadline.is_over:
                raise CallTimeout(f"{what}: no response in time")
            if (self._reads_snapshot or self._search is not None) and not self._scanner and await leads_no_more(
                    self._cluster.locations, self.tablet, server, deadline) and not response.done():
                self._refusing.add(server.uuid)
                raise CallTimeout(f"{what}: {server.address} has not opened the scanner, and is not the leader")
            if self._can_move and deadline.left_s > PATIENCE_S and await self._hangs(server) and not response.done():
                raise CallTimeout(f"{what}: {server.address} does not respond")
        self._require_not_closed()
        return response.result()

    async def _hangs(self, server: TabletServer) -> bool:
        """Whether the server does not even respond to a ping. A busy server responds, if only with an error."""
        try:
            await self._proxy(server).call("Ping", None, CallOptions(PATIENCE_S))
        except CallTimeout:
            return True
        except RpcError:
            pass                                # the RPC in flight will fail too
        return False

    def _send(self, server: TabletServer, deadline: Deadline | None) -> _ScanCall:
        return self._await(server, self._ask(server, deadline))

    def _await(self, server: TabletServer, asking: Coroutine[Any, Any, Answer]) -> _ScanCall:
        response = start_task(asking, name="ask for rows")
        response.add_done_callback(_seen)
        self._ahead = _ScanCall(server, response)
        return self._ahead

    async def _ask(self, server: TabletServer, deadline: Deadline | None) -> Answer:
        request = pb.ScanRequestPB()
        flags: list[int] = []
        if self._scanner:
            request.scanner_id = self._scanner
        else:
            self._calls = 0
            flags = self._put_new_scan(new := request.new_scan_request, server)
            if self.snapshot is not None and self.snapshot < self.spec.schema_time:
                response = await self._ask_for_schema_time(server, new, deadline)
                if response.message.HasField("error"):
                    return response
            elif self.spec.by_key and new.read_mode != AT_SNAPSHOT and self.spec.is_local:
                response = await self._ask_for_latest_snapshot(server, new, flags, deadline)
                if response.message.HasField("error"):
                    return response
                new.read_mode, new.snap_timestamp = AT_SNAPSHOT, response.message.snap_timestamp
        if (batch_bytes := self.spec.batch_bytes) is None:
            batch_bytes = LATER_BATCH_BYTES if self._calls else BATCH_BYTES
        request.call_seq_id, request.batch_size_bytes = self._calls, batch_bytes
        channel = self._cluster.servers.channel(server.address)
        response = await Proxy(channel, TABLET_SERVER).call("Scan", request, CallOptions(
            None if deadline is None else deadline.left_s, required_flags=flags))
        return self._counted(server, channel, response)

    async def _adopted(self, attempt: Attempt) -> Answer:
        try:
            outcome = await attempt.within(None)
        finally:
            attempt.cancel()
        if isinstance(outcome, RpcError):
            raise outcome
        assert outcome is not None
        response = typed_method(TABLET_SERVER, "Scan").parse_response(outcome)
        return self._counted(attempt.server, attempt.channel, response)

    def _counted(self, server: TabletServer, channel: Channel, response: Answer) -> Answer:
        self._calls += 1
        if not response.message.HasField("error"):
            self._note(server, channel, response.message)
        return response

    async def _ask_for_schema_time(self, server: TabletServer, new: pb.NewScanRequestPB,
                                   deadline: Deadline | None) -> Answer:
        """Scan one row without columns, which waits until the replica has applied the table's alterations."""
        probe = pb.NewScanRequestPB(tablet_id=new.tablet_id, read_mode=AT_SNAPSHOT, limit=1,
                                    snap_timestamp=self.spec.schema_time,
                                    propagated_timestamp=self._propagated or None,
                                    authz_token=new.authz_token if new.HasField("authz_token") else None)
        return await self._probe(server, probe, (), deadline)

    async def _ask_for_latest_snapshot(self, server: TabletServer, new: pb.NewScanRequestPB, flags: Sequence[int],
                                       deadline: Deadline | None) -> Answer:
        """Scan one row in the mode in which the replica chooses a snapshot that it has already."""
        probe = copy(new)
        probe.read_mode, probe.order_mode, probe.limit = YOUR_WRITES, _UNORDERED, 1
        return await self._probe(server, probe, flags, deadline)

    async def _probe(self, server: TabletServer, probe: pb.NewScanRequestPB, flags: Sequence[int],
                     deadline: Deadline | None) -> Answer:
        return await self._proxy(server).call(
            "Scan", pb.ScanRequestPB(new_scan_request=probe, close_scanner=True),
            CallOptions(None if deadline is None else deadline.left_s, required_flags=flags))

    def _put_new_scan(self, new: pb.NewScanRequestPB, server: TabletServer) -> list[int]:
        """Fill the request, and return the feature flags that the server must support."""
        spec, flags, propagation = self.spec, [], self._cluster.propagation
        requirement = b"" if self._search is None else self._search.requirement(server)
        self._plan_recheck([] if requirement else spec.doubtful(self._table.client_schema))
        new.tablet_id = self.tablet.id.encode()
        new.MergeFromString(projection_of(self._columns) + mark_field(self._table.mark))
        for predicate in spec.predicates:
            position = self._table.schema.find(predicate.column)
            assert position is not None
            put_predicate(self._table.schema.columns[position], predicate, new.column_predicates.add())
        for raw in spec.wire_predicates:
            new.column_predicates.add().ParseFromString(raw)
        if spec.keys:
            put_keys(self._table.schema, spec.keys, new)
        if new.column_predicates:
            flags.append(COLUMN_PREDICATES)
        if self._columnar:
            new.row_format_flags = _COLUMNAR_ROWS
            flags.append(_COLUMNAR_LAYOUT)
        if spec.lower_key:
            new.start_primary_key = spec.lower_key
        if spec.upper_key:
            new.stop_primary_key = spec.upper_key
        if spec.limit is not None and self._recheck is None:
            new.limit = spec.limit - self._rows
        new.cache_blocks = spec.cache_blocks
        new.read_mode = AT_SNAPSHOT if self.snapshot is not None else spec.read_mode
        if self.snapshot is not None:
            new.snap_timestamp = self.snapshot
        elif self._search is not None and spec.read_mode == LATEST:
            self._awaited = 0 if requirement == REQUIRES_BARRIER else propagation.awaited_write(self.tablet, server)
            if self._awaited:
                new.read_mode = YOUR_WRITES
        if requirement:
            new.MergeFromString(requirement)
            flags.append(LEADER_READS)
        if spec.since is not None:
            new.snap_start_timestamp = spec.since
            if spec.merges:     # Only a change stream can tell whether it would crash a server of Kudu.
                flags.append(_OUR_SERVER)
            if spec.columns and self._table.schema.find((last := new.projected_columns[-1]).name) is None:
                last.type, last.read_default_value = _IS_DELETED, b"\0"
        if spec.is_local and spec.read_mode == LATEST:      # A later timestamp could not be reached without a majority.
            self._propagated = propagation.last_writes.get(self.tablet.id, 0)
        else:
            self._propagated = propagation.timestamp_for(self.tablet, server, self._cluster.latest_timestamp)
        if self._propagated:
            new.propagated_timestamp = self._propagated
        new.order_mode = _ORDERED if spec.by_key else _UNORDERED
        if self._last_key is not None:
            new.last_primary_key = self._last_key
            if not spec.descending:
                new.ClearField("start_primary_key")     # servers refuse a request with both
        if spec.descending:
            new.MergeFromString(pb.ScanOrderPB(descending=True).SerializeToString())
            flags.append(pb.ScanOrderPB.DESCENDING_SCANS)
        if spec.rankings:
            new.MergeFromString(pb.ScanOrderPB(rankings=[
                {"order": [{"name": name, "descending": descending} for name, descending in order], "limit": limit}
                for order, limit in spec.rankings]).SerializeToString())
        if token := self._cluster.authz_token(self._table.id):
            new.authz_token.ParseFromString(token)
        return flags

    def _plan_recheck(self, doubtful: list[Predicate]) -> None:
        """Choose the columns of the next scanner, and the predicates that the client evaluates again."""
        self._columns, self._recheck = self.spec.columns, None
        if doubtful:
            self._columns = with_columns(self._table, self.spec, [one.column for one in doubtful])
            place = self._columns.names.index
            self._recheck = BlockFilter(self._columns, self.spec.columns,
                                        [(place(one.column), one.kind, one.cells) for one in doubtful],
                                        list(map(place, self.spec.columns.names)))

    async def _go_on_after(self, next_: Next, trouble: ClusterError, server: TabletServer, deadline: Deadline,
                           what: str) -> None:
        """Prepare another attempt, or raise the trouble."""
        had_scanner = bool(self._forget_scanner())
        if next_ is Next.FAIL:
            raise trouble
        if had_scanner and next_ is Next.AGAIN:         # the scanner may have advanced past a lost response
            next_ = Next.REOPEN
        if not self._can_move:
            trouble.add_note(f"{self._rows} rows of tablet {self.tablet.id} were read before")
            trouble.advice = "set_fault_tolerant(), with which a scan goes on at another replica"
            raise trouble
        if self._search is not None and next_ in (Next.OTHER_LEADER, Next.OTHER_SERVER, Next.LOOK_UP):
            self._search.failed_at(server)
        if next_ is Next.LOOK_UP and not await self._cluster.locations.find_again(self.tablet, deadline):
            raise self._gone()
        if next_ is Next.REOPEN:
            deadline.note(trouble, what)
        elif next_ is Next.AGAIN:
            await self._after_refusal(server, trouble, deadline, what)
        else:
            await self._cluster.after_failure(next_, trouble, self.tablet, server, self._table, deadline, what)

    # -- responses -----------------------------------------------------------------------------------------------------
    def _forget_scanner(self) -> bytes:
        """Stop keeping the scanner alive. Returns its id, which is empty if none is open."""
        if self._keep_alive is not None:
            self._keep_alive.stop()
        scanner, self._scanner, self._keep_alive = self._scanner, b"", None
        return scanner

    def _note(self, server: TabletServer, channel: Channel, response: pb.ScanResponsePB) -> None:
        """Record what a response says about the scanner as soon as it arrives; its rows may be taken much later."""
        if self._search is not None and not self._scanner:
            self._search.served_by(server)
        self.server, self._table = server, self._table.unbound      # A scan that has begun goes on after a swap.
        if self._awaited:
            self._cluster.propagation.holders[self.tablet.id], self._awaited = (server.uuid, self._awaited), 0
        scanner = self._forget_scanner()
        if response.has_more_results:
            self._scanner = response.scanner_id or scanner  # only the first response has the id
            self._keep_alive = KeepAlive(self._cluster.servers, channel, self._scanner)
        if response.HasField("snap_timestamp") and (self.spec.read_mode != LATEST or self.spec.by_key):
            self.snapshot, self._search = response.snap_timestamp, None

    def _taken(self, response: Answer) -> ColumnBlock:
        self._ahead = None
        reply: pb.ScanResponsePB = response.message
        if reply.HasField("propagated_timestamp"):
            self.server_time = reply.propagated_timestamp
            self._cluster.observe(self.server_time)
        if reply.HasField("resource_metrics"):
            self._metrics.add(reply.resource_metrics)
        if reply.last_primary_key:
            self._last_key = reply.last_primary_key
        self._over = not reply.has_more_results
        if self._scanner and self.server is not None:
            self._send(self.server, None)
        block = block_of(self._columns, reply, response.sidecars)
        if len(block) and (self.spec.descending or (self.spec.by_key and self._last_key is None)):
            self._last_key = reply.last_primary_key     # also the empty key, which servers do not send
        if not (self._over or self._scanner or self.spec.descending) and self._last_key:        # after release()
            self._over = is_greatest_key(self._table.schema, self._last_key)
        return block


def with_columns(table: TableInfo, spec: ScanSpec, names: Sequence[str]) -> Schema:
    """Return a scan's columns, and those of these that it lacks. The last column of a diff scan stays the last."""
    shown = spec.columns.names
    read = table.client_schema.project(list(dict.fromkeys([*(shown if spec.since is None else shown[:-1]), *names])))
    return read if spec.since is None else with_deleted_column(read, shown[-1])


@lru_cache(64)
def projection_of(columns: Schema) -> bytes:
    """Return a serialized NewScanRequestPB with only these projected columns. Filling them is slow beside a lookup."""
    new = pb.NewScanRequestPB()
    for column in columns:
        replace(column, id=None, is_key=False, comment="").to_pb(new.projected_columns.add())
    return bytes(new.SerializePartialToString())


def scan_closed() -> ClusterError:
    return statuses.cluster_error(statuses.ABORTED, "the scan was closed while a reader waited for its rows")


def _seen(task: asyncio.Task[Answer]) -> None:
    """Mark the error as retrieved. It is raised when its batch is asked for, if that ever happens."""
    if not task.cancelled():
        task.exception()


def block_of(columns: Schema, response: pb.ScanResponsePB, sidecars: Sequence[memoryview]) -> ColumnBlock:
    """Decode the rows of a scan response, in either layout."""
    if response.HasField("columnar_data"):
        block = response.columnar_data

        def part(column: Any, name: str) -> memoryview | None:
            return sidecars[getattr(column, name)] if column.HasField(name) else None

        return decode_columnar(columns, block.num_rows, [
            (sidecars[column.data_sidecar], part(column, "varlen_data_sidecar"),
             part(column, "non_null_bitmap_sidecar")) for column in block.columns])
    rows = response.data
    cells = sidecars[rows.rows_sidecar] if rows.num_rows and len(columns) else b""
    return decode_rowwise(columns, rows.num_rows, cells,
                          sidecars[rows.indirect_data_sidecar] if rows.HasField("indirect_data_sidecar") else None)
