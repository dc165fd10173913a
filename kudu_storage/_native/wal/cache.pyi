from collections.abc import Buffer, Iterable
from typing import Any, Literal

class LogCache:
    """An in-memory cache of log messages by index, limited to `bytes_max` bytes.

    Args:
        bytes_max: The size limit.
        eviction: `"oldest"` evicts the oldest message first. `"readers"` follows the positions of sequential readers,
            and evicts the message that will be read last. Each message then takes about 200 bytes more.
    """

    def __init__(self, bytes_max: int, *, eviction: Literal["oldest", "readers"] = "oldest") -> None: ...
    def put(self, index: int, message: Buffer) -> None:
        """Store a copy of `message` at `index`, replacing all messages at and above that index."""
    def put_many(self, first_index: int, messages: Iterable[Buffer]) -> None:
        """Store messages at consecutive indexes from `first_index`, as `put()` does."""
    def pin_from(self, index: int) -> None:
        """Keep the messages at and above `index` even if the cache exceeds its size limit."""
    def evict(self, index: int) -> None:
        """Drop the messages up to and including `index`."""
    def read(self, from_index: int, max_bytes: int = ...) -> list[tuple[int, bytes]]:
        """Return `(index, message)` pairs from `from_index` up to the first gap or about `max_bytes` bytes."""
    def note_read(self, first_index: int, last_index: int) -> None:
        """Record that a reader got these messages from the log, after a miss. It needs `eviction="readers"`."""
    def stats(self) -> dict[str, Any]:
        """Return the cache's counters and sizes by name."""
    def check(self) -> None:
        """Verify the cache's internal invariants, and raise `AssertionError` if one is violated."""
    def __len__(self) -> int: ...
