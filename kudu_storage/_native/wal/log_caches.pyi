from typing import final

from kudu_storage._native.wal.writer import LogAppender

@final
class LogCaches:
    """Enforces a global limit on the caches of unshared logs."""

    bytes_max: int
    def __init__(self, bytes_max: int) -> None: ...
    @property
    def used_bytes(self) -> int:
        """The sum of the caches' sizes, as of each one's last eviction."""
    def evict(self, log: LogAppender, index: int) -> None:
        """Evict the log's operations up to `index`. Then evict from any log until the global limit holds."""
    def empty(self, log: LogAppender) -> None:
        """Evict all operations that are written. Also call this before closing the log."""
