from typing import Final, final

MARKS_MAX: Final[int]

@final
class LogMarks:
    """Samples of the log's index and size over time."""

    @property
    def count(self) -> int: ...
    @property
    def total_bytes(self) -> int: ...
    def note(self, last: int, size_bytes: int, now: float) -> None:
        """Record an appended batch that ends at the index `last`."""
    def cut(self, after: int) -> None:
        """Drop the marks of the truncated operations above `after`."""
    def forget_before(self, index: int) -> None:
        """Drop the marks that only queries below `index` would need."""
    def total_at(self, index: int) -> int:
        """Return the size of the complete batches up to `index`."""
    def behind(self, index: int, now: float) -> tuple[int, float]:
        """Return the size in bytes of the operations after `index`, and the age in seconds of the first of them."""
