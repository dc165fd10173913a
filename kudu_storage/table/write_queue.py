"""The ordered queue of all writes of one table object in one event loop.

Single rows are collected while a request is in flight. So a single task waits only for its own write, and a thousand
concurrent tasks share their round trips and syncs. A write of several steps, such as a frame, gets a turn of its own.

- Each row's future is set exactly once: to None or an increment's sums, the row's error, or that of its request.
- Each write takes its place at its call, and begins when all earlier ones have ended, also if they were given up.
- A write that has timed out or was cancelled before it began is dropped. One that has begun is told to stop.
- A turn runs in the task that awaits it, so a coroutine that is never awaited writes nothing. One that has not started
  when it is due loses its place, and takes a new one when it starts.
- A stream may be endless, so its turn is for one batch. Its later batches alternate with the later writes. So does the
  first if its source takes SOURCE_PATIENCE_S for it, because that source may be waiting for one of them. Closing waits
  only STREAM_END_S for a stream.
- A cancelled stream asks its source for nothing more. The program's exit waits for a read that has begun, because a
  daemon thread that wakes within pyarrow during the exit aborts the process.
"""
import asyncio
import contextlib
import copy
import itertools
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, NamedTuple

from kudu_storage._native.rows import ArrowRows, ArrowStream, RowBatch
from kudu_storage.common.arguments import seconds
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.common.limits import MIB, WRITE_ROWS_MAX
from kudu_storage.common.process.event_loop import running_loop
from kudu_storage.common.times import Duration
from kudu_storage.errors import KuduStorageError
from kudu_storage.schema.schema import Schema
from kudu_storage.table.operations import WriteOperation
from kudu_storage.table.row_writes import Outcomes, RowRequest

type Work[T] = Callable[[], Coroutine[Any, Any, T]]
# Rows beyond it wait for a later request.
BATCH_BYTES_MAX: Final = 4 * MIB
SOURCE_PATIENCE_S: Final = 2.0
STREAM_END_S: Final = 30.0
# Each gather(), create_task() or wait_for() around a coroutine delays its start by one iteration of the event loop.
_START_ITERATIONS: Final = 8
_is_done: Final = asyncio.Future.done


class _Request(NamedTuple):
    operations: RowRequest
    futures: list[asyncio.Future[Any]]      # one for each operation, or one for an atomic batch
    marks: list[tuple[int, int, int]]       # of the batch, after the operations of each future
    timeout_s: float | None

    def is_given_up(self) -> bool:
        """Any thread may call it."""
        return all(map(_is_done, self.futures))


class _Turn:
    """A place in the queue, which is left when `ended` is done."""

    admitted: asyncio.Future[None] | None = None    # None unless its task has had to wait
    reading_since: float | None = None              # The thread that reads its stream writes it.
    rows: ArrowRows | None = None                   # while that thread reads them
    has_filled = False                              # whether that thread has read a batch

    def __init__(self, queue: WriteQueue) -> None:
        self.queue = queue
        self.ended: asyncio.Future[None] = queue.loop.create_future()
        self.futures = [self.ended]
        queue._waiting.append(self)
        queue._open = None

    def leave(self) -> None:
        if self.queue._holder is self:
            self.queue._holder = None
        # A task that is destroyed after its loop can no longer wake the sender.
        if not self.ended.done() and (self.queue._sender is None or not self.queue.loop.is_closed()):
            self.ended.set_result(None)

    def fill(self, rows: ArrowRows, batch: RowBatch, *limits: int) -> bool:
        if self.has_filled and not self.ended.done():
            with contextlib.suppress(RuntimeError):     # The loop is closed.
                self.queue.loop.call_soon_threadsafe(self.leave)        # A stream's turn is for one batch.
        self.rows, self.reading_since, self.has_filled = rows, time.monotonic(), True
        try:
            return self in self.queue._streams and rows.fill(batch, *limits)
        finally:
            self.rows = self.reading_since = None

    def end_stream(self) -> None:
        ended = self.queue._streams.pop(self)
        if (rows := self.rows) is not None:
            rows.stop()     # A cancelled stream asks its source for nothing more.
        if not self.queue.loop.is_closed():
            ended.set_result(None)


def in_turn[T](queue_of_loop: Callable[[], WriteQueue], work: Work[T],
               timeout: Duration | None) -> Coroutine[Any, Any, T]:
    """Give the work a place in the running loop's queue, and return a coroutine that does it, and has all errors.

    A coroutine that is created outside of the event loop that runs it gets its place when it starts.
    """
    try:
        turn = None if asyncio._get_running_loop() is None else _Turn(queue_of_loop())
    except KuduStorageError:        # The coroutine asks for the queue again, and raises it then.
        turn = None
    return _write_in_turn(turn, queue_of_loop, work, timeout)


async def _write_in_turn[T](turn: _Turn | None, queue_of_loop: Callable[[], WriteQueue], work: Work[T],
                            timeout: Duration | None) -> T:
    loop = asyncio._get_running_loop() or running_loop()
    if turn is None or turn.queue.loop is not loop or turn.ended.done():
        turn = _Turn(queue_of_loop())
    queue = turn.queue
    try:
        if queue._sender is None and queue._holder is None and not queue._given_up and queue._waiting[0] is turn:
            queue._waiting.popleft()
            queue._holder = turn
        else:
            await queue._admission(turn, seconds(timeout))
        result = await work()
        queue.progressed_at = time.monotonic()
        return result
    finally:
        turn.leave()
        if turn in queue._streams:
            turn.end_stream()


class WriteQueue:
    """It belongs to the running event loop.

    Args:
        send: Writes a request within a timeout, for which None stands for the table's default. It stops waiting and
            retrying once its last argument returns True.
        timed_out: Returns the error for a write whose own timeout has expired, perhaps while it was queued.
    """

    def __init__(self, new_batch: Callable[[Schema], RowBatch],
                 send: Callable[[RowRequest, float | None, Callable[[], bool]], Awaitable[Outcomes]],
                 timed_out: Callable[[float], Exception]) -> None:
        self._new_batch, self._send, self.timed_out = new_batch, send, timed_out
        self.loop = asyncio.get_running_loop()
        self.progressed_at = 0.0
        self._waiting: deque[_Request | _Turn] = deque()
        self._running: list[asyncio.Future[Any]] = []       # the futures of the request that has begun
        self._open: _Request | None = None                  # the last one that waits, if it can take more rows
        self._holder: _Turn | None = None                   # the turn that has begun
        self._given_up: set[asyncio.Future[Any]] = set()    # the requests that turns have left in flight
        self._streams: dict[_Turn, asyncio.Future[None]] = {}       # the ends of those that have begun
        self._sender: asyncio.Task[None] | None = None

    def write(self, operation: WriteOperation, timeout_s: float | None) -> asyncio.Future[Any]:
        """Queue one operation. Raises at once if it is invalid."""
        if (request := self._open) is not None and _takes(request, operation, timeout_s):
            request.operations.add(operation)
            return self._new_future(request)
        operations = RowRequest(self._new_batch(operation.schema), operation.schema)
        operations.add(operation)
        return self.write_alone(operations, timeout_s)

    def write_alone(self, operations: RowRequest, timeout_s: float | None) -> asyncio.Future[Any]:
        """Queue a request that has one outcome: that of a single operation, or of an atomic batch."""
        self._waiting.append(request := _Request(operations, [], [], timeout_s))
        self._start_sender()
        self._open = None if operations.is_atomic else request
        return self._new_future(request)

    async def send(self, operations: RowRequest, timeout_s: float | None) -> Outcomes:
        """Write one request within a turn."""
        async def send() -> Outcomes:
            return await self._send(operations, timeout_s, turn.ended.done)

        assert self._holder is not None
        turn, sending = self._holder, start_task(send(), self.loop, name="write rows")
        try:
            outcomes = await shielded(sending)
        except asyncio.CancelledError:
            self.hold_until(sending)
            raise
        self.note_progress()
        operations.confirm(outcomes)
        return outcomes

    def hold_until(self, request: asyncio.Future[Any]) -> None:
        """Let the later writes wait for a request whose turn was cancelled. No caller gets its error."""
        self._given_up.add(request)
        request.add_done_callback(self._given_up.discard)
        request.add_done_callback(lambda done: done.cancelled() or done.exception())

    def filler_of(self, data: object) -> Callable[..., bool]:
        """Return the `ArrowRows.fill` for the present turn's frame or stream.

        Call it for a second batch only when no later write can overtake the first.
        """
        is_independent = hasattr(type(data), "__len__") or isinstance(data, ArrowStream)
        if is_independent or self._holder is None:
            return ArrowRows.fill
        self._streams.setdefault(self._holder, self.loop.create_future())
        return self._holder.fill

    def reading_check(self) -> Callable[[], bool]:
        """Return a function that tells any thread whether the present turn is waiting for its stream's source."""
        turn = self._holder
        return lambda: turn is not None and turn.reading_since is not None

    def note_progress(self) -> None:
        """Record that a batch was written. Any thread may call it."""
        self.progressed_at = time.monotonic()

    async def flush(self, *, awaits_streams: bool = True) -> None:
        """Wait until all queued writes have their outcomes, or are given up, and then for the streams."""
        while pending := self._pending():
            self._start_sender()
            await asyncio.wait(pending)
        if awaits_streams and self._streams:
            await asyncio.wait(self._streams.values(), timeout=STREAM_END_S)
            await self.flush(awaits_streams=False)

    def _pending(self) -> list[asyncio.Future[Any]]:
        futures = itertools.chain(self._running, *(write.futures for write in (self._holder, *self._waiting) if write))
        return list(itertools.filterfalse(_is_done, futures))

    def _start_sender(self) -> None:
        if self._sender is None or self._sender.done():
            self._sender = start_task(self._send_all(), self.loop, name="write rows")

    async def _admission(self, turn: _Turn, timeout_s: float | None) -> None:
        """The timeout is one for each batch, so it does not expire while the batches of earlier writes complete."""
        timer: asyncio.TimerHandle | None

        def expire(timeout_s: float) -> None:
            nonlocal timer
            if (left_s := self.progressed_at + timeout_s - time.monotonic()) > 0:
                timer = self.loop.call_later(left_s, expire, timeout_s)
            else:
                _settle(admitted, self.timed_out(timeout_s))

        admitted = turn.admitted = self.loop.create_future()
        self._start_sender()
        timer = None if timeout_s is None else self.loop.call_later(timeout_s, expire, timeout_s)
        try:
            await admitted
        finally:
            if timer is not None:
                timer.cancel()

    def _new_future(self, request: _Request) -> asyncio.Future[Any]:
        request.futures.append(future := self.loop.create_future())
        request.marks.append(request.operations.batch.mark())
        if (timeout_s := request.timeout_s) is not None:
            timer = self.loop.call_later(timeout_s, lambda: _settle(future, self.timed_out(timeout_s)))
            future.add_done_callback(lambda _: timer.cancel())
        return future

    async def _send_all(self) -> None:
        try:
            while self._waiting or self._holder is not None:
                if self._holder is not None:
                    await self._await_turn(self._holder)
                    continue
                if self._given_up:
                    await asyncio.wait(self._given_up)
                    continue
                if isinstance(write := self._waiting[0], _Turn):
                    await self._admit(write)
                    continue
                self._waiting.popleft()
                self._running = write.futures
                if write is self._open:
                    self._open = None
                try:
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
                    write.operations.confirm(outcomes)
                    for position, future in enumerate(write.futures):
                        _settle(future, outcomes.get(position))
        except BaseException:       # The loop ends.
            for future in itertools.chain(self._running, *(write.futures for write in self._waiting)):
                future.cancel()
            for write in self._waiting:
                if isinstance(write, _Turn) and write.admitted is not None:
                    write.admitted.cancel()
            self._waiting.clear()
            self._open = None
            raise
        finally:
            self._sender, self._running = None, []

    async def _admit(self, turn: _Turn) -> None:
        """Remove the first turn from the queue, and let it begin if its task waits for that."""
        for _ in range(_START_ITERATIONS):
            if turn.admitted is None:
                await asyncio.sleep(0)
        self._waiting.popleft()
        if turn.admitted is None or turn.admitted.done():
            turn.leave()
        else:
            self._holder = turn
            turn.admitted.set_result(None)

    async def _await_turn(self, turn: _Turn) -> None:
        reading_s = 0 if (since := turn.reading_since) is None else time.monotonic() - since
        if reading_s >= SOURCE_PATIENCE_S:
            turn.leave()        # The source may be waiting for a later write.
        else:
            await asyncio.wait(turn.futures, timeout=SOURCE_PATIENCE_S - reading_s)


def _takes(request: _Request, operation: WriteOperation, timeout_s: float | None) -> bool:
    operations = request.operations
    return (request.timeout_s == timeout_s and operations.schema is operation.schema
            and operations.unrecorded == operation._unrecorded
            and operations.batch.size_bytes < BATCH_BYTES_MAX and operations.batch.count < WRITE_ROWS_MAX)


def _still_wanted(request: _Request) -> _Request:
    """Leave out the rows that were given up. The others keep their encoding, since a value may have changed since."""
    given = request.operations
    _, rows, indirect = given.batch.encoded()
    positions = [position for position, future in enumerate(request.futures) if not future.done()]
    marks = [(0, 0, 0), *request.marks]
    kept_rows, kept_indirect = bytearray(), bytearray(len(indirect))        # Cells refer to its offsets.
    for position in positions:
        (_, row_first, first), (_, row_end, end) = marks[position:position + 2]
        kept_rows += rows[row_first:row_end]
        kept_indirect[first:end] = indirect[first:end]
    kept = RowRequest(given.batch.restored(len(positions), bytes(kept_rows), bytes(kept_indirect)), given.schema)
    kept.unrecorded = given.unrecorded
    kept.kinds = [given.kinds[position] for position in positions]
    kept.conditions = {new: given.conditions[old] for new, old in enumerate(positions) if old in given.conditions}
    kept.changes = {new: given.changes[old] for new, old in enumerate(positions) if old in given.changes}
    return _Request(kept, [request.futures[position] for position in positions], [], request.timeout_s)


def _settle(future: asyncio.Future[Any], outcome: object) -> None:
    if future.done():       # It has timed out, or its task was cancelled.
        return
    if isinstance(outcome, Exception):
        future.set_exception(copy.copy(outcome))        # Each task adds its own traceback.
    else:
        future.set_result(outcome)
