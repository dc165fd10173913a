"""Runs the statements that are meant for Kudu, and leaves all others to DuckDB.

- A statement is Kudu's only if its target can mean nothing else. Whatever is left to DuckDB passes writes.py.
- No write to Kudu runs within DuckDB's transaction, because ROLLBACK would seem to undo it.
"""
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from typing import Any, NamedTuple, cast

from kudu_storage.common.process.extras import import_duckdb
from kudu_storage.errors import InvalidArgument, KuduStorageError, Unsupported
from kudu_storage.schema.plain_values import is_local_time_utc
from kudu_storage.schema.schema import Schema
from kudu_storage.table.sql.ddl import CreateTable, DdlResult, Listing, Statement, parse_ddl
from kudu_storage.table.sql.ddl.names import find_name
from kudu_storage.table.sql.ddl.refusals import may_be_refused
from kudu_storage.table.sql.dml.conversions import without_zone
from kudu_storage.table.sql.dml.parser import Change, Insert, parse_dml
from kudu_storage.table.sql.dml.placeholders import combined, values_by_name, with_zones_checked
from kudu_storage.table.sql.exports import closed_to_others, export_path
from kudu_storage.table.sql.field_parameters import as_stored, compared_placeholders, has_field_values
from kudu_storage.table.sql.outside_values import places_without_zone
from kudu_storage.table.sql.rounded_inputs import has_nanoseconds, with_exact_times
from kudu_storage.table.sql.row_stream import add_outcome
from kudu_storage.table.sql.row_writer import RowWriter
from kudu_storage.table.sql.runner import StatementRunner
from kudu_storage.table.sql.single_run import names_pipe
from kudu_storage.table.sql.source import WritableCatalog
from kudu_storage.table.sql.sql_text import Kind, Script, SqlStatement, fold, literal, quote, script_of
from kudu_storage.table.sql.sql_text.columns import description_of
from kudu_storage.table.sql.sql_text.script import TRANSACTION_KINDS
from kudu_storage.table.sql.writes import OWN_SCHEMAS


class Remainder(NamedTuple):
    """What DuckDB has to run for the result of a call.

    After a statement of Kudu, it is the text of a query of constants, and `row_count` is the number of written rows,
    or -1 for DDL.
    """

    query: Script | str
    values: object = None
    row_count: int | None = None


class Dispatcher:
    """Serves one call of a connection. `execute` runs a whole statement in it, as a user's call would."""

    def __init__(self, connection: StatementRunner, execute: Callable[[Any, object], Any]) -> None:
        self._connection, self._execute = connection, execute
        self._catalog = cast(WritableCatalog, connection._catalog)      # that of directories is never written
        self._interrupt_count = connection._interrupt_count

    def run(self, query: Any, values: object, finish: Callable[[Remainder], Any], *, is_many: bool = False) -> Any:
        """Run a script, and return what `finish` makes of the remainder.

        As in DuckDB, the values belong to the last statement. With `is_many`, that runs once for each set in them.
        """
        script = script_of(query)
        if values is not None and not is_local_time_utc() and not self._connection._has_chosen_zone(script):
            values = with_zones_checked(values)
        if values is not None and not is_many and script.statements and script.statements[-1].kind is Kind.QUERY:
            script = self._with_exact_times(script, values) if has_nanoseconds(values) else script
            values = self._as_stored(script.statements[-1], values) if has_field_values(values) else values
        if not any(self._may_be_kudus(one) or one.descriptions or may_be_refused(one) or export_path(one)
                   for one in script) and not (
                len(script.statements) > 1 and not is_many and (
                    names_pipe(script.statements[-1], values) or any(one.kind in TRANSACTION_KINDS for one in script))):
            return finish(Remainder(script, values))
        *earlier, last = script
        # DuckDB refuses this if rows of execute() are unread, which the script would discard. So does a failed
        # transaction.
        if earlier and earlier[0].kind not in TRANSACTION_KINDS:
            self._query("SELECT 1")
        done_count = 0
        try:
            for statement in earlier:
                self._execute(Script.of(statement), None).complete()
                done_count += 1
                self._check_interrupt()
            if export_path(last):
                return self._export(last, (values or ()) if is_many else [values], finish, is_many=is_many)
            return finish((self._run_repeatedly if is_many else self._run_one)(last, values))
        except BaseException as error:
            if earlier:
                add_outcome(error, f"the script ended at statement {done_count + 1} of {len(earlier) + 1}, and earlier "
                                   "ones are not undone")
            raise

    def _find_schema(self, path: Sequence[str]) -> Schema | None:
        return None if (name := self._find_table(path)) is None else self._catalog.open(name).schema

    def _as_stored(self, query: SqlStatement, values: object) -> object:
        compared = []
        with suppress(RecursionError, LookupError):
            tree = self._connection._database.definitions.tree_of(query.text) or {}
            compared = list(compared_placeholders(tree, cache(self._find_schema)))
        return as_stored(values_by_name(query.placeholders, values), compared)

    def _with_exact_times(self, script: Script, values: object) -> Script:
        *earlier, last = script
        # DuckDB reports a wrong query. A tree may also be too deep, or lack a field.
        with suppress(KuduStorageError, RecursionError, LookupError):
            tree = self._connection._database.definitions.tree_of(last.text) or {}
            text = with_exact_times(last.text, tree, cache(self._find_schema),
                                    values_by_name(last.placeholders, values))
            if text != last.text:
                return script_of("\n;".join([*(statement.text for statement in earlier), text]))
        return script

    def _may_be_kudus(self, statement: SqlStatement) -> bool:
        return statement.kind is Kind.SHOW_DEFINITION or (
            self._connection._writing.writable and statement.kind in (Kind.DEFINITION, Kind.ROW_WRITE))

    def _check_interrupt(self) -> None:
        """DuckDB notices interrupt() only while it runs a query."""
        if self._connection._interrupt_count != self._interrupt_count:
            raise import_duckdb().InterruptException("the statement was interrupted")

    # -- statements ----------------------------------------------------------------------------------------------------
    def _run_one(self, statement: SqlStatement, values: object) -> Remainder:
        if (parsed := self._row_write(statement)) is not None:
            return _counted(self._writer(statement).write(parsed, values_by_name(statement.placeholders, values)))
        if self._may_be_kudus(statement) and (definition := parse_ddl(statement, self._is_duckdbs)):
            return self._run_ddl(statement, definition, values)
        return Remainder(self._with_descriptions(statement), values)

    def _export(self, statement: SqlStatement, value_sets: Any, finish: Callable[[Remainder], Any], *,
                is_many: bool) -> Any:
        def evaluate(query: str, values: object) -> object:
            return self._execute(query, values).fetchall()[0][0]

        result = None
        for given in value_sets:
            with closed_to_others(statement, given, evaluate) as (changed, values):
                result = finish(Remainder(self._with_descriptions(changed), [values or ()] if is_many else values))
        return result

    def _run_ddl(self, statement: SqlStatement, definition: Statement, values: object) -> Remainder:
        if not hasattr(self._catalog, "run_ddl"):
            raise Unsupported("only a cluster or an embedded tablet can show a table's definition", advice="DESCRIBE")
        if definition.is_write:
            self._refuse_transaction()
            if self._connection._writing.dry_run:
                raise Unsupported("a dry run cannot create, alter or drop Kudu's tables; it only checks rows")
        if isinstance(definition, CreateTable) and definition.query is not None:
            return self._create_and_fill(statement, definition, values)
        values_by_name(set(), values)       # refuses any
        return _listed(self._catalog.run_ddl(definition, self._connection._time_zone()))

    def _create_and_fill(self, statement: SqlStatement, definition: CreateTable, values: object) -> Remainder:
        results: list[DdlResult] = []
        time_zone = self._connection._time_zone()       # the connection takes no other query beside the statement's

        def create(schema: Any) -> bool:
            naive = {place for place, kind in enumerate(schema.types) if getattr(kind, "tz", True) is None}
            if naive and not exists and (naive := naive & places_without_zone(self._connection, statement, query,
                                                                              len(schema))):
                raise without_zone(schema.names[min(naive)])
            results.append(cast(DdlResult, self._catalog.run_ddl(definition, time_zone, schema)))
            return results[0].has_changed and not exists

        exists = find_name(definition.table, self._catalog.names()) is not None
        query = f"FROM ({definition.query}) LIMIT 0" if exists else str(definition.query)
        row_count = self._writer(statement).create_and_fill(definition.table, query,
                                                            values_by_name(statement.placeholders, values), create)
        if row_count is None and results[0].has_changed:
            raise InvalidArgument(f"another program dropped the table {definition.table!r} during this statement",
                                  intact="the new table has no rows", advice="INSERT ... SELECT")
        return _listed(results[0]) if row_count is None else _counted(row_count)

    def _run_repeatedly(self, statement: SqlStatement, value_sets: Any) -> Remainder:
        if (parsed := self._row_write(statement)) is None:
            return Remainder(Script.of(statement), value_sets)
        if value_sets is None:
            raise InvalidArgument("executemany() needs sets of parameters", advice="execute()")
        row_count, writer = 0, self._writer(statement)
        try:
            named_sets = (values_by_name(statement.placeholders, given) for given in value_sets)
            for one, values in combined(parsed, named_sets):
                self._check_interrupt()
                row_count += writer.write(one, values)
        except BaseException as error:
            if not self._connection._writing.dry_run:
                add_outcome(error, f"earlier sets of parameters wrote {row_count} rows")
            raise
        return _counted(row_count)

    def _row_write(self, statement: SqlStatement) -> Insert | Change | None:
        if statement.kind is not Kind.ROW_WRITE or not self._may_be_kudus(statement):
            return None
        if (parsed := parse_dml(statement, self._find_target)) is not None:
            self._refuse_transaction()
        return parsed

    def _writer(self, statement: SqlStatement) -> RowWriter:
        return RowWriter(self._connection, self._catalog, statement, self._check_interrupt, self._find_target)

    def _with_descriptions(self, statement: SqlStatement) -> Script:
        """Replace each DESCRIBE of a Kudu table, also as a subquery."""
        parts = [token.written + token.blank for token in statement.tokens]
        is_changed = False
        for name, first, end in reversed(statement.descriptions):
            if (table := self._find_table(name)) is not None:
                parts[first:end] = [description_of(self._connection._as_read(self._catalog.open(table)).schema)]
                is_changed = True
        return script_of("".join(parts)) if is_changed else Script.of(statement)

    # -- names and state -----------------------------------------------------------------------------------------------
    def _find_table(self, parts: Sequence[str]) -> str | None:
        """Return the Kudu table that a query would read by a dotted name. Raises InvalidArgument for twins."""
        if not OWN_SCHEMAS.issuperset(map(fold, parts[:-1])):
            return None
        tables = self._connection._scope().tables
        found = self._connection._names.resolve({parts[-1]}, tables).get(fold(parts[-1]))
        if isinstance(found, InvalidArgument):
            raise found
        return found

    def _find_target(self, parts: Sequence[str]) -> str | None:
        return None if self._is_duckdbs(parts) else self._find_table(parts)

    def _is_duckdbs(self, parts: Sequence[str]) -> bool:
        """Whether a name may mean a table of DuckDB. Only DuckDB knows that after a rename or a failed script."""
        *qualifiers, name = map(fold, parts)
        if "temp" in qualifiers or name in self._connection._shadowed:
            return True
        [(database, schema, temporary)] = self._query(
            "SELECT current_database(), current_schema(), list(table_name) FROM duckdb_tables() WHERE temporary")
        return name in map(fold, temporary or ()) or not (
            "memory" in qualifiers or (database, schema) == ("memory", "main"))

    def _refuse_transaction(self) -> None:
        if self._connection._snapshots.is_in_transaction:
            raise Unsupported("Kudu's tables cannot be written within a transaction: ROLLBACK would not undo it",
                              advice="COMMIT or ROLLBACK first")

    def _query(self, text: str) -> Any:
        return self._connection._connection.sql(text).fetchall()


def _listed(result: DdlResult | Listing) -> Remainder:
    if isinstance(result, DdlResult):
        result = Listing({result.column: "VARCHAR"}, [(text,) for text in result.rows])
    columns = (f"unnest([{', '.join(_constant(row[place]) for row in result.rows)}]::{kind}[]) AS {quote(name)}"
               for place, (name, kind) in enumerate(result.columns.items()))
    return Remainder(f"SELECT {', '.join(columns)}", None, -1)


def _constant(value: str | int | None) -> str:
    if isinstance(value, str):
        return literal(value).replace("\0", "' || chr(0) || '")
    return "NULL" if value is None else str(value)


def _counted(row_count: int) -> Remainder:
    return Remainder(f"SELECT {row_count}::BIGINT AS row_count", None, row_count)
