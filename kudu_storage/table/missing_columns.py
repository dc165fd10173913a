"""What `add_missing_columns()` has to add to a table. Pure."""
from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.cell_text import column_text
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.evolution import Alterations, addable
from kudu_storage.table.schemas import column_specs

Columns = Mapping[str, str] | Schema | type[Any]


def missing_columns(schema: Schema, columns: Columns) -> Alterations:
    """Return the columns that the schema lacks. Raises InvalidArgument if it cannot come to have all of them."""
    missing = []
    for column in _wanted(schema, columns):
        if (position := schema.find(column.name)) is not None:
            if _type_of(found := schema.columns[position]) != _type_of(column):
                raise InvalidArgument(f"the table has the column {column_text(found)}, not {column_text(column)}",
                                      advice="another name, because the type of a column cannot be changed")
        elif column.is_key:
            raise InvalidArgument(f"column {column.name!r}: the primary key of an existing table cannot be changed")
        else:
            missing.append(addable(column))
    return Alterations(tuple(missing))


def _wanted(schema: Schema, columns: Columns) -> list[ColumnSchema]:
    if isinstance(columns, Schema):
        return list(columns)
    defaults: dict[str, Any] = {}
    if isinstance(columns, type):       # An annotation fits several types, so existing columns are not compared.
        from kudu_storage.table.class_columns import check_defaults_of_none, columns_of

        check_defaults_of_none(columns, schema)
        columns, defaults = columns_of(columns, {}, schema)
    if not isinstance(columns, Mapping):
        raise WrongType(f"columns must be a dict of types, a schema or a class, not {columns!r:.80}")
    builder, marked = column_specs(columns, schema.primary_keys(), defaults)
    return [spec._build(spec._name in marked) for spec in builder._columns]


def _type_of(column: ColumnSchema) -> tuple[object, ...]:
    return column.type, column.precision, column.scale, column.length, column.nullable
