"""Finds which rows of a table a query needs, beyond the filters that DuckDB offers to a scan. Pure.

- The query is not rewritten, and DuckDB still filters, sorts, limits and aggregates what it gets. A scan may return any
  further rows, so a server that ignores a need gives the same result.
- A limit or a ranking counts only rows that satisfy the WHERE clause, so the scan must apply all of it. A conjunct that
  is not translated here is `unproven`, until DuckDB's plan shows that it leaves it to the scan.
"""
import re
from collections.abc import Mapping, Sequence
from typing import Final

from kudu_storage.schema.schema import Schema
from kudu_storage.table.rankings import RANKED_ROWS_MAX, Ranking, SortColumn
from kudu_storage.table.sql.conditions import MIRRORED, And, Condition, Not, Or, Test, TestKind, push_down
from kudu_storage.table.sql.from_clause import Conjunct, FromClause, Input, Names
from kudu_storage.table.sql.source import NeededRows, Source
from kudu_storage.table.sql.sql_text import fold
from kudu_storage.table.sql.syntax import (
    CLOCK_NAMES,
    Node,
    Parameters,
    Query,
    call_of,
    columns_in,
    constant_of,
    has_only,
    is_scalar,
    nodes_in,
)

_COMPARISONS: Final[dict[str, TestKind]] = {
    "COMPARE_EQUAL": "eq", "COMPARE_NOTEQUAL": "ne", "COMPARE_LESSTHAN": "lt", "COMPARE_LESSTHANOREQUALTO": "le",
    "COMPARE_GREATERTHAN": "gt", "COMPARE_GREATERTHANOREQUALTO": "ge"}
_NULL_TESTS: Final[dict[str, TestKind]] = {"OPERATOR_IS_NULL": "null", "OPERATOR_IS_NOT_NULL": "not_null"}
_PREFIX_FUNCTIONS: Final = frozenset({"starts_with", "prefix", "^@"})
_LIKE_FUNCTIONS: Final = frozenset({"~~", "like_escape"})
_AGGREGATES: Final = ("min", "max", "count", "count_star")


def needed_rows(query: Query, tables: Mapping[str, Source], parameters: Parameters) -> dict[str, NeededRows]:
    """Return what the query needs of its tables, by their IDs. `tables` is by folded name."""
    needs: dict[str, NeededRows] = {}
    for select in query.selects:
        clause = FromClause(select, query, tables)
        for conjunct in clause.conjuncts:
            if any(call_of(node)[0] in _PREFIX_FUNCTIONS | _LIKE_FUNCTIONS for node in nodes_in(conjunct.node)):
                for one in conjunct.reducible:
                    if one.table is not None:
                        condition = _Conditions(one, conjunct.names, parameters).of(conjunct.node)
                        pushed = push_down(one.table.schema, condition, nan_is_greatest=True)
                        needs.setdefault(one.table.table_id, NeededRows()).predicates += pushed.predicates
        if (only := clause.only_input) is not None and only.table is not None:
            need = _extremes(select, clause, only.table.schema) or _first_rows(select, clause, only.table.schema,
                                                                               parameters)
            if need is not None and _add_filters(need, only.table.schema, [*only.filters, *clause.conjuncts],
                                                 parameters):
                need.predicates += needs.get(only.table.table_id, NeededRows()).predicates
                needs[only.table.table_id] = need
    return needs


def _extremes(select: Node, clause: FromClause, schema: Schema) -> NeededRows | None:
    """Return the rows for a SELECT that uses its table only for `min`, `max` and the count of all rows."""
    if any(one["type"] != "LIMIT_MODIFIER" for one in select.get("modifiers", ())):
        return None
    rankings: dict[Ranking, None] = {}
    is_counted, aggregated_count = False, 0
    for node in nodes_in(select["select_list"]):
        name, arguments = call_of(node)
        if name not in _AGGREGATES:
            continue
        columns = [found.name for one in arguments if (found := clause.names.resolve(one)) and found.name]
        if len(columns) != len(arguments) or len(columns) != (name != "count_star"):
            return None
        aggregated_count += len(columns)
        if name in ("min", "max"):
            rankings[Ranking((SortColumn(columns[0], name == "max"),), 1)] = None
        elif node.get("distinct") or any(_is_nullable(schema, column) for column in columns):
            return None
        else:
            is_counted = True
    items = select["select_list"]
    if not rankings or not all(is_scalar(item, *_AGGREGATES) for item in items) \
            or sum(len(columns_in(item)) for item in items) != aggregated_count:
        return None
    return NeededRows(rankings=tuple(rankings), is_counted=is_counted)


def _first_rows(select: Node, clause: FromClause, schema: Schema, parameters: Parameters) -> NeededRows | None:
    """Return the rows for a SELECT with a LIMIT, which may have an ORDER BY."""
    modifiers = select.get("modifiers", ())
    if [one["type"] for one in modifiers] not in (["LIMIT_MODIFIER"], ["ORDER_MODIFIER", "LIMIT_MODIFIER"]):
        return None
    limit, outputs = _row_count(modifiers[-1], parameters), clause.outputs(select)
    if not limit or outputs is None or not all(item["class"] == "STAR" or is_scalar(item)
                                               for item in select["select_list"]):
        return None
    if len(modifiers) == 1:
        return NeededRows(limit=limit)
    order: dict[str, SortColumn] = {}
    for item in modifiers[0]["orders"]:
        name = _sorted_column(item["expression"], outputs, clause.names)
        if (name is None or not has_only(item, "null_order", "expression")
                or item["type"] not in ("ORDER_DEFAULT", "ASCENDING", "DESCENDING")
                or (item["null_order"] not in ("ORDER_DEFAULT", "NULLS LAST") and _is_nullable(schema, name))):
            return None
        order.setdefault(name, SortColumn(name, item["type"] == "DESCENDING"))
    return NeededRows(rankings=(Ranking(tuple(order.values()), limit),))


def _row_count(modifier: Node, parameters: Parameters) -> int | None:
    """Return the sum of a limit and its offset."""
    if not has_only(modifier, "limit", "offset", "limit_type") or "limit" not in modifier \
            or modifier["limit_type"] != "ROW_COUNT":
        return None
    values = [constant_of(modifier[name], parameters) for name in ("limit", "offset") if name in modifier]
    counts = [value for value in values if type(value) is int and value >= 0]
    return sum(counts) if len(counts) == len(values) and sum(counts) <= RANKED_ROWS_MAX else None


def _sorted_column(node: Node, outputs: Sequence[tuple[str, str | None]], names: Names) -> str | None:
    """Return the table's column that an item of ORDER BY means. A result column hides an input's of the same name."""
    if node["class"] == "CONSTANT":
        position = constant_of(node, {})
        return outputs[position - 1][1] if type(position) is int and 0 < position <= len(outputs) else None
    if node["class"] == "COLUMN_REF" and len(node["column_names"]) == 1 and (
            meant := {column for name, column in outputs if name == fold(node["column_names"][0])}):
        return meant.pop() if len(meant) == 1 else None
    column = names.resolve(node)
    return None if column is None else column.name


def _is_nullable(schema: Schema, name: str) -> bool:
    return schema.columns[schema.names.index(name)].nullable


def _add_filters(need: NeededRows, schema: Schema, conjuncts: Sequence[Conjunct], parameters: Parameters) -> bool:
    """Add the conjuncts of a SELECT with one input to a need. Returns False if a scan cannot apply them all."""
    for node, names, [only] in conjuncts:
        pushed = push_down(schema, _Conditions(only, names, parameters).of(node), nan_is_greatest=True)
        need.predicates += pushed.predicates
        if pushed.is_exact:
            continue
        columns = [names.resolve(one) for one in columns_in(node)
                   if names.resolve(one) or fold(one["column_names"][0]) not in CLOCK_NAMES]
        if (node["class"] not in ("COMPARISON", "BETWEEN", "OPERATOR") or not is_scalar(node, "now", "today")
                or len(columns) != 1 or columns[0] is None or columns[0].name is None):
            return False
        need.unproven.add(columns[0].name)
    return True


class _Conditions:
    """Translates expressions into conditions on the table of one input."""

    def __init__(self, tested: Input, names: Names, parameters: Parameters) -> None:
        self._tested, self._names, self._parameters = tested, names, parameters

    def of(self, node: Node) -> Condition:
        kind, children = node["type"], node.get("children", ())
        if kind in ("CONJUNCTION_AND", "CONJUNCTION_OR"):
            return (And if kind == "CONJUNCTION_AND" else Or)([self.of(child) for child in children])
        if kind == "OPERATOR_NOT":
            return Not(self.of(children[0]))
        if kind in _COMPARISONS:
            return (self._test(node["left"], _COMPARISONS[kind], [node["right"]])
                    or self._test(node["right"], MIRRORED[_COMPARISONS[kind]], [node["left"]]))
        if kind == "COMPARE_BETWEEN" and self._have_one_type([node["lower"], node["upper"]]):
            return And([self._test(node["input"], "ge", [node["lower"]]),
                        self._test(node["input"], "le", [node["upper"]])])
        if kind == "COMPARE_IN" and self._have_one_type(children[1:]):
            return self._test(children[0], "in", children[1:])
        if kind in _NULL_TESTS:
            return self._test(children[0], _NULL_TESTS[kind], [])
        name, arguments = call_of(node)
        if name in _PREFIX_FUNCTIONS and len(arguments) == 2:
            return self._test(arguments[0], "prefix", arguments[1:])
        return self._like(*arguments) if name in _LIKE_FUNCTIONS and len(arguments) in (2, 3) else None

    def _have_one_type(self, constants: Sequence[Node]) -> bool:
        """Otherwise DuckDB may cast the column to the type of another constant than the one it is compared with."""
        return len({type(constant_of(one, self._parameters)) for one in constants}) == 1

    def _column(self, node: Node) -> str | None:
        column = self._names.resolve(node)
        return column.name if column is not None and column.input is self._tested else None

    def _test(self, node: Node, kind: TestKind, constants: Sequence[Node]) -> Condition:
        name, values = self._column(node), [constant_of(one, self._parameters) for one in constants]
        return None if name is None or None in values else Test(name, kind, values)

    def _like(self, node: Node, *constants: Node) -> Condition:
        name, (pattern, *escapes) = self._column(node), [constant_of(one, self._parameters) for one in constants]
        escape = escapes[0] if escapes else ""
        if name is None or not isinstance(pattern, str) or not isinstance(escape, str) or len(escape) > 1 \
                or escape in ("%", "_", "\0") or not escape.isascii() or "\0" in pattern:
            return None
        prefix, rest = _literal_start(pattern, escape)
        test = Test(name, "prefix" if rest else "eq", [prefix])
        return test if not rest.strip("%") else And([test, None])


def _literal_start(pattern: str, escape: str) -> tuple[str, str]:
    """Return the text with which each match of a LIKE pattern begins, and the rest of the pattern."""
    mark = re.escape(escape)
    start = re.match(rf"(?:[^%_{mark}]|{mark}.)*" if escape else "[^%_]*", pattern, re.DOTALL)
    assert start is not None
    return re.sub(rf"{mark}(.)", r"\1", start[0], flags=re.DOTALL) if escape else start[0], pattern[start.end():]
