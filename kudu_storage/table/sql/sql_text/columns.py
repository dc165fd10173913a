"""A table's columns as SQL sees them: their names, types and defaults. Pure."""
from collections import Counter
from typing import Final

from kudu_storage.schema.cell_text import iso_text, json_value
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.sql.sql_text.tokens import fold, literal

TIMESTAMP: Final = "TIMESTAMP WITH TIME ZONE"
_TYPES: Final = {"INT8": "TINYINT", "INT16": "SMALLINT", "INT32": "INTEGER", "INT64": "BIGINT", "BOOL": "BOOLEAN",
                 "STRING": "VARCHAR", "BINARY": "BLOB", "UNIXTIME_MICROS": TIMESTAMP}


def column_names(schema: Schema) -> list[str]:
    """Return the columns' names. Those that differ only in case get their position as a suffix."""
    counts = Counter(map(fold, schema.names))
    return [name if counts[fold(name)] == 1 else f"{name}:{position}" for position, name in enumerate(schema.names, 1)]


def sql_type(column: ColumnSchema) -> str:
    """Return DuckDB's name for the column's type."""
    if column.type.is_decimal:
        return f"DECIMAL({column.precision},{column.scale})"
    return _TYPES.get(column.type.name, column.type.name)


def default_of(column: ColumnSchema) -> str | None:
    """Return the column's default as a constant, if it has one."""
    if (cell := column.write_default) is None:
        return None
    if column.type.is_binary:
        text = cell.decode(errors="replace")
        is_text = column.type.name != "BINARY" and text.encode() == cell and "\0" not in text
        return literal(text) if is_text else f"from_hex('{cell.hex()}')"
    if column.type.name in ("UNIXTIME_MICROS", "DATE"):
        return literal(iso_text(column, cell))
    text = str(json_value(column, cell)).lower()
    return literal(text) if text.endswith(("nan", "infinity")) else text


def description_of(schema: Schema) -> str:
    """Return a query with the result of DESCRIBE. DuckDB's own has no constraints, because it sees a view."""
    rows = [(name, sql_type(column), "YES" if column.nullable else "NO", "PRI" if column.is_key else None,
             default_of(column), "auto_increment" if column.auto_incrementing else "immutable" * column.immutable)
            for name, column in zip(column_names(schema), schema, strict=True)]
    values = "), (".join(", ".join(literal(cell) if cell else "NULL::VARCHAR" for cell in row) for row in rows)
    return f'FROM (VALUES ({values})) AS described(column_name, column_type, "null", "key", "default", extra)'
