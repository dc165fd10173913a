"""What embedded tablets and a cluster's tables have in common, with their scanners and sessions. Pure.

A function that uses only these protocols works with all of them. Each class has further methods of its own.
"""
import datetime
from collections.abc import AsyncIterator, Awaitable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, Protocol, Self, runtime_checkable

from kudu_storage.common.times import Duration
from kudu_storage.schema.records import Record
from kudu_storage.schema.schema import PartialRow, Schema
from kudu_storage.table.atomic_batch import AsyncAtomicBatch, AtomicBatch
from kudu_storage.table.methods import At, OnError
from kudu_storage.table.missing_columns import Columns
from kudu_storage.table.operations import FlushMode
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.predicates import Column, Predicates
from kudu_storage.table.result import DtypeBackend, Row, ScanResult
lazy from kudu_storage.table.transaction import Transaction


@runtime_checkable
class BatchProtocol(Protocol):
    """One batch of a scan's rows."""

    def __len__(self) -> int:
        """Return the number of rows."""

    def as_tuples(self) -> list[tuple[Any, ...]]:
        """Return the rows as a list of tuples."""


class _ScanSettings(Protocol):
    def add_predicate(self, predicate: Predicates, /) -> Self:
        """Add a predicate, several joined by `&`, or a list of them. A row must match all that were added."""

    def add_predicates(self, predicates: Iterable[Predicates], /) -> Self:
        """Add several predicates."""

    def set_projected_column_names(self, names: Sequence[str], /) -> Self:
        """Read only these columns, in this order."""

    def set_projected_column_indexes(self, indexes: Sequence[int], /) -> Self:
        """Read only the columns at these positions, in this order."""

    def new_bound(self) -> PartialRow:
        """Return an empty partial row, to be filled in as a primary key bound."""

    def add_lower_bound(self, bound: PartialRow | Record, /) -> Self:
        """Read only rows whose primary key is greater than or equal to `bound`, which sets all key columns."""

    def add_exclusive_upper_bound(self, bound: PartialRow | Record, /) -> Self:
        """Read only rows whose primary key is less than `bound`, which sets all key columns."""

    def set_limit(self, limit: int, /) -> Self:
        """Return at most `limit` rows, which must be positive."""

    def set_read_mode(self, mode: Literal["latest", "snapshot", "read_your_writes"], /) -> Self:
        """Set the read mode. In each of them, a scan sees the writes that its own tablet or client has flushed."""

    def set_snapshot(self, at: int | datetime.datetime, /) -> Self:
        """Read the rows as they were just before a hybrid time, or a datetime with a time zone."""

    def set_fault_tolerant(self) -> Self:
        """Return the rows of each tablet in primary key order."""

    def ordered(self, *, descending: bool = False) -> Self:
        """Return the rows of the whole table in primary key order, from one snapshot."""

    if TYPE_CHECKING:       # isinstance() must not require it of a program's own scanners.
        @property
        def position(self) -> str:
            """The position after the last row that an ordered scan has returned. Get it before close()."""

    def resume(self, position: str, /) -> Self:
        """Continue after another scanner's position, in the same order and at the same snapshot."""

    def set_timeout_ms(self, ms: int, /) -> Self:
        """Limit each wait for a server, or for the writes that a snapshot must include."""

    @property
    def schema(self) -> Schema:
        """The schema of the rows that the scan returns."""

    def get_projection_schema(self) -> Schema:
        """Return `schema`."""


@runtime_checkable
class ScannerProtocol(_ScanSettings, Protocol):
    """A scan. Configure it first: after open(), the start of a `with` block or the first read, it cannot be changed.

    Each setter returns the scanner. A method that reads all rows returns those that next_batch() has left. A read
    that begins after close() raises a KuduStorageError.
    """

    def open(self) -> Self:
        """Start the scan, as the first read also does. After next_batch() has reached the end, start it again."""

    def has_more_rows(self) -> bool:
        """Return whether next_batch() has more rows."""

    def next_batch(self) -> BatchProtocol:
        """Return the next rows. Call it only if has_more_rows()."""

    def read_next_batch_tuples(self) -> list[tuple[Any, ...]]:
        """Return next_batch() as a list of tuples."""

    def xbatches(self) -> Iterator[list[tuple[Any, ...]]]:
        """Iterate over the rows in batches, each a list of tuples."""

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        """Iterate over the rows as tuples."""

    def rows(self) -> Iterator[Row]:
        """Iterate as over the scanner itself, but yield tuples that can also be indexed by column name."""

    def read_all_tuples(self) -> list[tuple[Any, ...]]:
        """Return the rows as a list of tuples."""

    def to_arrow(self) -> ScanResult:
        """Return the rows in memory, in a form that any Arrow library can read."""

    def to_dicts(self) -> list[dict[str, Any]]:
        """Return the rows as dicts by column name."""

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """Return the rows as an Arrow C stream, which reads them batch by batch."""

    def to_rows(self) -> list[Row]:
        """Return the rows as tuples that can also be indexed by column name."""

    def to_objects[Object](self, cls: type[Object]) -> list[Object]:
        """Return the rows as instances of a dataclass, a named tuple or a pydantic model, matched by name."""

    def to_polars(self) -> Any:
        """Return the rows as a polars.DataFrame."""

    def to_pandas(self, *, index: str | None = None, coerce_float: bool = False,
                  dtype_backend: DtypeBackend | None = None) -> Any:
        """Return the rows as a pandas.DataFrame."""

    def count(self) -> int:
        """Return the number of rows without consuming them. Call it before reading any."""

    def close(self) -> None:
        """Release the scan. Idempotent. The caller's own loop then ends, and any other read raises."""

    def __enter__(self) -> Self:
        """Return the scanner, which the end of the block closes."""

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: Any, /) -> None:
        """Close the scanner."""


@runtime_checkable
class RowErrorProtocol(Protocol):
    """Why a write operation failed."""

    @property
    def code(self) -> int:
        """Kudu's status code: 1 if the row was not found, 6 if it is already present, 20 for an immutable column."""

    @property
    def message(self) -> str:
        """The reason, for people."""


@runtime_checkable
class SessionProtocol(Protocol):
    """A buffer of write operations, which come from `new_insert()` and its like of a tablet or a table.

    Operations on one row are applied in order. A rejected operation does not affect the others.
    """

    @property
    def flush_mode(self) -> FlushMode:
        """When operations are written: in flush() ("manual"), in apply() ("sync"), or soon after it ("background")."""

    def set_flush_mode(self, flush_mode: str, /) -> None:
        """Change the flush mode. Raises a KuduStorageError while operations are pending."""

    def set_timeout_ms(self, ms: int, /) -> None:
        """Limit how long a flush waits. After a timeout, its operations may still be applied."""

    def set_mutation_buffer_space(self, size_bytes: int, /) -> None:
        """Set the size of the buffer. In the mode "manual", apply() raises a KuduStorageError when it is full."""

    def set_mutation_buffer_flush_interval(self, millis: int, /) -> None:
        """Set how long an operation stays buffered in the mode "background"."""

    def apply(self, operation: Any, /) -> None:
        """Add a new operation. In the mode "sync", also write it and raise as flush() does."""

    def flush(self) -> None:
        """Write the buffered operations, and wait for all that are pending. Raises RowErrors if any was rejected."""

    def has_pending_operations(self) -> bool:
        """Return whether any operations are buffered or in flight."""

    @property
    def pending_count(self) -> int:
        """The number of operations that are buffered or in flight."""

    def get_pending_errors(self) -> tuple[Sequence[RowErrorProtocol], bool]:
        """Return and clear the errors since the last call, and whether some were dropped for their number."""

    def close(self) -> None:
        """Flush for the last time. Idempotent."""

    def __enter__(self) -> Self:
        """Return the session."""

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: Any, /) -> None:
        """Flush. After an exception, the buffered operations of a manual session are dropped instead."""


@runtime_checkable
class AsyncScannerProtocol(_ScanSettings, Protocol):
    """A scan for asyncio. Each loop, and each method that reads rows, is a scan of its own."""

    def __aiter__(self) -> AsyncIterator[ScanResult]: ...

    def xbatches(self) -> AsyncIterator[list[tuple[Any, ...]]]:
        """Iterate over the rows in batches, each a list of tuples."""

    async def count(self) -> int:
        """Return the number of rows."""

    async def read_all_tuples(self) -> list[tuple[Any, ...]]:
        """Return all rows as a list of tuples."""

    async def to_arrow(self) -> ScanResult:
        """Return all rows in memory, in a form that any Arrow library can read."""

    async def to_dicts(self) -> list[dict[str, Any]]:
        """Return all rows as dicts by column name."""

    async def to_rows(self) -> list[Row]:
        """Return the rows as tuples that can also be indexed by column name."""

    async def to_objects[Object](self, cls: type[Object]) -> list[Object]:
        """Return the rows as instances of a dataclass, a named tuple or a pydantic model, matched by name."""

    async def to_polars(self) -> Any:
        """Return all rows as a polars.DataFrame."""

    async def to_pandas(self, index: str | None = None, coerce_float: bool = False, *,
                        dtype_backend: DtypeBackend | None = None) -> Any:
        """Return all rows as a pandas.DataFrame, as a blocking scanner does."""


class _AnyTable[Done, Sums, Scanner](Protocol):
    @property
    def name(self) -> str:
        """The table's name."""

    @property
    def schema(self) -> Schema:
        """The table's schema."""

    def __getitem__(self, column: str | int, /) -> Column: ...

    def scanner(self) -> Scanner:
        """Return a new scanner."""

    def scan(self, where: Predicates | None = None, columns: str | Sequence[str] | None = None,
             limit: int | None = None) -> Scanner:
        """Create and configure a scanner in one step."""

    def changes(self, since: str | None = None, *, follow: bool = True, timeout: Duration = ...) -> Any:
        """Return the table's change stream."""

    def insert(self, record: Record, *, timeout: Duration = ...) -> Done:
        """Insert one row."""

    def upsert(self, record: Record, *, timeout: Duration = ...) -> Done:
        """Insert one row, or update it if the key exists."""

    def update(self, record: Record, *, expect: Mapping[str, Any] | None = None, timeout: Duration = ...) -> Done:
        """Set the given columns of the row that has the record's key."""

    def delete(self, record: Any, *, expect: Mapping[str, Any] | None = None, timeout: Duration = ...) -> Done:
        """Delete one row, given its key as for `get()`."""

    def insert_ignore(self, record: Record, *, timeout: Duration = ...) -> Done:
        """Insert one row unless its key exists."""

    def upsert_ignore(self, record: Record, *, timeout: Duration = ...) -> Done:
        """Upsert one row, but leave the immutable columns of an existing row unchanged."""

    def update_ignore(self, record: Record, *, timeout: Duration = ...) -> Done:
        """Update one row if its key exists."""

    def delete_ignore(self, record: Any, *, timeout: Duration = ...) -> Done:
        """Delete one row if its key exists."""

    def increment(self, key: Any, amounts: Mapping[str, Any], *, create: bool = False,
                  timeout: Duration = ...) -> Sums:
        """Atomically add to columns of one row."""


@runtime_checkable
class TableProtocol(_AnyTable[None, dict[str, Any], ScannerProtocol], Protocol):
    """A `Tablet`, shared or not, or a table of the blocking client. `Tablet` documents the methods.

    It has the methods that all of these have, for rows, frames, scans, sessions and change streams.
    """

    def get(self, key: Any, *, at: At = None, timeout: Duration = ..., linearizable: bool = False) -> Row | None:
        """Return the row with this primary key, or None."""

    def get_object[Object](self, cls: type[Object], key: Any, *, at: At = None, timeout: Duration = ...,
                           linearizable: bool = False) -> Object | None:
        """Like `get()`, but return the row as an instance of a dataclass, a named tuple or a pydantic model."""

    def get_many(self, keys: Iterable[Any], *, at: At = None, timeout: Duration = ...,
                 linearizable: bool = False) -> list[Row | None]:
        """Return a row or None for each key, in the order given."""

    def get_range(self, lower: Any = None, upper: Any = None, *, after: Any = None, prefix: Any = None,
                  limit: int | None = None, columns: str | Sequence[str] | None = None, descending: bool = False,
                  at: At = None, timeout: Duration = ..., linearizable: bool = False) -> list[Row]:
        """Return the rows of a range of primary keys, in key order."""

    def contains(self, key: Any, *, at: At = None, timeout: Duration = ..., linearizable: bool = False) -> bool:
        """Return whether a row with this primary key exists."""

    def count(self, at: At = None) -> int:
        """Return the number of rows."""

    def to_arrow(self) -> ScanResult:
        """Return all rows in memory, in a form that any Arrow library can read."""

    def to_dicts(self) -> list[dict[str, Any]]:
        """Return all rows as dicts by column name."""

    def to_rows(self) -> list[Row]:
        """Return the rows as tuples that can also be indexed by column name."""

    def to_objects[Object](self, cls: type[Object]) -> list[Object]:
        """Return the rows as instances of a dataclass, a named tuple or a pydantic model, matched by name."""

    def to_polars(self) -> Any:
        """Return all rows as a polars.DataFrame."""

    def to_pandas(self) -> Any:
        """Return all rows as a pandas.DataFrame."""

    def add_missing_columns(self, columns: Columns, *, timeout: Duration = ...) -> Self:
        """Add those of the columns that the table lacks, and return the table to use from now on."""

    def insert_many(self, records: Iterable[Record], *, timeout: Duration = ...) -> int:
        """Insert a list of rows, and return their number."""

    def upsert_many(self, records: Iterable[Record], *, timeout: Duration = ...) -> int:
        """Upsert rows. Otherwise like `insert_many()`."""

    def update_many(self, records: Iterable[Record], *, timeout: Duration = ...) -> int:
        """Update rows. Otherwise like `insert_many()`."""

    def delete_many(self, records: Iterable[Any], *, timeout: Duration = ...) -> int:
        """Delete rows, given their keys as for `get()`. Otherwise like `insert_many()`."""

    def apply_arrow(self, data: Any, op: str = "upsert", *, on_error: OnError = ..., timeout: Duration = ...,
                    error_limit: int = ...) -> WriteReport:
        """Apply one operation for each row of a data frame or Arrow stream."""

    def insert_arrow(self, data: Any, *, on_error: OnError = ..., timeout: Duration = ...,
                     error_limit: int = ...) -> Any:
        """Insert the rows of a frame. Returns their number with "raise", and a report with "collect"."""

    def upsert_arrow(self, data: Any, *, on_error: OnError = ..., timeout: Duration = ...,
                     error_limit: int = ...) -> Any:
        """Upsert rows."""

    def delete_arrow(self, data: Any, *, on_error: OnError = ..., timeout: Duration = ...,
                     error_limit: int = ...) -> Any:
        """Delete rows by key."""

    def delete_where(self, where: Predicates, *, timeout: Duration = ...) -> int:
        """Delete the rows that match the predicates at a snapshot, and return their number."""

    def update_where(self, where: Predicates, values: Mapping[str, Any], *, timeout: Duration = ...) -> int:
        """Set columns of the matching rows to the values of a dict by column name."""

    def transaction(self, *, timeout: Duration = ...) -> Transaction:
        """Return a serializable transaction within one tablet."""

    def sql(self, query: str, *, params: object = None, at: At = None, strings_as_binary: bool = False,
            writable: bool = False, dry_run: bool = False, check_first: bool = False) -> Any:
        """Return a DuckDB relation for a statement that names this table."""

    def new_table_alterer(self) -> Any:
        """Return a builder that collects alterations, and applies them with `alter()`."""

    def set_history_seconds(self, history_seconds: int | str, *, timeout: Duration = ...) -> None:
        """Change the time for which overwritten row versions are kept."""

    def expire_rows(self, *, timeout: Duration = ...) -> int:
        """Delete the rows that are older than the table's `ttl`, and return their number."""

    def now(self) -> int:
        """Return a hybrid time after all acknowledged writes and before all later ones."""

    def stats(self) -> dict[str, Any]:
        """Return counts by name."""

    def atomic_batch(self, *, timeout: Duration = ...) -> AtomicBatch:
        """Return a batch whose operations on one tablet are applied together or not at all."""

    def new_session(self, flush_mode: str = "manual") -> SessionProtocol:
        """Return a session, which batches operations."""

    def new_insert(self, record: Record = None) -> Any:
        """Return an INSERT operation for a session."""

    def new_upsert(self, record: Record = None) -> Any:
        """Return an UPSERT operation, which inserts the row or updates the existing one."""

    def new_update(self, record: Record = None, *, expect: Mapping[str, Any] | None = None) -> Any:
        """Return an UPDATE operation, which fails if the key does not exist."""

    def new_delete(self, record: Record = None, *, expect: Mapping[str, Any] | None = None) -> Any:
        """Return a DELETE operation, which fails if the key does not exist."""

    def new_insert_ignore(self, record: Record = None) -> Any:
        """Return an INSERT_IGNORE operation, which does nothing if the key exists."""

    def new_upsert_ignore(self, record: Record = None) -> Any:
        """Return an UPSERT_IGNORE operation: an upsert that leaves immutable columns of an existing row unchanged."""

    def new_update_ignore(self, record: Record = None) -> Any:
        """Return an UPDATE_IGNORE operation, which does nothing if the key does not exist."""

    def new_delete_ignore(self, record: Record = None) -> Any:
        """Return a DELETE_IGNORE operation, which does nothing if the key does not exist."""

    def scan_polars(self, *, strings_as_binary: bool = False) -> Any:
        """Return a polars.LazyFrame."""

    def to_dataset(self, *, strings_as_binary: bool = False) -> Any:
        """Return a pyarrow.dataset.Dataset that reads lazily, with projections and most filters pushed down."""

    def __arrow_c_stream__(self, requested_schema: object = None) -> object: ...


@runtime_checkable
class AsyncTableProtocol(_AnyTable[Awaitable[None], Awaitable[dict[str, Any]], AsyncScannerProtocol], Protocol):
    """An `AsyncTablet`, or a table of the asyncio client. It needs no sessions, because it batches rows by itself."""

    async def get(self, key: Any, *, at: At = None, timeout: Duration = ..., linearizable: bool = False) -> Row | None:
        """Return the row with this primary key, or None."""

    async def get_object[Object](self, cls: type[Object], key: Any, *, at: At = None, timeout: Duration = ...,
                                 linearizable: bool = False) -> Object | None:
        """Like `get()`, but return the row as an instance of a dataclass, a named tuple or a pydantic model."""

    async def get_many(self, keys: Iterable[Any], *, at: At = None, timeout: Duration = ...,
                       linearizable: bool = False) -> list[Row | None]:
        """Return a row or None for each key, in the order given."""

    async def get_range(self, lower: Any = None, upper: Any = None, *, after: Any = None, prefix: Any = None,
                        limit: int | None = None, columns: str | Sequence[str] | None = None, descending: bool = False,
                        at: At = None, timeout: Duration = ..., linearizable: bool = False) -> list[Row]:
        """Return the rows of a range of primary keys, in key order."""

    async def contains(self, key: Any, *, at: At = None, timeout: Duration = ..., linearizable: bool = False) -> bool:
        """Return whether a row with this primary key exists."""

    async def count(self, at: At = None) -> int:
        """Return the number of rows."""

    async def to_arrow(self) -> ScanResult:
        """Return all rows in memory, in a form that any Arrow library can read."""

    async def to_dicts(self) -> list[dict[str, Any]]:
        """Return all rows as dicts by column name."""

    async def to_rows(self) -> list[Row]:
        """Return the rows as tuples that can also be indexed by column name."""

    async def to_objects[Object](self, cls: type[Object]) -> list[Object]:
        """Return the rows as instances of a dataclass, a named tuple or a pydantic model, matched by name."""

    async def to_polars(self) -> Any:
        """Return all rows as a polars.DataFrame."""

    async def to_pandas(self) -> Any:
        """Return all rows as a pandas.DataFrame."""

    async def add_missing_columns(self, columns: Columns, *, timeout: Duration = ...) -> Self:
        """Add those of the columns that the table lacks, and return the table to use from now on."""

    async def insert_many(self, records: Iterable[Record], *, timeout: Duration = ...) -> int:
        """Insert a list of rows, and return their number."""

    async def upsert_many(self, records: Iterable[Record], *, timeout: Duration = ...) -> int:
        """Upsert rows. Otherwise like `insert_many()`."""

    async def update_many(self, records: Iterable[Record], *, timeout: Duration = ...) -> int:
        """Update rows. Otherwise like `insert_many()`."""

    async def delete_many(self, records: Iterable[Any], *, timeout: Duration = ...) -> int:
        """Delete rows, given their keys as for `get()`. Otherwise like `insert_many()`."""

    async def apply_arrow(self, data: Any, op: str = "upsert", *, on_error: OnError = ..., timeout: Duration = ...,
                          error_limit: int = ...) -> WriteReport:
        """Apply one operation for each row of a data frame or Arrow stream."""

    async def insert_arrow(self, data: Any, *, on_error: OnError = ..., timeout: Duration = ...,
                           error_limit: int = ...) -> Any:
        """Insert the rows of a frame. Returns their number with "raise", and a report with "collect"."""

    async def upsert_arrow(self, data: Any, *, on_error: OnError = ..., timeout: Duration = ...,
                           error_limit: int = ...) -> Any:
        """Upsert rows."""

    async def delete_arrow(self, data: Any, *, on_error: OnError = ..., timeout: Duration = ...,
                           error_limit: int = ...) -> Any:
        """Delete rows by key."""

    async def delete_where(self, where: Predicates, *, timeout: Duration = ...) -> int:
        """Delete the rows that match the predicates at a snapshot, and return their number."""

    async def update_where(self, where: Predicates, values: Mapping[str, Any], *, timeout: Duration = ...) -> int:
        """Set columns of the matching rows to the values of a dict by column name."""

    def transaction(self, *, timeout: Duration = ...) -> Any:
        """Return a serializable transaction within one tablet."""

    async def sql(self, query: str, *, params: object = None, at: At = None, strings_as_binary: bool = False,
                  writable: bool = False, dry_run: bool = False, check_first: bool = False) -> Any:
        """Return a DuckDB relation for a statement that names this table."""

    def new_table_alterer(self) -> Any:
        """Return a builder that collects alterations, and applies them with `alter()`."""

    async def set_history_seconds(self, history_seconds: int | str, *, timeout: Duration = ...) -> None:
        """Change the time for which overwritten row versions are kept."""

    async def expire_rows(self, *, timeout: Duration = ...) -> int:
        """Delete the rows that are older than the table's `ttl`, and return their number."""

    async def now(self) -> int:
        """Return a hybrid time after all acknowledged writes and before all later ones."""

    async def stats(self) -> dict[str, Any]:
        """Return counts by name."""

    def atomic_batch(self, *, timeout: Duration = ...) -> AsyncAtomicBatch:
        """Return a batch whose operations on one tablet are applied together or not at all."""
