"""Lets the value of an object's field be a parameter, by giving it the form that its column stores. Pure.

DuckDB does not know an enum's member or an IP address. For a UUID it would convert each stored text, and use no key.
"""
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum
from uuid import UUID

from kudu_storage.schema.cell_rules import fitting_value
from kudu_storage.schema.plain_values import plain_value
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.schema.types import is_stored_as_text
from kudu_storage.table.sql.comparisons import SchemaFinder, comparisons_in
from kudu_storage.table.sql.sql_text import fold
from kudu_storage.table.sql.syntax import Node, Parameters


def has_field_values(values: object) -> bool:
    return isinstance(values, list | tuple | Mapping) and any(
        map(_is_of_field, values.values() if isinstance(values, Mapping) else values))


def compared_placeholders(tree: Node, find_schema: SchemaFinder) -> Iterator[tuple[ColumnSchema, str]]:
    for comparison in comparisons_in(tree, find_schema):
        for _, operand in comparison.operands:
            if operand.get("class") == "PARAMETER":
                yield comparison.column, fold(operand["identifier"])


def as_stored(parameters: Parameters, columns: Iterable[tuple[ColumnSchema, str]]) -> dict[str, object]:
    """`columns` has the column of each placeholder that has one. Raises InvalidArgument for a member that it lacks."""
    stored = {name: _without_column(value) for name, value in parameters.items()}
    for column, name in columns:
        if isinstance(value := parameters.get(name), Enum) or (column.type.is_binary and _is_of_field(value)):
            stored[name] = fitting_value(column, value)
    return stored


def _is_of_field(value: object) -> bool:
    return isinstance(value, Enum | UUID) or is_stored_as_text(type(value))


def _without_column(value: object) -> object:
    if isinstance(value, Enum):
        return plain_value(value.value)
    return str(value) if is_stored_as_text(type(value)) and not hasattr(value, "isoformat") else value
