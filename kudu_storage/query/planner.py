"""Works out, just before a query runs, which rows its scans can leave out (needed_rows.py).

P1  A need belongs to one use of a table in the query's text. So a query gets none if it names a view, a macro or
    anything else that may read tables or replace a built-in function. query/snapshots.B4 guards against others.
P2  Needs assume DuckDB's default sort order and collation. A database in which one of them was ever set gets none.
"""
from __future__ import annotations

import functools
import json
import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from kudu_storage.common.limits import KIB
from kudu_storage.process.extras import import_duckdb
from kudu_storage.query.needed_rows import needed_rows
from kudu_storage.query.snapshots import Snapshots
from kudu_storage.query.source import NeededRows, Source
from kudu_storage.query.sql_text import Token, by_statement, fold
from kudu_storage.query.syntax import Parameters, Query
from kudu_storage.query.writes import writes_in

# Getting a query's tree takes as long as running a small query, so it is done only if the text has one of these.
_PROMISING: Final = re.compile(r"\b(?:limit|fetch|min|max|like|like_escape|starts_with|prefix)\b|~~|\^@")
_SERIALIZE: Final = "SELECT system.main.json_serialize_sql(?, skip_null := true, skip_empty := true)"
_TEXT_LENGTH_MAX: Final = 32 * KIB
_QUERIES_KEPT: Final = 128
_FILTERING_OPERATORS: Final = frozenset({"FILTER", "COLUMN_DATA_SCAN", "CHUNK_GET"})     # a long IN list becomes a join
_ORDER_SETTINGS: Final = frozenset({"default_collation", "default_order", "default_null_order", "null_order"})


class Definitions:
    """What the statements on one database have defined, and the trees of its recent queries. It is thread-safe."""

    def __init__(self, root: Any) -> None:
        self.opaque_names = {"query", "query_table"}        # P1; a name stays after DROP
        self.has_other_order = False                        # P2
        self.query_of = functools.lru_cache(_QUERIES_KEPT)(functools.partial(_parsed, root))

    def note(self, tokens: Sequence[Token]) -> None:
        """Take note of statements that are about to run."""
        words = {fold(token.text) for token in tokens}
        if not words.isdisjoint(("set", "pragma")) and not words.isdisjoint(_ORDER_SETTINGS):
            self.has_other_order = True
        if words.isdisjoint(("view", "macro", "function", "rename")):
            return
        for statement, _ in by_statement(tokens):
            self.opaque_names.update(fold(write.target[-1]) for write in writes_in(statement)
                                     if write.verb.startswith("create") and "table" not in write.verb.split())
            if fold(statement[0].text) == "alter":
                self.opaque_names.add(fold(statement[-1].text))


def _parsed(root: Any, text: str) -> Query | None:
    """Return the tree of a text that is one query, or None."""
    if not _PROMISING.search(fold(text)):
        return None
    try:
        with root.cursor() as cursor:
            [(tree,)] = cursor.execute(_SERIALIZE, [text]).fetchall()
    except (import_duckdb().CatalogException, UnicodeError):     # a build without JSON; the query reports the other
        return None
    statements = json.loads(tree).get("statements", ())
    return Query(statements[0]["node"]) if len(statements) == 1 else None


def copied_values(values: object) -> Any:
    """Return the values of placeholders as they are now, which is how a relation keeps them."""
    if type(values) is dict:
        return {key: copied_values(value) for key, value in values.items()}
    return type(values)(map(copied_values, values)) if type(values) is list or type(values) is tuple else values


class Planner:
    """Plans for one of DuckDB's connections. `local_names` has its temporary and registered tables, folded."""

    def __init__(self, connection: Any, definitions: Definitions, snapshots: Snapshots,
                 local_names: Collection[str]) -> None:
        self._connection, self._definitions, self._snapshots = connection, definitions, snapshots
        self._local_names = local_names

    def prepare(self, text: str, values: object, tables: Mapping[str, Source]) -> None:
        """Tell the scans of the query that runs next what it needs. `tables` is by folded name."""
        try:
            needs = self._needs(text, values, tables)
        except (RecursionError, LookupError):       # a tree that is too deep, or lacks a field (syntax.X1)
            needs = {}
        self._snapshots.expect(needs)

    def _needs(self, text: str, values: object, tables: Mapping[str, Source]) -> dict[str, NeededRows]:
        definitions = self._definitions
        if not tables or definitions.has_other_order or len(text) > _TEXT_LENGTH_MAX:
            return {}
        query = definitions.query_of(text)
        if (query is None or query.has_twin_ctes
                or not definitions.opaque_names.isdisjoint([*query.references, *query.functions])
                or any(name in tables or name in self._local_names for name in query.ctes)):
            return {}
        parameters = _by_name(values)
        needs = needed_rows(query, tables, parameters)
        if any(need.unproven for need in needs.values()) and not (
                query.placeholders == parameters.keys() and self._applies_no_filter(text, values)):
            needs = {table_id: NeededRows(need.predicates) if need.unproven else need
                     for table_id, need in needs.items()}
        return needs

    def _applies_no_filter(self, text: str, values: object) -> bool:
        """Whether DuckDB's plan leaves all filters to the scans (needed_rows.N2)."""
        plans = self._rows(f"EXPLAIN (FORMAT JSON) {text}", values) or ()
        operators = re.findall(r'"name": "(\w+)"', " ".join(str(row[-1]) for row in plans))
        return bool(operators) and _FILTERING_OPERATORS.isdisjoint(operators)

    def _rows(self, text: str, values: object) -> list[tuple[Any, ...]] | None:
        """Run a statement of our own. A mistake in it is left for the user's query to report, if it has it too."""
        duckdb = import_duckdb()
        self._snapshots.expect({})
        try:
            return list(self._connection.sql(text, params=values).fetchall())
        except (duckdb.BinderException, duckdb.CatalogException, duckdb.ParserException, duckdb.DataError):
            return None


def _by_name(values: object) -> Parameters:
    if type(values) is dict:
        return {fold(str(name)): value for name, value in values.items()}
    if type(values) is list or type(values) is tuple:
        return {str(number): value for number, value in enumerate(values, 1)}
    return {}
