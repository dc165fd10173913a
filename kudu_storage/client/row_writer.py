"""Batches the single-row writes of many asyncio tasks into few RPCs.

While an RPC is in flight, new rows are collected for the next one. So a single task waits only for its server, and a
thousand concurrent tasks share their round trips.

 F1  Each row's future is set exactly once: to None, the row's error, or the error of its RPC.
 F2  Batches are written one after the other, so operations on a row keep their order.
"""
from __future__ import annotations

import asyncio
import copy
from typing import TYPE_CHECKING, Final

from kudu_storage._native.applying.commit_writer import FailedRow
from kudu_storage._native.rows.request import RowBatch
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.writer import Written
from kudu_storage.common.limits import MIB, WRITE_ROWS_MAX
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.partial_row import PartialRow, Record
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.row_values import UNSET
from kudu_storage.table.outcomes import row_errors

if TYPE_CHECKING:
    from kudu_storage.client.cluster.cluster import Cluster
    from kudu_storage.client.cluster.tables import TableInfo

# Rows beyond it wait for the next request but one.
BATCH_BYTES_MAX: Final = 4 * MIB


class _Gathered:
    __slots__ = ("batch", "futures", "kinds")

    def __init__(self, batch: RowBatch) -> None:
        self.batch = batch
        self.kinds: list[int] = []
        self.futures: list[asyncio.Future[None]] = []


class RowWriter:
    """The writer of one table. Runs on the event loop."""

    def __init__(self, cluster: Cluster, table: TableInfo, timeout_s: float) -> None:
        self._cluster, self._table = cluster, table
        self._timeout_s = timeout_s
        self._loop = asyncio.get_running_loop()
        self._waiting: list[_Gathered] = []
        self._sender: asyncio.Task[None] | None = None

    def write(self, op: RowOp, record: Record) -> asyncio.Future[None]:
        """Queue one operation. Raises at once if the record is invalid."""
        row = PartialRow(self._table.client_schema, record)
        if UNSET in row.values[:self._table.given_key_count]:
            raise InvalidArgument(f"the row does not set every primary key column: {row!r}",
                                  advice=", ".join(self._table.schema.primary_keys()))
        last = self._waiting[-1].batch if self._waiting else None
        if last is None or last.size_bytes >= BATCH_BYTES_MAX or last.count >= WRITE_ROWS_MAX:
            self._waiting.append(_Gathered(RowBatch(self._table.client_schema)))
        gathered = self._waiting[-1]
        gathered.batch.add(op, row.values)
        future = self._loop.create_future()
        gathered.kinds.append(op)
        gathered.futures.append(future)
        if self._sender is None:
            self._sender = self._loop.create_task(self._send(), name=f"write rows of {self._table.name}")
        return future

    async def _send(self) -> None:
        try:
            while self._waiting:
                gathered = self._waiting.pop(0)
                try:
                    written = await self._cluster.writer.write(self._table, gathered.batch, Deadline(self._timeout_s))
                except Exception as error:      # whatever it is, each row's task waits for it
                    for future in gathered.futures:
                        _fail(future, error)
                except BaseException:           # the loop ends
                    for left in (gathered, *self._waiting):
                        for future in left.futures:
                            future.cancel()
                    self._waiting.clear()
                    raise
                else:
                    self._report(gathered, written)
        finally:
            self._sender = None

    def _report(self, gathered: _Gathered, written: Written) -> None:
        for refused in written.refused:
            failed = FailedRow(0, refused.code, refused.message, b"")
            _fail(gathered.futures[refused.position],
                  row_errors(self._table.schema, [failed], gathered.kinds[refused.position])[0])
        for lost in written.lost:
            for position in lost.positions:
                _fail(gathered.futures[position], lost.error)
        for future in gathered.futures:
            if not future.done():
                future.set_result(None)

    async def flush(self) -> None:
        """Wait until all queued rows have their outcomes."""
        while self._sender is not None:
            await asyncio.wait((self._sender,))


def _fail(future: asyncio.Future[None], error: Exception) -> None:
    if not future.done():               # its task may have been cancelled
        future.set_exception(copy.copy(error))      # each task adds its own trace
