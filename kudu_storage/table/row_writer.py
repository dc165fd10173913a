"""Batches the single-row writes of many asyncio tasks into few write requests.

While a request is in flight, new rows are collected for the next one. So a single task waits only for its own write,
and a thousand concurrent tasks share their round trips and syncs.

 F1  Each row's future is set exactly once: to None or an increment's sums, the row's error, or that of its request.
 F2  Requests are written one after the other, so operations on a row keep their order, also after a caller gave up.
"""
from __future__ import annotations

import asyncio
import copy
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from kudu_storage._native.rows.request import RowBatch
from kudu_storage.background.tasks import start_task
from kudu_storage.common.limits import MIB, WRITE_ROWS_MAX
from kudu_storage.schema.schema import Schema
from kudu_storage.table.operations import WriteOperation
from kudu_storage.table.row_writes import Operations, Outcomes

# Rows beyond it wait for a later request.
BATCH_BYTES_MAX: Final = 4 * MIB


class _Request(NamedTuple):
    operations: Operations
    futures: list[asyncio.Future[Any]]      # one for each operation, or one for an atomic batch
    timeout_s: float | None


class RowWriter:
    """The writer of one table in one event loop.

    Args:
        send: Writes a request within a timeout. None stands for the table's default.
        timed_out: Returns the error for a row whose own timeout has expired, perhaps while it waited for its turn.
    """

    def __init__(self, new_batch: Callable[[Schema], RowBatch],
                 send: Callable[[Operations, float | None], Awaitable[Outcomes]],
                 timed_out: Callable[[float], Exception]) -> None:
        self._new_batch, self._send, self._timed_out = new_batch, send, timed_out
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[_Request] = deque()
        self._sender: asyncio.Task[None] | None = None

    def write(self, operation: WriteOperation, timeout_s: float | None) -> asyncio.Future[Any]:
        """Queue one operation. Raises at once if it is invalid."""
        if self._waiting and _takes(self._waiting[-1], operation, timeout_s):
            self._waiting[-1].operations.add(operation)
            return self._new_future(self._waiting[-1])
        operations = Operations(self._new_batch(operation.schema))
        operations.add(operation)
        return self.write_alone(operations, timeout_s)

    def write_alone(self, operations: Operations, timeout_s: float | None) -> asyncio.Future[Any]:
        """Queue a request that has one outcome: that of a single operation, or of an atomic batch."""
        self._waiting.append(request := _Request(operations, [], timeout_s))
        if self._sender is None:
            self._sender = start_task(self._send_all(), self._loop, name="write rows")
        return self._new_future(request)

    async def flush(self) -> None:
        """Wait until all queued rows have their outcomes."""
        while self._sender is not None:
            await asyncio.wait((self._sender,))

    def _new_future(self, request: _Request) -> asyncio.Future[Any]:
        request.futures.append(future := self._loop.create_future())
        if (timeout_s := request.timeout_s) is not None:
            timer = self._loop.call_later(timeout_s, lambda: _settle(future, self._timed_out(timeout_s)))
            future.add_done_callback(lambda _: timer.cancel())
        return future

    async def _send_all(self) -> None:
        try:
            while self._waiting:
                request = self._waiting.popleft()
                try:
                    outcomes = await self._send(request.operations, request.timeout_s)
                except Exception as error:      # Whatever it is, each row's task waits for it.
                    for future in request.futures:
                        _settle(future, error)
                except BaseException:           # The loop ends.
                    for left in (request, *self._waiting):
                        for future in left.futures:
                            future.cancel()
                    self._waiting.clear()
                    raise
                else:
                    for position, future in enumerate(request.futures):
                        _settle(future, outcomes.get(position))
        finally:
            self._sender = None


def _takes(request: _Request, operation: WriteOperation, timeout_s: float | None) -> bool:
    operations = request.operations
    return (not operations.is_atomic and request.timeout_s == timeout_s
            and operations.members[0].schema is operation.schema
            and operations.batch.size_bytes < BATCH_BYTES_MAX and len(operations.members) < WRITE_ROWS_MAX)


def _settle(future: asyncio.Future[Any], outcome: object) -> None:
    if future.done():       # It has timed out, or its task was cancelled.
        return
    if isinstance(outcome, Exception):
        future.set_exception(copy.copy(outcome))        # Each task adds its own traceback.
    else:
        future.set_result(outcome)
