"""The scanner manager: ownership, expiry and limits of a server's open scanners. Used only on the event loop.

- A scanner is registered before its first wait, and starts no work after it has ended. So once a tablet's scanners have
  ended or opened their files, and the workers are done with it, nothing needs that tablet any more.
- Limits reject only new scanners. Open ones can always finish, which frees capacity.
- A worker releases an abandoned scan, since the last reader of a store frees its memory and its blocks.
- A scan that has started outlives its replica: it opens its files before the replica is closed, and the block store
  keeps a deleted block readable for as long as it is open.
- A scanner whose client has disconnected expires early if a new scan finds no memory. So a client that was killed does
  not keep others out for --scanner_ttl_ms.
- A scanner's memory is measured after each batch, and again while it is idle: the blocks that it reads become its own
  when the block cache evicts them.
"""
import asyncio
import functools
import secrets
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_servers.tablet_replica.memory_gate import MemoryGate, ScanGrant
from kudu_servers.tserver.scans.options import ScanOptions
from kudu_servers.tserver.scans.ports import Readable
from kudu_servers.tserver.scans.refusals import READ_ERRORS, busy
from kudu_storage._native.base import Durations
from kudu_storage.common.background.loop_pool import LoopPool
from kudu_storage.common.limits import MIB
from kudu_storage.common.process.tracebacks import drop_tracebacks
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import CorruptionError, KuduStorageError
from kudu_storage.rpc import CallRefused, RpcCode
from kudu_storage.rpc.services import Peer
from kudu_storage.tablet.scans.served_scan import ScanBatch, ServedScan


# The threads that read rows for scans. They start on demand. All methods must be called on the event loop.
# A cancelled future says nothing about its thread, so the jobs of each tablet are tracked until they have ended.
class Workers:
    """A thread pool. Its queue holds at most one job for each scanner, and one more for each that has ended."""

    def __init__(self, thread_count_max: int) -> None:
        self._loop = asyncio.get_running_loop()
        self._pool = LoopPool(self._loop, "scan", thread_count_max)
        self._unfinished: dict[asyncio.Future[Any], str] = {}       # the tablet of each job
        self._one_finished = asyncio.Event()

    def run[Result](self, tablet_id: str, work: Callable[[], Result]) -> asyncio.Future[Result]:
        """Queue work for a tablet. It is skipped if its future is cancelled before it starts."""
        future: asyncio.Future[Result] = self._loop.create_future()
        self._unfinished[future] = tablet_id
        self._pool.submit(functools.partial(_unless_cancelled, work, future), functools.partial(self._finish, future))
        return future

    async def until_done_with(self, tablet_id: str) -> None:
        """Wait for the jobs that the tablet has now. Scans that outlive their tablet keep adding others."""
        jobs = {future for future, owner in self._unfinished.items() if owner == tablet_id}
        while not jobs.isdisjoint(self._unfinished):
            self._one_finished.clear()
            await self._one_finished.wait()

    async def close(self) -> None:
        """Wait for the queued work, and stop the threads."""
        while self._unfinished:
            await self.until_done_with(next(iter(self._unfinished.values())))
        self._pool.close()

    def _finish(self, future: asyncio.Future[Any], result: object) -> None:
        del self._unfinished[future]
        self._one_finished.set()
        if future.cancelled():
            return
        if isinstance(result, BaseException):
            future.set_exception(result)
        else:
            future.set_result(result)


def _unless_cancelled(work: Callable[[], object], future: asyncio.Future[Any]) -> object:
    try:
        return None if future.cancelled() else work()
    except READ_ERRORS as error:
        drop_tracebacks(error)
        return error


FINISHED_SCANS_MAX: Final = 100
RECONNECT_S: Final = 2.0        # how long a scanner waits for its disconnected client while memory is short


class Outcome(Enum):
    """How a scan ended. CLOSED: its client did not want the remaining rows."""

    COMPLETE = auto()
    CLOSED = auto()
    EXPIRED = auto()
    FAILED = auto()


class FinishedScan(NamedTuple):
    """What is remembered of a scanner. The times are by the loop's clock."""

    tablet_id: str
    user: str
    is_checksum: bool
    outcome: Outcome
    row_count: int
    began_at: float
    ended_at: float


@dataclass(slots=True, eq=False)
class ServerScanner:
    """One scan of one tablet for one user."""

    id: bytes
    user: str
    tablet: Readable
    request_bytes: int
    began_at: float                                 # by the loop's clock
    is_checksum: bool = False
    column_count: int = 0                           # of its projection
    row_count: int = 0                              # returned or checksummed so far
    scan: ServedScan | None = None
    ahead: asyncio.Future[ScanBatch] | None = None      # the next batch, begun before the client asked for it
    call_seq_id: int = 0                            # of the next call
    idle_since: float | None = None                 # by the loop's clock; None: a call is being served
    charged_bytes: int = 0
    grant: ScanGrant | None = None                  # of the server's memory
    peer: Peer | None = None                        # the connection of its latest call
    has_waited: bool = False                        # for its snapshot
    ended: bool = False
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    def require_alive(self) -> None:
        """Raise TabletRefusal if the scanner's replica stopped while an RPC was waiting."""
        if self.ended:
            raise TabletRefusal(TabletError.TABLET_NOT_RUNNING, AppStatus.ILLEGAL_STATE,
                                f"the replica of tablet {self.tablet.tablet_id} has stopped")

    async def result_of[Result](self, work: asyncio.Future[Result]) -> Result:
        """Await a worker. A read error fails the tablet and raises TabletRefusal.

        A shortage ends only the scanner. It raises CallRefused in the first call, which the client can repeat. A later
        call cannot be repeated, so it raises the TabletRefusal after which a fault-tolerant scan opens a new scanner.
        """
        try:
            return await work
        except READ_ERRORS as error:
            self.require_alive()
            if is_shortage(error):
                cause = f"the server is short of memory or file descriptors: {error}"
                raise (expired(self.id, f"it has ended because {cause}") if self.call_seq_id else busy(cause)) from None
            self.tablet.fail(error)
            status = AppStatus.CORRUPTION if isinstance(error, CorruptionError) else AppStatus.IO_ERROR
            raise TabletRefusal(TabletError.TABLET_FAILED, status, str(error)) from None


def expired(scanner_id: bytes, cause: str = "it may have expired") -> TabletRefusal:
    return TabletRefusal(TabletError.SCANNER_EXPIRED, AppStatus.NOT_FOUND,
                         f"Scanner {scanner_id[:64].decode(errors='replace')} not found ({cause})")


class Scanners:
    """The open scanners of one server. `finished` has the scans that ended last, the latest first."""

    def __init__(self, options: ScanOptions, memory: MemoryGate | None = None) -> None:
        self._loop = asyncio.get_running_loop()
        self._memory = memory
        self._options = options
        self._workers = Workers(options.scanner_max_threads)
        self._open: dict[bytes, ServerScanner] = {}
        # Ids are unique across servers and restarts. They need not be secret: only a scanner's owner can use it.
        self._last_id = secrets.randbits(127)
        self._sweep: asyncio.TimerHandle | None = None
        self._closed = False
        self.charged_bytes = self.expired_count = 0
        self.durations = Durations()
        self.finished: deque[FinishedScan] = deque(maxlen=FINISHED_SCANS_MAX)

    def __len__(self) -> int:
        return len(self._open)

    def all(self) -> list[ServerScanner]:
        return list(self._open.values())

    def set_options(self, options: ScanOptions) -> None:
        """Change the options, also for open scanners. The number of threads does not change."""
        before, self._options = self._options, options
        if self._sweep is not None and options.scanner_gc_check_interval_us != before.scanner_gc_check_interval_us:
            self._sweep.cancel()
            self._sweep_later()

    @property
    def has_memory(self) -> bool:
        return self.charged_bytes < self._options.scanner_memory_limit_mb * MIB

    def add(self, tablet: Readable, peer: Peer, request_bytes: int) -> ServerScanner:
        """Register a new scanner. Raises CallRefused if a limit is reached."""
        if self._closed:
            raise busy("the server is stopping")
        if len(self._open) >= self._options.scanner_max_count:
            raise busy(f"too many open scanners: {len(self._open)} is the most that --scanner_max_count allows")
        if not self.has_memory:
            raise busy(f"scanner memory limit reached: open scanners hold {self.charged_bytes // MIB} MiB, "
                       f"--scanner_memory_limit_mb is {self._options.scanner_memory_limit_mb}")
        self._last_id += 1
        scanner = ServerScanner(b"%032x" % self._last_id, peer.user, tablet, request_bytes, self._loop.time(),
                                peer=peer)
        self._open[scanner.id] = scanner
        return scanner

    def find(self, scanner_id: bytes, peer: Peer) -> ServerScanner | None:
        """Return the scanner, or None. Raises CallRefused if it belongs to another user."""
        scanner = self._open.get(scanner_id)
        if scanner is None:
            return None
        if scanner.user != peer.user:
            raise CallRefused(f"Not authorized: scanner {scanner_id.decode()} does not belong to user {peer.user}",
                              code=RpcCode.FATAL_UNAUTHORIZED)
        scanner.peer = peer
        return scanner

    def batch_bytes(self, wanted_bytes: int) -> int:
        """Return the size of a batch, which is smaller than wanted if many scanners share the server's memory."""
        return wanted_bytes if self._memory is None else self._memory.batch_bytes(wanted_bytes, len(self._open))

    def charge(self, scanner: ServerScanner, held_bytes: int) -> None:
        """Record how much memory the scanner holds now, in addition to its request."""
        if scanner.ended:
            return
        self.charged_bytes += scanner.request_bytes + held_bytes - scanner.charged_bytes
        scanner.charged_bytes = scanner.request_bytes + held_bytes
        if self._memory is not None and scanner.grant is not None:
            self._memory.scan_measured(scanner.grant, scanner.charged_bytes)

    def measure(self, scanner: ServerScanner) -> None:
        """Charge an idle scanner what it holds. Does nothing while a worker uses its scan."""
        ahead, scan = scanner.ahead, scanner.scan
        if scan is None or scanner.idle_since is None or (ahead is not None and not ahead.done()):
            return
        rows = None if ahead is None or ahead.cancelled() or ahead.exception() else ahead.result().rows
        self.charge(scanner, scan.held_bytes() + (0 if rows is None else rows.size_bytes))

    def start[Result](self, scanner: ServerScanner, work: Callable[[], Result]) -> asyncio.Future[Result]:
        """Run work for the scanner in a worker thread. Raises TabletRefusal if it has ended."""
        scanner.require_alive()
        return self._workers.run(scanner.tablet.tablet_id, work)

    def touch(self, scanner: ServerScanner) -> None:
        """Restart the scanner's time to live."""
        scanner.idle_since = self._loop.time()
        if self._sweep is None:
            self._sweep_later()

    def end(self, scanner: ServerScanner, outcome: Outcome | None = Outcome.FAILED) -> None:
        """Unregister the scanner and release its scan. Idempotent. Without an outcome it is not remembered."""
        if scanner.ended:
            return
        scanner.ended = True
        del self._open[scanner.id]
        if outcome is not None:
            self.expired_count += outcome is Outcome.EXPIRED
            self.durations.add(self._loop.time() - scanner.began_at)
            self.finished.appendleft(FinishedScan(scanner.tablet.tablet_id, scanner.user, scanner.is_checksum, outcome,
                                                  scanner.row_count, scanner.began_at, self._loop.time()))
        self.charged_bytes -= scanner.charged_bytes
        if self._memory is not None and scanner.grant is not None:
            self._memory.scan_ended(scanner.grant)
        if scanner.ahead is not None:
            scanner.ahead.cancel()
        if scanner.scan is not None:        # Its last reader frees a store, which must not block the loop.
            last_reference, scanner.scan = [scanner.scan], None
            self._workers.run(scanner.tablet.tablet_id, last_reference.clear)

    def _sweep_later(self) -> None:
        self._sweep = self._loop.call_later(self._options.scanner_gc_check_interval_us / 1e6, self._end_expired)

    def _end_expired(self) -> None:
        before = self._loop.time() - self._options.scanner_ttl_ms / 1000
        self._end_those(lambda scanner: scanner.idle_since is not None and scanner.idle_since <= before,
                        Outcome.EXPIRED)
        for scanner in self._open.values():
            self.measure(scanner)
        self._sweep = None
        if self._open:
            self._sweep_later()

    def end_abandoned(self) -> None:
        """Expire the scanners whose clients have disconnected."""
        before = self._loop.time() - RECONNECT_S
        self._end_those(lambda scanner: scanner.idle_since is not None and scanner.idle_since <= before
                        and scanner.peer is not None and scanner.peer.is_closed, Outcome.EXPIRED)

    def _end_those(self, is_meant: Callable[[ServerScanner], bool], outcome: Outcome = Outcome.FAILED) -> None:
        for scanner in list(filter(is_meant, self._open.values())):
            self.end(scanner, outcome)

    async def drop_tablet(self, tablet_id: str) -> None:
        """Detach scans from a replica that is closing. A scanner without a scan ends, and its client fails over."""
        self._end_those(lambda scanner: scanner.tablet.tablet_id == tablet_id and scanner.scan is None)
        await asyncio.gather(*(self._detach(scanner) for scanner in self.all()
                               if scanner.tablet.tablet_id == tablet_id))
        await self._workers.until_done_with(tablet_id)

    async def _detach(self, scanner: ServerScanner) -> None:
        try:
            if scanner.scan is not None:
                await self.start(scanner, scanner.scan.open_files)
        except (KuduStorageError, MemoryError):
            self.end(scanner)

    async def close(self) -> None:
        self._closed = True
        self._end_those(lambda _: True)
        if self._sweep is not None:
            self._sweep.cancel()
        await self._workers.close()
