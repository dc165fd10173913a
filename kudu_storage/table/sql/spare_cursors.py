"""Keeps the DuckDB connections of finished `sql()` calls, because making a table's view costs more than a small query.

- A connection is kept only if nothing can tell it from a new one with the same views: it ran one query that changes no
  state, and nothing refers to it any more. That is so once its relation is gone, if that was only read whole.
- A kept connection refers to no table. DuckDB's references are hidden from the garbage collector, so a client would
  otherwise never be freed.
- It serves only a query that names all its views. Each of them is then brought up to date, or dropped.
"""
import re
from collections.abc import Set
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from kudu_storage.table.sql.duckdb_scan import DuckDbScan
from kudu_storage.table.sql.snapshots import Snapshots
from kudu_storage.table.sql.sql_text import Kind, Script, fold

# The methods of a relation that leave neither another relation nor an open result behind.
READS_WHOLE: Final = frozenset({"__len__", "__repr__", "__str__", "df", "fetch_arrow_table", "fetchall", "fetchdf",
                                "fetchnumpy", "show", "to_arrow_table", "to_df", "to_dicts"})
_KEPT_MAX: Final = 8
_STATEFUL_WORD: Final = re.compile(r"setseed|(?:en|dis)able_\w+|query|pivot\w*|insert|upsert|update|delete|merge")


@dataclass(eq=False, frozen=True, slots=True)
class Cursor:
    """One of DuckDB's connections. `views` has, by table name, the object that DuckDB scans, or None if outdated."""

    connection: Any
    snapshots: Snapshots
    views: dict[str, Any]


def leaves_no_state(script: Script) -> bool:
    """Whether a script is one query that leaves its connection as it was, unless it calls a macro that does not."""
    return [one.kind for one in script] == [Kind.QUERY] and not any(map(_STATEFUL_WORD.fullmatch, script.words))


class SpareCursors:
    """The kept connections of one database. It takes no lock, so that a finalizer may call it in any thread."""

    def __init__(self) -> None:
        self._kept: list[Cursor] = []       # the latest last; each operation on it is atomic

    def keep(self, cursor: Cursor) -> None:
        if cursor.views and all(isinstance(view, DuckDbScan) for view in cursor.views.values()):
            for view in cursor.views.values():
                del view.source     # DuckDB's reference would keep the client from being freed.
            cursor.snapshots.restart(None)
            self._kept.append(cursor)
            del self._kept[:-_KEPT_MAX]

    def take(self, words: Set[str]) -> Cursor | None:
        """Return the connection with the most views among those that a query with these folded words can use."""
        for cursor in sorted(self._kept[::-1], key=lambda one: -len(one.views)):
            if all(fold(name) in words for name in cursor.views.copy()):
                with suppress(ValueError):      # another thread has taken it
                    self._kept.remove(cursor)
                    return cursor
        return None
