"""Decides which of a catalog's tables the names in a connection's statements mean. Pure.

DuckDB ignores case, so it can know only one of the tables whose names differ only in case. A connection keeps the first
that a statement spells exactly, because its relations and stored queries look the name up again in each run.
"""
from collections.abc import Sequence, Set
from typing import Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.table.sql.sql_text import fold, quote

# A statement with one of these words may list tables without naming them.
_LISTING_WORDS: Final = frozenset({
    "show", "pragma", "information_schema", "pg_catalog", "pg_class", "pg_views", "sqlite_master", "sqlite_schema",
    "sqlite_temp_master", "duckdb_views", "duckdb_columns"})
# These table functions take the name of a table, or a whole query, as a value.
_DYNAMIC_FUNCTIONS: Final = frozenset({"query", "query_table"})
# A statement with one of these words may store a query that later statements run.
_STORING_WORDS: Final = frozenset({"view", "macro", "function", "prepare"})


class TableNames:
    """The names of one connection. `stored` is shared by the connections of a database.

    Both `stored` and `_used` map a folded name to a table: one that a stored query may read, or that was used.
    """

    def __init__(self, stored: dict[str, str]) -> None:
        self._stored = stored
        self._used: dict[str, str] = {}

    def resolve(self, names: Set[str], tables: Sequence[str],
                calls: Set[str] = frozenset()) -> dict[str, str | InvalidArgument]:
        """Return, by folded name, each table that statements may need, or the error for an ambiguous name.

        `names` and `calls` are as in SqlStatement.
        """
        written, existing = _by_folded_name(names), _by_folded_name(set(tables))
        is_dynamic = not _DYNAMIC_FUNCTIONS.isdisjoint(calls)
        lists, stores = (not words.isdisjoint(written) for words in (_LISTING_WORDS, _STORING_WORDS))
        resolved: dict[str, str | InvalidArgument] = {}
        for key, twins in existing.items():
            is_read = is_dynamic or key in written
            if not (is_read or lists or key in self._stored):
                continue
            kept = twins & {self._used.get(key), self._stored.get(key)}
            meant = twins if len(twins) == 1 else kept | written.get(key, twins if is_dynamic else set())
            if not meant and lists:
                resolved[key] = min(twins)
            elif len(meant) != 1 or not meant <= twins:
                resolved[key] = _ambiguous(twins)
            else:
                resolved[key] = self._used[key] = min(meant)
                if stores and is_read:
                    self._stored[key] = self._used[key]
        return resolved


def _by_folded_name(names: Set[str]) -> dict[str, set[str]]:
    groups: dict[str, set[str]] = {}
    for name in names:
        groups.setdefault(fold(name), set()).add(name)
    return groups


def _ambiguous(twins: set[str]) -> InvalidArgument:
    names = " and ".join(map(quote, sorted(twins)))
    return InvalidArgument(f"the tables {names} differ only in case, which SQL ignores",
                           advice="the exact spelling of one of them, and a new connection for the other")
