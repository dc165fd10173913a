"""Refuses a statement that would not do what it says. Pure.

To DuckDB, Kudu's tables are temporary views beside an empty database in memory. So it accepts many statements that are
meant for Kudu, and applies them to that database.
"""
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from kudu_storage.errors import ReadOnly, Unsupported
from kudu_storage.table.sql.sql_text import Kind, SqlStatement, fold
from kudu_storage.table.sql.sql_text.targets import DatabaseCopy, Write

# The names by which a target may be qualified and still be in memory, until a statement creates further schemas.
OWN_SCHEMAS: Final = frozenset({"temp", "main", "memory"})

_OPT_IN: Final = "writable=True for a client or a tablet (--writable in the sql command)"
_ROW_ADVICE: Final = (f"{_OPT_IN}, or the table's insert_arrow(), upsert_arrow() or delete_arrow(), which accept the "
                      "result of a query")
_TABLE_ADVICE: Final = (f"{_OPT_IN}, or the client's create_table(), new_table_alterer() or delete_table(); CREATE "
                        "TEMP TABLE with another name keeps rows in a connection")
_WRITABLE_ADVICE: Final = ("INSERT, UPSERT, UPDATE, DELETE, or CREATE, ALTER or DROP TABLE, given to sql() or "
                           "execute() without EXPLAIN, PREPARE or USE, and with quotes around a name that has dots")


class Scope(NamedTuple):
    """What the names in a statement mean.

    Attributes:
        tables: Kudu's tables.
        own_schemas: The folded names that qualify a target in memory. Others belong to attached databases.
        is_default_own: Whether a name without a qualifier is in memory, as it is until `USE` names another database.
        is_writable: Whether dispatch.py runs the writes to Kudu that it supports.
    """

    tables: Sequence[str]
    own_schemas: Collection[str]
    is_default_own: bool
    is_writable: bool = False

    def is_own(self, qualifiers: Sequence[str]) -> bool:
        """Whether a name with these qualifiers is in memory."""
        return all(fold(part) in self.own_schemas for part in qualifiers) if qualifiers else self.is_default_own

    def after(self, statement: SqlStatement) -> Scope:
        """Return the scope of the next statement. If the default database is in doubt, it is the one in memory."""
        if statement.kind is Kind.USE and statement.subject:
            return self._replace(is_default_own=self.is_own(statement.subject[:1]))
        if statement.kind is Kind.SETTING and fold(".".join(statement.subject)) in ("schema", "search_path"):
            return self._replace(is_default_own=True)
        return self


def refuse_write(write: Write, scope: Scope) -> None:
    """Raise ReadOnly or Unsupported if the write is meant for Kudu. It would fail obscurely, or succeed in memory."""
    *qualifiers, name = write.target
    tables = set(map(fold, scope.tables))
    if fold(dotted := ".".join(write.target)) in tables:       # also a name with dots that lacks its quotes
        name, qualifiers = dotted, []
    creates_table = (write.verb, write.what) == ("create", "table") and not write.is_temporary
    if (creates_table and scope.is_own(qualifiers)) or (
            write.names_table and fold(name) in tables and OWN_SCHEMAS.issuperset(map(fold, qualifiers))):
        if scope.is_writable:
            raise Unsupported(f"{write.verb.upper()} is refused for {name!r}: Kudu's tables cannot be written this way",
                              advice=_WRITABLE_ADVICE)
        raise ReadOnly(f"{write.verb.upper()} is refused for {name!r}: SQL only reads Kudu's tables by default",
                       advice=_TABLE_ADVICE if write.verb in ("create", "alter", "drop", "comment") else _ROW_ADVICE)


def refuse_database_copy(copy: DatabaseCopy, scope: Scope) -> None:
    """Raise Unsupported or ReadOnly if the statement takes the database in memory for one with Kudu's tables."""
    if copy.source is not None and scope.is_own(copy.source):
        raise Unsupported(f"{copy.verb} is refused: it would leave out all of Kudu's tables",
                          advice="COPY name TO 'file' for each table, or `kudu-storage table backup`")
    if copy.target is not None and scope.is_own(copy.target):
        raise ReadOnly(f"{copy.verb} is refused: it would not apply to Kudu's tables",
                       advice="`kudu-storage table import` to load files")
