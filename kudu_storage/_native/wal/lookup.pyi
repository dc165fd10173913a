from collections.abc import Callable
from typing import Any, TypeGuard, disjoint_base, final

from kudu_storage._native.wal.entries import CachedBatch, Entry
from kudu_storage._native.wal.segment import BatchChunk
from kudu_storage._native.wal.truncations import Truncations
from kudu_storage._native.wal.writer import LogWriter

@disjoint_base
class LogLookup:
    """The extents that a log's readers share. It is thread-safe.

    Its subclass LogReading has what it calls: locate(), slots(), check_follows(), gone() and failure().

    Args:
        writer: None for a read-only log.
        first_sequence_offset: The cell of a shared log's page that has the number of the first retained segment.
    """

    writer: LogWriter | Any
    def __init__(self, writer: LogWriter | None, first_sequence_offset: int | None = None) -> None: ...
    @property
    def truncations(self) -> Truncations: ...
    def collected(self, first_sequence: int) -> None:
        """Close the segments below this one, which log GC removes."""
    def truncated(self) -> None:
        """Close all segments, because they were truncated or are about to be recovered."""
    def close(self) -> None: ...
    def source(self, view: Callable[[], Any], truncation_count: int | None = None, *,
               uses_cache: bool = True, is_sequential: bool = True) -> Source:
        """A tailing reader passes its `truncation_count`, so that it never continues in another history.

        The cache keeps entries only for a reader that `is_sequential`.
        """
    def is_known(self, index: object, last: int) -> TypeGuard[int]:
        """Whether this is an index up to `last` in the active segment or a kept extent, and so is valid."""
    def find(self, index: int) -> Entry | None:
        """Return an operation of a kept extent. After None, a Source finds it or says what is wrong."""

@final
class Source:
    """Supplies one reader with the parts of a log, all of one history. It is not thread-safe.

    Its calls raise Collected, NotYetWritten, CorruptionError, DiskError and LogClosed.
    """

    @property
    def truncations(self) -> Truncations: ...
    @property
    def truncation_count(self) -> int: ...
    def __call__(self, index: int, last: int, max_bytes: int) -> tuple[CachedBatch | BatchChunk, int]:
        """Return a part that holds `index`, and the last index that counts in it. The limits size the read."""
    def batches(self, first: int, last: int, max_bytes: int) -> list[CachedBatch | bytes]:
        """Return batches with exactly the operations `first` to `last`, or `max_bytes` of them, but at least one."""
    def prepared(self, first: int, last: int, max_bytes: int,
                 maker: Callable[[Any, int, int, int], tuple[bytes, list[Any], bool]]) -> list[tuple[bytes, list[Any]]]:
        """Like batches(), but return the bytes and the runs that `maker` gives for each part (wal/log_batches.py)."""
