"""A DuckDB connection in which the tables of a catalog are known by name.

DuckDB cannot ask Python for a table that it does not know, and its connection class cannot be subclassed. So a wrapper
looks at each statement first, and makes a temporary view of each table that the statement may read.

V1  A statement sees the tables and columns that exist when it is given to the connection.
V2  All tables of a query are read at one snapshot, and so are all queries of a transaction, from the first on.
V3  A name that could mean two tables, or two columns, because DuckDB ignores case, is an error and never a guess.
V4  A statement has its effect or is refused, whether it is given to the connection or to one of its relations.
"""
import ctypes
import difflib
import functools
import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, Self, cast
from weakref import WeakKeyDictionary

from kudu_storage._native.base.uninterrupted import finalizer
from kudu_storage.errors import InvalidArgument, KuduStorageError, WrongType
from kudu_storage.process.extras import import_duckdb, import_pyarrow
from kudu_storage.process.temporary_files import private_path
from kudu_storage.query.binary_strings import BinaryStrings
from kudu_storage.query.ddl.refusals import may_be_refused, refuse
from kudu_storage.query.dispatch import Dispatcher, Remainder
from kudu_storage.query.duckdb_protocol import joined_class, scan_base
from kudu_storage.query.duckdb_scan import BindWatch, DuckDbScan
from kudu_storage.query.evaluation import as_registered
from kudu_storage.query.file_types import FileRead, as_asked_for, csv_reads_in
from kudu_storage.query.interrupts import interruptible
from kudu_storage.query.planner import Definitions, Planner, copied_values
from kudu_storage.query.relations import intercepted, is_relation
from kudu_storage.query.single_run import bound_when_run, names_pipe, refuse_stored_pipe
from kudu_storage.query.snapshots import Snapshots
from kudu_storage.query.source import Catalog, Source
from kudu_storage.query.spare_cursors import READS_WHOLE, Cursor, SpareCursors
from kudu_storage.query.sql_text import Kind, Script, SqlStatement, fold, literal, quote, script_of
from kudu_storage.query.sql_text.columns import column_names
from kudu_storage.query.sql_text.targets import Write
from kudu_storage.query.table_names import TableNames
from kudu_storage.query.writes import OWN_SCHEMAS, Scope, refuse_database_copy, refuse_write
from kudu_storage.schema.schema import Schema
lazy from kudu_storage.query.arrow_dataset import SourceDataset

_UNKNOWN_TABLE: Final = re.compile(r'Catalog Error: Table with name "?(.+?)"? does not exist.*\n(Did you mean .*\n)?')
# The methods of a relation that write to the name in their first argument, and the statements that they stand for.
_RELATION_WRITES: Final = {"create": "CREATE TABLE", "to_table": "CREATE TABLE", "insert_into": "INSERT INTO",
                           "create_view": "CREATE VIEW", "to_view": "CREATE VIEW"}
# The methods of a relation that run its query, and no other that reads tables.
_RELATION_RUNS: Final = frozenset({
    "__arrow_c_stream__", "__len__", "__repr__", "__str__", "arrow", "df", "fetch_arrow_reader", "fetch_arrow_table",
    "fetch_record_batch", "fetchall", "fetchdf", "fetchnumpy", "iter_rows", "materialize", "pl", "show",
    "to_arrow_reader", "to_arrow_table", "to_csv", "to_df", "to_dicts", "to_parquet", "write_csv", "write_parquet"})
# The classes of registered objects that hold their rows, by package and name. Others may run a query.
_FRAMES: Final = {("pandas", "DataFrame"), ("polars", "DataFrame"), ("pyarrow", "Table"), ("pyarrow", "RecordBatch")}
_NAME_PART: Final = re.compile(r'"(?:[^"]|"")*"|[^.]+')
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


def connect(catalog: Catalog, at: int | None = None) -> SqlConnection:
    """Return a connection to a new database. `at` is the hybrid time of its snapshot. Raises MissingExtra."""
    return SqlConnection(Database(), catalog, at)


class SqlConnection:
    """A DuckDB connection that knows Kudu's tables by name, and reads them with push-down.

    It has all methods of `duckdb.DuckDBPyConnection`. Like that, it serves one thread at a time; `cursor()` returns a
    connection for another thread. Errors in SQL and failed scans are raised as `duckdb.Error`, and a statement that
    would ignore Kudu's tables, such as `EXPORT DATABASE`, as `Unsupported`. A write to one of them raises `ReadOnly`,
    unless the connection was made with `writable=True`.

    It is not an instance of DuckDB's class, and does not look for tables among Python's variables. A temporary table
    hides a Kudu table of the same name that is created later. After a fork, open a new connection.
    """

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

    def sql(self, query: Any, **options: Any) -> Any:
        """Return a lazy DuckDB relation for a query. `params=` fills placeholders.

        Any other statement runs at once. So does a query that names a pipe, whose rows the relation then holds.
        """
        def finish(rest: Remainder) -> Any:
            if isinstance(script := rest.query, str):
                relation = self._connection.sql(script, **options)
            elif [one.kind for one in script] == [Kind.QUERY] and names_pipe(script.statements[0], rest.values):
                relation = self._run_once(script.statements[0], script.statements[0].text, rest.values,
                                          lambda unbound: unbound.materialize())
                relation = relation.set_alias(options["alias"]) if options.get("alias") else relation
            else:
                relation = self._run(script, lambda: self._connection.sql(script.source, params=rest.values, **options),
                                     values=rest.values)
                if relation is not None and script.statements[-1].kind is Kind.QUERY:
                    self._note_files(relation, self._database.definitions.csv_reads_in(script.statements[-1],
                                                                                       rest.values))
            if relation is not None and rest.values is not None:
                self._values[relation] = copied_values(rest.values)
            return intercepted(relation, self._call_relation)

        return Dispatcher(self).run(query, options.pop("params", None), finish)

    query = from_query = sql
    """Other names of sql(), as in DuckDB."""

    def execute(self, query: Any, parameters: object = None) -> Self:
        """Run a statement, whose rows `fetchall()`, `df()` and the other methods of this connection then return."""
        self._discard_result()
        Dispatcher(self).run(query, parameters, self._execute)
        return self

    def executemany(self, query: Any, parameters: object = None) -> Self:
        """Run a statement once for each set of parameters."""
        self._discard_result()
        Dispatcher(self).run(query, parameters, functools.partial(self._execute, is_many=True), is_many=True)
        return self

    @property
    def rowcount(self) -> int:
        """The number of rows that the last call of execute() or executemany() wrote, or -1."""
        return int(self._connection.rowcount) if self._written_count is None else self._written_count

    def interrupt(self) -> None:
        """Stop the running statement. Any thread may call this."""
        self._interrupt_count += 1
        self._connection.interrupt()

    def table(self, table_name: str) -> Any:
        """Return a table as a lazy DuckDB relation. The name is taken as it is, without quotes."""
        return self.sql(f"FROM {quote(table_name)}").set_alias(table_name)

    view = table
    """Another name of table(), as in DuckDB."""

    def register(self, view_name: str, python_object: object) -> Self:
        """Make a data frame or another Python object known as a table in this connection."""
        refuse_write(Write("create", [view_name], "view"), self._scope())
        self._connection.register(view_name, as_registered(python_object, self))
        self._shadowed.add(fold(view_name))
        self._name_files(view_name, python_object)
        self._database.definitions.outside_names.add(fold(view_name))
        if (type(python_object).__module__.partition(".")[0], type(python_object).__name__) not in _FRAMES:
            self._database.definitions.opaque_names.add(fold(view_name))
        return self

    def unregister(self, view_name: str) -> Self:
        """Forget an object that register() made known."""
        refuse_write(Write("drop", [view_name], "view"), self._scope())
        self._connection.unregister(view_name)
        self._shadowed.discard(fold(view_name))
        return self

    def begin(self) -> Self:
        """Begin a transaction, whose queries read one snapshot. It can write only to DuckDB's own tables."""
        return self.execute("BEGIN")

    def commit(self) -> Self:
        """Commit the transaction, if there is one."""
        return self.execute("COMMIT") if self._snapshots.is_in_transaction else self

    def rollback(self) -> Self:
        """Roll back DuckDB's transaction, which covers temporary tables and views."""
        return self.execute("ROLLBACK")

    def checkpoint(self) -> Self:
        """Run `CHECKPOINT`, which applies to DuckDB's own databases. Kudu's servers flush by themselves."""
        return self.execute("CHECKPOINT")

    def cursor(self) -> SqlConnection:
        """Return another connection to the same database. It does not share temporary tables with this one."""
        return SqlConnection(self._database, self._catalog, self._at, self._strings_as_binary, **asdict(self._writing))

    duplicate = cursor
    """Another name of cursor(), as in DuckDB."""

    def close(self) -> None:
        """Close this connection. Its cursors stay open."""
        self._connection.close()
        self._views.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        member = getattr(self._connection, name)
        if not callable(member) or name == "fetchone":      # the wrapper would cost twenty times as much as a row
            return member

        @functools.wraps(member)
        def call(*arguments: Any, **options: Any) -> Any:
            if name == "from_arrow" and arguments:
                arguments = (as_registered(arguments[0], self), *arguments[1:])
            result = interruptible(lambda: member(*arguments, **options), self._connection)
            if name in ("read_csv", "from_csv_auto", "table_function"):
                reads = csv_reads_in(script_of(result.sql_query()).statements[0])
                self._note_files(result, [read if name == "table_function" else as_asked_for(read, options)
                                          for read in reads])
            return self if result is self._connection else intercepted(result, self._call_relation)

        return call

    def __dir__(self) -> Iterable[str]:
        return {*super().__dir__(), *(name for name in dir(self._connection) if not name.startswith("_"))}

    # -- statements ----------------------------------------------------------------------------------------------------
    def _execute(self, rest: Remainder, *, is_many: bool = False) -> None:
        script, values, self._written_count = rest
        if isinstance(script, str):     # the unread rows of a SELECT would block the connection's relations
            self._connection.execute(f"CALL system.main.query({literal(script)})")
            return
        query = script.source
        run = functools.partial(self._connection.executemany if is_many else self._connection.execute, query, values)
        self._run(script, self._planned(query, values, run) if isinstance(query, str) and not is_many else run,
                  values=None if is_many else values)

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

    def _discard_result(self) -> None:
        """Drop the unread rows of the last statement, as the next would. No view can be made while they are pending."""
        self._written_count = None
        self._connection.execute("")

    def _give_up_cursor(self) -> None:
        """Let a later call of sql() use DuckDB's connection. The only relation of this one is gone."""
        if self._is_read_whole:
            self._database.spare_cursors.keep(self._cursor)

    def _scope(self) -> Scope:
        tables = [name for name in self._catalog.names() if fold(name) not in self._shadowed]
        return Scope(tables, self._database.schemas, self._is_default_own, self._writing.writable)

    def _as_read(self, source: Source) -> Source:
        return BinaryStrings(source) if self._strings_as_binary else source

    def _call_relation(self, relation: Any, method: str, arguments: Sequence[Any], run: Callable[[], Any]) -> Any:
        """Call a method of one of this connection's relations (V4)."""
        self._is_read_whole &= method in READS_WHOLE
        texts = [argument for argument in arguments if isinstance(argument, str)]
        if method == "query" and len(texts) == 2:
            script, definitions = script_of(texts[1]), self._database.definitions
            hidden = definitions.csv_reads_of([fold(texts[0])])
            self._name_files(texts[0], relation)
            try:
                return self._note_files(self._run(script, run, alias=texts[0]),
                                        [read for one in script for read in definitions.csv_reads_in(one, None)])
            finally:
                definitions.csv_reads[fold(texts[0])] = hidden
        if method in _RELATION_WRITES and texts:
            name = ".".join(part if part.startswith('"') else quote(part) for part in _NAME_PART.findall(texts[0]))
            body = f" AS {relation.sql_query()}" if method.endswith("view") else ""
            script = script_of(f"{_RELATION_WRITES[method]} {name}{body}")
            result = self._run(script, run)
            for write in script.statements[0].writes if method != "insert_into" else ():
                self._name_files(write.target[-1], relation)
            return self._note_files(result, self._files_of(relation))
        for text in texts:
            self._order_if_needed(script_of(f"{method} {text}"))
        if method in _RELATION_RUNS:
            run = self._planned(import_duckdb().DuckDBPyRelation.sql_query(relation), self._values.get(relation), run)
        reads = [read for one in (relation, *arguments) for read in self._files_of(one)]
        return self._note_files(self._call(run), reads)

    def _files_of(self, relation: Any) -> list[FileRead]:
        """Return the CSV files behind a relation, which a write examines (csv_guesses.py). Other objects have none."""
        known = self._database.definitions.relation_reads
        return known.get(relation, []) if known and is_relation(relation) else []

    def _note_files(self, result: Any, reads: list[FileRead]) -> Any:
        if reads and is_relation(result):
            self._database.definitions.relation_reads[result] = reads
        return result

    def _name_files(self, name: str, relation: Any) -> None:
        if reads := self._files_of(relation):
            self._database.definitions.note_csv_reads(fold(name), relation.sql_query(), reads)
        else:
            self._database.definitions.csv_reads.pop(fold(name), None)

    def _planned(self, text: str, values: object, run: Callable[[], Any]) -> Callable[[], Any]:
        """Return a function for _call() that tells the scans which rows a query needs, and then runs it."""
        return run if self._snapshots.is_in_call else functools.partial(self._planned_now, text, values, run)

    def _planned_now(self, text: str, values: object, run: Callable[[], Any]) -> Any:
        self._planner.prepare(text, values, self._scanned_sources())
        return run()

    def _scanned_sources(self) -> dict[str, Source]:
        return {fold(name): view.source for name, view in self._views.items() if isinstance(view, DuckDbScan)}

    def _call(self, run: Callable[[], Any]) -> Any:
        """Make a call into DuckDB that may run a query (V2)."""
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
        """Bring the views of the wanted tables up to date, and drop those that could be mistaken for a table (V1).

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
