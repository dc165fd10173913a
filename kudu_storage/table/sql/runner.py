"""Runs statements in DuckDB, with a temporary view of each table of a catalog that they may read.

This is the part of a connection on which Kudu's own statements are built. connection.py has the rules that it keeps.
"""
import ctypes
import difflib
import functools
import os
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, Self, cast
from weakref import WeakKeyDictionary

from kudu_storage._native.base import finalizer
from kudu_storage.common.process.extras import import_duckdb, import_pyarrow
from kudu_storage.common.process.temporary_files import private_path
from kudu_storage.errors import InvalidArgument, KuduStorageError, WrongType
from kudu_storage.schema.schema import Schema
from kudu_storage.table.sql.binary_strings import BinaryStrings
from kudu_storage.table.sql.ddl.refusals import may_be_refused, refuse
from kudu_storage.table.sql.duckdb_protocol import joined_class, scan_base
from kudu_storage.table.sql.duckdb_scan import BindWatch, DuckDbScan
from kudu_storage.table.sql.interrupts import interruptible
from kudu_storage.table.sql.planner import Definitions, Planner
from kudu_storage.table.sql.single_run import bound_when_run, refuse_stored_pipe
from kudu_storage.table.sql.snapshots import Snapshots
from kudu_storage.table.sql.source import Catalog, Source
from kudu_storage.table.sql.spare_cursors import Cursor, SpareCursors
from kudu_storage.table.sql.sql_text import Kind, Script, SqlStatement, fold, quote
from kudu_storage.table.sql.sql_text.columns import column_names
from kudu_storage.table.sql.sql_text.targets import Write
from kudu_storage.table.sql.table_names import TableNames
from kudu_storage.table.sql.writes import OWN_SCHEMAS, Scope, refuse_database_copy, refuse_write
lazy from kudu_storage.table.sql.arrow_dataset import SourceDataset

_UNKNOWN_TABLE: Final = re.compile(r'Catalog Error: Table with name "?(.+?)"? does not exist.*\n(Did you mean .*\n)?')
_KEEP_FOREVER: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("Py_IncRef", ctypes.pythonapi))


class Database:
    """A DuckDB database in memory. Starting one takes many times as long as connecting to it."""

    _pid: int | None = None     # of the process that started it

    def __init__(self, *, may_spill: bool = True) -> None:
        """Without `may_spill` it writes no temporary files, which would hold encrypted tables in plaintext."""
        # Python's variables are not tables here: DuckDB would look for them in this module's frames.
        self.root = import_duckdb().connect(config={"python_enable_replacements": False,
                                                    "temp_directory": (may_spill and private_path()) or ""})
        self._pid, self.may_spill = os.getpid(), may_spill
        # A time without a zone is in UTC, as in schema/cell_rules.py. DuckDB refuses this setting in `config`.
        self.root.execute("SET GLOBAL TimeZone = 'UTC'")
        self.stored_names: dict[str, str] = {}      # see TableNames
        self.schemas = set(OWN_SCHEMAS)             # see writes.Scope
        self.has_chosen_zone = False                # whether a statement has set the global TimeZone
        self.definitions = Definitions(self.root)
        self.spare_cursors = SpareCursors()

    @finalizer
    def __del__(self, getpid: Callable[[], int] = os.getpid,
                keep_forever: Callable[[object], object] = _KEEP_FOREVER) -> None:
        """Keep a forked child from freeing its parent's database: DuckDB would join threads that the child lacks.

        The defaults outlive this module's names at the end of the interpreter.
        """
        if self._pid not in (None, getpid()):
            keep_forever(self.root)


@dataclass(frozen=True, slots=True)
class Writing:
    """Whether and how a connection writes to Kudu; see `Client.sql()`. Raises InvalidArgument."""

    writable: bool = False
    dry_run: bool = False
    check_first: bool = False

    def __post_init__(self) -> None:
        for name, value in asdict(self).items():
            if not isinstance(value, bool):
                raise WrongType(f"{name} must be a bool, not {value!r:.80}", advice="True or False")
            if value and not self.writable:
                raise InvalidArgument(f"{name} applies to statements that write, so it requires writable=True")


class StatementRunner:
    """The state of a connection, and the steps that run one of DuckDB's own statements in it."""

    def __init__(self, database: Database, catalog: Catalog, at: int | None, strings_as_binary: bool = False,
                 *, spare: Cursor | None = None, **writing: bool) -> None:
        self._writing = Writing(**writing)
        if self._writing.writable and at is not None:
            raise InvalidArgument("a connection at a fixed snapshot cannot be writable: it would not see its writes",
                                  advice="upsert_arrow() with the result of a query, to restore earlier rows")
        self._interrupt_count = 0
        self._written_count: int | None = None      # if execute() last wrote to Kudu
        self._cursor = spare or Cursor(database.root.cursor(), Snapshots(at), {})
        self._connection, self._snapshots = self._cursor.connection, self._cursor.snapshots
        self._snapshots.restart(at)
        self._database, self._catalog, self._at = database, catalog, at
        self._strings_as_binary = strings_as_binary
        self._is_default_own = True             # see writes.Scope
        self._has_own_zone = False              # whether a statement has set this connection's TimeZone
        self._names = TableNames(database.stored_names)
        self._shadowed: set[str] = set()        # the user's own tables and views, which hide later ones of the catalog
        self._views = self._cursor.views
        self._is_read_whole = True              # its relations have left nothing behind that uses the connection
        self._planner = Planner(self._connection, database.definitions, self._snapshots, self._shadowed)
        self._values: WeakKeyDictionary[Any, object] = WeakKeyDictionary()      # of the relations' placeholders

    def cursor(self) -> Self:
        """Return another connection to the same database. It does not share temporary tables with this one."""
        return type(self)(self._database, self._catalog, self._at, self._strings_as_binary, **asdict(self._writing))

    duplicate = cursor
    """Another name of cursor(), as in DuckDB."""

    def interrupt(self) -> None:
        """Stop the running statement. Any thread may call this."""
        self._interrupt_count += 1
        self._connection.interrupt()

    def close(self) -> None:
        """Close this connection. Its cursors stay open."""
        self._connection.close()
        self._views.clear()

    def _run_once(self, statement: SqlStatement, text: str, values: object, start: Callable[[Any], Any],
                  condition: str = "true", selected: str = "*") -> Any:
        """Return what `start` makes of a relation for a query that was made of a statement's parts (single_run.py)."""
        def run() -> Any:
            relation = bound_when_run(self._connection, text, values, condition, selected)
            return self._planned_now(text, values, lambda: start(relation))

        return self._run(Script.of(statement.without_target()), run)

    def _unoptimized_plan(self, statement: SqlStatement, tree: dict[str, Any], values: Mapping[str, object]) -> str:
        return str(self._run(Script.of(statement.without_target()),
                             lambda: self._planner.unoptimized_plan(tree, values, self._scanned_sources())))

    def _time_zone(self) -> str:
        return str(self._connection.sql("SELECT current_setting('TimeZone')").fetchall()[0][0])

    def _has_chosen_zone(self, script: Script) -> bool:
        """Whether the user has said what a time without a zone means, before the script or in it."""
        return self._has_own_zone or self._database.has_chosen_zone or any(map(_sets_zone, script))

    def _databases_and_schemas(self) -> list[str]:
        rows = self._connection.sql("SELECT database_name, schema_name FROM duckdb_schemas()").fetchall()
        return [name for row in rows for name in row]

    def _scope(self) -> Scope:
        tables = [name for name in self._catalog.names() if fold(name) not in self._shadowed]
        return Scope(tables, self._database.schemas, self._is_default_own, self._writing.writable)

    def _as_read(self, source: Source) -> Source:
        return BinaryStrings(source) if self._strings_as_binary else source

    def _planned(self, text: str, values: object, run: Callable[[], Any]) -> Callable[[], Any]:
        """Return a function for _call() that tells the scans which rows a query needs, and then runs it."""
        return run if self._snapshots.is_in_call else functools.partial(self._planned_now, text, values, run)

    def _planned_now(self, text: str, values: object, run: Callable[[], Any]) -> Any:
        self._planner.prepare(text, values, self._scanned_sources())
        return run()

    def _scanned_sources(self) -> dict[str, Source]:
        return {fold(name): view.source for name, view in self._views.items() if isinstance(view, DuckDbScan)}

    def _call(self, run: Callable[[], Any]) -> Any:
        """Make a call into DuckDB that may run a query."""
        return interruptible(lambda: self._snapshots.call(run, import_duckdb().DuckDBPyRelation), self._connection)

    def _order_if_needed(self, script: Script) -> None:
        """From now on, read the tables in use in a fixed order if a query depends on it. It may be run again later."""
        if any(statement.is_by_position for statement in script):
            self._snapshots.ordered.update(view.source.table_id for view in self._views.values() if view is not None)

    def _checked_writes(self, script: Script, scope: Scope) -> tuple[list[Write], Scope]:
        """Return the writes to tables and views in memory, and the scope afterwards. Raises ReadOnly, Unsupported."""
        writes = []
        for statement in script:
            if may_be_refused(statement):
                refuse(statement, self._databases_and_schemas, self._catalog.names)
            if statement.database_copy is not None:
                refuse_database_copy(statement.database_copy, scope)
            refuse_stored_pipe(statement)
            scope = scope.after(statement)
            for write in statement.writes:
                refuse_write(write, scope)
                if write.what == "schema" and scope.is_own(write.target[:-1]):
                    self._database.schemas.add(fold(write.target[-1]))
                elif write.names_table and OWN_SCHEMAS.issuperset(map(fold, write.target[:-1])):
                    writes.append(write)
        return writes, scope

    def _run(self, script: Script, run: Callable[[], Any], alias: str | None = None, values: object = None) -> Any:
        """Prepare for a script's statements, and call `run`. In them, `alias` is the name of a relation."""
        writes, scope = self._checked_writes(script, self._scope())
        tables, kinds = scope.tables, {statement.kind for statement in script}
        for statement in script:
            self._database.definitions.note(statement, values if statement.placeholders else None)
        names = {name for statement in script for name in statement.names if alias is None or fold(name) != fold(alias)}
        calls = {name for statement in script for name in statement.calls}
        failures = self._update_views(self._names.resolve(names, tables, calls), tables)
        self._order_if_needed(script)
        for key in failures.keys() & map(fold, names):
            if "." in key:      # DuckDB would take the name for that of a file
                raise failures[key]
        self._is_default_own |= scope.is_default_own        # also if a later statement fails
        try:
            result = self._call(run)
        except import_duckdb().CatalogException as error:
            if (missing := _UNKNOWN_TABLE.match(f"{error}\n")) is None:
                raise
            if (key := fold(missing[1])) in failures:
                raise failures[key] from None
            lines = missing[0].splitlines()[0], _suggestion(key, tables), str(error)[missing.end():]
            error.args = ("\n".join(lines).rstrip(),)
            raise
        except import_duckdb().TransactionException:
            if Kind.COMMIT in kinds:        # DuckDB has rolled it back.
                self._end_transaction()
            raise
        if Kind.BEGIN in kinds:
            self._snapshots.set_transaction(is_open=True)
        elif kinds & {Kind.COMMIT, Kind.ROLLBACK}:
            self._end_transaction()
        self._is_default_own = scope.is_default_own
        for statement in filter(_sets_zone, script):
            if "global" in statement.words:
                self._database.has_chosen_zone = "reset" not in statement.words
            else:
                self._has_own_zone = "reset" not in statement.words
        for write in writes:
            if write.verb == "create":
                self._shadowed.add(fold(write.target[-1]))
            elif write.verb == "drop":
                self._shadowed.discard(fold(write.target[-1]))
        return result

    def _end_transaction(self) -> None:
        self._snapshots.set_transaction(is_open=False)
        self._views.update(dict.fromkeys(self._views))      # It may have undone changes of views, also at COMMIT.

    # -- views ---------------------------------------------------------------------------------------------------------
    def _update_views(self, wanted: Mapping[str, str | InvalidArgument],
                      tables: Sequence[str]) -> dict[str, KuduStorageError]:
        """Bring the views of the wanted tables up to date, and drop those that could be mistaken for a table.

        Returns the errors of the names that have no view, by folded name. They matter only if DuckDB misses one.
        """
        for name in list(self._views):
            if name not in tables or wanted.get(fold(name), name) != name:
                self._drop_view(name)
        failures: dict[str, KuduStorageError] = {}
        for key, meant in wanted.items():
            if not isinstance(meant, str):
                failures[key] = meant
                continue
            try:
                source = self._as_read(self._catalog.open(meant))
            except KuduStorageError as error:
                failures[key] = error
                self._drop_view(meant)
                continue
            view = self._views.get(meant)
            if view is not None and _schema_of(view) == source.schema:
                view.source = source
            else:
                self._views[meant] = self._create_view(meant, source)
        return failures

    def _drop_view(self, name: str) -> None:
        if name in self._views:
            del self._views[name]
            self._connection.execute(f"DROP VIEW IF EXISTS temp.main.{quote(name)}")

    def _create_view(self, name: str, source: Source) -> Any:
        if (base := scan_base()) is not None:
            scanned, first = joined_class(DuckDbScan, base)(source, self._snapshots, has_placeholder=True), 2
            rows = self._connection.from_arrow(scanned)
        else:
            import_pyarrow()
            scanned, first = SourceDataset(source, self._snapshots.current), 1
            # DuckDB asks a dataset for its schema only once.
            watch = self._connection.from_arrow(BindWatch(source, self._snapshots))
            rows = self._connection.from_arrow(scanned).union(watch.filter("false"))
        columns = ", ".join(f"#{position} AS {quote(column)}"
                            for position, column in enumerate(column_names(source.schema), first))
        self._connection.register(name, rows.project(columns))
        return scanned


def _sets_zone(statement: SqlStatement) -> bool:
    return statement.kind in (Kind.SETTING, Kind.CALL) and fold(".".join(statement.subject)) == "timezone"


def _schema_of(view: Any) -> Schema:
    """Return the columns that a view was made for. That of a spare cursor has no source yet."""
    return view.source_schema if isinstance(view, DuckDbScan) else cast(Schema, view.source.schema)


def _suggestion(missing: str, tables: Sequence[str]) -> str:
    """Return a hint for an unknown table. DuckDB's own considers only the views that were made so far."""
    by_key = {fold(name): name for name in tables}
    close = difflib.get_close_matches(missing, by_key, 1)
    return f"Did you mean {quote(by_key[close[0]])}?" if close else "SHOW TABLES lists the tables."
