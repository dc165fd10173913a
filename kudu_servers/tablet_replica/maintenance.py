"""A replicated tablet's interface to the maintenance manager (the scheduler), in whose threads its methods run."""
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Final

from kudu_storage._native.base import Durations
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.errors import CorruptionError, KuduStorageError, LogPoisoned, NoSpace, NoSuchBlock
from kudu_storage.tablet.maintenance.facts import TabletFacts
from kudu_storage.tablet.maintenance.policies import Action
from kudu_storage.tablet.replica.lifecycle.maintained import MaintainedTablet
from kudu_storage.tablet.replica.replicated.store import ReplicaStore
from kudu_storage.tablet.scheduler import Scheduler

# Errors that a retry would only repeat.
_FATAL: Final = (CorruptionError, NoSuchBlock, LogPoisoned)
_FLUSHES: Final = ("flush_memrowset", "flush_deltas")
_SWEEP_US: Final = 60_000_000


class ReplicaMaintenance(MaintainedTablet):
    """The maintenance operations of one replica.

    Args:
        update_log_retention: schedules an update of how much log the peers need.
        fail: called if the replica cannot continue.
    """

    def __init__(self, store: ReplicaStore, scheduler: Scheduler, update_log_retention: Callable[[], object],
                 fail: Callable[[BaseException], object]) -> None:
        super().__init__(store.kept, store.log, store.maintenance)
        self._store = store
        self._scheduler = scheduler
        self._update_log_retention = update_log_retention
        self._fail = fail
        self._sweep_at_us = 0
        self._counting = threading.Lock()       # over the two below
        self._running: Counter[str] = Counter()
        self._durations: defaultdict[str, Durations] = defaultdict(Durations)

    def counts(self) -> tuple[dict[str, int], dict[str, Durations]]:
        """Return the number of running operations and the durations of finished ones, by kind."""
        with self._counting:
            return dict(self._running), {kind: durations.copy() for kind, durations in self._durations.items()}

    def report_usage(self) -> None:
        """Report the sizes of the unflushed rows and the log to the scheduler, so that a flush begins in time."""
        self._scheduler.report_usage(self, self._store.rows.memory_bytes, self._log.bytes_from([0])[0])

    def facts(self) -> TabletFacts | None:
        if self._store.kept.peers_need <= self._store.rows.applied_index:
            self._update_log_retention()       # they may have caught up while nothing was applied
        self._sweep_results()
        self._maintenance.work_bytes = self._scheduler.action_bytes
        try:
            return super().facts()
        except CorruptionError as error:
            self._fail(error)
            raise
        finally:
            self._check()

    def run(self, action: Action) -> bool:
        began = time.monotonic()
        with self._counting:
            self._running[action.kind] += 1
        try:
            return self._run(action)
        finally:
            with self._counting:
                self._running[action.kind] -= 1
                self._durations[action.kind].add(time.monotonic() - began)

    def _run(self, action: Action) -> bool:
        try:
            return super().run(action)
        except _FATAL as error:
            self._fail(error)
            raise
        except KuduStorageError as error:
            # A flush that fails with an I/O error is retried, until its rows block the writes of all other tablets.
            if isinstance(error, OSError) and action.kind in _FLUSHES and not self._scheduler.has_room:
                self._fail(error)
            self._check()
            raise

    def _sweep_results(self) -> None:
        """Expire the result tracker's old responses. Writes do that too, but an idle tablet would keep them forever."""
        now_us = self._store.rows.time_us()
        if now_us >= self._sweep_at_us:
            self._sweep_at_us = now_us + _SWEEP_US
            with self._store.rows.applying:
                self._store.results.sweep(from_micros(now_us))

    def _check(self) -> None:
        if self._store.rows.failure is not None:
            self._fail(self._store.rows.failure)
        try:
            self._store.kept.require_space()
        except NoSpace as error:
            self._fail(error)
