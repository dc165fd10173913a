"""The workloads of test_cache.py. `python bench log.cache_work JSON` runs one, and prints its result as JSON.

They use a real log's cache as a leader does: followers read serialised batches, and the server's LogCaches releases
what all followers have. There is no network and no sync. The hit rate is the share of batches that came from the cache.
The log's own counters would overstate it, because they count one miss for a read of many batches from disk.
"""
import json
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.log.best_hits import best_hit_rate
from bench.log.compare.peers import prepared_batches
from bench.log.compare.work import Clock, Result, Spec, drop_from_page_cache, peak_rss_bytes, read_pool, warm_up
from kudu_storage import Log
from kudu_storage._native.wal import CachedBatch, LogCaches

LIMIT_BYTES: Final = 16 << 20       # the default of Log.open() and of a tablet server
REQUEST_ENTRIES: Final = 1024
LOG_COUNT: Final = 16


class Follower:
    """Reads a log from its first entry."""

    def __init__(self, log: Log) -> None:
        self.log = log
        self.last_index = self.hit_count = self.batch_count = 0

    def read_to(self, last_index: int, batch: int) -> None:
        while self.last_index < last_index:
            # A byte limit would cut a batch, and the copy of its beginning would pass for a miss.
            count = min(REQUEST_ENTRIES, last_index - self.last_index)
            parts = self.log.read_batches(self.last_index + 1, self.last_index + count, sys.maxsize)
            assert len(parts) * batch == count
            self.last_index += count
            self.batch_count += len(parts)
            self.hit_count += sum(isinstance(part, CachedBatch) for part in parts)


class Leader:
    """Appends to logs in turn. Each has a follower that keeps up, and one that lags, whose hit rate is reported."""

    def __init__(self, spec: Spec, stack: ExitStack, log_count: int) -> None:
        self.batch: int = spec["batch"]
        self.directory = Path(spec["directory"])
        self.last_index = spec["calls"] // log_count * self.batch
        self._batches = prepared_batches(read_pool(spec), spec["calls"], self.batch)
        warm_up("kudu")
        self._memory_before_bytes = peak_rss_bytes()
        self.logs = [stack.enter_context(Log.open(self.directory / str(number), create=True, durability="os",
                                                  compression="none", cache_size=LIMIT_BYTES))
                     for number in range(log_count)]
        self.fast = [Follower(log) for log in self.logs]
        self.lagging = [Follower(log) for log in self.logs]
        self._caches = LogCaches(LIMIT_BYTES)
        self._cache_peak_bytes = self._batch_memory_bytes = 0
        self._read_counts: list[int] = []       # the batches that a lagging follower has read after each append

    def replicate(self, lagging_index: Callable[[int], int], *, releases: bool) -> None:
        """Append everything. `lagging_index` says how far the lagging follower reads at a given last index."""
        for last_index in range(self.batch, self.last_index + 1, self.batch):
            for log, fast, lagging in zip(self.logs, self.fast, self.lagging, strict=True):
                log.append_many(next(self._batches)).wait()
                fast.read_to(last_index, self.batch)
                lagging.read_to(lagging_index(last_index), self.batch)
                self._caches.evict(log, lagging.last_index if releases else 0)
                self._cache_peak_bytes = max(self._cache_peak_bytes, self._caches.used_bytes)
                self._batch_memory_bytes = self._batch_memory_bytes or self._cache_peak_bytes
            self._read_counts.append(self.lagging[0].batch_count)

    def catch_up(self) -> None:
        for follower in self.lagging:
            follower.read_to(self.last_index, self.batch)

    def result(self, clock: Clock) -> Result:
        result = clock.result(self.last_index * len(self.logs))
        assert self._caches.used_bytes == sum(log.stats()["cache_bytes"] for log in self.logs)
        assert all(follower.last_index == log.last.index for follower, log in zip(self.lagging, self.logs, strict=True))
        return {**result, "cache_limit_bytes": LIMIT_BYTES, "cache_peak_bytes": self._cache_peak_bytes,
                "memory_rise_bytes": peak_rss_bytes() - self._memory_before_bytes,
                "best_hit_rate": best_hit_rate(self._read_counts, len(self.logs),
                                               LIMIT_BYTES // self._batch_memory_bytes),
                "hit_rate": sum(f.hit_count for f in self.lagging) / sum(f.batch_count for f in self.lagging)}


def run(spec: Spec) -> Result:
    workload = spec["mode"]
    limit_count = LIMIT_BYTES // spec["entry_bytes"]

    def whole_requests(index: int) -> int:
        return index // REQUEST_ENTRIES * REQUEST_ENTRIES

    with ExitStack() as stack:
        leader = Leader(spec, stack, LOG_COUNT if workload == "many-logs" else 1)
        clock = Clock()
        if workload == "eviction":          # Nothing is released, so each append to the full cache evicts a batch.
            leader.replicate(lambda last: whole_requests(last - limit_count // 2), releases=False)
        elif workload == "slow-follower":   # At half the speed, it pins ever more entries, until they exceed the limit.
            leader.replicate(lambda last: whole_requests(last // 2), releases=True)
        elif workload == "above-limit":     # The follower keeps pace, but its lag is a tenth above the limit.
            leader.replicate(lambda last: last - limit_count * 11 // 10 // leader.batch * leader.batch, releases=True)
        elif workload == "many-logs":       # Together the followers pin one and a half times the limit.
            leader.replicate(lambda last: last - limit_count * 3 // 2 // LOG_COUNT, releases=True)
        else:                               # The follower is down while the log is written, which is not timed.
            leader.replicate(lambda last: 0, releases=True)
            if workload == "cold":
                drop_from_page_cache(leader.directory)
            clock = Clock()
        leader.catch_up()
        return leader.result(clock)


if __name__ == "__main__":
    print(json.dumps(run(json.loads(sys.argv[1]))))
