"""A dry run of a write: which rows of an Arrow stream a table would take, found without writing to it."""
from array import array
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from kudu_storage._native.rows import ArrowRows, Router, RowBatch
from kudu_storage.common.limits import ENCODED_KEY_BYTES_MAX, MIB
from kudu_storage.errors import InvalidArgument, RowError, RowInvalid
from kudu_storage.schema.builder import without_column_ids
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.row_codec import CELL_BYTES_DEFAULT_MAX, RowOp, decode_row_operations
from kudu_storage.schema.schema import Schema
from kudu_storage.table.outcomes import WriteReport, error_of_row

_BATCH_BYTES: Final = MIB
_NO_VERSION: Final = "an upsert must have a value for the version column"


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
    key_bytes_max: int = ENCODED_KEY_BYTES_MAX
    version_column: str | None = None


def try_stream(data: Any, table: Schema, op: RowOp, destination: TrialTarget,
               error_limit: int) -> Iterator[WriteReport]:
    """Encode and discard all rows, and yield the report so far after each batch.

    Raises InvalidArgument for a value that does not fit, after the report of the rows before it.
    """
    empty = RowBatch(without_column_ids(table), cell_bytes_max=destination.cell_bytes_max)
    stream, total, more = ArrowRows(data, empty, int(op)), WriteReport(0), True
    version = table.find(destination.version_column) if op.is_upsert and destination.version_column else None
    while more:
        batch, misfit = empty.empty_copy(), None
        try:
            more = stream.fill(batch, _BATCH_BYTES)
        except InvalidArgument as error:
            misfit = error
        part = destination.check(batch, error_limit - len(total.errors))
        unfit = batch.unfit_rows(destination.cell_bytes_max, destination.key_bytes_max,
                                 -1 if version is None else version)
        bad = tuple(_invalid_rows(batch, unfit, destination)) if unfit else ()
        yield (total := WriteReport(total.rows + part.rows - len(bad), total.refused + part.refused + len(bad),
                                    (total.errors + part.errors + bad)[:error_limit]))
        if misfit is not None:
            raise misfit


def _invalid_rows(batch: RowBatch, positions: list[int], destination: TrialTarget) -> Iterator[RowError]:
    """Yield an error for each of these rows that is rejected only for a long key or a missing version."""
    schema = batch.client_schema
    given_count = sum(not column.auto_incrementing for column in schema.key_columns)
    takes_all = Router(given_count, (), [(b"", b"", (), (0,))])

    def encoded(chosen: list[int]) -> tuple[bytes, bytes]:
        (part,), _ = takes_all.split(batch, memoryview(array("q", chosen)))
        return bytes(part.rows_data), bytes(part.indirect_data)

    operations = decode_row_operations(*encoded(positions), schema, schema, auto_incrementing_counter=0)
    for position, operation in zip(positions, operations, strict=True):
        key = operation.key_cells(schema)
        size_bytes = len(encode_key(schema, key, bytes_max=None))
        if not destination.check(batch.restored(1, *encoded([position])), 0).refused:
            yield error_of_row(schema, RowInvalid.code, operation.op.name.lower(), key[:given_count],
                               f"the encoded key has {size_bytes} bytes, but the limit is {destination.key_bytes_max}"
                               if size_bytes > destination.key_bytes_max else _NO_VERSION)
