"""An embedded tablet for asyncio, with the names of the asyncio client. Whatever may wait runs in a thread."""
from __future__ import annotations

import asyncio
import copy
import functools
import os
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.rows.request import RowBatch
from kudu_storage.background.blocking import to_the_end
from kudu_storage.background.tasks import shielded
from kudu_storage.common.arguments import seconds
from kudu_storage.embedded.aio_threads import Threads
from kudu_storage.embedded.read_api import column_of
from kudu_storage.embedded.tablet import Tablet
from kudu_storage.errors import WaitTimeout, WrongType
from kudu_storage.process.forks import PerProcess
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.async_methods import AsyncScanReads, AsyncTableMethods
from kudu_storage.table.methods import At
from kudu_storage.table.operations import Record, WriteOperation
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.predicates import Column
from kudu_storage.table.result import Row
from kudu_storage.table.row_changes import RowChange
from kudu_storage.table.row_writer import RowWriter
from kudu_storage.table.row_writes import with_its_key
from kudu_storage.tablet.scans.open_scan import OpenScan
from kudu_storage.tablet.scans.scanner import ScanSettings

if TYPE_CHECKING:
    from kudu_storage.changes import ChangeStream
    from kudu_storage.table.protocols import AsyncTableProtocol

_Batch = TypeVar("_Batch")


class AsyncScanner(ScanSettings, AsyncScanReads):
    """A scan of an `AsyncTablet`. `async for` yields its rows in batches that any Arrow library can read.

    Each loop, and each method that reads rows, is a scan of its own.
    """

    def __init__(self, tablet: Tablet, threads: Threads) -> None:
        super().__init__(tablet._scan_opener(), None)
        self._tablet, self._threads = tablet, threads

    async def count(self) -> int:
        """Return the number of rows."""
        open_scan = self._opening()
        return await self._threads.read(lambda: open_scan().count())

    def _batches(self, made_of: Callable[[ColumnBlock], _Batch]) -> _Batches[_Batch]:
        open_scan = self._opening()

        def batches() -> Iterator[_Batch]:
            yield from map(made_of, iter(open_scan().reading().take, None))

        return _Batches(batches(), self._threads)

    def _opening(self) -> Callable[[], OpenScan]:
        """Return a function that opens a scan with the present settings."""
        tablet, wanted = self._tablet, copy.copy(self._wanted)
        wanted.predicates = list(wanted.predicates)
        request = self._request()._replace(wanted=wanted)
        return lambda: tablet._scan_opener().open_scan(request)


class _Batches(Generic[_Batch]):
    """Fetches each batch in a thread. The scan's files are released with the last reference to its iterator."""

    def __init__(self, batches: Iterator[_Batch], threads: Threads) -> None:
        self._batches, self._threads = batches, threads
        self._next: asyncio.Future[_Batch | None] | None = None     # It is kept after an error or a cancellation.

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> _Batch:
        fetching = self._next = self._next or self._threads.read(next, self._batches, None)
        batch = await shielded(fetching)
        if self._next is not fetching:      # Another task has taken it.
            return await anext(self)
        self._next = None
        if batch is None:
            raise StopAsyncIteration
        return batch

    async def aclose(self) -> None:
        self._batches, self._next = iter(()), None


class AsyncTablet(AsyncTableMethods[AsyncScanner]):
    """A `Tablet` for asyncio. It has the methods of the asyncio client's table, and none of them blocks the loop.

        async with AsyncTablet.open("data", create=schema) as table:
            await table.insert({"id": 1, "name": "one"})

    The writes of concurrent tasks share log entries and syncs. A cancelled or timed-out write may still be applied,
    but not after a later one.

    Args:
        tablet: An open tablet, shared or not, which threads may go on using.
    """

    def __init__(self, tablet: Tablet) -> None:
        if not isinstance(tablet, Tablet):
            raise WrongType(f"{tablet!r:.80} is not an open Tablet", advice="AsyncTablet.open(path)")
        self.blocking = tablet
        """The tablet itself. Call its other methods, such as `transaction()`, in `asyncio.to_thread()`."""
        self._row_writers: dict[asyncio.AbstractEventLoop, RowWriter] = {}
        self._threads = PerProcess(Threads)

    @classmethod
    def open(cls, path: str | os.PathLike[str], tablet_id: str | None = None, **options: Any) -> _Opening:
        """Open a tablet, for `async with` or `await`. The arguments and errors are those of `Tablet.open()`."""
        return _Opening(lambda: cls(Tablet.open(path, tablet_id, **options)))

    async def close(self) -> None:
        """Write the rows that this event loop has queued, and close the tablet. It is closed even if cancelled."""
        await self.__aexit__(None)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            await self._row_writer().flush()
        finally:
            await to_the_end(self.blocking.__exit__, kind, None, None, executor=self._threads.get().writers)

    @property
    def name(self) -> str:
        """The name of the tablet's table."""
        return self.blocking._known_name

    @property
    def schema(self) -> Schema:
        """The tablet's schema. In a shared tablet, it may lack a change that another process has just made."""
        return self.blocking._write_schema

    def __getitem__(self, column: str | int) -> Column:
        """Return a column for building predicates, as in `table["id"] >= 1`."""
        return column_of(self.schema, column)

    def __repr__(self) -> str:
        return f"<AsyncTablet {self.blocking.tablet_id} in {self.blocking.path!r}>"

    # -- reading -------------------------------------------------------------------------------------------------------
    def scanner(self) -> AsyncScanner:
        """Return a new scanner."""
        return AsyncScanner(self.blocking, self._threads.get())

    def changes(self, since: str | None = None, *, follow: bool = True, timeout: float = 30.0) -> ChangeStream:
        """Return the tablet's change stream for `async for`, as `Tablet.changes()` does."""
        return self.blocking.changes(since, follow=follow, timeout=timeout)

    async def _get_many(self, keys: Iterable[Any], at: At, timeout: float | None) -> list[Row | None]:
        timeout_s = seconds(timeout)
        reading = self._threads.get().read(lambda: self.blocking.get_many(keys, at=at, timeout=timeout_s))
        try:
            async with asyncio.timeout(timeout_s):
                return await reading
        except WaitTimeout:
            raise
        except TimeoutError:
            raise WaitTimeout(f"the lookup did not complete within {timeout_s:g} s") from None

    def _scan_keys(self, change: RowChange, timeout: float | None) -> _Batches[ColumnBlock]:
        return self.scan(change.predicates, change.key_names)._limited(timeout)._batches(lambda block: block)

    # -- writing -------------------------------------------------------------------------------------------------------
    @property
    def _write_schema(self) -> Schema:
        return self.schema

    def _checked_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None
                           ) -> WriteOperation:
        return with_its_key(WriteOperation(kind, self.schema, record, expect))

    def _new_batch(self, schema: Schema) -> RowBatch:
        return self.blocking._new_batch(schema)

    def _row_writer(self) -> RowWriter:
        loop = asyncio.get_running_loop()
        if (writer := self._row_writers.get(loop)) is None:
            for other in [other for other in list(self._row_writers) if other.is_closed()]:
                self._row_writers.pop(other, None)
            tablet, threads = self.blocking, self._threads.get()
            writer = self._row_writers[loop] = RowWriter(tablet._new_batch, lambda operations, timeout_s: threads.write(
                lambda _: tablet._write_operations(operations, timeout_s), timeout_s), _timed_out)
        return writer

    async def _write_arrow(self, data: Any, op: str, timeout: float | None, error_limit: int) -> WriteReport:
        return await self._threads.get().write(
            functools.partial(self.blocking._write_arrow, data, op, timeout, error_limit), seconds(timeout))


def _timed_out(timeout_s: float) -> WaitTimeout:
    return WaitTimeout(f"the write did not complete within {timeout_s:g} s", intact="it may still be applied")


class _Opening(Awaitable[AsyncTablet]):
    """What `AsyncTablet.open()` returns."""

    def __init__(self, open_tablet: Callable[[], AsyncTablet]) -> None:
        self._open = open_tablet

    def __await__(self) -> Generator[Any, None, AsyncTablet]:
        return Threads().read(self._open).__await__()

    async def __aenter__(self) -> AsyncTablet:
        self._tablet = await self
        return self._tablet

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._tablet.__aexit__(kind)


if TYPE_CHECKING:
    _conforms: type[AsyncTableProtocol] = AsyncTablet
