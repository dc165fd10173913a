from collections.abc import Buffer, Mapping, Sequence
from typing import Any, Literal

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.schema.schema import Schema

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
"""The bits of weigh() by their names."""
