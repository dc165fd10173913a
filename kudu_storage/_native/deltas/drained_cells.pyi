from collections.abc import Callable

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.deltas.change_list import DeltaCells

class DrainedCells(DeltaCells):
    def drain_to(self, write: Callable[[ColumnBlock], object]) -> None:
        """Make a flush or compaction pass each MiB of cells to `write`, and raise its errors."""
