"""Finds the queries that list the keys with which a table is joined. Pure.

DuckDB does not give a Python source the keys of a join's other side. So that side is read once more beforehand, and its
keys become an IN list or a range.

- A key query reads one input of the join, with the conditions on that input alone. So it returns every key that can
  match, and perhaps others.
- It must give the same rows as that input does in the query. So it consists only of nodes and functions that are known
  to be repeatable, and reads only Kudu's tables, at the query's snapshot, and the connection's own.
- It has the names as the query wrote them. One that means something outside its input makes it fail, and is harmless.
"""
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from kudu_storage.table.sql.from_clause import Column, FromClause, Input
from kudu_storage.table.sql.source import Source
from kudu_storage.table.sql.sql_text import fold
from kudu_storage.table.sql.syntax import (
    CLOCK_NAMES,
    SCALAR_CLASSES,
    SCALAR_FUNCTIONS,
    Node,
    Query,
    call_of,
    columns_in,
    nodes_in,
)

# A server looks up so many keys one by one.
JOIN_KEYS_MAX: Final = 4096
_FUNCTIONS: Final = SCALAR_FUNCTIONS | {"unnest", "range", "generate_series", "min", "max", "count", "count_star"}
_CLASSES: Final = SCALAR_CLASSES | {"STAR", "SUBQUERY"}
_OTHER_NODES: Final = frozenset({
    "SELECT_NODE", "SET_OPERATION_NODE", "BASE_TABLE", "SUBQUERY", "EXPRESSION_LIST", "EMPTY", "JOIN", "TABLE_FUNCTION",
    "DISTINCT_MODIFIER", "ORDER_MODIFIER", "ORDER_DEFAULT", "ASCENDING", "DESCENDING"})
_UNREPEATABLE_FIELDS: Final = frozenset({"sample", "distinct_on_targets", "at_clause"})


class KeyQuery(NamedTuple):
    """A query for the values that a column of a table must have.

    Attributes:
        select: Its tree. It returns at most one row more than JOIN_KEYS_MAX.
        reads: The tables of Kudu that it reads.
        is_whole_table: Whether it returns a column of one of those, unfiltered.
    """

    table: Source
    column: str
    select: Node
    reads: Sequence[Source]
    is_whole_table: bool


class JoinKeys:
    """The key queries of one query. `tables` and `local_names`, the connection's own tables, are by folded name."""

    def __init__(self, query: Query, tables: Mapping[str, Source], local_names: Collection[str]) -> None:
        self._query, self._tables, self._local_names = query, tables, local_names

    def __iter__(self) -> Iterator[KeyQuery]:
        for select in self._query.selects:
            clause = FromClause(select, self._query, self._tables)
            for column, key, origin, conditions in self._equalities(clause):
                if column.input.table is not None and column.name is not None and (
                        names := self._names_read([key, origin, conditions])) is not None:
                    ctes = [entry for name, entry in self._query.ctes.items() if name in names]
                    yield KeyQuery(column.input.table, column.name, _select(key, origin, conditions, ctes),
                                   [table for name, table in self._tables.items() if name in names],
                                   not conditions and fold(origin.get("table_name", "")) in self._tables)

    def _equalities(self, clause: FromClause) -> Iterator[tuple[Column, Node, Node, list[Node]]]:
        """Yield a reducible column, the expression that it must equal, and the FROM item and conditions for that."""
        pairs = list(clause.using)
        for node, names, reducible in clause.conjuncts:
            if node["type"] == "COMPARE_EQUAL":
                pairs.append(((node["left"], names), (node["right"], names), reducible))
            elif (node["class"] == "SUBQUERY" and node["subquery_type"] == "ANY"
                  and node["comparison_type"] == "COMPARE_EQUAL"
                  and (column := names.resolve(node["child"])) and column.input in reducible):
                yield column, {"class": "STAR", "type": "STAR"}, {"type": "SUBQUERY", "subquery": node["subquery"]}, []
        for *sides, reducible in pairs:
            for (node, names), (key, key_names) in (sides, sides[::-1]):
                column, other = names.resolve(node), key_names.resolve(key)
                if column and other and column.input in reducible and other.input is not column.input:
                    yield column, key, other.input.node, self._conditions_on(other.input, clause)

    def _conditions_on(self, origin: Input, clause: FromClause) -> list[Node]:
        return [node for node, names, reducible in clause.conjuncts
                if origin in reducible and (columns := [names.resolve(one) for one in columns_in(node)])
                and all(column and column.input is origin for column in columns)
                and not any(one.get("class") == "SUBQUERY" for one in nodes_in(node))
                and self._names_read(node) is not None]

    def _names_read(self, tree: object) -> set[str] | None:
        """Return the tables and CTEs that a tree reads, also through CTEs, or None unless it is repeatable."""
        names: set[str] = set()
        pending = [tree]
        while pending:
            for node in nodes_in(pending.pop()):
                if not _is_repeatable(node):
                    return None
                if node.get("type") == "BASE_TABLE" and (name := fold(node["table_name"])) not in names:
                    names.add(name)
                    if name in self._query.ctes:
                        pending.append(self._query.ctes[name])
                    elif name not in self._tables and name not in self._local_names:
                        return None
        return names


def _is_repeatable(node: Node) -> bool:
    if (kind := node.get("class")) == "FUNCTION":
        return call_of(node)[0] in _FUNCTIONS
    if kind == "COLUMN_REF":
        return fold(node["column_names"][-1]) not in CLOCK_NAMES
    if kind is not None:
        return kind in _CLASSES
    if "type" not in node:
        return True
    return (isinstance(node["type"], str) and node["type"] in _OTHER_NODES and _UNREPEATABLE_FIELDS.isdisjoint(node)
            and node.get("ref_type", "REGULAR") in ("REGULAR", "CROSS", "NATURAL")
            and (node["type"] != "BASE_TABLE" or len(node["qualified_name"]["path"]) == 1))


def _select(key: Node, origin: Node, conditions: Sequence[Node], ctes: Sequence[Node]) -> Node:
    limit = {"class": "CONSTANT", "type": "VALUE_CONSTANT",
             "literal": {"kind": "INTEGER", "text": str(JOIN_KEYS_MAX + 1)}}
    select: Node = {"type": "SELECT_NODE", "cte_map": {"map": ctes}, "select_list": [key], "from_table": origin,
                    "modifiers": [{"type": "LIMIT_MODIFIER", "limit": limit, "limit_type": "ROW_COUNT"}],
                    "aggregate_handling": "STANDARD_HANDLING"}
    if conditions:
        select["where_clause"] = conditions[0] if len(conditions) == 1 else {
            "class": "CONJUNCTION", "type": "CONJUNCTION_AND", "children": list(conditions)}
    return select
