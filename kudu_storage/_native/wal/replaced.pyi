from typing import disjoint_base

from kudu_storage._native.wal.segment import BatchChunk

@disjoint_base
class CutFinder:
    """Finds where a segment replaces its own operations. Feed it all chunks in order."""

    @property
    def cuts(self) -> list[tuple[int, int, int]]:
        """The index, its batch's offset and the position in that batch, for each cut that is not itself replaced."""
    def add(self, chunk: BatchChunk) -> None:
        """Raises BadFormat."""
