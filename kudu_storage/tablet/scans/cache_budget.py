"""Limits how much of the block cache one scan may fill."""
from collections.abc import Iterator

from kudu_storage._native.rows import ColumnBlock
from kudu_storage._native.stores import set_thread_caching, thread_reads
from kudu_storage.tablet.scans.wire_blocks import Blocks


class CacheBudget:
    """A scan that stops adding blocks to the cache once it has read a quarter of the cache's capacity from files.

    More would evict what others need, and the scan's own blocks before it came by again. Repeated scans of a tablet
    that fits still cache all of it. Each thread that takes blocks must call set_thread_caching(True) when it is done.
    """

    def __init__(self, scan: Blocks, cache_capacity_bytes: int) -> None:
        self.schema, self._scan, self._budget_bytes = scan.schema, scan, cache_capacity_bytes // 4

    def blocks(self) -> Iterator[ColumnBlock]:
        blocks, left_bytes = iter(self._scan.blocks()), self._budget_bytes
        while True:
            if left_bytes < 0:
                set_thread_caching(False)
            _, missed_before = thread_reads()
            if (block := next(blocks, None)) is None:
                return
            _, missed = thread_reads()
            left_bytes -= missed - missed_before
            yield block
