"""Runs a query so that DuckDB opens its inputs only once.

DuckDB binds a relation when it is made, and again when it runs. A bind reads from a CSV file to find its columns, so
the run would find a pipe empty. `execute()` binds once, but keeps the whole result in memory to return it as Arrow.
So the relation reads one of two WITH queries, by the name in a variable: first a stand-in, and then the real one.
"""
import os
import stat
from collections.abc import Iterable, Mapping
from itertools import pairwise
from typing import Any, Final

from kudu_storage.common.process.extras import import_duckdb
from kudu_storage.errors import Unsupported
from kudu_storage.table.sql.sql_text import SqlStatement

ROW: Final = '"the row"'
_VARIABLE: Final = "kudu_storage_query"
_NOT_LAZY: Final = "the stand-in of a query was run"
_BEFORE: Final = f"""WITH "the stand-in" AS (SELECT error('{_NOT_LAZY}')), "the query" AS NOT MATERIALIZED ("""
_AFTER: Final = f") FROM query_table(getvariable('{_VARIABLE}')) {ROW} "


def bound_when_run(connection: Any, text: str, values: object, condition: str, selected: str) -> Any:
    """Return a relation that must be run at once, and only once. Only its result has the query's columns.

    `condition` and `selected` are evaluated for each row of the query, which they call ROW.
    """
    connection.execute(f"SET VARIABLE {_VARIABLE} = 'the stand-in'")
    try:
        relation = connection.sql(f"{_BEFORE}\n{text}\n{_AFTER}SELECT {selected} WHERE {condition}", params=values)
    except import_duckdb().InvalidInputException as error:
        if _NOT_LAZY not in str(error).partition("\n")[0]:
            raise
        # DuckDB runs a PIVOT at once, and keeps its rows.
        return connection.sql(f"FROM (\n{text}\n) {ROW} SELECT {selected} WHERE {condition}", params=values)
    connection.execute(f"SET VARIABLE {_VARIABLE} = 'the query'")
    return relation


def names_pipe(statement: SqlStatement, values: object) -> bool:
    """Whether a string or a parameter in the place of a file's name is the path of a pipe, a socket or a terminal."""
    if not any(name.startswith("read_") for name in statement.calls):
        return any(is_pipe(name.text) for before, name in pairwise(statement.tokens)
                   if name.kind == "string" and before.word in ("from", "join"))
    given = values.values() if isinstance(values, Mapping) else values if isinstance(values, Iterable) else ()
    return any(map(is_pipe, [*(token.text for token in statement.tokens if token.kind == "string"), *given]))


def refuse_stored_pipe(statement: SqlStatement) -> None:
    """Raise Unsupported for a view or a macro of a pipe. Creating it would use the pipe up, and leave it no rows."""
    stores_query = any(write.verb == "create" and write.what != "table" for write in statement.writes)
    if stores_query and names_pipe(statement, ()):
        raise Unsupported("a view or a macro cannot read a pipe, which can be read only once",
                          advice="CREATE TEMP TABLE ... AS, or the pipe in the statement that needs its rows")


def is_pipe(path: object) -> bool:
    try:
        mode = os.stat(path).st_mode if isinstance(path, str) else stat.S_IFREG
    except (OSError, ValueError):
        return False
    return not (stat.S_ISREG(mode) or stat.S_ISDIR(mode))
