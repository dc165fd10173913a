"""Writes a data frame to a table: rows are encoded, routed and sent in pipelined batches. No Python runs per row.

- At most IN_FLIGHT_MAX batches are in memory, however long the stream is.
- An invalid value ends the stream. The rows before it are written, and the error says how many.
- Rows reach each tablet in the order of the stream, so the last row with a key wins.
- The synchronous client reads a frame in the calling thread, outside of its event loop. So the frame may come from a
  scan of the same client, and may take any time to produce.
- A blocking caller that is interrupted does not wait for responses. A cancelled task sends nothing more, and its
  table's later writes wait for them. A batch that another thread is still encoding belongs to that thread alone.
"""
import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, Final, Protocol

from kudu_storage._native.rows import ArrowRows, RowBatch
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.write_order import WriteOrder
from kudu_storage.client.cluster.writer import Written
from kudu_storage.client.refused_rows import refused_rows
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.limits import WRITE_BYTES_MAX, WRITE_ROWS_MAX
from kudu_storage.errors import ClusterError, InvalidArgument, KuduStorageError, RowError
from kudu_storage.schema.frames import source_of
from kudu_storage.table.operations import KINDS
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.write_queue import WriteQueue

BATCH_BYTES: Final = WRITE_BYTES_MAX
IN_FLIGHT_MAX: Final = 3


class Connected(Protocol):
    """A cluster with a way to run coroutines on its event loop, such as the synchronous client."""

    @property
    def cluster(self) -> Cluster: ...
    def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result: ...
    def start[Result](self, work: Coroutine[Any, Any, Result]) -> Future[Result]: ...


class _Stream:
    """The batches of one frame that were sent. All but `progress_text` and `report` runs on the event loop."""

    def __init__(self, cluster: Cluster, table: TableInfo, kind: int, timeout_s: float, error_limit: int) -> None:
        self._cluster, self._table, self._kind = cluster, table, kind
        self._timeout_s, self._error_limit = timeout_s, error_limit
        self._order = WriteOrder()
        self._sent: set[asyncio.Task[tuple[RowBatch, Written]]] = set()
        self._over = asyncio.Event()
        self._is_given_up = False
        self.written = 0
        self.refused = 0
        self.errors: list[RowError] = []
        self.lost: ClusterError | None = None

    async def put(self, batch: RowBatch) -> None:
        """Send a batch, and return when another may be sent."""
        self._sent.add(start_task(self._write(batch)))
        while len(self._sent) >= IN_FLIGHT_MAX:
            await self._await_responses(asyncio.FIRST_COMPLETED)

    async def finish(self) -> None:
        """Wait for the responses to all batches."""
        while self._sent:
            await self._await_responses(asyncio.ALL_COMPLETED)

    def give_up(self, queue: WriteQueue) -> None:
        """Send and retry nothing more, and leave the RPCs that are in flight to the queue."""
        self._is_given_up = True
        while self._sent:
            queue.hold_until(self._sent.pop())

    async def end(self) -> None:
        """Stop waiting for responses."""
        self._over.set()
        for task in self._sent:
            task.cancel()
        if self._sent:
            await asyncio.gather(*self._sent, return_exceptions=True)

    async def ended(self) -> None:
        """Wait until end() was called."""
        await self._over.wait()

    async def _write(self, batch: RowBatch) -> tuple[RowBatch, Written]:
        deadline = Deadline(self._timeout_s, is_given_up=lambda: self._is_given_up)
        return batch, await self._cluster.writer.write_in_order(self._table, batch, deadline, self._order)

    async def _await_responses(self, until: str) -> None:
        done, _ = await asyncio.wait(self._sent, return_when=until)
        self._sent -= done
        for task in done:
            try:
                batch, written = task.result()
            except ClusterError as error:
                self.lost = error
                continue
            self.written += batch.count - written.failed_count
            if written.refused:
                self.refused += len(written.refused)
                room = max(self._error_limit - len(self.errors), 0)
                self.errors += refused_rows(self._table, batch, written.refused[:room], self._kind)
            for lost in written.lost:
                self.lost = lost.error

    def progress_text(self) -> str:
        refused = f", {self.refused} were rejected" if self.refused else ""
        return f"{self.written} rows are written{refused}"

    def report(self, failure: Exception | None) -> WriteReport:
        """Raises what ended the stream early: `failure`, of the frame, or an error of the cluster."""
        if failure is not None:
            if isinstance(failure, KuduStorageError):
                failure.intact = self.progress_text()
            raise failure
        if self.lost is not None:
            self.lost.intact = self.progress_text()
            raise self.lost
        return WriteReport(self.written, self.refused, tuple(self.errors))


def _kind_of(name: str) -> int:
    if name not in KINDS:
        raise InvalidArgument(f"unknown write operation {name!r}", advice=", ".join(KINDS))
    return int(KINDS[name])


async def write_stream(cluster: Cluster, table: TableInfo, data: Any, kind: str, queue: WriteQueue,
                       *, timeout_s: float, error_limit: int) -> WriteReport:
    """Write one operation of `kind` for each row of a frame or Arrow stream. A worker thread encodes them.

    Call it within a turn of the queue.

    Raises:
        InvalidArgument: no Arrow stream, columns or values that do not fit; rows before the value are written.
        ClusterError: rows were lost with it; `intact` says how many are written.
    """
    operation, schema = _kind_of(kind), table.client_schema
    rows = ArrowRows(source_of(data, schema), empty := RowBatch(schema), operation)
    stream = _Stream(cluster, table, operation, timeout_s, error_limit)
    more, fill = True, queue.filler_of(data)
    ends_turn = fill is not ArrowRows.fill
    failure: Exception | None = None
    try:
        while more and stream.lost is None:
            batch = empty.empty_copy()
            try:
                more = await in_thread(fill, rows, batch, BATCH_BYTES, WRITE_ROWS_MAX)
            except Exception as error:          # what came before a value that does not fit is written, too
                more, failure = False, error
            if batch.count:
                await stream.put(batch)
                queue.note_progress()
            if ends_turn:    # A stream may be endless, so later writes wait only for this batch.
                await stream.finish()
                ends_turn = False
        await stream.finish()
    except asyncio.CancelledError:
        stream.give_up(queue)
        raise
    finally:
        await stream.end()
    return stream.report(failure)


def write_frame(client: Connected, table: TableInfo, data: Any, kind: str, *, timeout_s: float,
                error_limit: int, progress: Callable[[int], object] = lambda rows: None) -> WriteReport:
    """Like write_stream(), for a blocking caller. `progress` is called periodically with the rows sent."""
    operation, schema = _kind_of(kind), table.client_schema
    rows = ArrowRows(source_of(data, schema), RowBatch(schema), operation)

    async def begin() -> _Stream:
        return _Stream(client.cluster, table, operation, timeout_s, error_limit)

    stream = client.run(begin())
    more = True
    failure: Exception | None = None
    sending: Future[None] | None = None
    try:
        while more and stream.lost is None:
            batch = RowBatch(schema)
            try:
                more = rows.fill(batch, BATCH_BYTES, WRITE_ROWS_MAX)
            except Exception as error:
                more, failure = False, error
            if more and sending is None:        # a thread sends while this one encodes the next batch
                sending = client.start(stream.ended())
            if batch.count:
                client.run(stream.put(batch))
                progress(rows.rows)
        client.run(stream.finish())
    finally:
        client.run(stream.end())
    return stream.report(failure)
