"""A dry run of an import: which rows of a file could be written, checked without writing to the table."""
from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kudu_storage._native.rows.arrow_rows import ArrowRows
from kudu_storage._native.rows.request import RowBatch
from kudu_storage.common.limits import MIB
from kudu_storage.errors import InvalidArgument, RowError
from kudu_storage.row_files.rows import Progress, RowsFromFile
from kudu_storage.schema.builder import without_column_ids
from kudu_storage.schema.row_codec import CELL_BYTES_DEFAULT_MAX, RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.outcomes import WriteReport

_BATCH_BYTES: Final = MIB
_REFUSALS_KEPT_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class Destination:
    """How the rows would be written.

    Attributes:
        op: The operation. None means upsert, or insert if the file leaves an auto-incrementing column to the servers.
        check: Reports which rows of a batch would be rejected, with errors for at most the given number.
    """

    op: RowOp | None = None
    cell_bytes_max: int = CELL_BYTES_DEFAULT_MAX
    check: Callable[[RowBatch, int], WriteReport] = lambda batch, error_limit: WriteReport(batch.count)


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
             destination: Destination | None = None) -> Trial:
    """Encode and discard all rows. It stops when more than ReadOptions.errors_max rows are unreadable."""
    destination = destination or Destination()
    needs_numbers = any(column.auto_incrementing and rows.schema.find(column.name) is None for column in table)
    op = destination.op or (RowOp.INSERT if needs_numbers else RowOp.UPSERT)
    empty = RowBatch(without_column_ids(table), cell_bytes_max=destination.cell_bytes_max)
    error: InvalidArgument | None = None
    accepted = refused = 0
    refusals: list[RowError] = []
    try:
        stream = ArrowRows(rows, empty, int(op))
        more = True
        while more:
            batch = empty.empty_copy()
            try:
                more = stream.fill(batch, _BATCH_BYTES)
            finally:
                report = destination.check(batch, _REFUSALS_KEPT_MAX - len(refusals))
                accepted += report.rows
                refused += report.refused
                refusals += report.errors
            progress(rows.progress)
    except InvalidArgument as found:
        error = found
        error.path = error.path or rows.path
    return Trial(accepted, (*rows.errors, error) if error else tuple(rows.errors), error is None, refused,
                 tuple(refusals))
