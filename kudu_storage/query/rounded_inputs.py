"""Refuses the values of a write that DuckDB would round before the Converter sees them. Pure.

DuckDB casts text to the type that it is compared with, so `DELETE ... WHERE id = '7.6'` would delete row 8. A bound
passes if it selects the same values after rounding, as that of `id < '7.6'` does.

Text that is compared with a column of Kudu's is judged by the column's type. For any other, DuckDB's plan has the type.
"""
from __future__ import annotations

import datetime
import re
from collections.abc import Callable, Iterator
from decimal import ROUND_HALF_UP, Context, Decimal
from typing import Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.query.comparisons import Comparison, SchemaFinder, compared_in, comparisons_in
from kudu_storage.query.sql_text import SqlStatement, fold
from kudu_storage.query.syntax import Node, Parameters, constant_of, nodes_in
from kudu_storage.schema.cell_rules import PYTHON_TYPES
from kudu_storage.schema.plain_values import LOSES_DIGITS

_FRACTION: Final = re.compile(r"(?=.*[.e])\s*[+-]?(\d[\d_]*(\.[\d_]*)?|\.\d[\d_]*)(e[+-]?\d{1,9})?\s*",
                              re.ASCII | re.IGNORECASE | re.DOTALL)
_INTEGER_TYPE: Final = re.compile(r"u?(tiny|small|big|huge)?int(eger|\d*)")
_CAST_IN_PLAN: Final = re.compile(
    r"CAST\('([^']+)' AS (U?(?:TINY|SMALL|BIG|HUGE)?INT(?:EGER)?|DECIMAL\(\d+, ?(\d+)\))\)")
_AS_DUCKDB: Final = Context(prec=80, rounding=ROUND_HALF_UP, traps=[])      # A number that is too large gives NaN.
_MAY_ROUND_UP, _MAY_ROUND_DOWN = ("<", ">="), ("<=", ">")
_OPERATORS: Final = ("=", *_MAY_ROUND_UP, *_MAY_ROUND_DOWN)


def may_be_rounded(statement: SqlStatement, parameters: Parameters) -> bool:
    """Whether a statement needs refuse_rounded(), and so its syntax tree."""
    if any(map(_has_nanoseconds, parameters.values())):
        return True
    return ("from" in statement.words or "update" in statement.words or "delete" in statement.words) and any(
        map(_FRACTION.fullmatch, [token.text for token in statement.tokens if token.kind == "string"]
            + [value for value in parameters.values() if isinstance(value, str)]))


def refuse_rounded(tree: Node, find_schema: SchemaFinder, parameters: Parameters,
                   plan_of: Callable[[Node], str]) -> None:
    """Raise InvalidArgument if rounding text, or cutting a Timestamp of pandas, could change a query's result.

    `plan_of` returns the unoptimized plan for a tree. `tree` is changed.
    """
    judged: set[int] = set()
    may_be_cut = {id(node["child"]) for node in nodes_in(tree) if node.get("class") == "CAST"
                  and fold(node.get("type_expr", {}).get("type_name", "")) == "date"}
    for comparison in comparisons_in(tree, find_schema):
        judged.update(map(id, _check_against_column(comparison, parameters)))
        may_be_cut.update(id(operand) for operator, operand in comparison.operands if operator in _MAY_ROUND_DOWN)
    for node in nodes_in(tree):
        if (node.get("class") == "PARAMETER" and id(node) not in may_be_cut
                and _has_nanoseconds(value := parameters.get(fold(node["identifier"])))):
            raise InvalidArgument(f"the parameter {value!r:.160} {LOSES_DIGITS}: times have microseconds",
                                  advice='its floor("us")')
    if marked := _mark_compared_text(tree, parameters, judged):
        for mark, type_name, scale in _CAST_IN_PLAN.findall(plan_of(tree)):
            if mark in marked:
                _check_text(*marked[mark], int(scale or 0), f"the type {type_name}")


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


def _check_against_column(comparison: Comparison, parameters: Parameters) -> list[Node]:
    """Check the text that gets the column's type, and return its nodes."""
    column = comparison.column
    others = [one for one in comparison.operands if not _is_integer(one[1], comparison, parameters)]
    texts = [(operator, text) for operator, node in others if isinstance(text := constant_of(node, parameters), str)]
    if len(texts) < len(others):        # Any other operand may give the comparison a wider type than the column's.
        return []
    for operator, text in texts if PYTHON_TYPES[column.type.name] in (int, Decimal) else ():
        if _FRACTION.fullmatch(text):
            _check_text(operator, text, column.scale, f"column {column.name!r} ({column.type.name})")
    return [node for _, node in others]


def _mark_compared_text(tree: Node, parameters: Parameters, judged: set[int]) -> dict[str, tuple[str, str]]:
    """Pad compared text with spaces, which keep its value and tell it in the plan from text that the query casts.

    Returns the operator and the original of each padded text.
    """
    left_out = judged | {id(node["child"]) for node in nodes_in(tree) if node.get("class") == "CAST"}
    innermost = {id(node): (operator, node) for operator, node in _compared_nodes(tree) if id(node) not in left_out}
    marked = {}
    for operator, node in innermost.values():
        if isinstance(text := constant_of(node, parameters), str) and _FRACTION.fullmatch(text):
            mark = f"   {text.strip()}{' ' * _OPERATORS.index(operator)}"
            marked[mark] = operator, text
            node.pop("identifier", None)
            node.update({"class": "CONSTANT", "type": "VALUE_CONSTANT", "literal": {"kind": "STRING", "text": mark}})
    return marked


def _compared_nodes(tree: Node) -> Iterator[tuple[str, Node]]:
    """Yield the parts of all operands with their operators, those of outer comparisons first."""
    for comparison in nodes_in(tree):
        sides = list(compared_in(comparison))
        subjects = [("=", subject) for subject, _ in sides]     # as in `'7.6' IN (a, b)`
        for operator, operand in subjects + [one for _, operands in sides for one in operands]:
            yield from ((operator, node) for node in nodes_in(operand) if "class" in node)


def _check_text(operator: str, text: str, scale: int, target: str) -> None:
    exact = Decimal(text)
    rounded = exact.quantize(Decimal((0, (1,), -scale)), context=_AS_DUCKDB)
    if (rounded.is_finite() and rounded != exact
            and operator not in (_MAY_ROUND_UP if rounded > exact else _MAY_ROUND_DOWN)):
        raise InvalidArgument(f"the text {text!r} {LOSES_DIGITS}: DuckDB rounds it to {rounded} for {target}",
                              advice="a number instead of text")
