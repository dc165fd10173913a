"""Turns the result of a running query into a table's rows, a batch at a time. Every failure says how far they got."""
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from kudu_storage.common.process.extras import import_duckdb, import_pyarrow
from kudu_storage.errors import InvalidArgument, KuduStorageError, RowErrors
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.table.sql.dml.conversions import Converter
from kudu_storage.table.sql.source import Sink

NOTHING_WRITTEN: Final = "no row is written"
_NOT_ATOMIC: Final = "statements are not atomic"
_CHECKS: Final = ("check_first=True to check all rows before the first is written, or dry_run=True (--check-first and "
                  "--dry-run in the sql command)")


class RowStream:
    """An Arrow stream of rows. A failure ends it as if it were complete, so that its reader reports exact counts.

    Attributes:
        row_count: The number of rows that were read.
    """

    def __init__(self, schema: Any, batches: Iterable[Any], check_interrupt: Callable[[], None]) -> None:
        self.schema, self._batches, self._check_interrupt = schema, batches, check_interrupt
        self.row_count = 0
        self._failure: BaseException | None = None

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return import_pyarrow().RecordBatchReader.from_batches(self.schema, iter(self)).__arrow_c_stream__()

    def __iter__(self) -> Iterator[Any]:
        try:
            for batch in self._batches:
                self._check_interrupt()
                self.row_count += len(batch)
                yield batch
        except GeneratorExit:
            raise
        except BaseException as error:      # Arrow's C interface would keep only its text
            self._failure = error

    @property
    def has_failed(self) -> bool:
        return self._failure is not None

    def take_failure(self) -> BaseException | None:
        """Return what ended the stream early, if anything. A failure of the query is a `duckdb.Error`."""
        failure, self._failure = self._failure, None
        if type(failure) is OSError or isinstance(failure, import_pyarrow().ArrowException):
            failure = import_duckdb().Error(str(failure))
        return failure


def rows_of_query(reader: Any, columns: Mapping[int, ColumnSchema], given: Collection[int],
                  converter: Converter) -> tuple[Any, Iterator[Any]]:
    """Return the schema and the batches for a result whose columns are the table's, by place. Raises WrongType.

    The columns at the places in `given` were read from the table, and are not converted.
    """
    arrow = import_pyarrow()

    def converted(arrays: Sequence[Any]) -> list[Any]:
        return [arrays[place] if place in given else
                converter.convert(arrays[place], column, converter.needs_zone(column, place))
                for place, column in columns.items()]

    empty = converted([arrow.nulls(0, kind) for kind in reader.schema.types])
    schema = arrow.schema((column.name, array.type) for column, array in zip(columns.values(), empty, strict=True))
    return schema, (arrow.RecordBatch.from_arrays(converted(batch.columns), schema=schema) for batch in reader)


def rows_of_values(reader: Any, columns: Sequence[ColumnSchema], cells: Sequence[Sequence[int]],
                   converter: Converter) -> tuple[Any, Iterator[Any]]:
    """Return the same for the one row that has all values of a VALUES clause; see RowQuery."""
    arrow = import_pyarrow()
    schema = arrow.schema((column.name, converter.type_of(column)) for column in columns)

    def converted(result_row: Sequence[Any], places: Sequence[int], column: ColumnSchema) -> Any:
        values = [result_row[place] for place in places]
        rows_by_type: dict[Any, list[int]] = {}
        for row, value in enumerate(values):
            rows_by_type.setdefault((value.type, converter.needs_zone(column, places[row])), []).append(row)
        order = [row for rows in rows_by_type.values() for row in rows]
        result = arrow.concat_arrays([
            converter.convert(arrow.concat_arrays([values[row] for row in rows]), column, needs_zone)
            for (_, needs_zone), rows in rows_by_type.items()])
        return result if len(rows_by_type) == 1 else result.take(sorted(range(len(order)), key=order.__getitem__))

    def batches() -> Iterator[Any]:
        result = [batch for batch in reader if len(batch)]
        if sum(map(len, result)) != 1:
            raise InvalidArgument("an expression in VALUES must have exactly one value")
        values = result[0].columns
        yield arrow.RecordBatch.from_arrays([converted(values, places, column)
                                             for column, places in zip(columns, cells, strict=True)], schema=schema)

    return schema, batches()


def write_rows(rows: RowStream, sink: Sink, operation: str, *, is_checked: bool) -> int:
    """Write the rows, and return their number. Raises RowErrors if some are rejected."""
    advice = None if is_checked else _CHECKS
    try:
        report = sink(rows, operation)
    except BaseException as error:
        if not rows.row_count:
            add_outcome(error, NOTHING_WRITTEN)
        elif isinstance(error, KuduStorageError) and error.intact and error.fault == "caller":
            add_outcome(error, _NOT_ATOMIC, advice)
        else:       # batches may be in flight
            add_outcome(error, f"up to {rows.row_count} rows in all may be written; {_NOT_ATOMIC}")
        raise
    failure = rows.take_failure()
    if failure is None and not report.refused:
        return report.rows
    rejected = f", {report.refused} were rejected" if failure and report.refused else ""
    failure = failure or RowErrors(report.errors, report.refused)
    is_foreseeable = isinstance(failure, Exception) and not isinstance(failure, import_duckdb().InterruptException)
    add_outcome(failure, f"{report.rows} rows are written{rejected}; {_NOT_ATOMIC}",
                advice if report.rows and is_foreseeable else None)
    raise failure


def add_outcome(error: BaseException, outcome: str, advice: str | None = None) -> None:
    """Let an error say what has taken effect: in its message if it is ours or DuckDB's, and otherwise in a note."""
    if isinstance(error, KuduStorageError):
        error.intact = f"{error.intact}; {outcome}" if error.intact else outcome
        error.advice = "; or ".join(filter(None, (error.advice, advice))) or None
        return
    outcome += f"; try: {advice}" if advice else ""
    if isinstance(error, import_duckdb().Error):
        error.args = (f"{error}\n{outcome}",)
    else:
        error.add_note(outcome)
