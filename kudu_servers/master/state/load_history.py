"""The cluster's load during the last hour, from the vitals in the tablet servers' heartbeats.

Each master keeps its own history, in memory only. All get the heartbeats, so a new leader has the last hour too.
May not touch: files, sockets. Runs on the event loop.
"""
import asyncio
import time
from collections import deque
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from kudu_servers.base.heartbeat_extras import Vitals
from kudu_servers.master.state.tservers import TServer, TServers
from kudu_storage._native.base import BOUNDS_S

INTERVAL_S: Final = 10.0
SPAN_S: Final = 3600.0


class Load(NamedTuple):
    """What a tablet server did per second between two measurements. The latencies are histograms of RPCs."""

    rows_written: float
    rows_scanned: float
    write_latency: list[float]
    scan_latency: list[float]

    @classmethod
    def between(cls, before: Vitals, now: Vitals) -> Load:
        def rate(first: int, last: int) -> float:
            return max(0, last - first) * 1000 / (now.uptime_ms - before.uptime_ms)

        return cls(rate(before.rows_written, now.rows_written), rate(before.rows_scanned, now.rows_scanned),
                   list(map(rate, before.write_latency, now.write_latency, strict=False)),
                   list(map(rate, before.scan_latency, now.scan_latency, strict=False)))


class Sample(NamedTuple):
    """The responsive tablet servers together. A value that none of them has reported is None."""

    taken_at: float         # by time.monotonic()
    rows_written_per_second: float | None
    rows_scanned_per_second: float | None
    write_p50_seconds: float | None
    write_p99_seconds: float | None
    scan_p50_seconds: float | None
    scan_p99_seconds: float | None
    memory_bytes: int | None
    largest_memory_bytes: int | None
    lag_seconds: float | None


class History:
    """`samples` has the last hour, the oldest first. `loads` has each server's share of the latest sample."""

    def __init__(self, tservers: TServers) -> None:
        self.samples: deque[Sample] = deque(maxlen=round(SPAN_S / INTERVAL_S))
        self.loads: dict[TServer, Load] = {}
        self._tservers = tservers
        self._sampled: dict[TServer, Vitals] = {}

    async def run(self) -> None:
        """Take samples until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            self.sample()

    def sample(self) -> None:
        """Add a sample. Rates are by each server's own clock, so they do not depend on when its heartbeats arrive."""
        latest = {server: server.vitals for server in self._tservers.by_uuid.values()
                  if server.vitals is not None and self._tservers.is_responsive(server)}
        self.loads = {server: load for server, vitals in latest.items() if (load := self._load_of(server, vitals))}
        self._sampled = latest
        loads, memory = self.loads.values(), [vitals.resident_bytes for vitals in latest.values()]
        writes, scans = _sum(load.write_latency for load in loads), _sum(load.scan_latency for load in loads)
        self.samples.append(Sample(
            time.monotonic(), sum(load.rows_written for load in loads) if loads else None,
            sum(load.rows_scanned for load in loads) if loads else None, _quantile_s(writes, 0.5),
            _quantile_s(writes, 0.99), _quantile_s(scans, 0.5), _quantile_s(scans, 0.99), sum(memory) or None,
            max(memory, default=None), max((vitals.lag_ms / 1000 for vitals in latest.values()), default=None)))

    def _load_of(self, server: TServer, vitals: Vitals) -> Load | None:
        before = self._sampled.get(server)
        if before is None or vitals.uptime_ms <= before.uptime_ms:      # it has not measured again yet
            return self.loads.get(server)
        return Load.between(before, vitals)


def _sum(histograms: Iterable[Sequence[float]]) -> list[float]:
    return list(map(sum, zip(*histograms, strict=True)))


def _quantile_s(counts: Sequence[float], share: float) -> float | None:
    """Interpolate within a bucket, as Prometheus does. Durations beyond the last bound count as that bound."""
    left = share * sum(counts)
    if not left:
        return None
    for lower_s, upper_s, count in zip((0.0, *BOUNDS_S), BOUNDS_S, counts, strict=False):
        if left <= count:
            return lower_s + (upper_s - lower_s) * left / count
        left -= count
    return BOUNDS_S[-1]
