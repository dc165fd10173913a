"""What `transaction()` returns in asyncio. A Transaction does its work, call by call, in one thread."""
import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent import futures  # Its ThreadPoolExecutor cannot be imported after the main thread has ended.
from functools import partial
from typing import Any, Final, NoReturn, Self

from kudu_storage.common.background.blocking import withdrawable
from kudu_storage.common.process.forks import PerProcess
from kudu_storage.errors import InvalidArgument, TransactionAborted, WaitTimeout
from kudu_storage.schema.records import prepared, unrecorded_classes
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.async_methods import AsyncTableMethods
from kudu_storage.table.async_threads import Threads
from kudu_storage.table.open_transactions import AsyncBlock
from kudu_storage.table.operations import Record, WriteOperation, detached
from kudu_storage.table.predicates import Column, Predicates
from kudu_storage.table.result import Row, ScanResult, object_of
from kudu_storage.table.transaction import Transaction
lazy from kudu_storage.table.enum_records import refusal_in_transaction

_BEGIN_S_MIN: Final = 0.25      # Even without another writer, the thread and the owner need some time.


class AsyncTransaction:
    """A `Transaction` for `async with`, whose methods are awaited. Use a table's `transaction()`.

    Its writes are made in the order of their calls. One that is rejected or cancelled aborts the transaction.
    """

    def __init__(self, table: AsyncTableMethods[Any], transaction: Transaction, threads: PerProcess[Threads],
                 timeout_s: float | None) -> None:
        self._table, self._timeout_s = table, timeout_s
        self._transaction = transaction
        self._threads = threads
        self._thread = futures.ThreadPoolExecutor(1, "kudu-storage transaction")
        self._writes: set[asyncio.Future[Any]] = set()      # those that are in progress or were cancelled
        self._is_open = False

    def __getitem__(self, column: str | int) -> Column:
        """Return a column for building predicates."""
        found: Column = self._table[column]
        return found

    async def get(self, key: Any) -> Row | None:
        """Return the row with this primary key as the transaction's writes leave it, or None."""
        return await self._call(self._transaction.get, key)

    async def get_object[T](self, cls: type[T], key: Any) -> T | None:
        """Like `get()`, but return the row as an instance of a dataclass, a named tuple or a pydantic model."""
        return object_of(cls, await self.get(key), self._transaction._backend.identity, self._transaction._schema)

    async def get_range(self, lower: Any = None, upper: Any = None, *, after: Any = None, prefix: Any = None,
                        limit: int | None = None, columns: str | Sequence[str] | None = None,
                        descending: bool = False) -> list[Row]:
        """Like `Tablet.get_range()`, but return the rows as the transaction's writes leave them."""
        return await self._call(partial(self._transaction.get_range, lower, upper, after=after, prefix=prefix,
                                        limit=limit, columns=columns, descending=descending))

    async def scan(self, where: Predicates | None = None, columns: str | Sequence[str] | None = None,
                   limit: int | None = None) -> ScanResult:
        """Return the matching rows as the transaction's writes leave them, in memory and in primary key order."""
        return await self._call(self._transaction.scan, where, columns, limit)

    def insert(self, record: Record) -> Awaitable[None]:
        """Insert a row. Raises RowExists."""
        return self._write(self._transaction.insert, self._prepared(record, RowOp.INSERT))

    def upsert(self, record: Record) -> Awaitable[None]:
        """Insert a row, or update the existing one."""
        return self._write(self._transaction.upsert, self._prepared(record, RowOp.UPSERT))

    def update(self, record: Record, *, expect: Mapping[str, Any] | None = None) -> Awaitable[None]:
        """Update a row. Raises RowNotFound, or ConditionFailed unless it has the values in `expect`."""
        return self._write(partial(self._transaction.update, expect=detached(expect)),
                           self._prepared(record, RowOp.UPDATE, expect))

    def delete(self, key: Any, *, expect: Mapping[str, Any] | None = None) -> Awaitable[None]:
        """Delete the row with this primary key. Raises as `update()`."""
        return self._write(partial(self._transaction.delete, expect=detached(expect)), key)

    def increment(self, key: Any, amounts: Mapping[str, Any], *, create: bool = False) -> Awaitable[dict[str, Any]]:
        """Add to columns of a row, and return their new values."""
        return self._write(partial(self._transaction.increment, create=create), key, amounts)

    def apply(self, operation: WriteOperation) -> Awaitable[None]:
        """Add any operation from the blocking tablet's `new_insert_ignore()`, `new_update()` and similar methods."""
        return self._write(self._transaction.apply, operation)

    def _prepared(self, record: Record, kind: RowOp, expect: Mapping[str, Any] | None = None) -> Any:
        """The copy that the transaction's thread gets of an object would not know its row. Its errors abort there."""
        def refuse(_: Schema) -> NoReturn:
            raise refusal

        if not self._is_open:
            return record
        try:
            if classes := unrecorded_classes(record, kind, schema := self._transaction._schema):
                raise refusal_in_transaction(schema, classes)
            changes = prepared(record, kind, schema, self._transaction._backend.identity, expect)
        except InvalidArgument as error:
            refusal = error
            return refuse
        if changes is record:
            return record
        changes.update(detached(dict(changes)))
        return lambda _: changes

    def _write[T](self, method: Callable[..., T], *arguments: Any) -> asyncio.Future[T]:
        def forget(done: asyncio.Future[T]) -> None:
            if not done.cancelled():
                self._writes.discard(done)

        self._writes.add(writing := self._call(method, *map(detached, arguments)))
        writing.add_done_callback(forget)
        return writing

    def _call[T](self, method: Callable[..., T], *arguments: Any) -> asyncio.Future[T]:
        if not self._is_open:
            raise InvalidArgument("a transaction can be used only inside its block",
                                  advice="async with tablet.transaction() as t:")
        return withdrawable(method, *arguments, executor=self._thread)

    # -- the block -----------------------------------------------------------------------------------------------------
    async def __aenter__(self) -> Self:
        if self._transaction._block is not None:
            raise InvalidArgument("a transaction can be used for only one block", advice="a new transaction()")
        self._block = self._transaction._block = AsyncBlock()
        try:
            await self._begin()
        except BaseException:
            self._end()
            raise
        self._block.enter()
        self._is_open = True
        return self

    async def _begin(self) -> None:
        """The later writes of the table object wait for the block as all others do, so the turn ends here."""
        async def begin() -> None:
            if timeout_s is not None:
                self._transaction._timeout = max(timeout_s - (loop.time() - began), 0)
            await self._threads.get().write(self._transaction.__enter__, timeout_s, executor=self._thread)

        loop, timeout_s = asyncio.get_running_loop(), self._timeout_s
        began = loop.time()
        try:
            async with asyncio.timeout(None if timeout_s is None else max(timeout_s, _BEGIN_S_MIN)):
                await self._table._in_turn(begin, None)
        except WaitTimeout:
            raise
        except TimeoutError:
            raise WaitTimeout(f"the transaction did not begin within {timeout_s:g} s",
                              intact="nothing was written") from None

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._is_open = False
        try:
            if kind is None:
                if self._writes:
                    await asyncio.wait(self._writes)
                if any(writing.cancelled() for writing in self._writes):
                    raise TransactionAborted("the transaction was aborted, because one of its writes was cancelled",
                                             intact="nothing was written")
                await withdrawable(self._transaction.__exit__, None, None, None, executor=self._thread)
        finally:
            self._end()

    def _end(self) -> None:
        """Release the tablet after the call that is in progress, without waiting for that."""
        self._block.is_open = False
        for writing in self._writes:
            writing.cancel()
        try:
            self._thread.submit(self._transaction._release)
        except RuntimeError:        # The program is ending, or can start no thread.
            self._transaction._release()
        self._thread.shutdown(wait=False)
