"""Admits a new scan within the server's memory limit. Used only on the event loop.

- Only a scan that outlives its first RPC needs a grant, which its client may then keep for as long as it likes.
- A scan that gets no grant at once is run on a loan. If one response holds all its rows, it is served. Otherwise the
  attempt is discarded, unseen by the client. So no paused reader keeps out a short result.
- The first attempt is brief, since a large scan wastes it. The second takes the place of a refusal, and has more time
  and a larger response.
- An attempt's scan exists only in its worker. So it holds no MemRowSet while the scanner waits for their flush, and a
  replica that closes meanwhile ends the scanner.
"""
from collections.abc import Callable
from functools import partial
from typing import Final

from kudu_servers.tablet_replica.memory_gate import Loans, MemoryGate, ScanGrant
from kudu_servers.tserver.scans.new_scan import NewScan
from kudu_servers.tserver.scans.options import ScanOptions
from kudu_servers.tserver.scans.refusals import busy
from kudu_servers.tserver.scans.scanners import Scanners, ServerScanner
from kudu_storage.common.limits import MIB
from kudu_storage.tablet.scans.served_scan import ScanBatch

_FIRST_ATTEMPT_S: Final = 0.05
_LAST_ATTEMPT_S: Final = 5.0


class ScanAdmission:
    """The admission of one scan, which reads at `at`. `left_s` returns the time that its RPC has left."""

    def __init__(self, gate: MemoryGate, scanners: Scanners, options: ScanOptions, scanner: ServerScanner,
                 new: NewScan, at: int | None, left_s: Callable[[], float]) -> None:
        self._gate, self._scanners, self._options = gate, scanners, options
        self._scanner, self._new, self._at, self._left_s = scanner, new, at, left_s

    async def admit(self, batch_bytes: int) -> None:
        """Return once the scan may be opened, or the scanner has its only batch in `ahead`.

        Raises CallRefused if there is no memory for it in time. A checksum scan is never refused for that, because
        Kudu's ksck does not retry. Also raises as ServerScanner.result_of() does.
        """
        gate, scanner = self._gate, self._scanner
        if not (size_bytes := self._new.expected_bytes(batch_bytes)):
            return
        if (grant := gate.admit_scan_now(size_bytes)) is not None:
            return self._keep(grant)
        if gate.is_small_scan(size_bytes) and await self._attempt(gate.brief_loans, batch_bytes, _FIRST_ATTEMPT_S):
            return
        wait_s = self._options.scanner_max_wait_ms / 1000
        if (grant := await gate.admit_scan(size_bytes, self._within(wait_s), at_last=scanner.is_checksum)) is not None:
            return self._keep(grant)
        self._scanners.end_abandoned()
        # A batch size is a hint, except for 0, which asks for no rows.
        larger_bytes = batch_bytes and gate.batch_bytes(self._options.scanner_max_batch_size_bytes, 1)
        if not await self._attempt(gate.long_loans, larger_bytes, _LAST_ATTEMPT_S):
            raise busy(f"rejecting scan request: it needs about {size_bytes / MIB:.1f} MiB of memory, which "
                       "--memory_limit_hard_bytes does not leave now")

    def _within(self, wanted_s: float) -> float:
        """Each step leaves half of the RPC's time to those that follow it."""
        return min(wanted_s, self._left_s() / 2)

    def _keep(self, grant: ScanGrant) -> None:
        if self._scanner.ended:
            self._gate.scan_ended(grant)
        else:
            self._scanner.grant = grant

    async def _attempt(self, loans: Loans, batch_bytes: int, budget_s: float) -> bool:
        """Return whether the scan has ended within one batch. It may wait `budget_s`, and read for as long."""
        scanner, size_bytes = self._scanner, self._new.expected_bytes(batch_bytes)
        if not batch_bytes or not await loans.borrow(size_bytes, self._within(budget_s)):
            return False
        try:
            # A response outlives the loan, so a client that does not read its responses gets no more of them.
            if scanner.peer is not None and scanner.peer.unsent_bytes > size_bytes:
                return False
            reading = self._scanners.start(scanner, partial(self._first_batch, batch_bytes, self._within(budget_s)))
            batch = await scanner.result_of(reading)
        finally:
            loans.repay(size_bytes)
        scanner.require_alive()
        if not batch.has_more:
            scanner.ahead = reading
        return not batch.has_more

    def _first_batch(self, batch_bytes: int, budget_s: float) -> ScanBatch:
        """Runs in a worker, so that the scan holds no MemRowSet while its scanner waits."""
        return self._new.open(self._at).next(batch_bytes, self._options.scanner_batch_size_rows, budget_s)
