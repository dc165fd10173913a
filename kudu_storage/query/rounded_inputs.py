"""Refuses the values of a write that DuckDB would round before the Converter sees them. Pure.

DuckDB casts text to the type that it is compared with, so `DELETE ... WHERE id = '7.6'` would delete row 8. A bound
passes if it selects the same values after rounding, as that of `id < '7.6'` does.
"""
from __future__ import annotations

import datetime
import re
from decimal import ROUND_HALF_UP, Context, Decimal
from typing import Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.query.comparisons import Comparison, SchemaFinder, comparisons_in
from kudu_storage.query.sql_text import SqlStatement, fold
from kudu_storage.query.syntax import Node, Parameters, constant_of, nodes_in
from kudu_storage.schema.cell_rules import PYTHON_TYPES
from kudu_storage.schema.plain_values import LOSES_DIGITS

_FRACTION: Final = re.compile(r"(?=.*[.e])\s*[+-]?(\d[\d_]*(\.[\d_]*)?|\.\d[\d_]*)(e[+-]?\d{1,9})?\s*",
                              re.ASCII | re.IGNORECASE | re.DOTALL)
_INTEGER_TYPE: Final = re.compile(r"u?(tiny|small|big|huge)?int(eger|\d*)")
_AS_DUCKDB: Final = Context(prec=80, rounding=ROUND_HALF_UP, traps=[])      # A number that is too large gives NaN.
_MAY_ROUND_UP, _MAY_ROUND_DOWN = ("<", ">="), ("<=", ">")


def may_be_rounded(statement: SqlStatement, parameters: Parameters) -> bool:
    """Whether a statement needs refuse_rounded(), and so its syntax tree."""
    if any(map(_has_nanoseconds, parameters.values())):
        return True
    return ("from" in statement.words or "update" in statement.words or "delete" in statement.words) and any(
        map(_FRACTION.fullmatch, [token.text for token in statement.tokens if token.kind == "string"]
            + [value for value in parameters.values() if isinstance(value, str)]))


def refuse_rounded(tree: Node, find_schema: SchemaFinder, parameters: Parameters) -> None:
    """Raise InvalidArgument if rounding text, or cutting a Timestamp of pandas, could change a query's result."""
    may_be_cut = {id(node["child"]) for node in nodes_in(tree) if node.get("class") == "CAST"
                  and fold(node.get("type_expr", {}).get("type_name", "")) == "date"}
    for comparison in comparisons_in(tree, find_schema):
        _refuse_rounded_text(comparison, parameters)
        may_be_cut.update(id(operand) for operator, operand in comparison.operands if operator in _MAY_ROUND_DOWN)
    for node in nodes_in(tree):
        if (node.get("class") == "PARAMETER" and id(node) not in may_be_cut
                and _has_nanoseconds(value := parameters.get(fold(node["identifier"])))):
            raise InvalidArgument(f"the parameter {value!r:.160} {LOSES_DIGITS}: times have microseconds",
                                  advice='its floor("us")')


def _has_nanoseconds(value: object) -> bool:
    if isinstance(value, list | tuple):
        return any(map(_has_nanoseconds, value))
    return isinstance(value, datetime.datetime) and getattr(value, "nanosecond", 0) > 0      # NaT has NaN.


def _is_null(node: Node, parameters: Parameters) -> bool:
    if node["class"] == "PARAMETER":
        return parameters.get(fold(node["identifier"])) is None
    return bool(node.get("literal", {}).get("kind") == "NULL_LITERAL")


def _is_integer(node: Node, comparison: Comparison, parameters: Parameters) -> bool:
    """Whether an operand is known to be NULL or of an integer type."""
    if node["class"] == "CAST":
        return bool(_INTEGER_TYPE.fullmatch(fold(node.get("type_expr", {}).get("type_name", ""))))
    if node.get("function_name") in ("+", "-", "*", "//", "%"):
        return all(_is_integer(one["expression"], comparison, parameters) for one in node["arguments"])
    if (column := comparison.column_of(node)) is not None:
        return PYTHON_TYPES[column.type.name] is int
    return _is_null(node, parameters) or type(constant_of(node, parameters)) is int


def _refuse_rounded_text(comparison: Comparison, parameters: Parameters) -> None:
    column = comparison.column
    constants = [(operator, constant_of(operand, parameters)) for operator, operand in comparison.operands
                 if not _is_integer(operand, comparison, parameters)]
    # Any other operand may give the comparison a wider type than the column's.
    if PYTHON_TYPES[column.type.name] in (int, Decimal) and all(type(value) is str for _, value in constants):
        for operator, text in constants:
            if isinstance(text, str) and _FRACTION.fullmatch(text):
                exact = Decimal(text)
                rounded = exact.quantize(Decimal((0, (1,), -column.scale)), context=_AS_DUCKDB)
                if (rounded.is_finite() and rounded != exact
                        and operator not in (_MAY_ROUND_UP if rounded > exact else _MAY_ROUND_DOWN)):
                    raise InvalidArgument(f"the text {text!r} {LOSES_DIGITS}: DuckDB rounds it to {rounded} for column "
                                          f"{column.name!r} ({column.type.name})", advice="a number instead of text")
