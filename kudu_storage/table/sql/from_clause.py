"""Finds which tables and columns the names in one SELECT mean, and which conditions their rows must meet. Pure.

It follows DuckDB's rules only where they are plain, and gives no result otherwise. It may assume that DuckDB accepts
the query, because any other fails whatever is found here.

- An input has a table only if each of its rows is one row of that table, and nothing else in the query reads the table.
  That is the table itself, or a subquery or CTE that only filters it and picks columns.
- A condition lists an input as reducible if the result stays the same without the rows of that input for which the
  condition cannot hold. The preserved side of an outer join is not reducible by the join's own condition.
"""
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kudu_storage.table.sql.source import Source
from kudu_storage.table.sql.sql_text import fold
from kudu_storage.table.sql.syntax import Node, Query, conjuncts_of, has_only

_JOIN_FIELDS: Final = ("left", "right", "condition", "using_columns", "join_type", "ref_type", "delim_flipped",
                       "is_implicit", "nearest_count", "nearest_order_type", "nearest_approx")
# For the left and the right side: whether conditions above the join can reduce it, and whether its own can.
_JOIN_TYPES: Final = {"INNER": ((True, True), (True, True)), "LEFT": ((True, False), (False, True)),
                      "RIGHT": ((False, True), (True, False)), "SEMI": ((True, True), (False, True)),
                      "ANTI": ((True, False), (False, True))}


@dataclass(eq=False, slots=True)
class Input:
    """A table, a subquery or another item of a FROM clause.

    Attributes:
        table: Its table, or None.
        columns: By folded name, the columns of Kudu's table that it shows, or None if its columns are unknown.
        filters: The conditions that a subquery has applied to the table's rows.
    """

    node: Node
    alias: str
    table: Source | None = None
    columns: Mapping[str, str] | None = None
    filters: Sequence[Conjunct] = ()


class Column(NamedTuple):
    """A column of an input. `name` is that in Kudu's table, or None if the input's columns are unknown."""

    input: Input
    name: str | None


@dataclass(slots=True)
class Names:
    """The inputs that an expression can name. `merged` has the columns of USING clauses, which belong to several."""

    inputs: list[Input] = field(default_factory=list)
    merged: frozenset[str] = frozenset()

    def resolve(self, node: Node) -> Column | None:
        """Return the column that an expression is. An input with unknown columns may turn out to lack it."""
        if node["class"] != "COLUMN_REF" or len(path := [fold(part) for part in node["column_names"]]) > 2:
            return None
        *qualifier, name = path
        if not qualifier and name in self.merged:
            return None
        inputs = [one for one in self.inputs if not qualifier or one.alias == qualifier[0]]
        found = ([Column(one, one.columns[name]) for one in inputs if one.columns and name in one.columns]
                 or [Column(one, None) for one in inputs if one.columns is None])
        return found[0] if len(found) == 1 else None


class Conjunct(NamedTuple):
    """One of the conditions that a WHERE or ON clause joins with AND, and the inputs that it can reduce."""

    node: Node
    names: Names
    reducible: Sequence[Input]


class FromClause:
    """The inputs of a SELECT, and the conjuncts of its WHERE clause and of its joins. `tables` is by folded name."""

    def __init__(self, select: Node, query: Query, tables: Mapping[str, Source]) -> None:
        self._query, self._tables = query, tables
        self.conjuncts: list[Conjunct] = []
        self.using: list[tuple[tuple[Node, Names], tuple[Node, Names], Sequence[Input]]] = []
        """For each column of a USING clause: its two sides, and the inputs that their equality can reduce."""
        self.names, reducible = self._add(select["from_table"])
        if "sample" not in select:      # it is drawn before WHERE applies
            self.conjuncts += [Conjunct(one, self.names, reducible) for one in conjuncts_of(select.get("where_clause"))]
        is_plain = (has_only(select, "modifiers", "cte_map", "select_list", "from_table", "where_clause",
                             "aggregate_handling") and select["aggregate_handling"] == "STANDARD_HANDLING"
                    and select["from_table"]["type"] != "JOIN" and self.names.inputs[0].table is not None)
        self.only_input = self.names.inputs[0] if is_plain else None
        """The input, if it is the only one, has a table, and is neither grouped nor sampled."""

    def outputs(self, select: Node) -> list[tuple[str, str | None]] | None:
        """Return the folded name of each result column and the table's column that it is, or None if in doubt."""
        if self.only_input is None or self.only_input.columns is None:
            return None
        outputs: list[tuple[str, str | None]] = []
        for item in select["select_list"]:
            if item["class"] != "STAR":
                column = self.names.resolve(item)
                outputs.append((fold(item.get("alias") or item.get("column_names", [""])[-1]), column and column.name))
            elif (has_only(item, "columns", "relation_name") and not item["columns"] and "alias" not in item
                  and fold(item.get("relation_name", self.only_input.alias)) == self.only_input.alias):
                outputs += self.only_input.columns.items()
            else:
                return None
        return outputs

    def _add(self, node: Node) -> tuple[Names, list[Input]]:
        """Return the names that an item offers, and its inputs that a condition above it can reduce."""
        if not (node["type"] == "JOIN" and has_only(node, *_JOIN_FIELDS) and "alias" not in node
                and node["ref_type"] in ("REGULAR", "CROSS") and node["join_type"] in _JOIN_TYPES):
            found = self._input(node)
            return Names([found]), [found]
        (left, in_left), (right, in_right) = self._add(node["left"]), self._add(node["right"])
        above, own = ([*(in_left if of_left else ()), *(in_right if of_right else ())]
                      for of_left, of_right in zip(*_JOIN_TYPES[node["join_type"]], strict=True))
        merged = left.merged | right.merged | set(map(fold, node.get("using_columns", ())))
        names = Names(left.inputs + right.inputs, merged)
        self.conjuncts += [Conjunct(one, names, own) for one in conjuncts_of(node.get("condition"))]
        for name in node.get("using_columns", ()):
            column = {"class": "COLUMN_REF", "type": "COLUMN_REF", "column_names": [name]}
            self.using.append(((column, left), (column, right), own))
        return Names(left.inputs, merged) if node["join_type"] in ("SEMI", "ANTI") else names, above

    def _input(self, node: Node) -> Input:
        alias = fold(node.get("alias") or node.get("table_name", ""))
        inner = None
        if node["type"] == "SUBQUERY" and has_only(node, "subquery"):
            inner = node["subquery"]["node"]
        elif name := plain_table_name(node):
            is_alone = self._query.references[name] == 1
            if (table := self._tables.get(name)) is not None:
                columns = {fold(column): column for column in table.schema.names}
                if len(columns) == len(table.schema):
                    return Input(node, alias, table if is_alone else None, columns)
            elif is_alone and has_only(cte := self._query.ctes.get(name, {}).get("value", {}), "materialized",
                                       "query_node"):
                inner = cte.get("query_node")
        if inner is not None and inner["type"] == "SELECT_NODE" and "modifiers" not in inner:
            below = FromClause(inner, self._query, self._tables)
            outputs = below.outputs(inner) or []
            columns = {name: column for name, column in outputs if column is not None}
            if below.only_input is not None and 0 < len(columns) == len(outputs):
                filters = [*below.only_input.filters, *below.conjuncts]
                return Input(node, alias, below.only_input.table, columns, filters)
        return Input(node, alias)


def plain_table_name(node: Node) -> str:
    """Return the folded name of a table that is used without qualifier, sample or column aliases, or else ""."""
    is_plain = (node["type"] == "BASE_TABLE" and has_only(node, "table_name", "qualified_name")
                and len(node["qualified_name"]["path"]) == 1)
    return fold(node["table_name"]) if is_plain else ""
