"""What `add_missing_columns()` has to add to a table. Pure."""
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.cell_text import column_text
from kudu_storage.schema.class_schema import ClassSchema
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.evolution import Alterations, addable, alterations_for
from kudu_storage.table.schemas import column_specs
lazy from kudu_storage.schema.field_types import fields_of
lazy from kudu_storage.schema.field_values import column_of
lazy from kudu_storage.table.class_columns import columns_of, declarations_of, stored_types

Columns = Mapping[str, str] | Schema | type[Any]


def missing_columns(schema: Schema, columns: Columns) -> Alterations:
    """Return the columns that the schema lacks. Raises InvalidArgument if it cannot come to have all of them."""
    if isinstance(columns, type):
        columns = _schema_of_class(columns, schema)
    if isinstance(columns, ClassSchema):
        return alterations_for(schema, columns, evolves=False)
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


def _schema_of_class(cls: type, table: Schema) -> ClassSchema:
    """A class without the table's key stands only for its own columns, so the others are taken as they are."""
    fields = {column_of(field, table): field.name for field in fields_of(cls)}
    keys = [fields.get(name, name) for name in table.primary_keys()]
    types, defaults = columns_of(cls, stored_types(cls, table))
    columns = {spec._name: spec._build(spec._name in keys) for spec in column_specs(types, keys, defaults)[0]._columns}
    if not fields.keys() >= set(table.primary_keys()):
        columns |= {column.name: replace(column, id=None) for column in table if column.name not in fields}
    return ClassSchema((*map(columns.pop, keys), *columns.values()), declarations_of(cls))


def _wanted(schema: Schema, columns: Columns) -> list[ColumnSchema]:
    if isinstance(columns, Schema):
        return list(columns)
    if not isinstance(columns, Mapping):
        raise WrongType(f"columns must be a dict of types, a schema or a class, not {columns!r:.80}")
    builder, marked = column_specs(columns, schema.primary_keys(), {})
    return [spec._build(spec._name in marked) for spec in builder._columns]


def _type_of(column: ColumnSchema) -> tuple[object, ...]:
    return column.type, column.precision, column.scale, column.length, column.nullable
