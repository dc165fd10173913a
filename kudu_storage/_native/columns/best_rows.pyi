from collections.abc import Sequence

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.schema.schema import Schema

class BestRows:
    """Finds the first `limit` rows in a sort order. It serves one thread at a time.

    Args:
        schema: The columns of the blocks that are added.
        kept: The columns that are returned, which are the first of `schema`.
        order: For each column to sort by, its position in `schema` and whether it descends. NULL comes last.
    """

    def __init__(self, schema: Schema, kept: Schema, order: Sequence[tuple[int, bool]], limit: int) -> None: ...
    @property
    def held_rows(self) -> ColumnBlock | None:
        """The sort columns of the first rows so far."""
    def last_cells(self) -> list[bytes | None] | None:
        """Return the sort columns of the row that a further one must precede, or None while there are too few rows."""
    def add(self, block: ColumnBlock) -> ColumnBlock:
        """Return the block's rows that are among the first so far, in any order."""
