from typing import Any

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.rows.key_encoder import KeyEncoder
from kudu_storage._native.rows.request import RowBatch

class WantedKeys:
    """The keys of one lookup. `empty` is a batch of the key columns alone. Raises as KeyEncoder.cells_of()."""

    def __init__(self, encoder: KeyEncoder, empty: RowBatch, keys: list[Any]) -> None: ...
    @property
    def distinct(self) -> list[tuple[bytes, ...]]:
        """The raw cells of each key, without duplicates."""
    @property
    def batch(self) -> RowBatch:
        """One operation for each of `distinct`, for a Router."""
    @property
    def key_bytes_max(self) -> int:
        """The size of the largest key's cells."""
    def take(self, block: ColumnBlock, row_type: type[tuple[Any, ...]]) -> None:
        """Keep the rows whose keys are wanted. The key columns come first. Raises as ColumnBlock.to_tuples()."""
    def rows(self) -> list[Any]:
        """Return a row or None for each key that was given."""
