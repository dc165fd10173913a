"""Finds the columns of a query that may come from a frame, a file or a parameter, whose times need a zone."""
from itertools import takewhile
from typing import Final

from kudu_storage.schema.plain_values import is_local_time_utc
from kudu_storage.table.sql.planner import reads_outside
from kudu_storage.table.sql.runner import StatementRunner
from kudu_storage.table.sql.sql_text import Script, SqlStatement, fold
from kudu_storage.table.sql.syntax import CLOCK_NAMES, call_of

# These return a time without a zone, but the statement has said which one it is in.
_IN_KNOWN_ZONE: Final = frozenset({"epoch_ms", "make_timestamp_ms", "make_timestamp_ns", "timezone"})


def places_without_zone(connection: StatementRunner, statement: SqlStatement, query: str, width: int) -> set[int]:
    """Return the places of those of a query's `width` columns in which a time without a zone is ambiguous."""
    if is_local_time_utc() or connection._has_chosen_zone(Script.of(statement)):
        return set()
    definitions = connection._database.definitions
    has_input = reads_outside(statement, definitions.outside_names)
    if not has_input and not statement.placeholders:
        return set()
    root = definitions.tree_of(query) or {}
    has_input |= any(_is_outside(root.get(key), has_input=False) for key in ("from_table", "cte_map"))
    selected = root.get("select_list", ())
    stars = [one for one in selected if one["class"] == "STAR"]
    places = set(range(width)) if not selected or _is_outside(stars, has_input=has_input) else set()
    # A star has any number of columns, so those after it are counted from the end.
    for order, expressions in (range(width), selected), (reversed(range(width)), reversed(selected)):
        for place, expression in zip(order, takewhile(lambda one: one not in stars, expressions), strict=False):
            (places.add if _is_outside(expression, has_input=has_input) else places.discard)(place)
    return places


def _is_outside(tree: object, *, has_input: bool) -> bool:
    pending: list[object] = [tree]
    while pending:
        if isinstance(node := pending.pop(), list):
            pending += node
        elif isinstance(node, dict):
            name, arguments = call_of(node)
            if node.get("class") == "PARAMETER" or (
                    has_input and node.get("class") in ("COLUMN_REF", "POSITIONAL_REFERENCE", "STAR")
                    and fold(node.get("column_names", [""])[-1]) not in CLOCK_NAMES):
                return True
            if name not in _IN_KNOWN_ZONE and (name, len(arguments)) != ("make_timestamp", 1):
                pending += (child for key, child in node.items() if key != "where_clause")
    return False
