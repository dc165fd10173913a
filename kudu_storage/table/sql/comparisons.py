"""Finds what a query compares with the columns of Kudu's tables, at any depth. Pure.

A name counts only if it leaves no doubt. The columns that views, files, CTEs and subqueries return are unknown.
"""
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.sql.sql_text import fold
from kudu_storage.table.sql.sql_text.columns import column_names
from kudu_storage.table.sql.syntax import Node, Query

# Returns the schema for the parts of a table's name, or None if the table is not Kudu's.
type SchemaFinder = Callable[[tuple[str, ...]], Schema | None]
# Columns by their folded names, with and without a qualifier. None stands for a column of unknown type.
type _Scope = Mapping[tuple[str, ...], ColumnSchema | None]

_ANY_NAME: Final = "*"      # In a scope, it stands for the columns whose names are unknown.
# Each operator as it reads from the left, and from the right.
_OPERATORS: Final = {"COMPARE_LESSTHAN": ("<", ">"), "COMPARE_LESSTHANOREQUALTO": ("<=", ">="),
                     "COMPARE_GREATERTHAN": (">", "<"), "COMPARE_GREATERTHANOREQUALTO": (">=", "<=")}


class Comparison(NamedTuple):
    """A column, and the operands that share a type with it. The operator "=" also stands for its negations."""

    column: ColumnSchema
    operands: list[tuple[str, Node]]
    scope: _Scope

    def column_of(self, operand: Node) -> ColumnSchema | None:
        return _column_of(operand, self.scope)


def comparisons_in(tree: Node, find_schema: SchemaFinder) -> Iterator[Comparison]:
    ctes = Query(tree).ctes

    def find(path: tuple[str, ...]) -> Schema | None:
        return None if len(path) == 1 and fold(path[0]) in ctes else find_schema(path)

    pending: list[tuple[object, _Scope]] = [(tree, {})]
    while pending:
        node, scope = pending.pop()
        if isinstance(node, list):
            pending += [(child, scope) for child in node]
        elif isinstance(node, dict):
            scope = _scope_within(node, scope, find)
            for subject, operands in compared_in(node):
                if (column := _column_of(subject, scope)) is not None:
                    yield Comparison(column, operands, scope)
            outside = ("left", "right") if node.get("type") == "JOIN" else ("from_table", "cte_map", "modifiers")
            pending += [(child, {} if field in outside else scope) for field, child in node.items()]


def _column_of(node: Node, scope: _Scope) -> ColumnSchema | None:
    return scope.get(tuple(map(fold, node.get("column_names", ()))))


def compared_in(node: Node) -> Iterator[tuple[Node, list[tuple[str, Node]]]]:
    """Yield each side of a comparison, with the operators and the operands that it is compared with."""
    if node.get("class") == "COMPARISON":
        from_left, from_right = _OPERATORS.get(node["type"], ("=", "="))
        yield node["left"], [(from_left, node["right"])]
        yield node["right"], [(from_right, node["left"])]
    elif node.get("class") == "BETWEEN":
        yield node["input"], [(">=", node["lower"]), ("<=", node["upper"])]
    elif node.get("subquery_type") == "ANY":
        yield node["subquery"], [(_OPERATORS.get(node["comparison_type"], ("=", "="))[1], node["child"])]
    elif node.get("type") in ("COMPARE_IN", "COMPARE_NOT_IN"):
        yield node["children"][0], [("=", child) for child in node["children"][1:]]


def _scope_within(node: Node, outer: _Scope, find: SchemaFinder) -> _Scope:
    if node.get("type") == "JOIN":
        return {**_offered(node["left"], find), **_offered(node["right"], find)}
    if node.get("type") != "SELECT_NODE":
        return {} if node.get("class") == "LAMBDA" else outer
    own = _offered(node["from_table"], find)
    return {**{path: column for path, column in outer.items() if (*path[:-1], _ANY_NAME) not in own}, **own,
            **{(fold(item["alias"]),): None for item in node["select_list"] if "alias" in item}}


def _offered(item: Node, find: SchemaFinder) -> _Scope:
    """Return the columns of an item of a FROM clause."""
    if item["type"] == "EMPTY":
        return {}
    if item["type"] == "JOIN" and "alias" not in item:
        left = _offered(item["left"], find)
        right = {} if item["join_type"] in ("SEMI", "ANTI") else _offered(item["right"], find)
        both = {**left, **right}
        merged = [path for path in both if len(path) == 1] if item["ref_type"] == "NATURAL" else \
            [(fold(name),) for name in item.get("using_columns", ())]
        return both | {path: None for path in merged if left.get(path) != right.get(path)}
    is_table = item["type"] == "BASE_TABLE" and "column_name_alias" not in item
    schema = find(tuple(item["qualified_name"]["path"])) if is_table else None
    qualifiers = (), (fold(item.get("alias") or item.get("table_name", "")),)
    if schema is None:
        return {(*qualifier, _ANY_NAME): None for qualifier in qualifiers}
    return {(*qualifier, fold(name)): column for name, column in zip(column_names(schema), schema, strict=True)
            for qualifier in qualifiers}
