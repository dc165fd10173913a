"""Refuses statements of Impala that DuckDB would call a syntax error, or would accept and ignore. Pure."""
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Final

from kudu_storage.errors import InvalidArgument, Unsupported
from kudu_storage.table.sql.sql_text import Kind, SqlStatement, fold, quote

_NO_DATABASES: Final = "Kudu has no databases"
# The reason and the advice for the statements that begin with these words.
_REFUSED: Final[dict[str, tuple[str, str | None]]] = {
    **dict.fromkeys(("COMPUTE STATS", "COMPUTE INCREMENTAL STATS", "DROP STATS", "DROP INCREMENTAL STATS",
                     "SHOW TABLE STATS", "SHOW COLUMN STATS"),
                    ("Impala keeps its statistics in the Hive Metastore, and queries here need none",
                     "SUMMARIZE with the table's name, which reads all rows")),
    **dict.fromkeys(("REFRESH", "INVALIDATE METADATA"), ("each statement already sees the current tables", None)),
    **dict.fromkeys(("CREATE DATABASE", "DROP DATABASE", "ALTER DATABASE", "DESCRIBE DATABASE", "SHOW TABLES IN"),
                    (_NO_DATABASES, 'a prefix in the names of tables, as in "shop.sales"')),
    **dict.fromkeys(("GRANT", "REVOKE", "CREATE ROLE", "DROP ROLE", "SHOW GRANT", "SHOW ROLE GRANT"),
                    ("privileges are set in the masters' policy, or in Ranger for Apache Kudu", None)),
    "SHOW TABLES LIKE": ("Impala's patterns are not part of DuckDB's SQL", "FROM (SHOW TABLES) WHERE name LIKE 'a%'"),
    "SHOW FILES IN": ("Kudu manages its own storage", "SHOW PARTITIONS"),
    "OPTIMIZE TABLE": ("servers compact their tablets by themselves", None),
    "LOAD DATA INPATH": ("Kudu cannot adopt data files", "INSERT INTO t SELECT * FROM 'file'")}
# With these words, DuckDB does nothing and says nothing if the name's database does not exist.
_IF_EXISTS: Final = ("DROP TABLE IF EXISTS", "ALTER TABLE IF EXISTS", "DROP SCHEMA IF EXISTS")
_IMPALAS_PREFIX: Final = "impala::"


def may_be_refused(statement: SqlStatement) -> bool:
    """Whether refuse() must see the statement, after the earlier ones of its script have run."""
    return statement.kind not in (Kind.QUERY, Kind.ROW_WRITE) and (
        _refused_words(statement) is not None or bool(_database_of(statement)[0]))


def refuse(statement: SqlStatement, duckdbs_names: Callable[[], Collection[str]],
           tables: Callable[[], Sequence[str]]) -> None:
    """Raise Unsupported if the statement is Impala's alone, or is about one of Impala's databases.

    Args:
        statement: One for which may_be_refused() holds.
        duckdbs_names: Returns the names of DuckDB's databases and schemas.
        tables: Returns the names of Kudu's tables.
    """
    if (words := _refused_words(statement)) is not None:
        reason, advice = _REFUSED[words]
        raise Unsupported(f"{words} is not supported: {reason}", advice=advice)
    database, rest = _database_of(statement)
    if fold(database) in map(fold, duckdbs_names()):
        return
    by_name = {fold(table).removeprefix(_IMPALAS_PREFIX): table for table in tables()}
    if not rest:
        if inside := [table for name, table in by_name.items() if name.startswith(f"{fold(database)}.")]:
            raise Unsupported(f"DROP SCHEMA would not drop {quote(inside[0])}: {_NO_DATABASES}, and DuckDB has no "
                              f"schema {database!r}", advice="DROP TABLE for each table")
        return
    meant = by_name.get(fold(name := ".".join([database, *rest])))
    if meant is None or fold(meant) != fold(".".join(statement.writes[0].target)):      # else writes.py refuses it
        raise Unsupported(f"{name} names a table in a database, but {_NO_DATABASES}, and DuckDB has no database or "
                          f"schema {database!r}",
                          advice=quote(meant) if meant else f"{rest[-1]}, or {quote(name)} for a name that has a dot")


def _refused_words(statement: SqlStatement) -> str | None:
    reader = statement.reader()
    words = reader.take_any(*_REFUSED)
    # To DuckDB, `SHOW TABLE stats` describes a table of that name.
    return None if statement.kind is Kind.INSPECTION and reader.word in ("", ".") else words


def _database_of(statement: SqlStatement) -> tuple[str, list[str]]:
    """Return the database or schema of a statement with IF EXISTS, or "", and the parts of a table's name in it."""
    reader = statement.reader()
    if (words := reader.take_any(*_IF_EXISTS)) is not None:
        with suppress(InvalidArgument):     # a parser reports it
            parts, least = reader.dotted_name(), 1 if "SCHEMA" in words else 2
            if len(parts) > least and fold(parts[0]) == "memory":
                del parts[0]
            if len(parts) == least or (len(parts) > least and "TABLE" in words):
                return parts[0], parts[1:]
    return "", []
