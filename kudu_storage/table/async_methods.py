"""The methods that every table and scanner for asyncio derives from a few of its own, as methods.py has them. Pure."""
import contextlib
from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from typing import Any, Final, Protocol, Self

from kudu_storage._native.rows import ColumnBlock, copied_containers
from kudu_storage.common.arguments import seconds
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import coroutine_function, start_task
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.common.pacer import Pacer
from kudu_storage.common.times import Duration
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.origins import Source
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.atomic_batch import AsyncAtomicBatch
from kudu_storage.table.key_ranges import RangeArguments
from kudu_storage.table.methods import ERROR_LIMIT, At, OnError, check_on_error, checked_report, summary
from kudu_storage.table.missing_columns import Columns
from kudu_storage.table.operations import Record, WriteOperation
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.predicates import Predicates
from kudu_storage.table.protocols import AsyncScannerProtocol
from kudu_storage.table.result import (
    DtypeBackend,
    Row,
    ScanResult,
    include_columns_of,
    object_of,
    objects_of,
    pandas_frame,
    polars_frame,
    rows_of,
)
from kudu_storage.table.row_changes import RowChange
from kudu_storage.table.row_lists import RowList
from kudu_storage.table.row_writes import TableBase
from kudu_storage.table.scan_position import ScanPosition
from kudu_storage.table.write_queue import Work, WriteQueue, in_turn

_OBJECTS_AT_ONCE: Final = 512       # Constructors run Python code, so the event loop gets turns in between.


class AsyncBatches[Batch](Protocol):
    """One pass over a scan. A cancellation loses no batch: the next call gets it."""

    def __aiter__(self) -> Self: ...
    async def __anext__(self) -> Batch: ...
    async def aclose(self) -> None: ...


class ScanProgress:
    """How far the caller has read one pass. It stays None in an unordered scan."""

    position: ScanPosition | None = None


class AsyncScanReads:
    """The methods that read a scanner's rows. Each loop, and each of these methods, is a scan of its own."""

    _resumed: ScanPosition | None
    _progress = ScanProgress()      # of the last pass that began
    _holding_count = 0              # the calls that have read rows and not yet returned them

    @property
    def schema(self) -> Schema:
        raise NotImplementedError

    def _batches[Made](self, made_of: Callable[[ColumnBlock], Made]) -> AsyncBatches[Made]:
        raise NotImplementedError

    def _source(self) -> Source:
        raise NotImplementedError

    def _new_progress(self) -> ScanProgress:
        self._progress = ScanProgress()
        return self._progress

    @property
    def position(self) -> ScanPosition:
        """The position after the last row that the latest loop or read has returned, for `resume()`.

        Raises:
            InvalidArgument: The scan is not ordered, or has neither been read nor resumed.
        """
        if (position := (None if self._holding_count else self._progress.position) or self._resumed) is None:
            raise InvalidArgument("this scan has no position, because it is not ordered or has not been read",
                                  advice="ordered(), and a read of its rows")
        return position

    @contextlib.contextmanager
    def _position_held(self) -> Iterator[None]:
        """Show the last pass's progress only if the block succeeds, since the caller otherwise gets no rows."""
        self._holding_count += 1
        try:
            yield
        except BaseException:
            self._new_progress()
            raise
        finally:
            self._holding_count -= 1

    async def _read_all[Made, Object](self, batches: AsyncIterable[Made],
                                      items_of: Callable[[Made], Iterable[Object]]) -> list[Object]:
        items: list[Object] = []
        with self._position_held():
            async for batch in batches:
                items += items_of(batch)
        return items

    def blocks(self) -> AsyncIterator[ColumnBlock]:
        """Iterate over the rows as column blocks. Leaving the loop early closes the scan."""
        return self._batches(lambda block: block)

    def xbatches(self) -> AsyncIterator[list[tuple[Any, ...]]]:
        """Iterate over the rows in batches, each a list of tuples."""
        return self._batches(ColumnBlock.to_tuples)

    def __aiter__(self) -> AsyncIterator[ScanResult]:
        return self._batches(lambda block: ScanResult(block.schema, [block], self._source()))

    async def to_arrow(self) -> ScanResult:
        """Return all rows in memory, in a form that any Arrow library can read."""
        blocks = await self._read_all(self.blocks(), lambda block: [block])
        return ScanResult(blocks[0].schema if blocks else self.schema, blocks, self._source())

    async def read_all_tuples(self) -> list[tuple[Any, ...]]:
        """Return all rows as a list of tuples."""
        return await self._read_all(self.xbatches(), iter)

    to_tuples = read_all_tuples
    """Another name of `read_all_tuples()`."""

    async def to_dicts(self) -> list[dict[str, Any]]:
        """Return all rows as dicts by column name."""
        return await self._read_all(self, lambda batch: batch.to_dicts())

    async def to_rows(self) -> list[Row]:
        """Return the rows as tuples that can also be indexed by column name."""
        return await self._read_all(self._batches(lambda block: rows_of(block, self._source())), iter)

    async def to_objects[Object](self, cls: type[Object]) -> list[Object]:
        """Return the rows as instances of a dataclass, a named tuple or a pydantic model, matched by name.

        The class's columns are added to the scanner's projection.
        """
        include_columns_of(cls, self)
        objects: list[Object] = []
        pacer, result, source = Pacer(), await self.to_arrow(), self._source()
        with self._position_held():
            for block in result.blocks:
                rows = block.to_tuples()
                for first in range(0, len(rows), _OBJECTS_AT_ONCE):
                    objects += objects_of(cls, block.schema.names, rows[first:first + _OBJECTS_AT_ONCE], source)
                    if pacer.is_due():
                        await pacer.pause()
        return objects

    async def to_polars(self) -> Any:
        """Return all rows as a polars.DataFrame. Raises MissingExtra if polars is not installed."""
        result = await self.to_arrow()
        with self._position_held():
            return polars_frame(result)

    async def to_pandas(self, index: str | None = None, coerce_float: bool = False, *,
                        dtype_backend: DtypeBackend | None = None) -> Any:
        """Return all rows as a pandas.DataFrame, as a blocking scanner does."""
        result = await self.to_arrow()
        with self._position_held():
            return pandas_frame(result, dtype_backend, index, coerce_float)


class AsyncRowWrites[Scanner: AsyncScannerProtocol](TableBase[Scanner, Awaitable[None], Awaitable[dict[str, Any]]]):
    """Each call queues its row at once, so rows are written in the order of the calls, and share requests."""

    def _write_queue(self) -> WriteQueue:
        raise NotImplementedError

    def _write_row(self, operation: WriteOperation, timeout: Duration | None) -> Any:
        return self._write_queue().write(operation, None if timeout is None else seconds(timeout))

    def atomic_batch(self, *, timeout: Duration | None = None) -> AsyncAtomicBatch:
        """Return a batch for `async with`, whose operations on one tablet are applied together or not at all."""
        return AsyncAtomicBatch(self, lambda operations: self._write_queue().write_alone(operations, seconds(timeout)))


class AsyncTableMethods[Scanner: AsyncScannerProtocol](AsyncRowWrites[Scanner]):
    """The coroutines have the arguments, results and errors of a blocking table's methods of the same names.

    All writes take effect in the order of their calls, with the exceptions that write_queue.py names.
    """

    async def _get_many(self, keys: Iterable[Any], at: At, timeout: Duration | None,
                        linearizable: bool) -> list[Row | None]:
        raise NotImplementedError

    async def _get_range(self, arguments: RangeArguments, at: At, timeout: Duration | None,
                         linearizable: bool) -> list[Row]:
        raise NotImplementedError

    async def _write_arrow(self, data: Any, op: str, timeout: Duration | None, error_limit: int) -> WriteReport:
        raise NotImplementedError

    async def _with_columns(self, columns: Columns, timeout: Duration | None) -> Self:
        raise NotImplementedError

    def _scan_keys(self, change: RowChange, timeout: Duration | None) -> AsyncBatches[ColumnBlock]:
        raise NotImplementedError

    # -- reading -------------------------------------------------------------------------------------------------------
    async def get(self, key: Any, *, at: At = None, timeout: Duration | None = None,
                  linearizable: bool = False) -> Row | None:
        """Return the row with this primary key, or None."""
        return (await self._get_many([key], at, timeout, linearizable))[0]

    async def get_object[Object](self, cls: type[Object], key: Any, *, at: At = None, timeout: Duration | None = None,
                                 linearizable: bool = False) -> Object | None:
        """Like `get()`, but return the row as an instance of a dataclass, a named tuple or a pydantic model."""
        row = await self.get(key, at=at, timeout=timeout, linearizable=linearizable)
        return object_of(cls, row, self._identity, self._write_schema, is_latest=at is None)

    async def get_many(self, keys: Iterable[Any], *, at: At = None,
                       timeout: Duration | None = None, linearizable: bool = False) -> list[Row | None]:
        """Return a row or None for each key, in the order given."""
        return await self._get_many(keys, at, timeout, linearizable)

    async def get_range(self, lower: Any = None, upper: Any = None, *, after: Any = None, prefix: Any = None,
                        limit: int | None = None, columns: str | Sequence[str] | None = None, descending: bool = False,
                        at: At = None, timeout: Duration | None = None, linearizable: bool = False) -> list[Row]:
        """Return the rows of a range of primary keys, in key order, as `Tablet.get_range()` does."""
        arguments = lower, upper, after, prefix, limit, columns, descending
        return await self._get_range(arguments, at, timeout, linearizable)

    async def contains(self, key: Any, *, at: At = None, timeout: Duration | None = None,
                       linearizable: bool = False) -> bool:
        """Return whether a row with this primary key exists."""
        return await self.get(key, at=at, timeout=timeout, linearizable=linearizable) is not None

    async def count(self, at: At = None) -> int:
        """Return the number of rows, now or at an earlier time."""
        return await (self.scanner() if at is None else self.scanner().set_snapshot(hybrid_time_of(at))).count()

    async def to_arrow(self) -> ScanResult:
        """Return all rows in memory, in a form that any Arrow library can read."""
        return await self.scanner().to_arrow()

    async def to_dicts(self) -> list[dict[str, Any]]:
        """Return all rows as dicts by column name."""
        return await self.scanner().to_dicts()

    async def to_rows(self) -> list[Row]:
        """Return the rows as tuples that can also be indexed by column name."""
        return await self.scanner().to_rows()

    async def to_objects[Object](self, cls: type[Object]) -> list[Object]:
        """Return the rows as instances of a dataclass, a named tuple or a pydantic model, matched by name."""
        return await self.scanner().to_objects(cls)

    async def to_polars(self) -> Any:
        """Return all rows as a polars.DataFrame."""
        return await self.scanner().to_polars()

    async def to_pandas(self) -> Any:
        """Return all rows as a pandas.DataFrame."""
        return await self.scanner().to_pandas()

    # -- writing -------------------------------------------------------------------------------------------------------
    def _in_turn[Made](self, work: Work[Made], timeout: Duration | None) -> Coroutine[Any, Any, Made]:
        """The work must not queue a write, which would wait for it."""
        return in_turn(self._write_queue, work, timeout)

    def _write_needless(self, operation: WriteOperation, timeout: Duration | None) -> Awaitable[None]:
        async def write() -> None:
            await self._send_list(RowList.of_unchanged(self, operation), timeout)

        loop = self._write_queue().loop
        return start_task(self._in_turn(write, timeout), loop, name="write rows")

    @coroutine_function
    def apply_arrow(self, data: Any, op: str = "upsert", *, on_error: OnError = "raise",
                    timeout: Duration | None = None,
                    error_limit: int = ERROR_LIMIT) -> Coroutine[Any, Any, WriteReport]:
        """Apply one operation for each row of a data frame or Arrow stream.

        The timeout is for each batch, also of the earlier writes that this one waits for.
        """
        return self._in_turn(lambda: self._apply_arrow(data, op, on_error, timeout, error_limit), timeout)

    @coroutine_function
    def insert_arrow(self, data: Any, *, on_error: OnError = "raise", timeout: Duration | None = None,
                     error_limit: int = ERROR_LIMIT) -> Coroutine[Any, Any, Any]:
        """Insert rows as `apply_arrow()` does. Returns their number with "raise", and the report with "collect"."""
        return self._summarized(data, "insert", on_error, timeout, error_limit)

    @coroutine_function
    def upsert_arrow(self, data: Any, *, on_error: OnError = "raise", timeout: Duration | None = None,
                     error_limit: int = ERROR_LIMIT) -> Coroutine[Any, Any, Any]:
        """Upsert rows. Otherwise like `insert_arrow()`."""
        return self._summarized(data, "upsert", on_error, timeout, error_limit)

    @coroutine_function
    def delete_arrow(self, data: Any, *, on_error: OnError = "raise", timeout: Duration | None = None,
                     error_limit: int = ERROR_LIMIT) -> Coroutine[Any, Any, Any]:
        """Delete rows by key. `data` must have only the key columns. Otherwise like `insert_arrow()`."""
        return self._summarized(data, "delete", on_error, timeout, error_limit)

    @coroutine_function
    def delete_where(self, where: Predicates, *, timeout: Duration | None = None) -> Coroutine[Any, Any, int]:
        """Delete the rows that match the predicates, and return their number. This is not atomic."""
        where = copied_containers(where)
        return self._in_turn(lambda: self._change(RowOp.DELETE, where, None, timeout), timeout)

    @coroutine_function
    def update_where(self, where: Predicates, values: Mapping[str, Any], *,
                     timeout: Duration | None = None) -> Coroutine[Any, Any, int]:
        """Set columns of the matching rows to the values of a dict by column name. Otherwise like `delete_where()`."""
        where = copied_containers(where)
        values = copied_containers(dict(values)) if isinstance(values, Mapping) else values
        return self._in_turn(lambda: self._change(RowOp.UPDATE, where, values, timeout), timeout)

    async def _apply_arrow(self, data: Any, op: str, on_error: OnError, timeout: Duration | None,
                           error_limit: int) -> WriteReport:
        check_on_error(on_error)
        return checked_report(await self._write_arrow(data, op, timeout, error_limit), on_error)

    def _summarized(self, data: Any, op: str, on_error: OnError, timeout: Duration | None,
                    error_limit: int) -> Coroutine[Any, Any, Any]:
        async def write() -> Any:
            return summary(await self._apply_arrow(data, op, on_error, timeout, error_limit), on_error)

        return self._in_turn(write, timeout)

    async def _change(self, op: RowOp, where: Predicates, values: Mapping[str, Any] | None,
                      timeout: Duration | None) -> int:
        change = RowChange(self, self._write_schema, op, where, values, timeout_s := seconds(timeout))
        async with contextlib.aclosing(self._scan_keys(change, timeout)) as blocks:
            with change.running():
                async for block in blocks:
                    requests = change.write([block])
                    while (request := await in_thread(next, requests, None)) is not None:
                        change.note(request, await self._write_queue().send(request, timeout_s))
        return change.row_count

    @coroutine_function
    def add_missing_columns(self, columns: Columns, *, timeout: Duration | None = None) -> Coroutine[Any, Any, Self]:
        """Add those of the columns that the table lacks, and return the table to use from now on."""
        columns = copied_containers(columns)
        return self._in_turn(lambda: self._with_columns(columns, timeout), timeout)

    @coroutine_function
    def insert_many(self, records: Iterable[Record], *, timeout: Duration | None = None) -> Coroutine[Any, Any, int]:
        """Insert a list of rows, and return their number."""
        return self._write_list(RowList(self, RowOp.INSERT, records), timeout)

    @coroutine_function
    def upsert_many(self, records: Iterable[Record], *, timeout: Duration | None = None) -> Coroutine[Any, Any, int]:
        """Upsert rows. Otherwise like `insert_many()`."""
        return self._write_list(RowList(self, RowOp.UPSERT, records), timeout)

    @coroutine_function
    def update_many(self, records: Iterable[Record], *, timeout: Duration | None = None) -> Coroutine[Any, Any, int]:
        """Update rows. Otherwise like `insert_many()`."""
        return self._write_list(RowList(self, RowOp.UPDATE, records), timeout)

    @coroutine_function
    def delete_many(self, records: Iterable[Any], *, timeout: Duration | None = None) -> Coroutine[Any, Any, int]:
        """Delete rows, given their keys as for `get()`. Otherwise like `insert_many()`."""
        return self._write_list(RowList(self, RowOp.DELETE, records), timeout)

    def _write_list(self, rows: RowList, timeout: Duration | None) -> Coroutine[Any, Any, int]:
        rows.records = copied_containers(rows.records)      # An earlier write may add a column, so encoding must wait.
        return self._in_turn(lambda: self._send_list(rows, timeout), timeout)

    async def _send_list(self, rows: RowList, timeout: Duration | None) -> int:
        pacer = Pacer()
        for _ in rows.encoding():
            if pacer.is_due():
                await pacer.pause()
        if keys := rows.unchanged_keys():       # For a write, None stands for the table's default timeout.
            lookup = self.get_many(keys) if timeout is None else self.get_many(keys, timeout=timeout)
            rows.skip_unchanged(await lookup)
        with rows.writing():
            for request in rows.requests:
                rows.count(request, await self._write_queue().send(request, seconds(timeout)))
        return rows.written_count
