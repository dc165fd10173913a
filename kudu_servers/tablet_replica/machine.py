"""A tablet's rows as a Raft state machine: committed operations are applied by the server's apply pool.

- One batch is applied at a time, so operations are applied in order. Rows need no other locks: the outcome of a row
  operation is decided when it is applied, identically on every replica.
- Nothing is prepared before an operation is committed, so one that is replaced leaves no trace (R16).
- While memory is at its limit a follower applies nothing. It keeps acknowledging, since its log has the operations. A
  new leader applies that backlog at the same pace, if the limit covers the process. If flushes stall, it applies the
  rest at once: its tablet would otherwise be unreadable.
The per-batch code is in _machine.pyx. Runs on one loop's thread, except for the two methods that say otherwise.
"""
from collections.abc import Callable
from typing import Final, Protocol

from consensus.member.member import Member
from kudu_servers.tablet_replica._native import MachineBase, Stages
from kudu_servers.tablet_replica.clean_time import CleanTime
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage.common.background.tasks import shielded
from kudu_storage.common.opid import OpId
from kudu_storage.tablet.replica.replicated import Applied
from kudu_storage.tablet.replica.replicated.store import ReplicaStore
from kudu_storage.tablet.writes.sole_leader import REPORT_EVERY_BYTES

# How often a follower checks whether a flush has freed memory.
MEMORY_POLL_S: Final = 0.05
BACKLOG_STALL_S: Final = 3.0
# Rows take several times more memory than log bytes. The unreported usage of all tablets must stay a small part of the
# memory limit, so each reports this many times while it fills its share.
REPORTS_PER_SHARE: Final = 64
REPORT_EVERY_BYTES_MIN: Final = 16 << 10


class Host(Protocol):
    """The tablet that owns a TabletMachine."""

    def update_log_retention(self) -> None:
        """Evict from the log cache, and update what the log retains for peers. Called periodically while applying."""

    def refresh_schema(self) -> None:
        """Check for a new schema, after an operation that may have changed it."""

    def fail(self, error: BaseException) -> None: ...


class TabletMachine(MachineBase):
    """Implements replica.ports.StateMachine. `report_usage` gives the scheduler the memory use, and may block.
    """

    def __init__(self, shared: Shared, store: ReplicaStore, host: Host, report_usage: Callable[[], None]) -> None:
        super().__init__(shared, store, host, CleanTime(store.clean_at_start), Stages(store.tablet_id, shared.loop))
        self._store = store
        self.recovered_index = store.log.last.index     # the last operation found at bootstrap that was not replaced
        self.memory_wait_count = 0
        self._stalled_at, self._stalled_since = (0, 0), 0.0     # a term's first index and the applied one; since when
        self._unpaced_index = 0         # the first index of a term whose backlog no longer waits for flushes
        self._report_usage = report_usage
        self._report_at_bytes = REPORT_EVERY_BYTES_MIN

    def abort(self, first: OpId, last: OpId) -> None:
        """Drop replaced operations, of which nothing was prepared. If a full disk lost them, it may have lost COMMITs
        too, so this raises and the replica fails."""
        self.stages.replaced(first.index)
        self.recovered_index = min(self.recovered_index, first.index - 1)
        self._store.kept.require_space()

    # -- rare cases of applying ----------------------------------------------------------------------------------------
    def _has_backlog(self, leader: Member) -> bool:
        """Return whether a leader has operations of earlier terms left, for which it can await flushes."""
        lead, shared = leader.raft.state.leadership, self._shared
        if lead is None or self.applied + 1 >= lead.first_index or shared.memory.process is None \
                or not shared.scheduler.policy.enabled or self._unpaced_index == lead.first_index:
            return False
        if self._stalled_at != (place := (lead.first_index, self.applied)) or shared.scheduler.is_flushing:
            self._stalled_at, self._stalled_since = place, shared.loop.time()
        if shared.loop.time() >= self._stalled_since + BACKLOG_STALL_S:
            self._unpaced_index = lead.first_index
        return True

    def _wait_for_memory(self) -> None:
        """Empty the log cache and retry later: a follower applies nothing while memory is at its budget."""
        self.memory_wait_count += 1
        self._shared.log_caches.empty(self._store.log)
        self._shared.loop.call_later(MEMORY_POLL_S, self._apply_next)

    def _report_memory(self) -> None:
        """Report the tablet's memory use. Runs in the apply pool."""
        step = max(self._shared.scheduler.share_bytes // REPORTS_PER_SHARE, REPORT_EVERY_BYTES_MIN)
        self._report_at_bytes = self._applier.applied_bytes + min(step, REPORT_EVERY_BYTES)
        self._report_usage()

    def _apply_alone(self) -> list[Applied]:
        """Apply an operation that cannot be part of a batch. Runs in the slow pool."""
        return self._applier.apply_alone(self._committed)

    # -- stopping ------------------------------------------------------------------------------------------------------
    def close(self) -> None:
        """Stop applying after the current batch."""
        self._closed = True
        self.clean.end()

    async def quiet(self) -> None:
        """After close(), wait until no pool thread is using the tablet."""
        if self._in_pool:
            self._idle = self._shared.loop.create_future()
            await shielded(self._idle)
