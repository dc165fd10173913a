"""The ordered queue of all writes of one table object in one event loop.

Single rows are collected while a request is in flight. So a single task waits only for its own write, and a thousand
concurrent tasks share their round trips and syncs. A write of several steps, such as a frame, gets a turn of its own.

 F1  Each row's future is set exactly once: to None or an increment's sums, the row's error, or that of its request.
 F2  Each write takes its place at its call, and begins when all earlier ones have ended, also if they were given up.
 F3  A write that has timed out or was cancelled before it began is dropped. One that has begun is told to stop.
 F4  A turn begins only once its coroutine runs or a later write waits for it. Closing the coroutine gives it up.
"""
from __future__ import annotations

import asyncio
import contextlib
import contextvars
import copy
import itertools
import time
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, Generic, NamedTuple, TypeVar

from kudu_storage._native.rows.request import RowBatch
from kudu_storage.background.blocking import wrap_future
from kudu_storage.background.tasks import start_task
from kudu_storage.common.arguments import seconds
from kudu_storage.common.limits import MIB, WRITE_ROWS_MAX
from kudu_storage.common.times import Duration
from kudu_storage.errors import KuduStorageError
from kudu_storage.process.event_loop import current_loop, running_loop
from kudu_storage.schema.schema import Schema
from kudu_storage.table.operations import WriteOperation
from kudu_storage.table.row_writes import Operations, Outcomes

_T = TypeVar("_T")
Work = Callable[[], Coroutine[Any, Any, _T]]
# Rows beyond it wait for a later request.
BATCH_BYTES_MAX: Final = 4 * MIB
_is_done: Final = asyncio.Future.done


class _Request(NamedTuple):
    operations: Operations
    futures: list[asyncio.Future[Any]]      # one for each operation, or one for an atomic batch
    marks: list[tuple[int, int, int]]       # of the batch, after the operations of each future
    timeout_s: float | None

    def is_given_up(self) -> bool:
        """Any thread may call it."""
        return all(map(_is_done, self.futures))


class _Turn(Generic[_T]):
    """`work` is emptied when the turn begins, or when another event loop takes it over."""

    def __init__(self, queue: WriteQueue, work: Work[_T], coroutine: Coroutine[Any, Any, _T] | None) -> None:
        self.queue, self.work = queue, [work]
        self.future: asyncio.Future[_T] = queue.loop.create_future()
        self.futures = [self.future]
        self.context = contextvars.copy_context()
        self.unstarted: weakref.ref[Any] | None = None if coroutine is None else weakref.ref(coroutine)
        self.place = queue.add(self)

    def is_given_up(self) -> bool:
        return self.future.done() or (
            self.unstarted is not None and ((coroutine := self.unstarted()) is None or coroutine.cr_frame is None))

    def take_work(self) -> Work[_T] | None:
        try:
            return self.work.pop()
        except IndexError:
            return None

    async def outcome(self, timeout_s: float | None) -> _T:
        """The timeout is one for each batch, so it does not expire while the batches of earlier writes complete."""
        timer: asyncio.TimerHandle | None

        def expire(timeout_s: float) -> None:
            nonlocal timer
            if not self.work:
                return
            if (left_s := queue.progressed_at + timeout_s - time.monotonic()) > 0:
                timer = queue.loop.call_later(left_s, expire, timeout_s)
            else:
                _settle(self.future, queue.timed_out(timeout_s))

        queue, self.unstarted, self.context = self.queue, None, contextvars.copy_context()
        queue.send_up_to(self.place)
        timer = None if timeout_s is None else queue.loop.call_later(timeout_s, expire, timeout_s)
        try:
            return await self.future
        finally:
            self.work.clear()       # It may hold a large frame.
            if timer is not None:
                timer.cancel()


def in_turn(queue_of_loop: Callable[[], WriteQueue], work: Work[_T],
            timeout: Duration | None) -> Coroutine[Any, Any, _T]:
    """Give the work a place in the running loop's queue, and return a coroutine for its outcome, which has all errors.

    A coroutine that is created outside of the event loop that runs it gets its place when it starts.
    """
    async def write() -> _T:
        timeout_s, loop = seconds(timeout), running_loop()
        if turn is not None and turn.queue.loop is loop:
            return await turn.outcome(timeout_s)
        if turn is None or turn.take_work() is not None:
            return await _Turn(queue_of_loop(), work, None).outcome(timeout_s)
        if turn.future.done():
            return turn.future.result()
        return await wrap_future(asyncio.run_coroutine_threadsafe(turn.outcome(None), turn.queue.loop))

    turn: _Turn[_T] | None = None
    coroutine = write()
    if current_loop() is not None:
        with contextlib.suppress(KuduStorageError):     # The coroutine asks for the queue again, and raises it then.
            turn = _Turn(queue_of_loop(), work, coroutine)
    return coroutine


class WriteQueue:
    """It belongs to the running event loop.

    Args:
        send: Writes a request within a timeout, for which None stands for the table's default. It stops waiting and
            retrying once its last argument returns True.
        timed_out: Returns the error for a write whose own timeout has expired, perhaps while it was queued.
    """

    def __init__(self, new_batch: Callable[[Schema], RowBatch],
                 send: Callable[[Operations, float | None, Callable[[], bool]], Awaitable[Outcomes]],
                 timed_out: Callable[[float], Exception]) -> None:
        self._new_batch, self._send, self.timed_out = new_batch, send, timed_out
        self.loop = asyncio.get_running_loop()
        self.progressed_at = 0.0
        self._waiting: deque[_Request | _Turn[Any]] = deque()
        self._running: list[asyncio.Future[Any]] = []       # the futures of the write that has begun
        self._open: _Request | None = None                  # the last one that waits, if it can take more rows
        self._added_count = self._wanted_count = self._begun_count = 0
        self._sender: asyncio.Task[None] | None = None

    def write(self, operation: WriteOperation, timeout_s: float | None) -> asyncio.Future[Any]:
        """Queue one operation. Raises at once if it is invalid."""
        if (request := self._open) is not None and _takes(request, operation, timeout_s):
            request.operations.add(operation)
            return self._new_future(request)
        operations = Operations(self._new_batch(operation.schema))
        operations.add(operation)
        return self.write_alone(operations, timeout_s)

    def write_alone(self, operations: Operations, timeout_s: float | None) -> asyncio.Future[Any]:
        """Queue a request that has one outcome: that of a single operation, or of an atomic batch."""
        self.send_up_to(self.add(request := _Request(operations, [], [], timeout_s)))
        self._open = None if operations.is_atomic else request
        return self._new_future(request)

    async def send(self, operations: Operations, timeout_s: float | None) -> Outcomes:
        """Write one request within a turn. If that is cancelled, the request ends first (F2)."""
        async def send() -> Outcomes:
            return await self._send(operations, timeout_s, given_up.done)

        given_up, sending = self._running[0], start_task(send(), self.loop, name="write rows")
        try:
            await asyncio.wait([sending])
        except asyncio.CancelledError:
            await asyncio.gather(sending, return_exceptions=True)
            raise
        outcomes = sending.result()
        self.note_progress()
        return outcomes

    def note_progress(self) -> None:
        """Record that a batch was written. Any thread may call it."""
        self.progressed_at = time.monotonic()

    async def flush(self) -> None:
        """Wait until all queued writes have their outcomes, or are given up."""
        while True:
            self.send_up_to(self._added_count)
            futures = itertools.chain(self._running, *(write.futures for write in self._waiting))
            if not (pending := list(itertools.filterfalse(_is_done, futures))):
                return
            await asyncio.wait(pending)

    def add(self, write: _Request | _Turn[Any]) -> int:
        """Return the write's place, for `send_up_to()`."""
        self._waiting.append(write)
        self._open = None
        self._added_count += 1
        return self._added_count

    def send_up_to(self, place: int) -> None:
        if place > self._wanted_count:
            self._wanted_count = place
        if self._begun_count < self._wanted_count and (self._sender is None or self._sender.done()):
            self._sender = start_task(self._send_all(), self.loop, name="write rows")

    def _new_future(self, request: _Request) -> asyncio.Future[Any]:
        request.futures.append(future := self.loop.create_future())
        request.marks.append(request.operations.batch.mark())
        if (timeout_s := request.timeout_s) is not None:
            timer = self.loop.call_later(timeout_s, lambda: _settle(future, self.timed_out(timeout_s)))
            future.add_done_callback(lambda _: timer.cancel())
        return future

    async def _send_all(self) -> None:
        try:
            while self._begun_count < self._wanted_count:
                write = self._waiting.popleft()
                self._begun_count += 1
                self._running = write.futures
                if write is self._open:
                    self._open = None
                try:
                    if isinstance(write, _Turn):
                        await self._run(write)
                        continue
                    if any(map(_is_done, write.futures)):
                        if write.is_given_up():
                            continue
                        write = _still_wanted(write)
                    outcomes = await self._send(write.operations, write.timeout_s, write.is_given_up)
                except Exception as error:      # Whatever it is, each row's task waits for it.
                    for future in write.futures:
                        _settle(future, error)
                else:
                    self.progressed_at = time.monotonic()
                    for position, future in enumerate(write.futures):
                        _settle(future, outcomes.get(position))
        except BaseException:       # The loop ends.
            for future in itertools.chain(self._running, *(write.futures for write in self._waiting)):
                future.cancel()
            self._waiting.clear()
            self._open, self._begun_count = None, self._added_count
            raise
        finally:
            self._sender, self._running = None, []

    async def _run(self, turn: _Turn[Any]) -> None:
        if turn.unstarted is not None:
            await asyncio.sleep(0)      # Its task may have been cancelled before its first step.
        future = turn.future
        if turn.is_given_up() or (work := turn.take_work()) is None:
            future.cancel()
            return
        task = turn.context.run(start_task, work(), self.loop, name="write in turn")
        future.add_done_callback(task.cancel)
        try:
            result = await task
        except asyncio.CancelledError:
            future.cancel()
        except Exception as error:
            if not future.done():
                future.set_exception(error)
        else:
            future.remove_done_callback(task.cancel)
            self.note_progress()
            _settle(future, result)
        if self._sender is not None and self._sender.cancelling():      # The task may have ended otherwise.
            raise asyncio.CancelledError


def _takes(request: _Request, operation: WriteOperation, timeout_s: float | None) -> bool:
    operations = request.operations
    return (request.timeout_s == timeout_s and operations.members[0].schema is operation.schema
            and operations.batch.size_bytes < BATCH_BYTES_MAX and operations.batch.count < WRITE_ROWS_MAX)


def _still_wanted(request: _Request) -> _Request:
    """Leave out the rows that were given up. The others keep their encoding, since a value may have changed since."""
    _, rows, indirect = request.operations.batch.encoded()
    positions = [position for position, future in enumerate(request.futures) if not future.done()]
    marks = [(0, 0, 0), *request.marks]
    kept_rows, kept_indirect = bytearray(), bytearray(len(indirect))        # Cells refer to its offsets.
    for position in positions:
        (_, row_first, first), (_, row_end, end) = marks[position:position + 2]
        kept_rows += rows[row_first:row_end]
        kept_indirect[first:end] = indirect[first:end]
    kept = Operations(request.operations.batch.restored(len(positions), bytes(kept_rows), bytes(kept_indirect)))
    kept.members = [request.operations.members[position] for position in positions]
    conditions = request.operations.conditions
    kept.conditions = {new: conditions[old] for new, old in enumerate(positions) if old in conditions}
    return _Request(kept, [request.futures[position] for position in positions], [], request.timeout_s)


def _settle(future: asyncio.Future[Any], outcome: object) -> None:
    if future.done():       # It has timed out, or its task was cancelled.
        return
    if isinstance(outcome, Exception):
        future.set_exception(copy.copy(outcome))        # Each task adds its own traceback.
    else:
        future.set_result(outcome)
