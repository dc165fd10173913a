from collections.abc import Buffer, Iterable, Sequence
from typing import Any

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.rows.key_encoder import KeyEncoder
from kudu_storage._native.rows.request import RowBatch
from kudu_storage.schema.schema import Schema

class WantedKeys:
    """The keys of one lookup. `empty` is a batch of the key columns alone. Raises as KeyEncoder.cells_of()."""

    def __init__(self, encoder: KeyEncoder, empty: RowBatch, keys: Iterable[Any]) -> None: ...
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
    def __len__(self) -> int:
        """Return the number of keys that were given, with duplicates."""
    def rows(self) -> list[Any]:
        """Return a row or None for each key that was given."""

class RowLookup:
    """Encodes the Scan RPC for one key of a table, and decodes its usual response. It is immutable.

    Args:
        settings: Serialized fields of each NewScanRequestPB, which project all columns of `schema`.
    """

    def __init__(self, schema: Schema, row_type: type[tuple[Any, ...]], settings: bytes, batch_bytes: int) -> None: ...
    def request(self, tablet_id: str, key: tuple[bytes, ...], propagated: int, token: bytes) -> bytes:
        """Return a ScanRequestPB. It has no propagated timestamp for 0, and no authorization token for b""."""
    def parse(self, message: Buffer, sidecars: Sequence[Buffer]) -> tuple[int, Any] | None:
        """Return the server's timestamp or 0, and the row or None. Raises as ColumnBlock.to_tuples().

        Returns None for an error, a scan that goes on, and anything else that protobuf must parse.
        """
