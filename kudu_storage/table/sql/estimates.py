"""Finds the tables of a join whose scans are likely to be filtered. Pure.

DuckDB orders joins by estimates, and assumes that a filter leaves a fifth of a file's rows. For a Python source it
forgets the filters that the source accepts, and it asks for the row count before it offers them. So they are predicted
from the query's tree. A wrong prediction costs only time.
"""
from collections.abc import Mapping
from typing import Final

from kudu_storage.table.sql.from_clause import FromClause
from kudu_storage.table.sql.source import Source
from kudu_storage.table.sql.syntax import Node, Query, columns_in, is_scalar

FILTERED_SHARE: Final = 0.2
_COMPARISONS: Final = frozenset({"COMPARE_EQUAL", "COMPARE_LESSTHAN", "COMPARE_LESSTHANOREQUALTO",
                                 "COMPARE_GREATERTHAN", "COMPARE_GREATERTHANOREQUALTO"})


def filtered_tables(query: Query, tables: Mapping[str, Source]) -> set[str]:
    """Return the IDs of the tables that have a column compared with constants. `tables` is by folded name."""
    found = set()
    for select in query.selects if len(query.references) > 1 else ():
        for node, names, reducible in FromClause(select, query, tables).conjuncts:
            for column in filter(None, map(names.resolve, _operands(node))):
                if (column.input.table is not None and column.input in reducible and len(columns_in(node)) == 1
                        and is_scalar(node, "now", "today")):
                    found.add(column.input.table.table_id)
    return found


def _operands(node: Node) -> list[Node]:
    """Return the operands that may be the tested column, if a scan can apply this kind of condition."""
    if node["type"] in _COMPARISONS:
        return [node["left"], node["right"]]
    if node["type"] == "COMPARE_BETWEEN":
        return [node["input"]]
    return [node["children"][0]] if node["type"] == "COMPARE_IN" else []
