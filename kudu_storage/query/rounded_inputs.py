"""Refuses the values of a write that DuckDB would round before the Converter sees them. Pure.

DuckDB casts text to the type that it is compared with, so `DELETE ... WHERE id = '7.6'` would delete row 8.
"""
from __future__ import annotations

import datetime
import re
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.query.sql_text import SqlStatement, fold
from kudu_storage.query.sql_text.columns import column_names
from kudu_storage.query.syntax import Node, Parameters, constant_of
from kudu_storage.schema.cell_rules import PYTHON_TYPES, fitting_value
from kudu_storage.schema.plain_values import LOSES_DIGITS
from kudu_storage.schema.schema import Schema

_FRACTION: Final = re.compile(r"(?=.*[.e])\s*[+-]?(\d[\d_]*(\.[\d_]*)?|\.\d[\d_]*)(e[+-]?\d{1,9})?\s*",
                              re.ASCII | re.IGNORECASE | re.DOTALL)


def refuse_nanoseconds(parameters: Iterable[object]) -> None:
    """Raise InvalidArgument for a Timestamp of pandas that DuckDB would cut to a datetime."""
    for value in parameters:
        if isinstance(value, list | tuple):
            refuse_nanoseconds(value)
        elif isinstance(value, datetime.datetime) and getattr(value, "nanosecond", 0) > 0:      # NaT has NaN.
            raise InvalidArgument(f"the parameter {value!r} {LOSES_DIGITS}: times have microseconds",
                                  advice='its floor("us")')


def has_fraction_as_text(statement: SqlStatement, parameters: Parameters) -> bool:
    """Whether a statement needs refuse_rounded_text(), and so its syntax tree."""
    return any(map(_FRACTION.fullmatch, [token.text for token in statement.tokens if token.kind == "string"]
                   + [value for value in parameters.values() if isinstance(value, str)]))


def refuse_rounded_text(condition: Node, alias: str, schema: Schema, parameters: Parameters) -> None:
    """Raise InvalidArgument if a column of the changed table is compared with text that it would have to round."""
    exact = {(*qualifier, fold(name)): column for name, column in zip(column_names(schema), schema, strict=True)
             if PYTHON_TYPES[column.type.name] in (int, Decimal) for qualifier in ((), (fold(alias),))}
    for operands in _comparisons(condition):
        for name in exact.keys() & {tuple(map(fold, one.get("column_names", ()))) for one in operands}:
            for operand in operands:
                if isinstance(text := constant_of(operand, parameters), str) and _FRACTION.fullmatch(text):
                    fitting_value(exact[name], Decimal(text))


def _comparisons(node: Node) -> Iterator[list[Node]]:
    """Yield the operands of each comparison outside of subqueries, where a name may mean another column."""
    if node["class"] == "COMPARISON":
        yield [node["left"], node["right"]]
    elif node["class"] == "BETWEEN":
        yield [node["input"], node["lower"], node["upper"]]
    elif node["type"] in ("COMPARE_IN", "COMPARE_NOT_IN"):
        yield node["children"]
    elif node["class"] in ("CONJUNCTION", "OPERATOR"):
        for child in node.get("children", ()):
            yield from _comparisons(child)
