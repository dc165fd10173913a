"""Converts a DuckDB result to column blocks, so that it is written like every other export (docs/formats/rows.md).

A value whose type Kudu does not have, such as a list or an interval, becomes DuckDB's text for it.
"""
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from kudu_storage._native.rows import ColumnBlock, restored
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME
from kudu_storage.table.sql.sql_text import quote

BATCH_ROWS: Final = 8192
_WIDE_INTEGER: Final = "DECIMAL(38, 0)"
# DuckDB's type -> the type that it is cast to first, if any, and Kudu's type.
_TYPES: Final[dict[str, tuple[str | None, str]]] = {
    "boolean": ("TINYINT", "BOOL"), "tinyint": (None, "INT8"), "smallint": (None, "INT16"), "integer": (None, "INT32"),
    "bigint": (None, "INT64"), "float": (None, "FLOAT"), "double": (None, "DOUBLE"), "decimal": (None, "DECIMAL128"),
    "date": (None, "DATE"), "blob": (None, "BINARY"), "timestamp with time zone": (None, "UNIXTIME_MICROS"),
    **dict.fromkeys(("timestamp", "timestamp_s", "timestamp_ms"), ("TIMESTAMP", "UNIXTIME_MICROS")),
    **dict.fromkeys(("utinyint", "usmallint", "uinteger"), ("BIGINT", "INT64")),
    **dict.fromkeys(("ubigint", "hugeint", "uhugeint"), (_WIDE_INTEGER, "DECIMAL128")),
}
_TEXT: Final = "VARCHAR", "STRING"


def is_number(duckdb_type: Any) -> bool:
    return _TYPES.get(duckdb_type.id, _TEXT)[1].startswith(("INT", "FLOAT", "DOUBLE", "DECIMAL"))


def batches_of(relation: Any, casts: Sequence[str | None]) -> Any:
    """Run the query with its columns cast to these types and named distinctly. Returns a pyarrow.RecordBatchReader."""
    columns = [f"#{place}" if cast is None else f"CAST(#{place} AS {cast})" for place, cast in enumerate(casts, 1)]
    named = (f"{column} AS {quote(name)}" for column, name in zip(columns, _distinct(relation.columns), strict=True))
    return relation.project(", ".join(named)).to_arrow_reader(BATCH_ROWS)


def blocks_of(relation: Any, *, narrow_integers: bool = False) -> tuple[Schema, Iterator[ColumnBlock]]:
    """Run the query, and return the schema and the rows of its result.

    Args:
        narrow_integers: Make a column of wide integers INT64 in each block whose values fit. The sum of integers is
            such a column, and JSON would show it as a string, like every decimal.
    """
    casts, kinds = zip(*(_TYPES.get(kind.id, _TEXT) for kind in relation.types), strict=True)
    reader = batches_of(relation, casts)
    schema = Schema(tuple(
        ColumnSchema(name, BY_NAME[kind], nullable=True, precision=getattr(field.type, "precision", 0),
                     scale=getattr(field.type, "scale", 0))
        for name, kind, field in zip(_distinct(relation.columns), kinds, reader.schema, strict=True)))
    narrowed = [narrow_integers and cast == _WIDE_INTEGER for cast in casts]
    return schema, (_block(schema, batch, narrowed) for batch in reader if batch.num_rows)


def _distinct(names: Sequence[str]) -> list[str]:
    """Append _1, _2 and so on to names that occur again."""
    found: dict[str, None] = {}
    for name in names:
        unique, number = name, 0
        while unique in found or (number and unique in names):
            number += 1
            unique = f"{name}_{number}"
        found[unique] = None
    return list(found)


def _block(schema: Schema, batch: Any, narrowed: Sequence[bool]) -> ColumnBlock:
    pyarrow = import_pyarrow()
    columns, buffers = [], []
    for column, array, is_narrowed in zip(schema, batch.columns, narrowed, strict=True):
        if column.type.is_binary:
            array = array.cast(pyarrow.binary())
        elif column.type.is_decimal:
            array = array.cast(pyarrow.decimal128(column.precision, column.scale))
        if is_narrowed:
            with suppress(pyarrow.ArrowInvalid):
                array, column = array.cast(pyarrow.int64()), replace(column, type=BY_NAME["INT64"], precision=0)
        columns.append(column)
        buffers.append(_buffers(column, array))
    return restored(Schema(tuple(columns)), batch.num_rows, buffers)


def _buffers(column: ColumnSchema, array: Any) -> tuple[bytes | None, bytes, bytes]:
    """Return the validity, the cells or offsets, and the binary data of an array that is not a slice."""
    validity, cells, *data = (b"" if buffer is None else memoryview(buffer) for buffer in array.buffers())
    present = bytes(validity[:(len(array) + 7) // 8]) if array.null_count else None
    if not column.type.is_binary:
        return present, bytes(cells[:len(array) * column.type.width_bytes]), b""
    offsets = bytes(cells[:4 * (len(array) + 1)])
    return present, offsets, bytes(data[0][:int.from_bytes(offsets[-4:], "little")])
