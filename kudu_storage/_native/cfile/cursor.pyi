from collections.abc import Iterable

from kudu_storage._native.cfile.reader import CFileReader
from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.schema.schema import ColumnSchema

class ColumnCursor:
    """A position in one column file, for one thread at a time."""

    reader: CFileReader
    def __init__(self, reader: CFileReader) -> None: ...
    def read_block(self, first: int = 0, count: int | None = None, *,
                   column: ColumnSchema | None = None) -> ColumnBlock:
        """Rows first .. first + count (all) as a block of one column. `column` names it and gives a decimal's scale."""
    def read_block_ranges(self, ranges: Iterable[tuple[int, int]], *,
                          column: ColumnSchema | None = None) -> ColumnBlock:
        """The rows of several ranges (first, end), one behind the other."""
    def find(self, key: bytes) -> tuple[int, bool]:
        """(first row whose encoded key is >= `key`, whether it is equal)."""
    def codewords(self, first: int, count: int) -> list[int | None]: ...
