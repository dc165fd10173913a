from collections.abc import Iterator

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.schema.schema import Schema

def jsonl(block: ColumnBlock) -> bytes:
    """All rows, one JSON object a line. Raises BadFormat for text that is not UTF-8, or an impossible scale."""

def jsonl_pieces(block: ColumnBlock, piece_bytes: int, strings_as_binary: bool = False) -> Iterator[bytes]:
    """The same in pieces that end with the first row to reach piece_bytes. `strings_as_binary` writes base64."""

def csv(block: ColumnBlock, header: bool = False, raw_text: bool = False) -> bytes:
    """All rows as CSV, after the line of column names if `header`.

    Text that a spreadsheet would take for a formula begins with an apostrophe, unless `raw_text`.
    """

def csv_pieces(block: ColumnBlock, piece_bytes: int, raw_text: bool = False,
               strings_as_binary: bool = False) -> Iterator[bytes]:
    """The rows in pieces that end with the first row to reach piece_bytes; no header."""

def csv_header(schema: Schema, raw_text: bool = False) -> bytes:
    """The line of column names."""
