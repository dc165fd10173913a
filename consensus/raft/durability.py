"""Tracks the durable index: how much of the log survives a crash. Pure.

- `index` never exceeds the last operation, and the operations up to it are durable in their current form.
- Appends are identified by a batch number, not by an index: after a truncation, a late sync of the old operations must
  not count for the new ones at the same indexes.
"""
from collections import deque


class Durability:
    """The appends whose durability has not been reported yet, and the index up to which it has."""

    __slots__ = ("batch", "index", "unsynced")

    def __init__(self, index: int) -> None:
        self.index = index
        self.batch = 0
        self.unsynced: deque[tuple[int, int]] = deque()

    def append(self, last_index: int) -> int:
        """Record an append that ends at `last_index`, and return its batch number."""
        self.batch += 1
        self.unsynced.append((self.batch, last_index))
        return self.batch

    def truncate_after(self, index: int) -> int:
        """Record a truncation, which is queued in the log like an append, and return its batch number."""
        self.batch += 1
        self.index = min(self.index, index)
        self.unsynced = deque((batch, min(last, index)) for batch, last in self.unsynced)
        self.unsynced.append((self.batch, index))
        return self.batch

    def durable(self, batch: int) -> bool:
        """Record that all batches up to `batch` are durable. Returns whether `index` advanced."""
        before = self.index
        unsynced = self.unsynced
        while unsynced and unsynced[0][0] <= batch:
            self.index = max(self.index, unsynced.popleft()[1])
        return self.index > before

    @property
    def pending(self) -> bool:
        return bool(self.unsynced)
