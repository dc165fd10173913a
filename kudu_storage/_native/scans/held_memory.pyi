from collections.abc import Iterable

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.deltas.change_list import DeltaRun
from kudu_storage._native.scans.rowset import RowSetReader

def allocated_bytes(held: Iterable[ColumnBlock | DeltaRun | RowSetReader | None]) -> int:
    """Return the size of the buffers of these objects. One that is given twice counts once."""
