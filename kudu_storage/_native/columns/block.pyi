from collections.abc import Iterable, Sequence
from datetime import date, datetime
from decimal import Decimal
from typing import Any

from kudu_storage.schema.schema import Schema

Value = int | float | bool | str | bytes | Decimal | date | datetime | None

class ColumnBlock:
    """A batch of rows, column by column. Immutable; safe to read from any thread."""

    def __init__(self, *args: object, **kwargs: object) -> None:
        """Raises TypeError: blocks come from scans and from_tuples()."""
    @property
    def schema(self) -> Schema: ...
    @property
    def row_count(self) -> int: ...
    @property
    def cell_bytes(self) -> int:
        """Of all cells, without offsets and validity."""
    @property
    def references(self) -> int:
        """Holders of the buffers: this handle and every Arrow array not yet released."""
    def __len__(self) -> int: ...
    @classmethod
    def from_tuples(cls, schema: Schema, rows: Iterable[Sequence[Value]]) -> ColumnBlock:
        """A block of the given rows, values as in to_tuples().

        Other values are converted by schema/cell_rules.py. Raises InvalidArgument, naming column and row.
        """
    def to_tuples(self) -> list[tuple[Value, ...]]:
        """The rows as Python values.

        int; float; bool; str for STRING and VARCHAR (bytes that are not UTF-8 become lone surrogates, Python's
        "surrogateescape", and from_tuples turns them back); bytes for BINARY; Decimal with the column's scale; date;
        aware datetime in UTC; None. A DATE or UNIXTIME_MICROS outside the years 1 to 9999 is an int.
        """
    def to_rows(self, row_type: type[Any]) -> list[Any]:
        """Like to_tuples(), as instances of a subclass of tuple that has no state of its own."""
    def cells(self, row: int) -> list[bytes | None]:
        """The raw cells of one row, as they lie in memory."""

def restored(schema: Schema, row_count: int, columns: Sequence[tuple[bytes | None, bytes, bytes]]) -> ColumnBlock:
    """The block that ColumnBlock.__reduce__ took apart. Raises BadFormat where the parts do not fit each other."""
