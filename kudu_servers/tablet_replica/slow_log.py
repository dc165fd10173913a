"""--log_inject_latency: a replica learns late that its log is durable, as if each sync took a random time.

No thread sleeps. While no latency is injected, the log reports directly to the driver. Runs on one loop's thread.
"""
import asyncio
import random
from typing import NamedTuple

from consensus.member.log_port import ReplicaLog


class SyncLatency(NamedTuple):
    """A normal distribution, in seconds."""

    mean_s: float
    stddev_s: float


class SlowLog:
    """Simulates one sync at a time. Appends that arrive during a sync share the next one, as in a group commit."""

    def __init__(self, loop: asyncio.AbstractEventLoop, log: ReplicaLog, latency: SyncLatency) -> None:
        self.latency = latency
        self._loop, self._log, self._events = loop, log, log.events
        self._newest_batch: int | None = None       # the newest batch that the driver has not been told about
        self._sync: asyncio.TimerHandle | None = None
        log.events = log.events._replace(durable=self._hold)

    def close(self) -> None:
        """Stop injecting latency, and report the batches that are still held back."""
        self._log.events = self._events
        if self._sync is not None:
            self._sync.cancel()
        if self._newest_batch is not None:
            self._events.durable(self._newest_batch)

    def _hold(self, batch: int) -> None:
        self._newest_batch = batch
        if self._sync is None:
            self._start_sync(batch)

    def _start_sync(self, batch: int) -> None:
        self._sync = self._loop.call_later(max(0.0, random.gauss(*self.latency)), self._finish_sync, batch)

    def _finish_sync(self, batch: int) -> None:
        if self._newest_batch is None or self._newest_batch == batch:
            self._sync = self._newest_batch = None
        else:
            self._start_sync(self._newest_batch)
        self._events.durable(batch)
