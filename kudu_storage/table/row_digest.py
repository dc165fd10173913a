"""Tells whether two sets of rows are equal, if they cannot be read side by side in one order. Pure.

Kudu's checksum cannot tell that. It is a sum of CRCs, which are linear, so one change to many rows can cancel out.
"""
from collections.abc import Iterable
from dataclasses import dataclass

from kudu_storage._native.rows import ColumnBlock, row_hash


@dataclass(frozen=True, slots=True)
class RowDigest:
    """The number of rows and their hash, in any order and in any blocks.

    Cells count as they are stored, so 0.0 and -0.0 differ. The names and types of the columns do not count.
    """

    rows: int = 0
    hash: int = 0

    @classmethod
    def of(cls, blocks: Iterable[ColumnBlock]) -> RowDigest:
        digest = cls()
        for block in blocks:
            digest = digest.plus(block)
        return digest

    def plus(self, block: ColumnBlock) -> RowDigest:
        """Return the digest of these rows and those of the block."""
        return RowDigest(self.rows + len(block), (self.hash + row_hash(block)) % 2**128)

    def __str__(self) -> str:
        return f"{self.rows} rows with hash {self.hash:032x}"
