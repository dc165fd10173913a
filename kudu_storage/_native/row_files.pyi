from collections.abc import Buffer, Mapping, Sequence
from typing import Any, Literal

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.schema.schema import Schema

# -- row_files/moments.pyx ---------------------------------------------------------------------------------------------
def moment(text: bytes, order: str = "", century: int = 0) -> tuple[int, int, int | None] | str:
    """Days since 1970, microseconds of the day and the zone's offset in seconds, None without one; or why not.

    `order`: "dmy", "mdy" or "ymd", "" for unknown. For messages and tests.
    """

def date_signs(text: bytes) -> int:
    """What it tells about the order of day and month, as bits of moments.pyx; for tests."""

# -- row_files/numerals.pyx --------------------------------------------------------------------------------------------
def numeral(text: bytes, mark: str) -> tuple[bool, int, int, int] | str:
    """Whether it is negative, its digits, exponent and last place; or why not. `mark`: "." or ",", "" for unknown. For
    tests."""

def real(text: bytes, mark: str, single: bool = False) -> float | str:
    """The nearest float, or why not; for tests."""

def signs(text: bytes) -> int:
    """What it tells about the decimal mark, as bits of numerals.pyx; for tests."""

# -- row_files/strings.pyx ---------------------------------------------------------------------------------------------
def decoded(text: bytes, form: str) -> bytes | None:
    """By "csv", "backslash", "json", "base64" or "hex"; None: it is not of that form. For tests."""

# -- row_files/cells.pyx -----------------------------------------------------------------------------------------------
# The other functions have only native callers: see cells.pyx.
CELL_FAULTS: dict[int, str]
CYCLE_S: int
CYCLE_END_S: int

def parsed_cells(offsets: bytes, data: bytes, column: object) -> tuple[bytes, bytes, bytes]:
    """Parse the texts of an Arrow array with 64-bit offsets for a column that is not of text. No text means NULL.

    Returns their cells, of 16 bytes for a decimal, and for each text a byte that is zero or a key of CELL_FAULTS, and a
    byte that says whether it is a time without a zone, which was read as UTC. All may have spare bytes at their end.
    """

# -- row_files/text_rows.pyx -------------------------------------------------------------------------------------------
_Found = Literal["more", "end", "block", "fault"]

class TextRows:
    """Base of readers of rows as text; fed with pieces of UTF-8. Used by one thread at a time."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        """Raises TypeError: it has no form of its own."""
    @property
    def schema(self) -> Schema: ...
    def plan(self, column: int, **how: Any) -> None:
        """How the column's cells are written, from the next row on. What is not named stays as it is.

        decimal_mark: "." or ","; date_order: "dmy", "mdy" or "ymd"; century: int; epoch: "s", "ms", "us" or "ns";
        nulls, suspects: sequences of bytes; empty: "null", "text" or "missing"; binary: "base64", "hex" or "text";
        quoted_empty_is_null, quoted_empty_is_suspect, guarded, backslash: bool; zone: pieces of local time, each as
        its first second, the offset in seconds, and "", "skipped", "twice" or "no zone".
        """
    def feed(self, text: Buffer) -> None:
        """More text behind what came before."""
    def leave_out(self, size: int) -> None:
        """The next bytes, which were fed, are no rows."""
    def finish(self) -> None:
        """There is no more text."""
    def fill(self) -> _Found:
        """Read rows into the block until it is full ("block"), the text is used up ("more", "end"), or a row cannot be
        read.

        After "fault" all rows before that one are in the block, and `fault` says what is wrong.
        """
    def take(self) -> ColumnBlock | None:
        """The rows read so far; None: there are none."""
    @property
    def fault(self) -> tuple[str, int, bytes]:
        """What is wrong with the next row: a word, the column's position in the schema (or that of the field in its
        row), and the field's text."""
    @property
    def fault_signs(self) -> int:
        """What the field tells about its column, as weigh() does."""
    @property
    def next_line(self) -> int:
        """The line, from 1, in which the next row begins."""
    def skip_row(self) -> None:
        """Leave out the next row."""
    def weigh(self, known: Sequence[int]) -> tuple[int, int, int, bytes] | _Found:
        """Look at rows without reading them, for what they tell about how columns are written.

        Args:
            known: for each column the signs that are not to be reported again, as bits. 0xFFFFFFFF: do not look at it.
        Returns:
            A column, its new signs, the line and the text that has them; "fault" for a name that is new ("new key");
            "more" or "end" when the text is used up. Rows that cannot be read are passed over.
        """

SIGNS: Mapping[str, int]

# -- row_files/csv_rows.pyx --------------------------------------------------------------------------------------------
ROW_BYTES_MAX: int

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

# -- row_files/json_rows.pyx -------------------------------------------------------------------------------------------
class JsonRows(TextRows):
    """Objects, one behind the other or in one array; line ends between them and within them do not matter.

    Each object's values go to columns by their names. A name that was not reported yet is a fault, "new key":
    add_key(), and go on. Values that an object lacks, and null, count as nothing.
    """

    def __init__(self, schema: Schema) -> None: ...
    def add_key(self, key: bytes, column: int) -> None:
        """Where values of that name go: the column's position in the schema, -1 to leave them out. `key`: as the fault
        reported it."""
