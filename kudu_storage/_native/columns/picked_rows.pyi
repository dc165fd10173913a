from kudu_storage._native.columns.block import ColumnBlock

def reversed_rows(block: ColumnBlock) -> ColumnBlock:
    """Return a block with the same rows, the last one first."""

def repeated_row(block: ColumnBlock, count: int) -> ColumnBlock:
    """Return a block with so many copies of the first row."""
