"""A dry run of a write: which rows of an Arrow stream a table would take, found without writing to it."""
from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

from kudu_storage._native.rows.arrow_rows import ArrowRows
from kudu_storage._native.rows.request import RowBatch
from kudu_storage._native.rows.router import Router
from kudu_storage.common.limits import ENCODED_KEY_BYTES_MAX, MIB
from kudu_storage.errors import InvalidArgument, RowError, RowInvalid
from kudu_storage.schema.builder import without_column_ids
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.row_codec import CELL_BYTES_DEFAULT_MAX, RowOp, decode_row_operations
from kudu_storage.schema.schema import Schema
from kudu_storage.table.outcomes import WriteReport, error_of_row

_BATCH_BYTES: Final = MIB
_INDIRECT_CELL_BYTES: Final = 16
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
    wide_bytes = _least_bytes_with_long_key(table, op, destination.key_bytes_max)
    step_bytes = _BATCH_BYTES if wide_bytes is None else wide_bytes // 2 + 1
    version = table.find(destination.version_column) if op.is_upsert and destination.version_column else None
    while more:
        batch, misfit, wide = empty.empty_copy(), None, array("q")
        try:
            # A step is so short that a row with a long key ends it. No other row needs to be decoded.
            while more and (before_bytes := batch.size_bytes) < _BATCH_BYTES:
                more = stream.fill(batch, before_bytes + step_bytes)
                if wide_bytes is not None and batch.size_bytes - before_bytes >= wide_bytes:
                    wide.append(batch.count - 1)
        except InvalidArgument as error:
            misfit = error
        part = destination.check(batch, error_limit - len(total.errors))
        unversioned = set() if version is None else set(_rows_without(batch, version))
        bad = tuple(_invalid_rows(batch, wide, unversioned, destination)) if wide or unversioned else ()
        yield (total := WriteReport(total.rows + part.rows - len(bad), total.refused + part.refused + len(bad),
                                    (total.errors + part.errors + bad)[:error_limit]))
        if misfit is not None:
            raise misfit


def _least_bytes_with_long_key(table: Schema, op: RowOp, key_bytes_max: int) -> int | None:
    """Return a lower bound for the size of a row in a batch whose key is too long, or None if there is no such row."""
    columns = table.key_columns
    fixed_bytes = sum(column.type.width_bytes for column in columns if not column.type.is_binary)
    if not op.is_insert or (fixed_bytes <= key_bytes_max and not any(column.type.is_binary for column in columns)):
        return None
    # Except in the last column, the encoding doubles each zero byte.
    return max(1, (key_bytes_max - fixed_bytes) // (2 if any(column.type.is_binary for column in columns[:-1]) else 1))


def _rows_without(batch: RowBatch, column: int) -> Iterator[int]:
    """Yield the positions of the rows in which a column is unset or NULL. It reads only their bitmaps (row_codec)."""
    schema, (count, rows, _) = batch.client_schema, batch.encoded()
    bitmap_bytes = (len(schema) + 7) // 8
    header_bytes = 1 + bitmap_bytes * (2 if any(one.nullable for one in schema) else 1)
    widths = [_INDIRECT_CELL_BYTES if one.type.is_binary else one.type.width_bytes for one in schema]

    @cache
    def shape(header: bytes) -> tuple[int, int]:
        present = int.from_bytes(header[1:1 + bitmap_bytes], "little") \
            & ~int.from_bytes(header[1 + bitmap_bytes:], "little")
        return present >> column & 1, sum(width for place, width in enumerate(widths) if present >> place & 1)

    offset = 0
    for position in range(count):
        has_value, cell_bytes = shape(rows[offset:offset + header_bytes])
        offset += header_bytes + cell_bytes
        if not has_value:
            yield position


def _invalid_rows(batch: RowBatch, wide: array[int], unversioned: set[int],
                  destination: TrialTarget) -> Iterator[RowError]:
    """Yield an error for each of these rows that is rejected only for a long key or a missing version."""
    schema, positions = batch.client_schema, array("q", sorted(unversioned.union(wide)))
    given_count = sum(not column.auto_incrementing for column in schema.key_columns)
    takes_all = Router(given_count, (), [(b"", b"", (), (0,))])

    def encoded(chosen: array[int]) -> tuple[bytes, bytes]:
        (part,), _ = takes_all.split(batch, memoryview(chosen))
        return bytes(part.rows_data), bytes(part.indirect_data)

    operations = decode_row_operations(*encoded(positions), schema, schema, auto_incrementing_counter=0)
    for position, operation in zip(positions, operations, strict=True):
        key = operation.key_cells(schema)
        size_bytes = len(encode_key(schema, key, bytes_max=None))
        is_long = size_bytes > destination.key_bytes_max
        if (is_long or position in unversioned) and \
                not destination.check(batch.restored(1, *encoded(array("q", [position]))), 0).refused:
            yield error_of_row(schema, RowInvalid.code, operation.op.name.lower(), key[:given_count],
                               f"the encoded key has {size_bytes} bytes, but the limit is {destination.key_bytes_max}"
                               if is_long else _NO_VERSION)
