from collections.abc import Container

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.schema.schema import Schema

def reversed_rows(block: ColumnBlock) -> ColumnBlock:
    """Return a block with the same rows, the last one first."""

def repeated_row(block: ColumnBlock, count: int) -> ColumnBlock:
    """Return a block with so many copies of the first row."""

def extended_rows(block: ColumnBlock, first: int, count: int, row: ColumnBlock, schema: Schema) -> ColumnBlock:
    """Return some rows of a block, each followed by the cells of `row`. `schema` has the columns of both."""

def rows_except[Key](block: ColumnBlock, keys: list[Key], excluded: Container[Key]) -> ColumnBlock:
    """Return the rows whose keys are not excluded. `keys` has one for each row."""
