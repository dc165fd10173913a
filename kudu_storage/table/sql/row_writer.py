"""Runs an INSERT, UPSERT, UPDATE or DELETE, or fills the table of a CREATE TABLE ... AS.

- A write reads its rows with one query, so at one snapshot, which has none of the rows that it writes.
- That query is bound once and run once, so its input may be a pipe. Its types are known only from its result.
- A statement that reads the rows that it writes is checked (checked_writes.py). It runs again only if other writers
  have changed them meanwhile.
"""
import datetime
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from functools import cache
from typing import Any, Final

from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.schema.arrow_types import STORED_TYPE
from kudu_storage.schema.records import unrecorded_members
from kudu_storage.schema.rules import AUTO_INCREMENTING_NAME
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.sql.checked_writes import CheckedQuery, CheckedWrites, free_places
from kudu_storage.table.sql.csv_guesses import without_guesses
from kudu_storage.table.sql.dml.conversions import WITH_UUID_FLAGS, Converter, TypedUuids
from kudu_storage.table.sql.dml.parser import Change, Insert
from kudu_storage.table.sql.dml.row_queries import RowQuery, matched_columns, row_query
from kudu_storage.table.sql.evaluation import Evaluation
from kudu_storage.table.sql.field_parameters import as_stored, compared_placeholders, has_field_values
from kudu_storage.table.sql.interrupts import interruptible
from kudu_storage.table.sql.outside_values import places_without_zone
from kudu_storage.table.sql.rounded_inputs import may_be_rounded, with_exact_inputs
from kudu_storage.table.sql.row_stream import (
    NOTHING_WRITTEN,
    RowStream,
    add_outcome,
    rows_of_query,
    rows_of_values,
    write_rows,
)
from kudu_storage.table.sql.runner import StatementRunner
from kudu_storage.table.sql.single_run import ROW, names_pipe
from kudu_storage.table.sql.source import Sink, Target, WritableCatalog
from kudu_storage.table.sql.sql_text import SqlStatement
from kudu_storage.table.sql.write_checks import check_rows, spool

_BATCH_ROWS: Final = 16_384
# With these, a row of a query may depend on other rows of the same use of its table.
_COMPARING_WORDS: Final = ("asof", "over", "pivot", "positional", "sample", "tablesample", "unpivot")
_WITHOUT_NUMBERS: Final = ("BINARY", "BOOL", "DATE", "STRING", "UNIXTIME_MICROS", "VARCHAR")
# A condition that fails a query for a row that would reach the Converter wrongly: DuckDB exports a UHUGEINT to Arrow as
# a signed number. For other types it is true before the query runs.
_IS_EXPORTED_EXACTLY: Final = f"""CASE WHEN contains(typeof({ROW}), ' UHUGEINT')
    AND regexp_matches({ROW}::VARCHAR, '\\d{{39}}')
    THEN error('a UHUGEINT of 39 digits cannot be written without an explicit CAST') ELSE true END"""


class RowWriter:
    """Writes for one statement of a connection. The methods return the number of rows."""

    def __init__(self, connection: StatementRunner, catalog: WritableCatalog, statement: SqlStatement,
                 check_interrupt: Callable[[], None], find_table: Callable[[Sequence[str]], str | None]) -> None:
        self._connection, self._catalog, self._statement = connection, catalog, statement
        self._check_interrupt, self._find_table = check_interrupt, find_table

    def write(self, parsed: Insert | Change, values: Mapping[str, object]) -> int:
        target = self._catalog.open_for_writing(parsed.table)
        query = row_query(parsed, self._schema(target))
        given = ((column, values[name]) for column, name in query.placeholders)
        if (classes := unrecorded_members(given, target.source.schema)) and not self._connection._writing.dry_run:
            target.table._record_enums(classes)
        if has_field_values(values):
            values = self._as_stored(query, target.source.schema, values)
        if parsed.operation in ("insert", "insert_ignore"):
            evaluation = Evaluation(target.source, self._connection._as_read)
            with self._rows(parsed, target, query, values, evaluation) as rows:
                return self._deliver(parsed, target, target.write, query, *rows)

        @contextmanager
        def again(evaluation: Evaluation) -> Iterator[RowStream]:
            with self._rows(parsed, target, query, values, evaluation, is_retry=True) as rows:
                yield RowStream(*rows, self._check_interrupt)

        statement, definitions = self._statement, self._connection._database.definitions
        has_macro = not definitions.opaque_names.isdisjoint(statement.calls)
        checked = CheckedWrites(self._connection, target, parsed.operation, CheckedQuery(
            again, [column.name for column in query.read], names_pipe(statement, values),
            has_macro or not statement.words.isdisjoint(_COMPARING_WORDS),
            cache(lambda: () if has_macro else free_places(query, definitions.tree_of(query.text) or {}))))
        with self._at_one_time():
            with self._rows(parsed, target, query, values, checked.evaluation) as rows:
                row_count = self._deliver(parsed, target, checked.write, query, *rows)
            if checked.failure is not None:
                raise checked.failure
        return row_count

    @contextmanager
    def _at_one_time(self) -> Iterator[None]:
        """Give all evaluations of a statement the same `now()`, which is the beginning of DuckDB's transaction."""
        duckdbs = self._connection._connection
        duckdbs.begin()
        try:
            yield
        except BaseException:
            duckdbs.rollback()
            self._connection._end_transaction()
            raise
        duckdbs.commit()

    @contextmanager
    def _rows(self, parsed: Insert | Change, target: Target, query: RowQuery, values: Mapping[str, object],
              evaluation: Evaluation, *, is_retry: bool = False) -> Iterator[tuple[Any, Iterator[Any]]]:
        """Run the query, and yield the Arrow schema and the batches of its rows."""
        converted = list(query.columns or self._schema(target))[query.key_count:]
        converter = self._converter(any(column.type.name in ("DATE", "UNIXTIME_MICROS") for column in converted))
        has_binary = any(column.type.name == "BINARY" for column in converted)
        self._connection._snapshots.evaluation = evaluation
        try:
            with self._running(query.text, values, converted, WITH_UUID_FLAGS if has_binary else "*",
                               is_retry=is_retry) as reader:
                schema, batches = self._converted(parsed, target, query, TypedUuids(reader) if has_binary else reader,
                                                  converter)
                yield schema, evaluation.pinned(batches)
        finally:
            self._connection._snapshots.evaluation = None

    def create_and_fill(self, table: str, text: str, values: Mapping[str, object],
                        create: Callable[[Any], bool]) -> int | None:
        """Write a query's rows after `create` has made a table of their Arrow schema. None means that it has not."""
        converter = self._converter(has_times=True)
        with self._running(text, values, None) as reader:
            if not create(reader.schema):
                return None
            try:
                target, insert = self._catalog.open_for_writing(table), Insert(table, "insert", text, is_by_name=True)
                given = [column for column in self._schema(target) if not column.auto_incrementing]
                is_numbered = AUTO_INCREMENTING_NAME in reader.schema.names     # a match by position leaves that out
                query = RowQuery(text, given if is_numbered else None)
                return self._deliver(insert, target, target.write, query,
                                     *self._converted(insert, target, query, reader, converter))
            except BaseException as error:
                add_outcome(error, f"the new table {table!r} remains")
                raise

    def _as_stored(self, query: RowQuery, schema: Schema, values: Mapping[str, object]) -> Mapping[str, object]:
        columns = [(schema.columns[schema.names.index(column)], name) for column, name in query.placeholders
                   if isinstance(values[name], datetime.time)]
        with suppress(RecursionError, LookupError):
            tree = self._connection._database.definitions.tree_of(query.text) or {}
            columns += compared_placeholders(tree, cache(self._find_schema))
        return as_stored(values, columns)

    def _schema(self, target: Target) -> Schema:
        return self._connection._as_read(target.source).schema

    def _find_schema(self, path: Sequence[str]) -> Schema | None:
        return None if (name := self._find_table(path)) is None else self._catalog.open(name).schema

    def _converter(self, has_times: bool) -> Converter:
        duckdbs = self._connection._connection
        return Converter(duckdbs.cursor, self._connection._time_zone() if has_times else "UTC")

    @contextmanager
    def _running(self, text: str, values: Mapping[str, object], stored: Collection[ColumnSchema] | None,
                 selected: str = "*", *, is_retry: bool = False) -> Iterator[Any]:
        """Yield a `pyarrow.RecordBatchReader` of the query's result. `stored` is None for a new table."""
        connection = self._connection
        has_numbers = stored is None or any(column.type.name not in _WITHOUT_NUMBERS for column in stored)
        with ExitStack() as stack:
            with nullcontext() if is_retry else _before_writing():
                if may_be_rounded(self._statement, values):
                    with suppress(RecursionError, LookupError):     # a tree is too deep, or lacks a field
                        text = with_exact_inputs(
                            text, connection._database.definitions.tree_of(text) or {}, cache(self._find_schema),
                            values, lambda tree: connection._unoptimized_plan(self._statement, tree, values))
                text, values = without_guesses(connection, self._statement, text, values, stored, stack)
                reader = connection._run_once(self._statement, text, dict(values) or None,
                                              lambda relation: relation.to_arrow_reader(_BATCH_ROWS),
                                              _IS_EXPORTED_EXACTLY if has_numbers else "true", selected)
            with reader:
                yield reader

    def _converted(self, parsed: Insert | Change, target: Target, query: RowQuery, reader: Any,
                   converter: Converter) -> tuple[Any, Iterator[Any]]:
        converter.text_names = {one.name for one in target.source.schema if one.type.name in ("STRING", "VARCHAR")}
        converter.places_without_zone = cache(
            lambda: places_without_zone(self._connection, self._statement, query.text, len(reader.schema)))
        read = dict(enumerate(query.read, len(reader.schema) - len(query.read)))
        if query.cells is not None:
            schema, batches = rows_of_values(reader, query.columns or (), query.cells, converter)
        else:
            columns = matched_columns(parsed, query, self._schema(target), reader.schema.names)
            schema, batches = rows_of_query(reader, columns | read, {*range(query.key_count), *read}, converter)
        # Cells that were read, and text with strings_as_binary, are copied whatever they are.
        for place, field in enumerate(schema):
            if field.name in converter.text_names and "binary" in str(field.type):
                schema = schema.set(place, field.with_metadata({STORED_TYPE: "STRING"}))
            elif place in read:
                schema = schema.set(place, field.with_metadata({STORED_TYPE: read[place].type.name}))
        return schema, (import_pyarrow().RecordBatch.from_arrays(batch.columns, schema=schema) for batch in batches)

    def _deliver(self, parsed: Insert | Change, target: Target, sink: Sink, query: RowQuery, schema: Any,
                 batches: Iterator[Any]) -> int:
        connection, mode = self._connection, self._connection._writing

        def check(keep: Callable[[Any], object]) -> int:
            written = import_pyarrow().schema(list(schema)[:len(schema) - len(query.read)])
            with _before_writing():
                return check_rows(written, batches, parsed.table, target, parsed.operation, connection,
                                  self._check_interrupt, keep)

        def deliver() -> int:
            if mode.dry_run:
                return check(lambda batch: None)
            with ExitStack() as stack:
                if mode.check_first:
                    kept = stack.enter_context(spool(schema, may_spill=connection._database.may_spill))
                    check(kept.add)
                rows = RowStream(schema, kept.batches() if mode.check_first else batches, self._check_interrupt)
                return write_rows(rows, sink, parsed.operation, is_checked=mode.check_first)

        return interruptible(deliver, connection)


@contextmanager
def _before_writing() -> Iterator[None]:
    try:
        yield
    except BaseException as error:
        add_outcome(error, NOTHING_WRITTEN)
        raise
