"""One limit for the log caches of all tablets of a server. Runs on one loop's thread.

A leader caches the operations that a peer lacks, so a dead server would otherwise fill the cache of every tablet that
it shares with this one. Evicted operations are read from disk.
"""
from __future__ import annotations

from typing import Final

from kudu_storage.wal.log import Log

_ALL: Final = 1 << 62


class LogCaches:
    """Enforces the global log cache limit. `used_bytes` is current as of each log's last eviction."""

    def __init__(self, bytes_max: int) -> None:
        self.used_bytes = 0
        self.bytes_max = bytes_max
        self._sizes: dict[Log, int] = {}

    def evict(self, log: Log, index: int) -> None:
        """Evict the operations up to `index`. Above the global limit, also empty the largest caches."""
        size = log.writer.evict(index)
        self.used_bytes += size - self._sizes.get(log, 0)
        self._sizes[log] = size
        while self.used_bytes > self.bytes_max:
            self.empty(max(self._sizes, key=self._sizes.__getitem__))

    def empty(self, log: Log) -> None:
        """Evict all operations that are written. Also call this before closing the log."""
        log.writer.evict(_ALL)
        self.used_bytes -= self._sizes.pop(log, 0)
