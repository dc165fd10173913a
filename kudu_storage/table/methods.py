"""The methods that every blocking table derives from a few of its own. Pure.

Their defaults are those of an embedded tablet. A cluster's table changes the timeout with `with_defaults()`.
"""
import datetime
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from types import FunctionType
from typing import Any, Final, Literal, Protocol, Self

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.common.arguments import seconds
from kudu_storage.common.times import Duration
from kudu_storage.errors import InvalidArgument, RowErrors
from kudu_storage.schema.origins import Source
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.atomic_batch import AtomicBatch
from kudu_storage.table.operations import Record, WriteOperation
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.result import Row, ScanResult, include_columns_of, object_of, polars_frame, row_type
from kudu_storage.table.row_lists import RowList
from kudu_storage.table.row_writes import (
    AnyOperation,
    ConfigurableScanner,
    NewOperations,
    Outcomes,
    RowRequest,
    TableBase,
)
lazy from kudu_storage.table.key_ranges import RangeArguments
lazy from kudu_storage.table.missing_columns import Columns
lazy from kudu_storage.table.predicates import Predicates
lazy from kudu_storage.table.row_changes import RowChange

At = int | datetime.datetime | None
OnError = Literal["raise", "collect"]
ERROR_LIMIT: Final = 1000


class _Readable(ConfigurableScanner, Protocol):
    def to_arrow(self) -> ScanResult: ...
    def to_dicts(self) -> list[dict[str, Any]]: ...
    def to_polars(self) -> Any: ...
    def to_pandas(self) -> Any: ...
    def to_objects[Object](self, cls: type[Object]) -> list[Object]: ...
    def __arrow_c_stream__(self, requested_schema: object = None) -> object: ...


class _KeyBlocks(Protocol):
    def blocks(self) -> Iterable[ColumnBlock]: ...
    def __enter__(self) -> _KeyBlocks: ...
    def __exit__(self, *exception: Any) -> None: ...


class ScanReads:
    """A blocking scanner. It yields plain tuples itself, because pandas and others treat a subclass differently."""

    @property
    def schema(self) -> Schema:
        raise NotImplementedError

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        raise NotImplementedError

    def to_arrow(self) -> ScanResult:
        raise NotImplementedError

    def _source(self) -> Source:
        raise NotImplementedError

    def _take_back(self) -> None:
        """Move the position back to where the last `to_arrow()` began."""
        raise NotImplementedError

    def _read_as[Object](self, convert: Callable[[ScanResult], Object]) -> Object:
        """Read and convert all rows. If that fails the caller has none of them, so the position stays."""
        result = self.to_arrow()
        try:
            return convert(result)
        except BaseException:
            self._take_back()
            raise

    def to_dicts(self) -> list[dict[str, Any]]:
        """Return the rows as dicts by column name."""
        return self._read_as(lambda result: result.to_dicts())

    def to_polars(self) -> Any:
        """Return the rows as a polars.DataFrame. Raises MissingExtra if polars is not installed."""
        return self._read_as(polars_frame)

    def to_rows(self) -> list[Row]:
        """Return the rows as tuples that can also be indexed by column name."""
        return self._read_as(ScanResult.to_rows)

    def to_objects[Object](self, cls: type[Object]) -> list[Object]:
        """Return the rows as instances of a dataclass, a named tuple or a pydantic model, matched by name.

        A scanner that has not begun adds the class's columns to its projection. Any other must already have them.
        """
        include_columns_of(cls, self)
        return self._read_as(lambda result: result.to_objects(cls))

    def rows(self) -> Iterator[Row]:
        """Iterate as over the scanner itself, but yield tuples that can also be indexed by column name."""
        tuples = iter(self)     # It fixes a tablet's schema.
        return map(row_type(self.schema, self._source()), tuples)


class BlockingTable[Scanner: _Readable, Operation: AnyOperation](TableBase[Scanner, None, dict[str, Any]],
                                                                 NewOperations[Operation]):
    """The methods that read a whole table or an object, and write lists, frames and changes by predicate."""

    def get(self, key: Any, *, at: At = None, timeout: Any = None, linearizable: bool = False) -> Row | None:
        raise NotImplementedError

    def get_many(self, keys: Iterable[Any], *, at: At = None, timeout: Any = None,
                 linearizable: bool = False) -> list[Row | None]:
        raise NotImplementedError

    def _get_range(self, arguments: RangeArguments, at: At, timeout: Duration | None, linearizable: bool) -> list[Row]:
        raise NotImplementedError

    def get_range(self, lower: Any = None, upper: Any = None, *, after: Any = None, prefix: Any = None,
                  limit: int | None = None, columns: str | Sequence[str] | None = None, descending: bool = False,
                  at: At = None, timeout: Duration | None = None, linearizable: bool = False) -> list[Row]:
        """Return the rows of a range of primary keys, in key order. It needs no scanner, so a few rows are cheap.

            table.get_range(10, 20)                         # the keys 10 to 19
            table.get_range(after=page[-1], limit=20)       # the next page
            table.get_range(prefix="db-1")                  # the keys whose first column is "db-1"
            table.get_range(prefix=("db-", ...))            # the keys whose first column begins with "db-"
            table.get_range(limit=5, descending=True)       # the five greatest keys

        A bound is a key as for `get()`, or a row or an object that has the key. A value, a tuple or a dict may also
        give only the key's first columns, and then stands for all keys that begin with those values. The rows lie
        within all bounds that are given. They are from one snapshot, unless the read is local.

        Args:
            lower: The first key to include.
            upper: The first key to leave out.
            after: Only the keys that follow it in the order are included. With None, the first page is read.
            prefix: Only keys whose first columns equal these values are included. A text need only begin with the last
                value if `...` follows that, or if it is the key's last column.
            limit: The most rows to return. Without one, all rows of the range are held in memory.
            columns: The names of the columns to return, in this order. By default all are returned.
            descending: Begin with the greatest key. Servers of Apache Kudu cannot.
            at: An earlier time, as for `get()`.
            timeout: As for `get()`. By default a tablet has no limit, and a cluster's table has 30 seconds.
            linearizable: As for `get()`.

        Raises:
            InvalidArgument: A bound does not fit the key columns, a column does not exist, or the limit is negative.
        """
        return self._get_range((lower, upper, after, prefix, limit, columns, descending), at, timeout, linearizable)

    def to_rows(self) -> list[Row]:
        """Return the rows as tuples that can also be indexed by column name."""
        return self.to_arrow().to_rows()

    def to_objects[Object](self, cls: type[Object]) -> list[Object]:
        """Return the rows as instances of a dataclass, a named tuple or a pydantic model, matched by name."""
        return self.scanner().to_objects(cls)

    def get_object[Object](self, cls: type[Object], key: Any, *, at: At = None, timeout: Duration | None = None,
                           linearizable: bool = False) -> Object | None:
        """Like `get()`, but return the row as an instance of a dataclass, a named tuple or a pydantic model."""
        row = self.get(key, at=at, timeout=timeout, linearizable=linearizable)
        return object_of(cls, row, self._identity, self._write_schema, is_latest=at is None)

    def to_arrow(self) -> ScanResult:
        """Return all rows in memory, in a form that any Arrow library can read."""
        return self.scanner().to_arrow()

    def to_dicts(self) -> list[dict[str, Any]]:
        """Return all rows as dicts by column name."""
        return self.scanner().to_dicts()

    def to_polars(self) -> Any:
        """Return all rows as a polars.DataFrame."""
        return self.scanner().to_polars()

    def to_pandas(self) -> Any:
        """Return all rows as a pandas.DataFrame."""
        return self.scanner().to_pandas()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self.scanner().__arrow_c_stream__(requested_schema)

    # -- writing -------------------------------------------------------------------------------------------------------
    def _write_operations(self, operations: RowRequest, timeout: Duration | None) -> Outcomes:
        """Write one request. The outcome of an atomic one is the error of its first failure, at position 0."""
        raise NotImplementedError

    def _write_arrow(self, data: Any, op: str, timeout: Duration | None, error_limit: int) -> WriteReport:
        raise NotImplementedError

    def _scan_keys(self, change: RowChange, timeout: Duration | None) -> _KeyBlocks:
        raise NotImplementedError

    def _with_columns(self, columns: Columns, timeout: Duration | None) -> Self:
        raise NotImplementedError

    def _write_row(self, operation: WriteOperation, timeout: Duration | None) -> Any:
        operations = RowRequest(self._new_batch(operation.schema), operation.schema)
        operations.add(operation)
        return self._write_alone(operations, timeout)

    def _write_needless(self, operation: WriteOperation, timeout: Duration | None) -> None:
        self._write_list(RowList.of_unchanged(self, operation), timeout)

    def _send(self, operations: RowRequest, timeout: Duration | None) -> Outcomes:
        operations.confirm(outcomes := self._write_operations(operations, timeout))
        return outcomes

    def _write_alone(self, operations: RowRequest, timeout: Duration | None) -> Any:
        if isinstance(outcome := self._send(operations, timeout).get(0), Exception):
            raise outcome
        return outcome

    def atomic_batch(self, *, timeout: Duration | None = None) -> AtomicBatch:
        """Return a batch for a `with` block, whose operations on one tablet are applied together or not at all."""
        return AtomicBatch(self, lambda operations: self._write_alone(operations, timeout))

    def add_missing_columns(self, columns: Columns, *, timeout: Duration | None = None) -> Self:
        """Add those of the columns that the table lacks, and return the table to use from now on.

        Several processes may call it at once. A tablet or a node's table returns itself. A client's table returns a
        new object, because each keeps the schema that it was opened with.

        Args:
            columns: A dict of types or a class, as for `schema_of()`, or a schema.
            timeout: Seconds to wait. By default a tablet has no limit, and a cluster's table has 30.

        Raises:
            InvalidArgument: A new column is a key, or neither is nullable nor has a default. Or an existing column
                has another type. A class is checked as with `evolve=True`. Nothing was added.
        """
        if self._is_read_only:
            raise self._refusal("add_missing_columns()")
        return self._with_columns(columns, timeout)

    def insert_many(self, records: Iterable[Record], *, timeout: Duration | None = None) -> int:
        """Insert a list of rows, and return their number. This is not atomic.

        All rows are checked in memory before the first is written. For large loads, `insert_arrow()` is faster.

        Args:
            records: Any number of rows, each in a form that `insert()` takes.
            timeout: As for `apply_arrow()`.

        Raises:
            RowErrors: Some rows were rejected, for example because their keys exist. All others were applied.
        """
        return self._write_list(RowList(self, RowOp.INSERT, records), timeout)

    def upsert_many(self, records: Iterable[Record], *, timeout: Duration | None = None) -> int:
        """Upsert rows. Otherwise like `insert_many()`."""
        return self._write_list(RowList(self, RowOp.UPSERT, records), timeout)

    def update_many(self, records: Iterable[Record], *, timeout: Duration | None = None) -> int:
        """Update rows. Otherwise like `insert_many()`."""
        return self._write_list(RowList(self, RowOp.UPDATE, records), timeout)

    def delete_many(self, records: Iterable[Any], *, timeout: Duration | None = None) -> int:
        """Delete rows, given their keys as for `get()`. Otherwise like `insert_many()`."""
        return self._write_list(RowList(self, RowOp.DELETE, records), timeout)

    def _write_list(self, rows: RowList, timeout: Duration | None) -> int:
        for _ in rows.encoding():
            pass
        if keys := rows.unchanged_keys():
            rows.skip_unchanged(self.get_many(keys, timeout=timeout))
        with rows.writing():
            for request in rows.requests:
                rows.count(request, self._send(request, timeout))
        return rows.written_count

    def apply_arrow(self, data: Any, op: str = "upsert", *, on_error: OnError = "raise",
                    timeout: Duration | None = None, error_limit: int = ERROR_LIMIT) -> WriteReport:
        """Apply one operation for each row of a data frame or Arrow stream. They are durable and readable on return.

        Args:
            data: Any object with `__arrow_c_stream__`, such as a table or frame of pyarrow, polars, pandas or DuckDB.
            op: "insert", "upsert", "update" or "delete", optionally with the suffix "_ignore".
            on_error: "raise" raises RowErrors if rows were rejected, and "collect" returns their errors in the report.
            timeout: Seconds to wait for each batch. By default a tablet has no limit, and a cluster's table has 30.
            error_limit: The number of row errors to keep.

        Raises:
            InvalidArgument: The columns or a value do not fit. Earlier rows are written, and the error says how many.
            RowErrors: Some rows were rejected. All others were applied.
            KuduStorageError: The write has failed, as a session's flush can. The error says how many rows are written.
        """
        if self._is_read_only:
            raise self._refusal("apply_arrow()")
        check_on_error(on_error)
        return checked_report(self._write_arrow(data, op, timeout, error_limit), on_error)

    def insert_arrow(self, data: Any, *, on_error: OnError = "raise", timeout: Duration | None = None,
                     error_limit: int = ERROR_LIMIT) -> Any:
        """Insert rows as `apply_arrow()` does. Returns their number with "raise", and the report with "collect"."""
        return self._apply_as(data, "insert", on_error, timeout, error_limit)

    def upsert_arrow(self, data: Any, *, on_error: OnError = "raise", timeout: Duration | None = None,
                     error_limit: int = ERROR_LIMIT) -> Any:
        """Upsert rows. Otherwise like `insert_arrow()`."""
        return self._apply_as(data, "upsert", on_error, timeout, error_limit)

    def delete_arrow(self, data: Any, *, on_error: OnError = "raise", timeout: Duration | None = None,
                     error_limit: int = ERROR_LIMIT) -> Any:
        """Delete rows by key. `data` must have only the key columns. Otherwise like `insert_arrow()`."""
        return self._apply_as(data, "delete", on_error, timeout, error_limit)

    def _apply_as(self, data: Any, op: str, on_error: OnError, timeout: Duration | None, error_limit: int) -> Any:
        if self._is_read_only:
            raise self._refusal(f"{op}_arrow()")
        report = self.apply_arrow(data, op, on_error=on_error, timeout=timeout, error_limit=error_limit)
        return report.rows if on_error == "raise" else report

    def delete_where(self, where: Predicates, *, timeout: Duration | None = None) -> int:
        """Delete the rows that match the predicates, and return their number. This is not atomic.

        A row that another writer changes meanwhile is deleted only if it still matches.

        Args:
            where: A predicate, several joined by `&`, or a list of them that is not empty.
            timeout: For each batch of rows, and for the retries of a batch.

        Raises:
            InvalidArgument: An argument does not fit the table. No row was changed.
            KuduStorageError: The scan or a write has failed. Some rows may be changed, and the call can be repeated.
        """
        return self._change(RowOp.DELETE, where, None, timeout)

    def update_where(self, where: Predicates, values: Mapping[str, Any], *, timeout: Duration | None = None) -> int:
        """Set columns of the matching rows to the values of a dict by column name. Otherwise like `delete_where()`.

        Key columns and immutable columns cannot be updated.
        """
        return self._change(RowOp.UPDATE, where, values, timeout)

    def _change(self, op: RowOp, where: Predicates, values: Mapping[str, Any] | None, timeout: Duration | None,
                schema: Schema | None = None) -> int:
        change = RowChange(self, schema or self._write_schema, op, where, values, seconds(timeout))
        with self._scan_keys(change, timeout) as scanner, change.running():
            for request in change.write(scanner.blocks()):
                change.note(request, self._write_operations(request, timeout))
        return change.row_count


def check_on_error(on_error: OnError) -> None:
    if on_error not in ("raise", "collect"):
        raise InvalidArgument(f"unknown on_error mode {on_error!r}", advice='"raise" or "collect"')


def checked_report(report: WriteReport, on_error: OnError) -> WriteReport:
    if report.refused and on_error == "raise":
        raise RowErrors(report.errors, report.refused)
    return report


def summary(report: WriteReport, on_error: OnError) -> int | WriteReport:
    return report.rows if on_error == "raise" else report


def with_defaults[Class: type](*bases: type, **defaults: object) -> Callable[[Class], Class]:
    """Return a class decorator that changes the defaults of keyword arguments in the methods inherited from `bases`."""
    def decorate(cls: Class) -> Class:
        for name, method in [member for base in bases for member in vars(base).items()]:
            given = getattr(method, "__kwdefaults__", None) or {}
            if given.keys() & defaults.keys() and getattr(cls, name) is method:
                own = FunctionType(method.__code__, method.__globals__, name, method.__defaults__, method.__closure__)
                own.__kwdefaults__ = {argument: defaults.get(argument, value) for argument, value in given.items()}
                own.__annotations__ = method.__annotations__
                vars(own).update(vars(method))
                setattr(cls, name, own)
        return cls

    return decorate
