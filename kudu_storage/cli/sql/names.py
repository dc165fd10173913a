"""The names that a statement can use: tables, columns, functions and keywords."""
import re
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Final

from kudu_storage.table.sql.sql_text import fold, quote
lazy from kudu_storage.table.sql.connection import SqlConnection

_PLAIN: Final = re.compile(r"[^\W\d]\w*")
_IMPALA_KEYWORDS: Final = ("upsert", "kudu", "hash", "partitions", "tblproperties", "block_size")


class Names:
    """Looks names up when they are needed, because other clients create and alter tables."""

    def __init__(self, connection: SqlConnection, kudu_tables: Callable[[], Sequence[str]]) -> None:
        self._connection = connection
        self.kudu_tables = kudu_tables

    def tables(self) -> list[str]:
        """Return Kudu's tables and the session's own tables and views. Unlike SHOW TABLES, this opens none."""
        visible = "NOT internal AND in_search_path(database_name, schema_name)"
        own = self._connection.sql(f"SELECT table_name FROM duckdb_tables() WHERE {visible}").fetchall()
        own += self._connection.table_function("duckdb_views").filter(visible).project("view_name").fetchall()
        return sorted({*self.kudu_tables(), *(name for name, in own)})

    def columns(self, table: str) -> list[str]:
        return list(self._connection.table(table).columns)

    def functions(self) -> list[str]:
        rows = self._connection.sql("SELECT DISTINCT function_name FROM duckdb_functions()").fetchall()
        return [name for name, in rows if _PLAIN.fullmatch(name)]

    @cached_property
    def keywords(self) -> dict[str, bool]:
        """For each keyword in lower case, whether it needs quotes as a name."""
        rows = self._connection.sql("SELECT keyword_name, keyword_category IN ('reserved', 'type_function') "
                                    "FROM duckdb_keywords() ORDER BY 2").fetchall()
        return dict.fromkeys(_IMPALA_KEYWORDS, False) | dict(rows)

    def spelled(self, name: str) -> str:
        """Return a name with quotes if it needs them."""
        return name if _PLAIN.fullmatch(name) and not self.keywords.get(fold(name)) else quote(name)
