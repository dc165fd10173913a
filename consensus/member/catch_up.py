"""Throttles the catch-up of a peer that is far behind, so that it does not slow down the group's writes. Runs in one
event loop and reads through the log's port.

- A peer is throttled only while the group commits without it. If the group is idle, or needs this peer for its
  majority, the peer gets as much as its window allows.
- A throttled peer earns a budget of BYTES_PER_S, plus twice what the leader appends meanwhile. So it gains on any load
  that it could follow at all.
- The budget is spent in small requests. If the peer's link or disk is the bottleneck, they grow to the usual size.
- Operations are read at once but delivered late, which looks like a slow log read to the core and the driver.
"""
from asyncio import AbstractEventLoop, Future
from dataclasses import dataclass
from typing import Final

from consensus.member.ports import Log, Slice
from consensus.raft.effects import Replicate
from kudu_storage.common.limits import KIB, MIB

BYTES_PER_S: Final = 96 * MIB
REQUEST_BYTES_MIN: Final = 400 * KIB        # each request costs a read of the log and a sync: smaller ones disturb more
EARNED_BYTES_MAX: Final = 32 * MIB
BUSY_S: Final = 0.1         # a group counts as busy for this long after its commit index advances


@dataclass(slots=True)
class _Laggard:
    """A peer's budget as of its last request. `earned_bytes` is negative while a request is being delayed."""

    at_s: float
    commit_index: int
    appended_bytes: int
    earned_bytes: float = 0.0
    busy_until_s: float = 0.0


class CatchUp:
    """Reads the operations for each Replicate. A peer is far behind from its first log cache miss until it has nearly
    all committed operations."""

    def __init__(self, loop: AbstractEventLoop, log: Log, request_bytes_max: int) -> None:
        self._loop, self._log, self._bytes_max = loop, log, request_bytes_max
        self._laggards: dict[str, _Laggard] = {}

    def operations(self, effect: Replicate) -> Slice | Future[Slice]:
        """Return the operations for `effect`, or a future for them, which may fail like that of Log.fetch()."""
        first, commit_index = effect.request.preceding.index + 1, effect.request.committed_index
        laggard = self._laggards.get(effect.to)
        if laggard is not None and not self._is_paced(laggard, first, commit_index):
            laggard = None
        size = self._bytes_max
        if laggard is not None:
            size = min(max(int(laggard.earned_bytes), REQUEST_BYTES_MIN), size)
        found = self._log.read(first, effect.last, size)
        if found is not None and found.runs[-1].last >= commit_index:
            self._laggards.pop(effect.to, None)
            return found
        if found is None and effect.to not in self._laggards:
            self._laggards[effect.to] = _Laggard(self._loop.time(), commit_index, self._log.appended_bytes)
        if laggard is None:
            return found or self._log.fetch(first, effect.last, size)
        due: Future[Slice] = self._loop.create_future()
        if found is None:
            self._log.fetch(first, effect.last, size).add_done_callback(lambda done: self._fetched(laggard, done, due))
        else:
            self._hand_over(laggard, found, due)
        return due

    def _is_paced(self, laggard: _Laggard, first: int, commit_index: int) -> bool:
        """Update the budget, and return whether the peer is throttled."""
        now_s, appended_bytes = self._loop.time(), self._log.appended_bytes
        # Time earns at most one request. What the load earns during a wait is kept, or the load would outrun the peer.
        by_time = min((now_s - laggard.at_s) * BYTES_PER_S, max(self._bytes_max - laggard.earned_bytes, 0))
        is_recent = now_s - laggard.at_s < BUSY_S       # otherwise the peer was down, or is not limited by the throttle
        by_load = 2 * max(appended_bytes - laggard.appended_bytes, 0) if is_recent else 0
        laggard.earned_bytes = min(laggard.earned_bytes + by_time + by_load, EARNED_BYTES_MAX)
        if commit_index > laggard.commit_index:
            laggard.busy_until_s = now_s + BUSY_S
        laggard.at_s, laggard.commit_index, laggard.appended_bytes = now_s, commit_index, appended_bytes
        return now_s < laggard.busy_until_s and first <= commit_index

    def _fetched(self, laggard: _Laggard, done: Future[Slice], due: Future[Slice]) -> None:
        if done.cancelled():
            due.cancel()
        elif (error := done.exception()) is not None:
            due.set_exception(error)
        else:
            self._hand_over(laggard, done.result(), due)

    def _hand_over(self, laggard: _Laggard, found: Slice, due: Future[Slice]) -> None:
        # One operation may be far larger than a request. It waits no longer than a full request would.
        laggard.earned_bytes = max(laggard.earned_bytes - found.size_bytes, -self._bytes_max)
        self._loop.call_at(laggard.at_s - laggard.earned_bytes / BYTES_PER_S, due.set_result, found)
