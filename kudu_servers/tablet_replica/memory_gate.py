"""Admits a server's writes and new scans while there is memory for them. Runs on one loop's thread.

- A write that finds no memory is held until a flush frees some, which takes less time than a client's backoff. It is
  rejected once it has waited too long, or if too many are held. Held writes keep their order.
- A large write reserves memory until its response, and a new scan until it has its first batch. So requests that arrive
  together are not all promised the same free memory. A write that cannot commit loses its reservation.
- The first scan in the queue takes its memory from the budget of unflushed rows, which starts flushes.
- Nothing is locked out by memory that no flush can free: rows keep a minimum budget, and so do scans. Open scanners
  that were admitted into free memory do not use up the minimum of small scans.
- A scan is admitted by an estimate. From its first batch on, it counts with the memory that it is measured to hold.
- A scan can borrow memory for one RPC, whatever open scanners hold. Loans end soon, so waits for them do too. A queue
  of loans waits while it has lent a thirty-second of the limit.
All but the first of these rules apply only if the limit covers the process, which is when `process` is set.
"""
import asyncio
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple, Protocol

from kudu_storage.common.limits import KIB, MIB
from kudu_storage.rpc.services import Request
from kudu_storage.tablet.scheduler import Scheduler

HOLD_S: Final = 1.0
POLL_S: Final = 0.01
LARGE_WRITE_BYTES: Final = 64 * KIB
_RESERVATION_S: Final = 2.0
_WRITE_GROWTH: Final = 2            # a request becomes a log entry and rows
_HELD_BYTES_MIN: Final = 8 * MIB
_BATCH_BYTES_MIN: Final = 256 * KIB


class Process(Protocol):
    """A process whose memory is limited."""

    @property
    def limit_bytes(self) -> int: ...

    def free_bytes(self) -> int:
        """Measure how much the process may still allocate. It is negative if the process is too large."""

    def lendable_bytes(self) -> int:
        """Return how much more it may allocate at the expense of its block cache."""


class _Held(NamedTuple):
    request: Request
    settle: Callable[[bool], None]
    until: float


class _Reserved(NamedTuple):
    request: Request
    until: float


class _Allowance(Enum):
    """What admits a scan: free memory, or the minimum for scans of its size."""

    FREE = auto()
    SMALL = auto()      # a sixteenth of the limit
    LARGE = auto()      # one scan of more than that


@dataclass(slots=True)
class ScanGrant:
    """The admission of a scan: its part of the share of all scans, and the memory that it has yet to allocate."""

    admitted_by: _Allowance
    reserved_bytes: int
    counted_bytes: int = 0
    counted_in: _Allowance = _Allowance.FREE


class MemoryGate:
    """One for each server.

    Attributes:
        scan_bytes: What new scans have reserved or wait for, or have borrowed. Any thread may read it.
        brief_loans, long_loans: Separate queues, so that a slow scan does not delay a fast one.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self.process: Process | None = None
        self.scan_bytes = 0
        self.brief_loans, self.long_loans = Loans(self), Loans(self)
        self._scheduler = scheduler
        self._held: deque[_Held] = deque()
        self._held_bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        self._writes: deque[_Reserved] = deque()
        self._write_bytes = 0
        self._granted_bytes: Counter[_Allowance] = Counter()
        self._scan_queue = asyncio.Lock()

    # -- writes --------------------------------------------------------------------------------------------------------
    def admit_write(self, request: Request) -> bool:
        """Return whether there is memory for a write. It need not be called for a small one while the scheduler is not
        full."""
        return not (self._held and request.size_bytes >= LARGE_WRITE_BYTES) and self._reserve(request)

    def _reserve(self, request: Request) -> bool:
        if self.process is None or request.size_bytes < LARGE_WRITE_BYTES:
            return not self._scheduler.is_full
        self._scheduler.recount()
        self.forget_finished()
        if self._scheduler.used_bytes + self._write_bytes >= self._scheduler.memory_budget_bytes:
            return False
        self._writes.append(_Reserved(request, asyncio.get_running_loop().time() + _RESERVATION_S))
        self._write_bytes += _WRITE_GROWTH * request.size_bytes
        return True

    def hold_write(self, request: Request, settle: Callable[[bool], None]) -> bool:
        """Queue a write behind those that are held. Returns False if it must be rejected instead.

        `settle` is called later with whether the write was admitted.
        """
        held_bytes_max = max(_HELD_BYTES_MIN, 0 if self.process is None else self.process.limit_bytes // 32)
        if self._held_bytes >= held_bytes_max or (self._scheduler.is_full and not self._scheduler.policy.enabled):
            return False
        hold_s = HOLD_S if request.deadline is None else min(HOLD_S, (request.deadline - request.received) / 2)
        self._held.append(_Held(request, settle, request.received + hold_s))
        self._held_bytes += request.size_bytes
        self._timer = self._timer or asyncio.get_running_loop().call_later(POLL_S, self._settle_held)
        return True

    def forget_finished(self) -> None:
        """End the reservations of writes that have their response or are stuck, and drop their requests."""
        now, writes = asyncio.get_running_loop().time(), self._writes
        self._writes = deque(write for write in writes if not write.request.answered and write.until > now)
        self._write_bytes = _WRITE_GROWTH * sum(write.request.size_bytes for write in self._writes)

    def _settle_held(self) -> None:
        loop, self._timer = asyncio.get_running_loop(), None
        if self.process is not None:
            self._scheduler.recount()
        while self._held and self._reserve(self._held[0].request):
            self._settle(self._held.popleft(), True)
        now = loop.time()
        expired = [held for held in self._held if held.until <= now]
        if expired:
            self._held = deque(held for held in self._held if held.until > now)
        for held in expired:
            self._settle(held, False)
        if self._held:
            self._timer = self._timer or loop.call_later(POLL_S, self._settle_held)

    def _settle(self, held: _Held, is_admitted: bool) -> None:
        self._held_bytes -= held.request.size_bytes
        held.settle(is_admitted)

    # -- scans ---------------------------------------------------------------------------------------------------------
    def admit_scan_now(self, size_bytes: int) -> ScanGrant | None:
        """Admit a scan that is expected to hold `size_bytes`, or return None if it would have to wait."""
        allowance = self._allowance_now(size_bytes)
        return None if allowance is None else self._grant(allowance, size_bytes)

    async def admit_scan(self, size_bytes: int, timeout_s: float, *, at_last: bool = False) -> ScanGrant | None:
        """Wait for memory for a scan that is expected to hold `size_bytes`. Returns None if there was none in time.

        With `at_last`, the scan is admitted then all the same.
        """
        if (allowance := self._allowance_now(size_bytes)) is None:
            try:
                async with asyncio.timeout(timeout_s), self._scan_queue:
                    allowance = await self._wait_for_scan(size_bytes)
            except TimeoutError:
                if not at_last and not self._is_within_minimum(size_bytes):
                    return None
        minimum = _Allowance.SMALL if self.is_small_scan(size_bytes) else _Allowance.LARGE
        return self._grant(allowance or minimum, size_bytes)

    def _grant(self, allowance: _Allowance, size_bytes: int) -> ScanGrant:
        grant = ScanGrant(allowance, size_bytes)
        self.scan_bytes += size_bytes
        self._count(grant, size_bytes)
        return grant

    def is_small_scan(self, size_bytes: int) -> bool:
        return size_bytes <= self._small_scans_bytes

    def scan_measured(self, grant: ScanGrant, size_bytes: int) -> None:
        """Count a scan with the memory that it holds now."""
        self.scan_started(grant)
        self._count(grant, size_bytes)

    def scan_started(self, grant: ScanGrant) -> None:
        """End the reservation of a scan that has allocated its memory. Idempotent."""
        self.scan_bytes -= grant.reserved_bytes
        grant.reserved_bytes = 0

    def scan_ended(self, grant: ScanGrant) -> None:
        self.scan_measured(grant, 0)

    def _count(self, grant: ScanGrant, size_bytes: int) -> None:
        self._granted_bytes[grant.counted_in] -= grant.counted_bytes
        grant.counted_in = grant.admitted_by if self.is_small_scan(size_bytes) else _Allowance.LARGE
        grant.counted_bytes = self._counted_bytes(size_bytes)
        self._granted_bytes[grant.counted_in] += grant.counted_bytes

    def batch_bytes(self, wanted_bytes: int, scanner_count: int) -> int:
        """Return the size of a scan's next batch. Each scanner has up to two, and all share a sixteenth of the limit.
        """
        if self.process is None:
            return wanted_bytes
        return min(wanted_bytes, max(_BATCH_BYTES_MIN, self.process.limit_bytes // 32 // max(scanner_count, 1)))

    async def _wait_for_scan(self, size_bytes: int) -> _Allowance | None:
        """Returns None if the scan is to take its minimum."""
        while (allowance := self._allowance_now(size_bytes)) is None:
            # A scan that no flush could make room for must not take the budget from the rows.
            is_next = self._is_within_minimum(size_bytes) or (
                self._is_within_share(size_bytes) and size_bytes <= 2 * self._counted_bytes(size_bytes))
            wanted_bytes = size_bytes if is_next else 0
            self.scan_bytes += wanted_bytes
            try:
                self._scheduler.recount()
                await asyncio.sleep(POLL_S)
                if is_next and not self._scheduler.is_short and self._is_within_minimum(size_bytes):
                    break       # no flush is going to free more
            finally:
                self.scan_bytes -= wanted_bytes
        return allowance

    def _allowance_now(self, size_bytes: int) -> _Allowance | None:
        """Return what admits a scan without a wait, or None."""
        if self.process is None or (self._is_within_share(size_bytes)
                                    and size_bytes + self.scan_bytes + self._write_bytes <= self.process.free_bytes()):
            return _Allowance.FREE
        return _Allowance.SMALL if self._granted_bytes.total() + size_bytes <= self.process.limit_bytes // 32 else None

    def _counted_bytes(self, size_bytes: int) -> int:
        """One scan counts as at most half of the share of scans, so that it never excludes all others."""
        return size_bytes if self.process is None else min(size_bytes, self.process.limit_bytes // 4)

    def _is_within_share(self, size_bytes: int) -> bool:
        """Scanners leave half of the limit to everything else."""
        total_bytes = self._granted_bytes.total() + self._counted_bytes(size_bytes)
        return self.process is None or total_bytes <= self.process.limit_bytes // 2

    @property
    def _small_scans_bytes(self) -> int:
        return 0 if self.process is None else self.process.limit_bytes // 16

    def _is_within_minimum(self, size_bytes: int) -> bool:
        """Small scans always get a sixteenth of the limit, and one larger scan what it needs. Beyond that, a scan gets
        what the block cache has not filled."""
        if self.process is not None and self._is_within_share(size_bytes) and (
                size_bytes + self.scan_bytes <= self.process.free_bytes() + self.process.lendable_bytes()):
            return True
        if not self.is_small_scan(size_bytes):
            return not self._granted_bytes[_Allowance.LARGE]
        return self._granted_bytes[_Allowance.SMALL] + size_bytes <= self._small_scans_bytes


class Loans:
    """One queue of scans that borrow memory."""

    def __init__(self, gate: MemoryGate) -> None:
        self._gate = gate
        self._lent_bytes = 0
        self._queue, self._repaid = asyncio.Lock(), asyncio.Event()

    async def borrow(self, size_bytes: int, timeout_s: float) -> bool:
        """Wait for a loan, which the caller must repay(). Returns False if there was none in time, or if it would
        exceed a quarter of the limit."""
        gate = self._gate
        if gate.process is not None and size_bytes > gate.process.limit_bytes // 4:
            return False
        try:
            async with asyncio.timeout(timeout_s), self._queue:
                while gate.process is not None and self._lent_bytes >= gate.process.limit_bytes // 32:
                    self._repaid.clear()
                    await self._repaid.wait()
        except TimeoutError:
            return False
        self._lent_bytes += size_bytes
        gate.scan_bytes += size_bytes
        return True

    def repay(self, size_bytes: int) -> None:
        self._lent_bytes -= size_bytes
        self._gate.scan_bytes -= size_bytes
        self._repaid.set()
