"""A dry run of a write: which rows of an Arrow stream a table would take, found without writing to it."""
from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from kudu_storage._native.rows.arrow_rows import ArrowRows
from kudu_storage._native.rows.request import RowBatch
from kudu_storage.common.limits import MIB
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.builder import without_column_ids
from kudu_storage.schema.row_codec import CELL_BYTES_DEFAULT_MAX, RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.outcomes import WriteReport

_BATCH_BYTES: Final = MIB


@dataclass(frozen=True, slots=True)
class TrialTarget:
    """How the rows would be written.

    Attributes:
        op: The operation. None leaves the choice to the caller.
        check: Reports which rows of a batch would be rejected, with errors for at most the given number.
    """

    op: RowOp | None = None
    cell_bytes_max: int = CELL_BYTES_DEFAULT_MAX
    check: Callable[[RowBatch, int], WriteReport] = lambda batch, error_limit: WriteReport(batch.count)


def try_stream(data: Any, table: Schema, op: RowOp, destination: TrialTarget,
               error_limit: int) -> Iterator[WriteReport]:
    """Encode and discard all rows, and yield the report so far after each batch.

    Raises InvalidArgument for a value that does not fit, after the report of the rows before it.
    """
    empty = RowBatch(without_column_ids(table), cell_bytes_max=destination.cell_bytes_max)
    stream, total, more = ArrowRows(data, empty, int(op)), WriteReport(0), True
    while more:
        batch, misfit = empty.empty_copy(), None
        try:
            more = stream.fill(batch, _BATCH_BYTES)
        except InvalidArgument as error:
            misfit = error
        part = destination.check(batch, error_limit - len(total.errors))
        yield (total := WriteReport(total.rows + part.rows, total.refused + part.refused, total.errors + part.errors))
        if misfit is not None:
            raise misfit
