"""The outcome of a write: the number of rows written, and a typed error for each rejected row. Pure."""
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kudu_storage._native.tablet import FailedRow
from kudu_storage.errors import ConditionFailed, RowError, RowExists, RowImmutable, RowInvalid, RowNotFound
from kudu_storage.schema.cell_text import key_value, written_text
from kudu_storage.schema.keys import decode_key
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import Cells, values_of

# The row error for each kudu.AppStatusPB.ErrorCode. Any other code becomes RowInvalid.
_ROW_ERRORS: Final[dict[int, type[RowError]]] = {error.code: error for error in (RowNotFound, RowExists, RowImmutable)}


@dataclass(frozen=True, slots=True)
class WriteReport:
    """The outcome of writing a stream: the numbers of written and rejected rows, and the first row errors."""

    rows: int
    refused: int = 0
    errors: tuple[RowError, ...] = ()


def row_errors(schema: Schema, failures: Iterable[FailedRow], kinds: list[int] | int,
               values: Mapping[int, Cells] | None = None) -> list[RowError]:
    """Return the typed errors of rejected rows. `kinds` is the type of each operation in the batch, or one type for
    all. `values` has the current values of failed conditions, by operation number.
    """
    return [error_of_row(schema, failure.code,
                         RowOp(kinds if isinstance(kinds, int) else kinds[failure.number]).name.lower(),
                         decode_key(schema, failure.key) if failure.key else (), failure.reason,
                         (values or {}).get(failure.number, ())) for failure in failures]


def error_of_row(schema: Schema, code: int, operation: str, key: Sequence[bytes], reason: str,
                 current: Cells = ()) -> RowError:
    """Return the error with that code. `key` has the cells of the row's primary key, or none if it is incomplete."""
    cells = list(zip(schema.key_columns, key, strict=False))
    values: dict[str, object] | None = {column.name: key_value(column, cell) for column, cell in cells} or None
    shown = "{" + ", ".join(f"{column.name!r}: {written_text(column, cell)}" for column, cell in cells) + "}"
    if code == ConditionFailed.code:
        return ConditionFailed(operation, values, reason, values_of(schema, current), key_text=shown)
    return _ROW_ERRORS.get(code, RowInvalid)(operation, values, reason, key_text=shown)


def with_verdicts(failures: Iterable[FailedRow], verdicts: Iterable[FailedRow]) -> list[FailedRow]:
    """Return all rows that the leader has rejected, with its reasons, and the others that the applier has listed."""
    return sorted({failure.number: failure for failure in (*failures, *verdicts)}.values())
