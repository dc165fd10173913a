from collections.abc import Sequence

from kudu_storage._native.row_files.text_rows import TextRows
from kudu_storage.schema.schema import Schema

ROW_BYTES_MAX: int
"""A row with more bytes is refused; so is a quote that no other one follows within them."""

class CsvRows(TextRows):
    """Rows of fields with a separator between them.

    Args:
        schema: of the blocks.
        positions: for each field of a row the position of its column in the schema, -1 to leave it out.
        separator: one byte.
        skip_blanks: leave out blanks between a separator and its field.
        backslash: a quote within quotes has a backslash in front, and is not written twice.
        short_rows: fields that a row lacks at its end count as empty.
    """

    def __init__(self, schema: Schema, positions: Sequence[int], separator: bytes, *, skip_blanks: bool = False,
                 backslash: bool = False, short_rows: bool = False) -> None: ...

def first_rows(text: bytes, separator: bytes, count: int,
               skip_blanks: bool = False) -> list[tuple[int, int, list[bytes]]]:
    """The first rows of a text, empty ones too: the line that each begins in, where the next one begins, and its
    fields, from which quotes within are not taken out. A row whose quotes make no sense ends them."""
