"""The four read RPCs of TabletServerService. The event loop validates and responds; worker threads read the rows.

- The RPCs of one scanner run one at a time. One that fails, is cancelled or is out of sequence ends the scanner, so no
  client skips rows that it never received.
- The event loop itself reads only a few rows from memory, which takes less time than a thread switch. A scan that needs
  no more than that gets its response at once, without a task or a scanner. short_requests.pyx serves the most common of
  these natively.
- While a response is being sent, a worker prepares the next one, of the same size.
"""
import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from google.protobuf.message import Message

from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_servers.tablet_replica.counts import ScanCounts
from kudu_servers.tablet_replica.leader_gate import LeaderGate
from kudu_servers.tablet_replica.memory_gate import MemoryGate
from kudu_servers.tserver.scans.admission import ScanAdmission
from kudu_servers.tserver.scans.key_ranges import split_key_range
from kudu_servers.tserver.scans.new_scan import (
    LINEARIZABLE,
    NewScan,
    must_catch_up,
    plan_of,
    requirement_of,
    settings_of,
)
from kudu_servers.tserver.scans.options import ScanOptions
from kudu_servers.tserver.scans.ports import Readable
from kudu_servers.tserver.scans.refusals import READ_ERRORS, busy, invalid, refusing
from kudu_servers.tserver.scans.scanners import FinishedScan, Outcome, Scanners, ServerScanner, expired
from kudu_servers.tserver.scans.selections import key_of
from kudu_storage._native.base import Durations, HybridClock
from kudu_storage.common.limits import KIB, MIB
from kudu_storage.common.protos import message_class, pb
from kudu_storage.rpc.services import Answer, CallRefused, Handler, Request, Response, parse_message
from kudu_storage.tablet.scans.served_scan import ScanBatch, ShortScans
from kudu_storage.tablet.scans.wire_blocks import RowwiseResponse, Sidecar
from kudu_storage.tablet.stores.schema_caches import schema_cache

# A larger request is checked by a worker: its lists may have a million values.
_SMALL_REQUEST_BYTES: Final = 8 * KIB
# Of short scans: so many settings are remembered, and as many plans.
_REMEMBERED_MAX: Final = 1024
# A client that asks for smaller batches is in no hurry, and may ask for another size next time.
_AHEAD_BYTES_MIN: Final = 64 * KIB
# A connection with this many bytes of unsent responses gets no more rows.
UNSENT_BYTES_MAX: Final = 256 * MIB
# A wait ends this long before the RPC's deadline, so that the client receives the reason.
_RESPONSE_S: Final = 0.01
_DEFAULTS: Final = ScanOptions()


@dataclass(slots=True)
class _Attempt:
    """The result of trying to serve a scan in the event loop."""

    sidecars: Sequence[Sidecar] | None      # of the response, or None if the scan was not served
    validated: NewScan | None               # a scan that was not served, if it was validated already


_NOT_ATTEMPTED: Final = _Attempt(None, None)


class _Arrival(NamedTuple):
    """When an RPC was read from its socket, and when its handler began, by time.monotonic_ns()."""

    received_ns: int
    handled_ns: int


class ScanService:
    """The handlers of the read RPCs. Create and use it on the event loop.

    Args:
        running: Returns the running tablet with an id, or raises TabletRefusal.
        memory: Admits new scans within the server's memory limit.

    Attributes:
        quiescing: New scans are rejected so that clients go to other servers. Open ones continue.
    """

    def __init__(self, running: Callable[[str], Readable], clock: HybridClock, options: ScanOptions = _DEFAULTS,
                 memory: MemoryGate | None = None, note_large_scan: Callable[[], None] = lambda: None) -> None:
        self.quiescing = False
        self._rows_returned_count = 0       # by the general path
        self._loop = asyncio.get_running_loop()
        self._running = running
        self._clock = clock
        self._options = options
        self._memory = memory
        self._note_large_scan = note_large_scan
        self._scanners = Scanners(options, memory)
        remember = schema_cache(_REMEMBERED_MAX)
        self._short = ShortScans(self._loop, running=running, timestamp=clock.timestamp,
                                 bytes_at_once=self._bytes_at_once, settings_of=remember(settings_of),
                                 plan_of=remember(plan_of))

    def set_options(self, options: ScanOptions) -> None:
        """Change the options from the next RPC on, also for open scanners."""
        self._options = options
        self._scanners.set_options(options)

    def handlers(self) -> dict[str, Handler]:
        general, in_worker = _handler("Scan", self._scan, self._scan_at_once), _handler("Scan", self._scan)
        serve_short = self._short.serve

        def scan(call: Request, confirmed: LeaderGate | None = None) -> Any:
            try:
                served = serve_short(call, confirmed)
            except TabletRefusal:
                served = None
            except READ_ERRORS:
                served = False
            if type(served) is tuple:
                return Response(*served)
            return general(call) if served is None else scan_confirmed(call, served) if served else in_worker(call)

        async def scan_confirmed(call: Request, gate: LeaderGate) -> Any:
            try:
                await gate.confirm(max(0.0, self._left_s(call.deadline)))
            except TabletRefusal as refusal:
                return refusing(pb.ScanResponsePB, refusal)
            return response if type(response := scan(call, gate)) is Response else await response

        return {"Scan": scan,
                "ScannerKeepAlive": _handler("ScannerKeepAlive", self._keep_alive),
                "Checksum": _handler("Checksum", self._checksum),
                "SplitKeyRange": _handler("SplitKeyRange", self._split)}

    @property
    def rows_returned_count(self) -> int:
        """The number of rows that all Scan RPCs have returned."""
        return self._rows_returned_count + self._short.rows_returned_count

    @property
    def active_count(self) -> int:
        """The number of open scanners."""
        return len(self._scanners)

    @property
    def memory_bytes(self) -> int:
        """The memory that all open scanners hold."""
        return self._scanners.charged_bytes

    @property
    def expired_count(self) -> int:
        """The number of scanners that have expired."""
        return self._scanners.expired_count

    def scanner_durations(self) -> Durations:
        """Return the lifetimes of the scanners that have ended."""
        return self._scanners.durations.copy()

    def open_scanners(self) -> list[ServerScanner]:
        return self._scanners.all()

    def finished_scans(self) -> list[FinishedScan]:
        """Return the scans that ended last, the latest first. Those that needed no scanner are not among them."""
        return list(self._scanners.finished)

    async def drop_tablet(self, tablet_id: str) -> None:
        """Wait until no scan needs the tablet; those that have begun go on without it. `running` must refuse it
        already."""
        await self._scanners.drop_tablet(tablet_id)

    async def close(self) -> None:
        await self._scanners.close()

    # -- the calls: each fills its response, and gives the sidecars ----------------------------------------------------
    def _scan_at_once(self, call: Request, request: pb.ScanRequestPB, response: pb.ScanResponsePB) -> _Attempt:
        """Serve a short scan in the event loop. Any other RPC, and any error, is left to _scan()."""
        size_bytes = self._bytes_at_once(call, _asked_bytes(request))
        if request.call_seq_id or request.HasField("scanner_id") or not size_bytes:
            return _NOT_ATTEMPTED
        arrival, asked = self._arrival(call), request.new_scan_request
        try:
            tablet = self._tablet(call, asked.tablet_id)
            if _needs_barrier(asked, tablet) or must_catch_up(asked, tablet):
                return _NOT_ATTEMPTED
            if requirement_of(asked):
                tablet.leader_gate.require_open()
            new = NewScan(asked, tablet, False, key_of(asked, tablet.rows.schema))
            at = new.pick_timestamp(self._clock)
            batch = new.at_once(at, size_bytes) if at is None or at <= tablet.clean_time else None
        except (TabletRefusal, *READ_ERRORS):
            return _NOT_ATTEMPTED
        if batch is None:
            return _Attempt(None, new)
        tablet.scan_counts.started += 1
        _count(tablet.scan_counts, batch, len(asked.projected_columns))
        if at is not None:
            response.snap_timestamp = at
        return _Attempt(self._fill_response(batch, arrival, response), None)

    def _bytes_at_once(self, call: Request, asked_bytes: int | None) -> int:
        """Return the size limit of a response that the event loop itself may give now, or 0 for none."""
        if (len(call.message) > _SMALL_REQUEST_BYTES or self.quiescing or call.peer.unsent_bytes > UNSENT_BYTES_MAX
                or self._options.scanner_inject_latency_on_each_batch_ms):
            return 0
        return self._batch_bytes(asked_bytes)

    async def _scan(self, call: Request, request: pb.ScanRequestPB, response: pb.ScanResponsePB,
                    new: NewScan | None = None) -> Sequence[Sidecar]:
        arrival = self._arrival(call)
        if call.peer.unsent_bytes > UNSENT_BYTES_MAX:
            raise busy(f"more than {UNSENT_BYTES_MAX // MIB} MiB of responses are waiting for the client to read them "
                       "from this connection")
        if _is_first_of(request, "new_scan_request", "scanner_id"):
            batch = await self._begin(call, request, request.new_scan_request, response, is_checksum=False, new=new)
        else:
            batch = await self._continue(call, request, request.scanner_id, is_checksum=False)
        return self._fill_response(batch, arrival, response)

    def _arrival(self, call: Request) -> _Arrival:
        waited_s, now_ns = self._loop.time() - call.received, time.monotonic_ns()
        return _Arrival(now_ns - int(waited_s * 1e9), now_ns)

    def _fill_response(self, batch: ScanBatch, arrival: _Arrival, response: pb.ScanResponsePB) -> Sequence[Sidecar]:
        _describe(batch, arrival, response)
        response.propagated_timestamp = self._clock.timestamp()
        if batch.last_key:
            response.last_primary_key = batch.last_key
        if batch.rows is None:
            return []
        self._rows_returned_count += batch.rows.row_count
        batch.rows.describe(response.data if isinstance(batch.rows, RowwiseResponse) else response.columnar_data)
        return batch.rows.sidecars

    async def _checksum(self, call: Request, request: pb.ChecksumRequestPB,
                        response: pb.ChecksumResponsePB) -> Sequence[Sidecar]:
        arrival = self._arrival(call)
        if _is_first_of(request, "new_request", "continue_request"):
            batch = await self._begin(call, request, request.new_request, response, is_checksum=True)
        else:
            batch = await self._continue(call, request, request.continue_request.scanner_id, is_checksum=True)
        _describe(batch, arrival, response)
        response.checksum = (request.continue_request.previous_checksum + batch.checksum) % 2**64
        response.rows_checksummed = batch.row_count
        return []

    async def _keep_alive(self, call: Request, request: pb.ScannerKeepAliveRequestPB,
                          response: pb.ScannerKeepAliveResponsePB) -> Sequence[Sidecar]:
        scanner = self._scanners.find(request.scanner_id, call.peer)
        if scanner is None:
            raise expired(request.scanner_id)
        if scanner.idle_since is not None:
            self._scanners.touch(scanner)
        return []

    async def _split(self, call: Request, request: pb.SplitKeyRangeRequestPB,
                     response: pb.SplitKeyRangeResponsePB) -> Sequence[Sidecar]:
        scanner = self._new_scanner(call, request.tablet_id)
        try:
            work = partial(split_key_range, request, scanner.tablet.rows, response)
            await scanner.result_of(self._scanners.start(scanner, work))
        finally:
            self._scanners.end(scanner, None)
        return []

    # -- the first call of a scan --------------------------------------------------------------------------------------
    def _tablet(self, call: Request, tablet_id: bytes) -> Readable:
        tablet = self._running(tablet_id[:KIB].decode(errors="replace"))
        call.trace = (tablet.tablet_id, ())
        return tablet

    def _new_scanner(self, call: Request, tablet_id: bytes) -> ServerScanner:
        return self._scanners.add(self._tablet(call, tablet_id), call.peer, len(call.message))

    async def _begin(self, call: Request, request: pb.ScanRequestPB | pb.ChecksumRequestPB, asked: pb.NewScanRequestPB,
                     response: pb.ScanResponsePB | pb.ChecksumResponsePB, *, is_checksum: bool,
                     new: NewScan | None = None) -> ScanBatch:
        if self.quiescing:
            raise TabletRefusal(TabletError.TABLET_NOT_RUNNING, AppStatus.SERVICE_UNAVAILABLE,
                                "Tablet server is quiescing")
        scanner, size_bytes = self._new_scanner(call, asked.tablet_id), self._batch_bytes(_asked_bytes(request))
        scanner.is_checksum, scanner.column_count = is_checksum, len(asked.projected_columns)
        try:
            self._scanners.charge(scanner, size_bytes)
            at = await self._open(scanner, asked, call, new, size_bytes)
            scanner.tablet.scan_counts.started += 1
            if size_bytes:
                batch = await self._next_batch(scanner, request, size_bytes)
            else:       # the client only opens it; Kudu looks at neither call_seq_id nor close_scanner then
                batch = await scanner.result_of(self._scanners.start(scanner, self._reading(scanner, 0, rows_min=0)))
                self._end_call(scanner, batch, 0)
        except BaseException:
            self._scanners.end(scanner)
            raise
        if batch.has_more or is_checksum:
            response.scanner_id = scanner.id
        if at is not None:
            response.snap_timestamp = at
        return batch

    async def _open(self, scanner: ServerScanner, asked: pb.NewScanRequestPB, call: Request,
                    new: NewScan | None, size_bytes: int) -> int | None:
        """Open the scanner's scan, unless its admission has read it already. Returns the snapshot's timestamp, or None
        for the latest rows."""
        tablet, is_small = scanner.tablet, len(call.message) <= _SMALL_REQUEST_BYTES
        await self._pass_gates(scanner, asked, call)
        if new is None or new.tablet is not tablet:
            check = partial(NewScan, asked, tablet, scanner.is_checksum)
            new = check(key_of(asked, tablet.rows.schema)) if is_small else await self._scanners.start(scanner, check)
        scanner.request_bytes += new.values_bytes
        at = new.pick_timestamp(self._clock)
        if at is not None and at > tablet.clean_time:
            now = self._loop.time
            steps = [("waiting", now())]
            call.trace = (tablet.tablet_id, steps)
            await self._until_clean(tablet, at, call.deadline)
            steps.append(("safe", now()))
            scanner.has_waited = True
        # Before the scan is opened, or it would hold the MemRowSets whose flush it waits for.
        scanner.require_alive()
        if self._memory is not None and self._memory.process is not None:
            await ScanAdmission(self._memory, self._scanners, self._options, scanner, new, at,
                                partial(self._left_s, call.deadline)).admit(size_bytes)
            scanner.require_alive()
        if scanner.ahead is None:
            scanner.scan = new.open(at) if is_small else await self._scanners.start(scanner, partial(new.open, at))
        return at

    async def _pass_gates(self, scanner: ServerScanner, asked: pb.NewScanRequestPB, call: Request) -> None:
        """Wait until the replica has the rows that the scan must see. Raises TabletRefusal."""
        tablet = scanner.tablet
        if requirement := requirement_of(asked):
            tablet.leader_gate.require_open()
        if must_catch_up(asked, tablet):
            await tablet.until_caught_up(max(0.0, min(self._waits_s(call.deadline))))
            if requirement:     # The wait of a new leader also ends when it steps down.
                tablet.leader_gate.require_open()
        if _needs_barrier(asked, tablet):
            await tablet.leader_gate.confirm(max(0.0, self._left_s(call.deadline)))
            scanner.has_waited = True

    def _left_s(self, deadline: float | None) -> float:
        return math.inf if deadline is None else deadline - _RESPONSE_S - self._loop.time()

    def _waits_s(self, deadline: float | None) -> tuple[float, float]:
        """Return two limits on a new scan's wait: --scanner_max_wait_ms, and the RPC's remaining time."""
        return self._options.scanner_max_wait_ms / 1000, self._left_s(deadline)

    async def _until_clean(self, tablet: Readable, at: int, deadline: float | None) -> None:
        """Wait until the tablet's clean time reaches `at`. Raises TabletRefusal.

        A client with time left gets a retriable error, and may try another replica. Any other client gets a timeout.
        """
        wait_s, left_s = self._waits_s(deadline)
        try:
            await tablet.until_clean(at, max(0.0, min(wait_s, left_s)))
        except TabletRefusal as refusal:
            if refusal.code is TabletError.THROTTLED and left_s < wait_s:
                raise TabletRefusal(TabletError.UNKNOWN_ERROR, AppStatus.TIMED_OUT, refusal.text) from None
            raise

    # -- batches -------------------------------------------------------------------------------------------------------
    async def _continue(self, call: Request, request: pb.ScanRequestPB | pb.ChecksumRequestPB, scanner_id: bytes, *,
                        is_checksum: bool) -> ScanBatch:
        size_bytes = self._batch_bytes(_asked_bytes(request))
        only_closes = request.close_scanner and not size_bytes
        scanner = self._scanners.find(scanner_id, call.peer)
        if scanner is not None and scanner.call_seq_id:     # no client knows it before its first response
            call.trace = (scanner.tablet.tablet_id, ())
            async with scanner.lock:
                try:
                    if only_closes:
                        self._scanners.end(scanner, Outcome.CLOSED)
                    elif not scanner.ended and scanner.is_checksum == is_checksum:
                        return await self._next_batch(scanner, request, size_bytes)
                except BaseException:
                    self._scanners.end(scanner)
                    raise
        if only_closes:
            return ScanBatch()
        raise expired(scanner_id)

    async def _next_batch(self, scanner: ServerScanner, request: pb.ScanRequestPB | pb.ChecksumRequestPB,
                          size_bytes: int) -> ScanBatch:
        if request.call_seq_id != scanner.call_seq_id:
            raise invalid(TabletError.INVALID_SCAN_CALL_SEQ_ID,
                          f"Invalid call sequence ID {request.call_seq_id}: the next one was {scanner.call_seq_id}")
        ahead, scanner.ahead, scanner.idle_since = scanner.ahead, None, None
        if latency_ms := self._options.scanner_inject_latency_on_each_batch_ms:
            size_bytes = min(size_bytes, 1)     # one batch of rows for each delay, so a scan takes as long as in Kudu
        if ahead is not None:
            batch = await scanner.result_of(ahead)
        elif (short := _short_batch(scanner, size_bytes)) is not None:
            batch = short
        else:
            batch = await scanner.result_of(self._scanners.start(scanner, self._reading(scanner, size_bytes)))
        if latency_ms and (batch.has_more or batch.row_count or (batch.rows is not None and batch.rows.row_count)):
            await asyncio.sleep(latency_ms / 1000)
        scanner.row_count += _count(scanner.tablet.scan_counts, batch, scanner.column_count)
        if batch.has_more and request.close_scanner:
            self._scanners.end(scanner, Outcome.CLOSED)
            batch.has_more = False
        self._end_call(scanner, batch, size_bytes)
        return batch

    def _end_call(self, scanner: ServerScanner, batch: ScanBatch, size_bytes: int) -> None:
        if scanner.scan is None or not batch.has_more:
            scanner.scan = None         # after its last batch it holds no stores
            self._scanners.end(scanner, Outcome.COMPLETE)
            return
        scanner.call_seq_id += 1
        self._scanners.charge(scanner, scanner.scan.held_bytes() + size_bytes)
        self._scanners.touch(scanner)
        if size_bytes >= _AHEAD_BYTES_MIN:
            self._note_large_scan()
        # Prepare the next response while this one is sent.
        if size_bytes >= _AHEAD_BYTES_MIN and self._scanners.has_memory:
            scanner.ahead = self._scanners.start(scanner, self._reading(scanner, size_bytes))
            scanner.ahead.add_done_callback(lambda _: self._scanners.measure(scanner))

    def _reading(self, scanner: ServerScanner, size_bytes: int, rows_min: int | None = None) -> Callable[[], ScanBatch]:
        scanner.require_alive()
        assert scanner.scan is not None
        rows_min = self._options.scanner_batch_size_rows if rows_min is None else rows_min
        return partial(scanner.scan.next, size_bytes, rows_min, self._options.scanner_time_budget_ms / 1000)

    def _batch_bytes(self, asked_bytes: int | None) -> int:
        if asked_bytes is None:
            return self._scanners.batch_bytes(self._options.scanner_default_batch_size_bytes)
        return self._scanners.batch_bytes(min(asked_bytes, self._options.scanner_max_batch_size_bytes))


def _handler(name: str, serve: Callable[..., Awaitable[Sequence[Sidecar]]],
             at_once: Callable[[Request, Any, Any], _Attempt] | None = None) -> Handler:
    """`at_once` is tried first. If it does not serve the RPC, `serve` gets its validated scan as a further argument."""
    request_type, response_type = (message_class(f"kudu.tserver.{name}{kind}PB") for kind in ("Request", "Response"))

    def handle(call: Request) -> Answer | Awaitable[Answer]:
        request, response = parse_message(request_type, call), response_type()
        if at_once is None:
            return later(call, request, response)
        attempt = at_once(call, request, response)
        if attempt.sidecars is not None:
            return Response(response.SerializeToString(), attempt.sidecars)
        return later(call, request, response, attempt.validated)

    async def later(call: Request, request: Message, response: Message, *more: object) -> Answer:
        try:
            sidecars = await serve(call, request, response, *more)
        except TabletRefusal as refusal:
            return refusing(response_type, refusal)
        return Response(response.SerializeToString(), sidecars)

    return handle


def _needs_barrier(asked: pb.NewScanRequestPB, tablet: Readable) -> bool:
    """A scan at a snapshot does not wait for its replica to catch up, so even the only voter may need one."""
    return requirement_of(asked) == LINEARIZABLE and (tablet.leader_gate.needs_barrier or not tablet.has_caught_up)


def _asked_bytes(request: pb.ScanRequestPB | pb.ChecksumRequestPB) -> int | None:
    return request.batch_size_bytes if request.HasField("batch_size_bytes") else None


def _is_first_of(request: Message, first: str, second: str) -> bool:
    """Return True if the request has field `first`, False if `second`. Raises CallRefused for both or neither."""
    has_first: bool = request.HasField(first)
    if has_first == request.HasField(second):
        raise CallRefused(f"Invalid argument: a request must have either {first} or {second}")
    return has_first


def _short_batch(scanner: ServerScanner, size_bytes: int) -> ScanBatch | None:
    """Serve a short scan in the event loop after its wait for a snapshot or a barrier. A worker reports errors."""
    if scanner.has_waited and scanner.scan is not None:
        with suppress(*READ_ERRORS):
            return scanner.scan.at_once(size_bytes)
    return None


def _count(counts: ScanCounts, batch: ScanBatch, column_count: int) -> int:
    """Add a batch to its tablet's counts, and return the number of rows that it has or has checksummed."""
    rows = batch.rows
    row_count, returned_bytes = (batch.row_count, 0) if rows is None else (rows.row_count, rows.size_bytes)
    counts.add(row_count, column_count, returned_bytes, batch.cache_hit_bytes + batch.cache_miss_bytes)
    return row_count


def _describe(batch: ScanBatch, arrival: _Arrival, response: pb.ScanResponsePB | pb.ChecksumResponsePB) -> None:
    """Fill the fields that Scan and Checksum responses share: has_more_results and the resource metrics."""
    response.has_more_results = batch.has_more
    metrics = response.resource_metrics
    metrics.cfile_cache_hit_bytes, metrics.cfile_cache_miss_bytes = batch.cache_hit_bytes, batch.cache_miss_bytes
    metrics.bytes_read = batch.cache_hit_bytes + batch.cache_miss_bytes
    metrics.cpu_user_nanos, metrics.cpu_system_nanos = batch.cpu_user_ns, batch.cpu_system_ns
    metrics.queue_duration_nanos = max(batch.began_ns, arrival.handled_ns) - arrival.received_ns
    metrics.total_duration_nanos = time.monotonic_ns() - arrival.received_ns
