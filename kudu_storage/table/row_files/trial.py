"""A dry run of an import: which rows of a file could be written, checked without writing to the table."""
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kudu_storage.errors import InvalidArgument, RowError
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.row_files.rows import Progress, RowsFromFile
from kudu_storage.table.trial import TrialTarget, try_stream

__all__ = ["Trial", "TrialTarget", "try_rows"]
_REFUSALS_KEPT_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class Trial:
    """The result of a dry run.

    Attributes:
        rows: The number of rows that could be written.
        errors: The errors of the rows that could not, in file order.
        is_whole: Whether the file was read to its end.
        refused: The number of readable rows that the destination would reject.
        refusals: The errors of the first of those.
    """

    rows: int
    errors: tuple[InvalidArgument, ...]
    is_whole: bool
    refused: int = 0
    refusals: tuple[RowError, ...] = ()


def try_rows(rows: RowsFromFile, table: Schema, progress: Callable[[Progress], None] = lambda progress: None,
             destination: TrialTarget | None = None) -> Trial:
    """Encode and discard all rows. It stops when more than ReadOptions.errors_max rows are unreadable.

    Unless the destination has an operation, it is upsert, or insert if the file lacks an auto-incrementing column.
    """
    destination = destination or TrialTarget()
    needs_numbers = any(column.auto_incrementing and rows.schema.find(column.name) is None for column in table)
    op = destination.op or (RowOp.INSERT if needs_numbers else RowOp.UPSERT)
    error: InvalidArgument | None = None
    report = WriteReport(0)
    try:
        for so_far in try_stream(rows, table, op, destination, _REFUSALS_KEPT_MAX):
            report = so_far
            progress(rows.progress)
    except InvalidArgument as found:
        error = found
        error.path = error.path or rows.path
    return Trial(report.rows, (*rows.errors, error) if error else tuple(rows.errors), error is None, report.refused,
                 report.errors)
