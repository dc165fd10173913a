"""Keeps DuckDB's rounding of text and of parameters from changing which rows a statement selects. Pure.

DuckDB casts text to the type that it is compared with, so `DELETE ... WHERE id = '7.6'` would delete row 8, and it cuts
off the nanoseconds of a Timestamp of pandas. A bound is rounded in the direction that selects the same values, as in
schema/bounds.py. A write refuses any other such value. A query gets that only for the nanoseconds of its bounds.

Text that is compared with a column of Kudu's is judged by the column's type. For any other, DuckDB's plan has the type.
"""
import datetime
import re
from collections.abc import Callable, Iterator
from decimal import ROUND_CEILING, ROUND_FLOOR, ROUND_HALF_UP, Context, Decimal
from typing import Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.cell_rules import PYTHON_TYPES
from kudu_storage.schema.plain_values import LOSES_DIGITS
from kudu_storage.table.sql.comparisons import Comparison, SchemaFinder, compared_in, comparisons_in
from kudu_storage.table.sql.sql_text import SqlStatement, fold
from kudu_storage.table.sql.syntax import (
    Node,
    Parameters,
    Query,
    call_of,
    columns_in,
    constant_of,
    nodes_in,
    placeholders_in,
)

_FRACTION: Final = re.compile(r"(?=.*[.e])\s*[+-]?(\d[\d_]*(\.[\d_]*)?|\.\d[\d_]*)(e[+-]?\d{1,9})?\s*",
                              re.ASCII | re.IGNORECASE | re.DOTALL)
_INTEGER_TYPE: Final = re.compile(r"u?(tiny|small|big|huge)?int(eger|\d*)")
_CAST_IN_PLAN: Final = re.compile(
    r"CAST\('([^']+)' AS (U?(?:TINY|SMALL|BIG|HUGE)?INT(?:EGER)?|DECIMAL\(\d+, ?(\d+)\))\)")
_AS_DUCKDB: Final = Context(prec=80, rounding=ROUND_HALF_UP, traps=[])      # A number that is too large gives NaN.
_MAY_ROUND_UP, _MAY_ROUND_DOWN = ("<", ">="), ("<=", ">")
_OPERATORS: Final = ("=", *_MAY_ROUND_UP, *_MAY_ROUND_DOWN)
_TIME_TYPE: Final = re.compile(r"datetime|timestamp(tz|_us| with(out)? time zone)?")
# The functions whose result is the same without the nanoseconds of an argument.
_COARSE_FUNCTIONS: Final = frozenset({"date_trunc", "datetrunc", "time_bucket", "year", "month", "day", "hour"})
# By the byte offset of a literal or a placeholder: its length, and a template in which {} stands for it.
type _Edits = dict[int, tuple[int, str]]


def may_be_rounded(statement: SqlStatement, parameters: Parameters) -> bool:
    """Whether a write needs with_exact_inputs(), and so its syntax tree."""
    if has_nanoseconds(parameters):
        return True
    return ("from" in statement.words or "update" in statement.words or "delete" in statement.words) and any(
        map(_FRACTION.fullmatch, [token.text for token in statement.tokens if token.kind == "string"]
            + [value for value in parameters.values() if isinstance(value, str)]))


def has_nanoseconds(value: object) -> bool:
    """Whether a value, or a list or a dict of them, has a time with nanoseconds."""
    if isinstance(value, list | tuple | dict):
        return any(map(has_nanoseconds, value.values() if isinstance(value, dict) else value))
    return isinstance(value, datetime.datetime) and getattr(value, "nanosecond", 0) > 0      # NaT has NaN.


def with_exact_inputs(text: str, tree: Node, find_schema: SchemaFinder, parameters: Parameters,
                      plan_of: Callable[[Node], str]) -> str:
    """Return a write's query with its bounds rounded. Raises InvalidArgument if other rounding could change its result.

    `plan_of` returns the unoptimized plan for a tree. `tree` is that of `text`, and is changed.
    """
    edits: _Edits = {}
    if inexact := _round_times(tree, find_schema, parameters, edits):
        raise InvalidArgument(f"the parameter {inexact[0]!r:.160} {LOSES_DIGITS}: times have microseconds",
                              advice='its floor("us")')
    judged = {id(node) for comparison in comparisons_in(tree, find_schema)
              for node in _round_for_column(comparison, parameters, edits)}
    if marked := _mark_compared_text(tree, parameters, judged):
        for mark, type_name, scale in _CAST_IN_PLAN.findall(plan_of(tree)):
            if mark in marked:
                _round_text(*marked[mark], int(scale or 0), f"the type {type_name}", edits)
    return _edited(text, edits)


def with_exact_times(text: str, tree: Node, find_schema: SchemaFinder, parameters: Parameters) -> str:
    """Return a query in which the bounds that have nanoseconds are rounded."""
    edits: _Edits = {}
    _round_times(tree, find_schema, parameters, edits)
    return _edited(text, edits)


def _edited(text: str, edits: _Edits) -> str:
    encoded = text.encode()
    for start, (length, template) in sorted(edits.items(), reverse=True):
        changed = template.format(encoded[start:start + length].decode())
        encoded = encoded[:start] + changed.encode() + encoded[start + length:]
    return encoded.decode()


def _edit(node: Node, template: str, edits: _Edits) -> None:
    edits[node["query_location"]] = node["query_location_length"], template


# -- times -------------------------------------------------------------------------------------------------------------
def _round_times(tree: Node, find_schema: SchemaFinder, parameters: Parameters, edits: _Edits) -> list[object]:
    """Round the parameters that are bounds, and return the others whose nanoseconds matter."""
    query = Query(tree)
    operands = [operand for comparison in comparisons_in(tree, find_schema) for operand in comparison.operands]
    # Frames and files may have nanoseconds themselves, and Kudu's tables do not.
    if not query.has_table_functions and all(name in query.ctes or find_schema((name,)) for name in query.references):
        operands += [operand for node in nodes_in(tree) for subject, others in compared_in(node)
                     if not placeholders_in(subject) or columns_in(subject) for operand in others]
    operators = {id(bound): operator for operator, operand in operands if (bound := _shifted(operand)) is not None}
    coarse = {id(_shifted(argument)) for node in nodes_in(tree) for argument in _coarsened_by(node)}
    inexact = []
    for node in nodes_in(tree):
        if node.get("class") == "PARAMETER" and id(node) not in coarse and has_nanoseconds(
                value := parameters.get(fold(node["identifier"]))):
            if (operator := operators.get(id(node), "=")) == "=" or not isinstance(value, datetime.datetime):
                inexact.append(value)
            elif operator in _MAY_ROUND_UP:
                _edit(node, "({} + INTERVAL 1 MICROSECOND)", edits)
    return inexact


def _shifted(node: Node) -> Node | None:
    """Return the parameter of an expression that only casts it to a time, and adds or subtracts constant intervals."""
    if node.get("class") == "CAST" and _TIME_TYPE.fullmatch(_cast_type(node)):
        return _shifted(node["child"])
    name, arguments = call_of(node)
    if name in ("+", "-") and len(arguments) == 2 and not columns_in(arguments[1]):
        return _shifted(arguments[0])
    return node if node.get("class") == "PARAMETER" else None


def _coarsened_by(node: Node) -> list[Node]:
    if node.get("class") == "CAST":
        return [node["child"]] if _cast_type(node) == "date" else []
    name, arguments = call_of(node)
    return arguments[-1:] if name in _COARSE_FUNCTIONS else []


def _cast_type(node: Node) -> str:
    return fold(node.get("type_expr", {}).get("type_name", ""))


# -- text --------------------------------------------------------------------------------------------------------------
def _is_null(node: Node, parameters: Parameters) -> bool:
    if node["class"] == "PARAMETER":
        return parameters.get(fold(node["identifier"])) is None
    return bool(node.get("literal", {}).get("kind") == "NULL_LITERAL")


def _is_integer(node: Node, comparison: Comparison, parameters: Parameters) -> bool:
    """Whether an operand is known to be NULL or of an integer type."""
    if node["class"] == "CAST":
        return bool(_INTEGER_TYPE.fullmatch(_cast_type(node)))
    if node.get("function_name") in ("+", "-", "*", "//", "%"):
        return all(_is_integer(one["expression"], comparison, parameters) for one in node["arguments"])
    if (column := comparison.column_of(node)) is not None:
        return PYTHON_TYPES[column.type.name] is int
    return _is_null(node, parameters) or type(constant_of(node, parameters)) is int


def _round_for_column(comparison: Comparison, parameters: Parameters, edits: _Edits) -> list[Node]:
    """Round or refuse the text that gets the column's type, and return its nodes."""
    column = comparison.column
    others = [one for one in comparison.operands if not _is_integer(one[1], comparison, parameters)]
    texts = [(operator, text, node) for operator, node in others
             if isinstance(text := constant_of(node, parameters), str)]
    if len(texts) < len(others):        # Any other operand may give the comparison a wider type than the column's.
        return []
    for operator, text, node in texts if PYTHON_TYPES[column.type.name] in (int, Decimal) else ():
        if _FRACTION.fullmatch(text):
            _round_text(operator, text, node, column.scale, f"column {column.name!r} ({column.type.name})", edits)
    return [node for _, node in others]


def _mark_compared_text(tree: Node, parameters: Parameters, judged: set[int],
                        ) -> dict[str, tuple[str, str, Node | None]]:
    """Pad compared text with spaces, which keep its value and tell it in the plan from text that the query casts.

    Returns the operator and the original of each padded text, and its node if it is a single, entire operand.
    """
    left_out = judged | {id(node["child"]) for node in nodes_in(tree) if node.get("class") == "CAST"}
    innermost = {id(node): (operator, node) for operator, node in _compared_nodes(tree) if id(node) not in left_out}
    bounds = {id(operand) for node in nodes_in(tree) for _, operands in compared_in(node) for _, operand in operands}
    marked: dict[str, tuple[str, str, Node | None]] = {}
    for operator, node in innermost.values():
        if isinstance(text := constant_of(node, parameters), str) and _FRACTION.fullmatch(text):
            mark = f"   {text.strip()}{' ' * _OPERATORS.index(operator)}"
            marked[mark] = operator, text, node if id(node) in bounds and mark not in marked else None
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


def _round_text(operator: str, text: str, bound: Node | None, scale: int, target: str, edits: _Edits) -> None:
    exact, step = Decimal(text), Decimal((0, (1,), -scale))
    rounded = exact.quantize(step, context=_AS_DUCKDB)
    if not rounded.is_finite() or rounded == exact or operator in (
            _MAY_ROUND_UP if rounded > exact else _MAY_ROUND_DOWN):
        return
    if operator == "=" or bound is None:
        raise InvalidArgument(f"the text {text!r} {LOSES_DIGITS}: DuckDB rounds it to {rounded} for {target}",
                              advice="a number instead of text")
    kept = exact.quantize(step, ROUND_CEILING if operator in _MAY_ROUND_UP else ROUND_FLOOR, _AS_DUCKDB)
    _edit(bound, f"(CASE WHEN {{}} IS NOT NULL THEN {kept:f} END)", edits)      # A placeholder must stay in use.
