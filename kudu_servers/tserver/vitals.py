"""Measures the vitals that heartbeats carry to the masters' first page (base/heartbeat_extras.py).

Nothing is counted for this on the write path. A tablet that has not changed costs one comparison per measurement,
unless one of its followers lags. Runs on the event loop; an executor reads row counts under the tablets' locks.
"""
import contextlib
from operator import attrgetter
from typing import Final
from weakref import WeakKeyDictionary

from kudu_servers.base.heartbeat_extras import Lag, Vitals
from kudu_servers.base.process_memory import resident_bytes
from kudu_servers.base.server import ServerBase
from kudu_servers.tablet_manager.manager import TabletManager
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tserver.scans import ScanService
from kudu_storage._native.base import Durations
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.errors import KuduStorageError

_LAG_MS_MIN: Final = 1000       # a follower that is less behind only has operations in flight
_SERVICE: Final = "kudu.tserver.TabletServerService"


class VitalsMonitor:
    """Keeps the latest measurement in `latest`."""

    def __init__(self, base: ServerBase, manager: TabletManager, scans: ScanService) -> None:
        self._base, self._manager, self._scans = base, manager, scans
        self._started_at = base.loop.time()
        self._rows_written = self._resident_bytes = 0
        self._marks: WeakKeyDictionary[ReplicatedTablet, object] = WeakKeyDictionary()  # of those that need no visit
        self._rows_counted: WeakKeyDictionary[ReplicatedTablet, int] = WeakKeyDictionary()
        self.latest = self._vitals([])

    async def measure(self) -> None:
        changed, lags = [], []
        for tablet in self._manager.tablets():
            mark = tablet.member.marks.total_bytes, tablet.rows.applied_index
            if self._marks.get(tablet) != mark:
                changed.append(tablet)
                found = _lags_of(tablet, self._base.loop.time())
                self._marks[tablet] = None if found else mark
                lags += found
        for tablet, count in (await in_thread(_rows_changed, changed) if changed else {}).items():
            if tablet.is_leader:
                self._rows_written += max(0, count - self._rows_counted.get(tablet, 0))
            self._rows_counted[tablet] = count
        self.latest = self._vitals(lags)

    def _vitals(self, lags: list[Lag]) -> Vitals:
        base = self._base
        with contextlib.suppress(OSError):
            self._resident_bytes = resident_bytes()
        return Vitals(
            round(1000 * (base.loop.time() - self._started_at)), max(0, base.flags["heartbeat_interval_ms"]),
            self._rows_written, self._scans.rows_returned_count, self._resident_bytes, *base.space.fullest,
            max((lag.age_ms for lag in lags), default=0), self._latency("Write"), self._latency("Scan"),
            _by_follower([lag for lag in lags if lag.age_ms >= _LAG_MS_MIN]))

    def _latency(self, method: str) -> tuple[int, ...]:
        log = self._base.traces.calls.methods.get((_SERVICE, method))
        return tuple((Durations() if log is None else log.durations).counts)


def _lags_of(tablet: ReplicatedTablet, now: float) -> list[Lag]:
    """Return a Lag for each follower that has not acknowledged all operations of this leader."""
    status = tablet.status() if tablet.is_leader else None
    if status is None:
        return []
    lags = []
    for peer in status.peers:
        if peer.lag_ops > 0:
            size_bytes, age_s = tablet.member.marks.behind(peer.presumed_index, now)
            lags.append(Lag(peer.peer_id.encode(), tablet.tablet_id.encode(), 1,
                            max(0, status.last.index - peer.presumed_index), size_bytes, max(0, round(1000 * age_s))))
    return lags


def _by_follower(lags: list[Lag]) -> tuple[Lag, ...]:
    """Add up the lags of each follower's server. The oldest comes first."""
    sums: dict[bytes, Lag] = {}
    for lag in sorted(lags, key=attrgetter("age_ms"), reverse=True):
        total = sums.get(lag.follower)
        sums[lag.follower] = lag if total is None else total._replace(
            replica_count=total.replica_count + 1, ops=total.ops + lag.ops,
            size_bytes=total.size_bytes + lag.size_bytes)
    return tuple(sums.values())


def _rows_changed(tablets: list[ReplicatedTablet]) -> dict[ReplicatedTablet, int]:
    """Return how many rows each tablet has inserted, updated or deleted since it was opened. Runs in an executor."""
    found = {}
    for tablet in tablets:
        # In the middle of a schema change rows are counted twice.
        with contextlib.suppress(KuduStorageError), tablet.rows.applying:
            counts = tablet.rows.counts()
            found[tablet] = sum(counts.get(name, 0) for name in ("inserted", "updated", "deleted"))
    return found
