"""Rows out of one tablet: a scanner on a server, its batches, and where to go on when the server is gone.

 S1  A batch is asked for while the one before it is being used, so server and client work at the same time.
 S2  An answer that is read ahead waits as long as its reader likes: its time begins when it is asked for.
 S3  A scan that has handed out no row yet begins anew on another replica. One by key goes on behind its last row, at
     the same snapshot. Any other is an error that says so: a reader must get each row exactly once.
 S4  A server that refused a call for now did not carry it out: the same scanner is asked again.
 S5  The latest rows come from a replica that the master calls the leader, and have all that this client wrote. Others
     may lack rows that were acknowledged, and so may a new leader at first: it is told which time it has to wait for.
 S6  A server that hangs is left while there is time for another.
Runs on one loop's thread.
"""
from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.columns.kudu_columnar import decode_columnar
from kudu_storage._native.columns.kudu_rowwise import decode_rowwise
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.attempts import PATIENCE_S
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.metrics import Metrics
from kudu_storage.client.cluster.servers import TABLET_SERVER
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablets import Tablet, TabletServer
from kudu_storage.client.cluster.verdicts import Next, after_call, after_tablet_error
from kudu_storage.client.cluster.wire_predicates import put_predicate
from kudu_storage.common.schema import Schema
from kudu_storage.errors import CallTimeout, ClusterError, RequestRefused, RpcError
from kudu_storage.protos import message_class
from kudu_storage.rpc.proxy import Answer, CallOptions, Proxy
from kudu_storage.table.predicates import Predicate

if TYPE_CHECKING:
    from kudu_storage.client.cluster.cluster import Cluster

# kudu.ReadMode, kudu.OrderMode, kudu.ReplicaSelection
LATEST, AT_SNAPSHOT, YOUR_WRITES = 1, 2, 3
_UNORDERED, _ORDERED = 1, 2
LEADER_ONLY, CLOSEST_REPLICA, FIRST_REPLICA = 1, 2, 3
# kudu.tserver.TabletServerFeatures, and the flag of a request
_COLUMN_PREDICATES, _COLUMNAR_LAYOUT, _COLUMNAR_ROWS = 1, 5, 2
BATCH_BYTES: Final = 1 << 20
BATCH_BYTES_MAX: Final = 8 << 20


@dataclass(frozen=True)
class ScanSpec:
    """What a scan wants of each tablet. Keys are encoded, times hybrid."""

    columns: Schema                             # without ids, in the order wanted
    predicates: tuple[Predicate, ...] = ()
    wire_predicates: tuple[bytes, ...] = ()     # kudu.ColumnPredicatePB, of scan tokens
    lower_key: bytes = b""
    upper_key: bytes = b""                      # empty: open
    read_mode: int = LATEST
    snapshot: int | None = None
    since: int | None = None                    # a diff scan from then on
    limit: int | None = None
    by_key: bool = False                        # and therefore able to go on elsewhere
    batch_bytes: int = BATCH_BYTES
    cache_blocks: bool = True
    selection: int = LEADER_ONLY
    timeout_s: float = 30.0                     # of one batch


class TabletScan:
    """The rows of one tablet, batch after batch."""

    def __init__(self, cluster: Cluster, table: TableInfo, tablet: Tablet, spec: ScanSpec,
                 metrics: Metrics) -> None:
        self.tablet = tablet
        self.spec = spec
        self.server: TabletServer | None = None     # that has the scanner, or had it last
        self.snapshot: int | None = spec.snapshot   # that the first server chose
        self._cluster, self._table, self._metrics = cluster, table, metrics
        self._scanner = b""                         # its id there; empty: none is open
        self._calls = 0                             # made for it
        self._last_key = b""
        self._rows = 0                              # handed out
        self._columnar = True
        self._awaited: str | None = None            # the server that has this client's writes, as the scan was opened
        self._ahead: asyncio.Task[Answer] | None = None
        self._over = False

    # -- what its user calls -------------------------------------------------------------------------------------------
    async def next_batch(self) -> ColumnBlock | None:
        """The next rows; None: there are no more. Raises ClusterError."""
        deadline = Deadline(self.spec.timeout_s)
        while not self._over:
            answer = await self._answer(deadline)
            block = self._taken(answer)
            if len(block):
                self._rows += len(block)
                return block
        return None

    async def open(self) -> None:
        """Open a scanner, if none is yet: snapshot and server are known then."""
        if not self._scanner and not self._over and self._ahead is None:
            answer = await self._answer(Deadline(self.spec.timeout_s))
            self._ahead = asyncio.get_running_loop().create_task(_given(answer))

    async def keep_alive(self) -> None:
        """Tell the server that the scanner is still of use. Raises ClusterError: it is gone."""
        if not self._scanner or self.server is None:
            return
        request = message_class("kudu.tserver.ScannerKeepAliveRequestPB")(scanner_id=self._scanner)
        try:
            options = CallOptions(self.spec.timeout_s)
            message = (await self._proxy(self.server).call("ScannerKeepAlive", request, options)).message
        except RpcError as error:
            raise self._cluster.refusal(error) from error
        if message.HasField("error"):
            raise statuses.error_of(message.error.status)

    async def close(self) -> None:
        """Let the server forget the scanner, without waiting for its word."""
        self._over = True
        if self._ahead is not None:
            self._ahead.cancel()
            await asyncio.gather(self._ahead, return_exceptions=True)
            self._ahead = None
        scanner, self._scanner = self._scanner, b""
        if scanner and self.server is not None:
            request = message_class("kudu.tserver.ScanRequestPB")(
                scanner_id=scanner, call_seq_id=self._calls, batch_size_bytes=0, close_scanner=True)
            with suppress(RpcError):    # it forgets the scanner by itself after a minute
                await self._proxy(self.server).call("Scan", request, CallOptions(1.0))

    # -- calls ---------------------------------------------------------------------------------------------------------
    def _proxy(self, server: TabletServer) -> Proxy:
        return self._cluster.servers.proxy(server.address, TABLET_SERVER)

    async def _answer(self, deadline: Deadline) -> Answer:
        """The next response without an error in it, from whichever replica gives one."""
        what = f"scanning tablet {self.tablet.id} of {self._table.name}"
        while True:
            ahead, self._ahead = self._ahead, None
            server = self.server
            try:
                if ahead is None:
                    if not self._scanner:
                        server = await self._choose(deadline, what)
                    assert server is not None
                    ahead = self._asked(server, deadline)
                answer = await self._within(ahead, server, deadline, what)
            except RequestRefused as error:
                if self._columnar and _COLUMNAR_LAYOUT in error.unsupported_flags and server is not None:
                    self._columnar = False      # a server from before 1.12
                    continue
                raise self._cluster.refusal(error) from error
            except RpcError as error:
                next_ = after_call(error)
                if self._scanner and server is not None and next_ in (Next.AGAIN, Next.AUTHENTICATE):       # S4
                    await self._cluster.after_failure(next_, error, self.tablet, server, self._table, deadline, what)
                else:
                    await self._go_on_after(next_, self._cluster.refusal(error), server, deadline, what)
                continue
            if not answer.message.HasField("error"):
                self.server = server
                if server is not None and self._awaited is not None:
                    self._cluster.writes.followed(self.tablet.id, self._awaited, server.uuid)
                    self._awaited = None
                self._note(answer.message)
                return answer
            told = answer.message.error
            next_ = after_tablet_error(told.code, told.status.code)
            await self._go_on_after(next_, statuses.error_of(told.status), server, deadline, what)

    async def _choose(self, deadline: Deadline, what: str) -> TabletServer:
        """A replica to open a scanner at."""
        if self.spec.selection != LEADER_ONLY:
            found = next((server for server in self._cluster.by_distance(self.tablet.replicas)
                          if server.uuid not in self.tablet.avoided), None)
            if found is not None:
                return found
        server = await self._cluster.locations.leader_of(
            self.tablet, deadline, what, may_guess=self.snapshot is not None or self.spec.read_mode != LATEST)
        if server is None:
            raise self._gone()
        return server

    def _gone(self) -> ClusterError:
        return statuses.cluster_error(statuses.NOT_FOUND, f"tablet {self.tablet.id} of {self._table.name} is gone",
                                      advice="the table was altered or dropped: open it again")

    async def _within(self, asked: asyncio.Task[Answer], server: TabletServer | None, deadline: Deadline,
                      what: str) -> Answer:
        """Raises CallTimeout when the deadline comes first, or when the server hangs and another one can go on."""
        can_move = self.spec.by_key or not self._rows
        try:
            while not (await asyncio.wait((asked,), timeout=min(PATIENCE_S, deadline.left_s)))[0]:
                if deadline.is_over:
                    raise CallTimeout(f"{what}: no answer in time")
                if can_move and server is not None and await self._hangs(server) and not asked.done():
                    raise CallTimeout(f"{what}: {server.address} answers nothing")
        except BaseException:
            asked.cancel()
            raise
        return asked.result()

    async def _hangs(self, server: TabletServer) -> bool:
        """Whether it does not even answer a ping. One that has much to do says so, or answers."""
        try:
            await self._proxy(server).call("Ping", None, CallOptions(PATIENCE_S))
        except CallTimeout:
            return True
        except RpcError:
            pass                                # the call under way will tell
        return False

    def _asked(self, server: TabletServer, deadline: Deadline | None) -> asyncio.Task[Answer]:
        asked = asyncio.get_running_loop().create_task(self._ask(server, deadline), name="ask for rows")
        asked.add_done_callback(_seen)
        return asked

    async def _ask(self, server: TabletServer, deadline: Deadline | None) -> Answer:
        request: Any = message_class("kudu.tserver.ScanRequestPB")()
        flags: list[int] = []
        if self._scanner:
            request.scanner_id = self._scanner
        else:
            self._calls = 0
            flags = self._put_new_scan(request.new_scan_request, server)
        request.call_seq_id, request.batch_size_bytes = self._calls, self.spec.batch_bytes
        answer = await self._proxy(server).call("Scan", request, CallOptions(
            None if deadline is None else deadline.left_s, required_flags=flags))
        self._calls += 1
        return answer

    def _put_new_scan(self, new: Any, server: TabletServer) -> list[int]:
        """Fill the request; gives the features that the server must know."""
        spec, flags = self.spec, []
        new.tablet_id = self.tablet.id.encode()
        for column in spec.columns:
            replace(column, id=None, is_key=False, comment="").to_pb(new.projected_columns.add())
        for predicate in spec.predicates:
            position = self._table.schema.find(predicate.column)
            assert position is not None
            put_predicate(self._table.schema.columns[position], predicate, new.column_predicates.add())
        for raw in spec.wire_predicates:
            new.column_predicates.add().ParseFromString(raw)
        if new.column_predicates:
            flags.append(_COLUMN_PREDICATES)
        if self._columnar:
            new.row_format_flags = _COLUMNAR_ROWS
            flags.append(_COLUMNAR_LAYOUT)
        if spec.lower_key:
            new.start_primary_key = spec.lower_key
        if spec.upper_key:
            new.stop_primary_key = spec.upper_key
        if spec.limit is not None:
            new.limit = spec.limit - self._rows
        new.cache_blocks = spec.cache_blocks
        new.read_mode = AT_SNAPSHOT if self.snapshot is not None else spec.read_mode
        if self.snapshot is not None:
            new.snap_timestamp = self.snapshot
        elif spec.selection == LEADER_ONLY and spec.read_mode == LATEST:
            self._awaited = self._cluster.writes.server_of(self.tablet.id)
            if self._awaited not in (None, server.uuid):
                new.read_mode = YOUR_WRITES
        if spec.since is not None:
            new.snap_start_timestamp = spec.since
        if self._cluster.latest_timestamp:
            new.propagated_timestamp = self._cluster.latest_timestamp
        new.order_mode = _ORDERED if spec.by_key else _UNORDERED
        if self._last_key:
            new.last_primary_key = self._last_key
        if token := self._cluster.authz_token(self._table.id):
            new.authz_token.ParseFromString(token)
        return flags

    async def _go_on_after(self, next_: Next, trouble: ClusterError, server: TabletServer | None, deadline: Deadline,
                           what: str) -> None:
        """Prepare another attempt (S3), or raise the trouble."""
        had_scanner, self._scanner = bool(self._scanner), b""
        if next_ is Next.FAIL:
            raise trouble
        if had_scanner and next_ is Next.AGAIN:         # the scanner may have moved on behind an answer that is lost
            next_ = Next.REOPEN
        if self._rows and not self.spec.by_key:
            trouble.add_note(f"{self._rows} rows of tablet {self.tablet.id} were read before")
            trouble.advice = "set_fault_tolerant(), with which a scan goes on at another replica"
            raise trouble
        if next_ is Next.LOOK_UP and not await self._cluster.locations.find_again(self.tablet, deadline):
            raise self._gone()
        if next_ is Next.REOPEN:
            deadline.note(trouble, what)
        elif server is not None:
            await self._cluster.after_failure(next_, trouble, self.tablet, server, self._table, deadline, what)

    # -- answers -------------------------------------------------------------------------------------------------------
    def _note(self, told: Any) -> None:
        """What open() has to know of an answer whose rows are taken later."""
        if not told.has_more_results:
            self._scanner = b""
        elif told.scanner_id:                   # the first answer alone has it
            self._scanner = told.scanner_id
        if told.HasField("snap_timestamp") and (self.spec.read_mode != LATEST or self.spec.by_key):
            self.snapshot = told.snap_timestamp

    def _taken(self, answer: Answer) -> ColumnBlock:
        told = answer.message
        if told.HasField("propagated_timestamp"):
            self._cluster.observe(told.propagated_timestamp)
        if told.HasField("resource_metrics"):
            self._metrics.add(told.resource_metrics)
        if told.last_primary_key:
            self._last_key = told.last_primary_key
        self._over = not told.has_more_results
        if self._scanner and self.server is not None:
            self._ahead = self._asked(self.server, None)
        return _block(self.spec.columns, told, answer.sidecars)


async def _given(answer: Answer) -> Answer:
    return answer


def _seen(task: asyncio.Task[Answer]) -> None:
    """An error is told when its batch is asked for, if it ever is."""
    if not task.cancelled():
        task.exception()


def _block(columns: Schema, told: Any, sidecars: Sequence[memoryview]) -> ColumnBlock:
    if told.HasField("columnar_data"):
        rows = told.columnar_data

        def part(column: Any, name: str) -> memoryview | None:
            return sidecars[getattr(column, name)] if column.HasField(name) else None

        return decode_columnar(columns, rows.num_rows, [
            (sidecars[column.data_sidecar], part(column, "varlen_data_sidecar"),
             part(column, "non_null_bitmap_sidecar")) for column in rows.columns])
    rows = told.data
    cells = sidecars[rows.rows_sidecar] if rows.num_rows and len(columns) else b""
    return decode_rowwise(columns, rows.num_rows, cells,
                          sidecars[rows.indirect_data_sidecar] if rows.HasField("indirect_data_sidecar") else None)
