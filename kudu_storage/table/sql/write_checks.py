"""Checks all rows of a statement without writing any, for `dry_run` and `check_first`."""
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from typing import Any, Final

from kudu_storage.common.limits import MIB
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.errors import RowError, RowErrors, RowExists, RowImmutable
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.table.operations import KINDS
from kudu_storage.table.outcomes import WriteReport, error_of_row
from kudu_storage.table.sql.dml.row_queries import as_compared_by_kudu
from kudu_storage.table.sql.row_stream import RowStream
from kudu_storage.table.sql.runner import StatementRunner
from kudu_storage.table.sql.source import Target
from kudu_storage.table.sql.sql_text import fold, quote, script_of
from kudu_storage.table.sql.sql_text.columns import column_names
from kudu_storage.table.trial import try_stream

_ERRORS_MAX: Final = 1000
_IN_MEMORY_BYTES_MAX: Final = 64 * MIB
_NEW_KEYS: Final = "keys of the new rows"


class Spool:
    """Keeps the batches of a query, so that the rows which were checked are the ones that are written."""

    def __init__(self, file: Any, schema: Any) -> None:
        self._file = file
        self._writer = import_pyarrow().ipc.new_stream(file, schema)

    def add(self, batch: Any) -> None:
        self._writer.write_batch(batch)

    def passing(self, batches: Iterable[Any]) -> Iterator[Any]:
        """Add each batch, and yield it."""
        for batch in batches:
            self.add(batch)
            yield batch

    def batches(self) -> Iterator[Any]:
        """Yield all that was added. Nothing more can be added."""
        self._writer.close()
        self._file.seek(0)
        yield from import_pyarrow().ipc.open_stream(self._file)


@contextmanager
def spool(schema: Any, *, may_spill: bool) -> Iterator[Spool]:
    """Yield an empty Spool. With `may_spill`, a large one moves to a temporary file that has no name."""
    with tempfile.SpooledTemporaryFile(_IN_MEMORY_BYTES_MAX if may_spill else 0) as file:
        yield Spool(file, schema)


def check_rows(schema: Any, batches: Iterator[Any], table: str, target: Target, operation: str,
               connection: StatementRunner, check_interrupt: Callable[[], None], keep: Callable[[Any], object]) -> int:
    """Return the number of rows, and give each batch to `keep`. Raises what writing them now would raise.

    The batches may have further columns after those of `schema`.
    """
    columns = target.source.schema
    sets_immutable = any(column.immutable and column.name in schema.names for column in columns)
    has_new_keys = (operation == "upsert" and sets_immutable) or (
        operation == "insert" and not any(column.auto_incrementing for column in columns))
    keys = []

    def noted() -> Iterator[Any]:
        for batch in batches:
            keep(batch)
            if has_new_keys:
                keys.append(batch.select(columns.primary_keys()))
            yield batch.select(range(len(schema)))

    rows, report = RowStream(schema, noted(), check_interrupt), WriteReport(0)
    for so_far in try_stream(rows, columns, KINDS[operation], target.destination(KINDS[operation]), _ERRORS_MAX):
        report = so_far
    if (failure := rows.take_failure()) is not None:
        raise failure
    if report.refused:
        raise RowErrors(report.errors, report.refused)
    if keys:
        with closing(connection.cursor()) as cursor:
            _refuse_duplicates(cursor, import_pyarrow().Table.from_batches(keys), table, target, operation)
    return report.rows


def _refuse_duplicates(cursor: StatementRunner, keys: Any, table: str, target: Target, operation: str) -> None:
    """Raise RowErrors for the keys that the table has already, and for those that are repeated."""
    schema = cursor._as_read(target.source).schema
    names = [quote(name) for name in column_names(schema)[:schema.key_column_count]]
    compared = [as_compared_by_kudu(name, column) for name, column in zip(names, schema.key_columns, strict=False)]
    listed = ", ".join(f"{value} AS k{place}" for place, value in enumerate(compared))
    cursor._connection.register(_NEW_KEYS, keys.rename_columns(column_names(schema)[:len(names)]))
    cursor._shadowed.add(fold(_NEW_KEYS))
    query = f"""
        SELECT new.* EXCLUDE (n), new.n - 1 + coalesce(old.n, 0) AS rejected, sum(rejected) OVER ()::BIGINT
        FROM (SELECT {listed}, count(*) AS n FROM {quote(_NEW_KEYS)} GROUP BY ALL) AS new
        LEFT JOIN (SELECT {listed}, 1 AS n FROM {quote(table)}) AS old
        USING ({', '.join(f'k{place}' for place in range(len(names)))})
        WHERE rejected > 0 ORDER BY ALL LIMIT {_ERRORS_MAX}"""
    found = cursor._run(script_of(query), lambda: cursor._connection.sql(query))
    found = cursor._call(cursor._planned(query, None, found.to_arrow_table))
    if len(found):
        raise RowErrors([_duplicate(found, row, target, operation) for row in range(len(found))],
                        found.columns[-1][0].as_py())


def _duplicate(found: Any, row: int, target: Target, operation: str) -> RowError:
    schema = target.source.schema
    cells = [values[row].as_py() if column.type.is_binary else cell_of(column, values[row].as_py())
             for column, values in zip(schema.key_columns, found.columns, strict=False)]
    if operation == "upsert":
        return error_of_row(schema, RowImmutable.code, operation, cells, "UPDATE not allowed for immutable column")
    return error_of_row(schema, RowExists.code, operation, cells, "key already present")
