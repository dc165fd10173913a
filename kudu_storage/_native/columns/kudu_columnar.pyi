from collections.abc import Buffer, Iterable, Sequence
from typing import Any

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.schema.schema import Schema

class BlockBytes:
    """A read-only buffer over cells of a block."""

class ColumnSidecars:
    """The sidecars of one column while they are being filled."""

class ColumnarEncoder:
    """Encodes column blocks as the ColumnarRowBlockPB sidecars of successive responses. Not thread-safe.

    Args:
        schema: of the blocks.
        places: which of their columns go out, in this order; default: all.
        shares: Whether long runs of cells stay in their blocks. Their sidecar is then a list of buffers.
    """

    def __init__(self, schema: Schema, *, places: Sequence[int] | None = None, shares: bool = False) -> None: ...
    @property
    def row_count(self) -> int:
        """Of the response being gathered."""
    @property
    def size_bytes(self) -> int:
        """Of its sidecars."""
    def add(self, block: ColumnBlock, first: int, bytes_max: int, rows_max: int | None = None) -> int:
        """Take rows from `first` on while the response stays within bytes_max (2**31 - 1 at most), at most rows_max.

        Returns how many. A response without rows takes one whatever its size. Large columns are copied without the GIL.
        Raises InvalidArgument; InternalError: a block of another schema; MemoryError: the response is empty again.
        """
    def take(self) -> tuple[int, list[tuple[Any, Any, memoryview | None]]]:
        """End the response. Returns its row count, and the data, varlen data and non-null bitmap of each column.

        Each is a memoryview, or None if the column has no such sidecar. With `shares`, it may be a list of memoryviews.
        """

def decode_columnar(schema: Schema, row_count: int,
                    columns: Iterable[tuple[Buffer, Buffer | None, Buffer | None]]) -> ColumnBlock:
    """The rows of a response. The bytes are copied, and trusted in nothing; the GIL is released.

    Raises BadFormat, naming column and row: sizes that do not fit, offsets that go back or past the end, a NULL with
    bytes, a BOOL that cannot be. LimitExceeded: more than a block holds.
    """
