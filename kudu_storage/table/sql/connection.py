"""A DuckDB connection in which the tables of a catalog are known by name.

DuckDB cannot ask Python for a table that it does not know, and its connection class cannot be subclassed. So a wrapper
looks at each statement first, and makes a temporary view of each table that the statement may read.

- A statement sees the tables and columns that exist when it is given to the connection.
- All tables of a query are read at one snapshot, and so are all queries of a transaction, from the first on.
- A name that could mean two tables, or two columns, because DuckDB ignores case, is an error and never a guess.
- A statement has its effect or is refused, whether it is given to the connection or to one of its relations.
"""
import functools
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, Self, cast

from kudu_storage.common.process.extras import import_duckdb
from kudu_storage.table.methods import BlockingTable
from kudu_storage.table.sql.dispatch import Dispatcher, Remainder
from kudu_storage.table.sql.duckdb_protocol import watched
from kudu_storage.table.sql.file_types import FileRead, as_asked_for, csv_reads_in
from kudu_storage.table.sql.interrupts import interruptible
from kudu_storage.table.sql.planner import copied_values
from kudu_storage.table.sql.relations import intercepted, is_relation
from kudu_storage.table.sql.runner import Database as Database
from kudu_storage.table.sql.runner import StatementRunner
from kudu_storage.table.sql.scannable import Scannable
from kudu_storage.table.sql.single_run import names_pipe
from kudu_storage.table.sql.source import Catalog, WritableCatalog
from kudu_storage.table.sql.spare_cursors import READS_WHOLE
from kudu_storage.table.sql.sql_text import Kind, fold, literal, quote, script_of
from kudu_storage.table.sql.sql_text.targets import Write
from kudu_storage.table.sql.writes import refuse_write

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
# The classes of objects that can be read again, by package and name. DuckDB binds a relation as a part of the query.
_REPEATABLE: Final = {("pandas", "DataFrame"), ("polars", "DataFrame"), ("duckdb", "DuckDBPyRelation"),
                      ("pyarrow", "Table"), ("pyarrow", "RecordBatch"), ("pyarrow", "FileSystemDataset"),
                      ("kudu_storage", "ScanResult")}
_NAME_PART: Final = re.compile(r'"(?:[^"]|"")*"|[^.]+')


def connect(catalog: Catalog, at: int | None = None) -> SqlConnection:
    """Return a connection to a new database. `at` is the hybrid time of its snapshot. Raises MissingExtra."""
    return SqlConnection(Database(), catalog, at)


class SqlConnection(StatementRunner):
    """A DuckDB connection that knows Kudu's tables by name, and reads them with push-down.

    It has all methods of `duckdb.DuckDBPyConnection`. Like that, it serves one thread at a time; `cursor()` returns a
    connection for another thread. Errors in SQL and failed scans are raised as `duckdb.Error`, and a statement that
    would ignore Kudu's tables, such as `EXPORT DATABASE`, as `Unsupported`. A write to one of them raises `ReadOnly`,
    unless the connection was made with `writable=True`.

    It is not an instance of DuckDB's class, and does not look for tables among Python's variables. A temporary table
    hides a Kudu table of the same name that is created later. After a fork, open a new connection.
    """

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

        return Dispatcher(self, self.execute).run(query, options.pop("params", None), finish)

    query = from_query = sql
    """Other names of sql(), as in DuckDB."""

    def execute(self, query: Any, parameters: object = None) -> Self:
        """Run a statement, whose rows `fetchall()`, `df()` and the other methods of this connection then return."""
        self._discard_result()
        Dispatcher(self, self.execute).run(query, parameters, self._execute)
        return self

    def executemany(self, query: Any, parameters: object = None) -> Self:
        """Run a statement once for each set of parameters."""
        self._discard_result()
        finish = functools.partial(self._execute, is_many=True)
        Dispatcher(self, self.execute).run(query, parameters, finish, is_many=True)
        return self

    @property
    def rowcount(self) -> int:
        """The number of rows that the last call of execute() or executemany() wrote, or -1."""
        return int(self._connection.rowcount) if self._written_count is None else self._written_count

    def table(self, table_name: str) -> Any:
        """Return a table as a lazy DuckDB relation. The name is taken as it is, without quotes."""
        return self.sql(f"FROM {quote(table_name)}").set_alias(table_name)

    view = table
    """Another name of table(), as in DuckDB."""

    def register(self, view_name: str, python_object: object) -> Self:
        """Make a data frame or another Python object known as a table in this connection."""
        refuse_write(Write("create", [view_name], "view"), self._scope())
        self._connection.register(view_name, self._as_registered(python_object))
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
                arguments = (self._as_registered(arguments[0]), *arguments[1:])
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

    def _discard_result(self) -> None:
        """Drop the unread rows of the last statement, as the next would. No view can be made while they are pending."""
        self._written_count = None
        self._connection.execute("")

    def _give_up_cursor(self) -> None:
        """Let a later call of sql() use DuckDB's connection. The only relation of this one is gone."""
        if self._is_read_whole:
            self._database.spare_cursors.keep(self._cursor)

    def _call_relation(self, relation: Any, method: str, arguments: Sequence[Any], run: Callable[[], Any]) -> Any:
        """Call a method of one of this connection's relations."""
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

    def _as_registered(self, given: Any) -> Any:
        """Return what DuckDB should read for an object of the program, so that an Evaluation learns of its reads."""
        if not self._writing.writable:
            return given
        if isinstance(given, Scannable):
            table, catalog = cast(Any, given), cast(WritableCatalog, self._catalog)
            is_own = isinstance(given, BlockingTable) and getattr(table, "name", None) in self._scope().tables \
                and catalog.open_for_writing(table.name).table._identity == table._identity
            return self.table(table.name) if is_own else given
        if any((kind.__module__.lstrip("_").partition(".")[0], kind.__name__) in _REPEATABLE
               for kind in type(given).__mro__):
            return given
        snapshots = self._snapshots

        def note_read() -> None:
            if snapshots.evaluation is not None:
                snapshots.evaluation.has_read_stream = True

        return watched(given, note_read)
