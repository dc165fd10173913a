"""Refuses statements whose effect would end with their connection before anything has used it.

The `sql()` calls of a client come from any thread, so each has its own connection, and they share only their database.
A temporary table or a setting of the connection is therefore refused, unless a later statement of the call uses it.
A statement that only undoes an earlier one of the call, such as the DROP of its temporary table, loses nothing.
"""
import weakref
from collections.abc import Callable, Sequence
from typing import Any, Final

from kudu_storage.errors import ReadOnly, Unsupported
from kudu_storage.table.sql.connection import Database, SqlConnection
from kudu_storage.table.sql.source import Catalog
from kudu_storage.table.sql.spare_cursors import leaves_no_state
from kudu_storage.table.sql.sql_text import Kind, SqlStatement, fold, script_of

_LEAVES_STATE: Final = ("create temp", "create temporary", "create or replace temp", "create or replace temporary",
                        "prepare", "begin", "start", "set variable", "use")
_DEFAULT_SCHEMA: Final = ("memory", "main", "memory.main")


def run_alone(database: Database, catalog: Catalog, query: Any, params: object, at: int | None,
              strings_as_binary: bool, *, on_connect: Callable[[SqlConnection], object] = lambda connection: None,
              **writing: bool) -> Any:
    """Return `sql()` of the query, on a connection of its own with the options in `writing`. Raises Unsupported."""
    script = script_of(query)
    words = script.words
    is_plain = leaves_no_state(script) and words.isdisjoint(database.definitions.opaque_names)
    connection = SqlConnection(database, catalog, at, strings_as_binary,
                               spare=database.spare_cursors.take(words) if is_plain else None, **writing)
    on_connect(connection)
    if is_plain:
        if (relation := connection.sql(script, params=params)) is not None:
            weakref.finalize(relation, connection._give_up_cursor).atexit = False
        return relation
    used, unused = _split_at_last_use(script.statements)
    _refuse_lost_state(unused)
    relation = connection.sql(script, params=params)
    if any(statement.kind in (Kind.SETTING, Kind.CALL) for statement in unused):
        _refuse_lost_setting(connection, used)
    return relation


def refuse_lost_object(connection: SqlConnection, last: SqlStatement) -> None:
    """Raise ReadOnly if the last statement of a process created what looks permanent, such as a view, in memory."""
    for write in last.writes:
        if write.verb == "create" and not write.is_temporary and connection._scope().is_own(write.target[:-1]):
            raise ReadOnly(f"{write.target[-1]!r} was not stored: Kudu has only tables",
                           advice="the query that needs it in the same command, after a semicolon")


def _split_at_last_use(statements: Sequence[SqlStatement]) -> tuple[Sequence[SqlStatement], Sequence[SqlStatement]]:
    """Split a script after its last statement whose effect or result outlasts the connection."""
    temporary = {fold(write.target[-1]) for one in statements for write in one.writes if write.is_temporary}
    for count in range(len(statements), 0, -1):
        last = statements[count - 1]
        writes_temporary = any(fold(write.target[-1]) in temporary for write in last.writes) \
            and not last.reader().sees_later("returning")
        may_set = last.kind is Kind.SETTING or (last.kind is Kind.CALL and len(statements) == 1)
        if not (writes_temporary or may_set or _state_left_by(last)):
            return statements[:count], statements[count:]
    return (), statements


def _state_left_by(statement: SqlStatement) -> str | None:
    """Return the leading words of a statement that changes only its connection, and is no mere setting."""
    reader = statement.reader()
    words = reader.take_any(*_LEAVES_STATE)
    is_secret = statement.kind is Kind.DEFINITION and reader.word == "secret"       # it belongs to the database
    return None if is_secret else words


def _refuse_lost_state(unused: Sequence[SqlStatement]) -> None:
    dropped: set[str] = set()
    is_back_at_default = False
    for statement in reversed(unused):
        targets = {fold(write.target[-1]) for write in statement.writes}
        is_back_at_default |= statement.kind is Kind.USE and fold(".".join(statement.subject)) in _DEFAULT_SCHEMA
        if any(write.verb == "drop" for write in statement.writes):
            dropped |= targets
        elif (words := _state_left_by(statement)) and targets.isdisjoint(dropped) and not (
                statement.kind is Kind.USE and is_back_at_default):
            raise _forgotten(words.upper())


def _refuse_lost_setting(connection: SqlConnection, used: Sequence[SqlStatement]) -> None:
    """Only DuckDB knows whether a setting belongs to the connection or to the database, once it has been set."""
    set_before = {fold(name) for statement in used for name in statement.subject}
    if any(statement.kind is Kind.USE for statement in used):
        set_before |= {"schema", "search_path"}
    with connection.cursor() as fresh:
        changed = {name for name, _ in _settings(connection) - _settings(fresh) if fold(name) not in set_before}
    if changed:
        raise _forgotten(f"the setting {min(changed)}", "SET GLOBAL if the setting allows it, ")


def _settings(connection: SqlConnection) -> set[tuple[str, str | None]]:
    return set(connection.execute("SELECT name, value FROM duckdb_settings()").fetchall())


def _forgotten(what: str, first_advice: str = "") -> Unsupported:
    return Unsupported(f"{what} is refused: it would be forgotten, because each call of sql() has its own connection",
                       advice=f"{first_advice}a connection from duckdb(), or the query that needs it in the same call, "
                              "after a semicolon")
