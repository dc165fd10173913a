"""The synchronous client's sessions, which batch single-row operations as kudu-python's do.

    manual       apply() only buffers; flush() sends and waits
    sync         apply() sends and waits
    background   apply() buffers; a batch is sent when it fills half a buffer, or a second after its first operation

- Each operation that apply() accepted has one outcome: it was applied, its error is in get_pending_errors(), or
  discard() dropped it. The operations of a flush that Ctrl-C interrupted have an error.
- At most `max_num` buffers exist: apply() waits for the response to one before it starts another.
- Closing the client writes the buffered operations, unless an exception has left their manual session. A manual session
  that is dropped, or outlives the program, writes nothing: its batch may be unfinished, or older than other writes.
  That, and a failure that no call has raised, fail the client's close(), or else the exit.
- A table's batches are written one after the other, so operations on a row keep their order. (Kudu's clients promise
  that only within one batch.) In the mode `sync`, that holds for the calls of each thread.
- flush() returns when all earlier operations have their outcomes, whichever thread applied or sent them.
- After a fork, operations belong to the process that applied them: the child starts with none.
- A signal handler may call a session that its thread is already in. The lock is taken only within `uninterrupted`,
  `not_reentered` or on the event loop, and a batch that was taken is completed by the loop, not by a caller that the
  handler may have suspended.
- An atomic session sends a flush as one request, or not at all. Only its own flush() or close() sends it, because its
  batch may be unfinished.
Threads may share a session.
"""
import asyncio
import logging
import os
import sys
import threading
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final, Self

from kudu_storage._native.base import finalizer, not_reentered, uninterrupted
from kudu_storage.client.batcher import Batch, Gathering
from kudu_storage.client.blocking_client import BlockingClient
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.writer import SentWrite, Written
from kudu_storage.client.operations import WriteOperation
from kudu_storage.common.background.blocking import wrap_future
from kudu_storage.common.limits import MIB
from kudu_storage.common.process.forks import process_lock
from kudu_storage.common.process.process_end import at_process_end, fail_exit, is_clean_exit
from kudu_storage.common.process.weak_members import WeakMembers
from kudu_storage.errors import (
    CalledWithin,
    ClusterError,
    ConditionFailed,
    InvalidArgument,
    KuduInvalidArgument,
    KuduStorageError,
    RowError,
    RowErrors,
)
from kudu_storage.schema.row_values import UNSET
from kudu_storage.table.atomic_batch import not_atomic
from kudu_storage.table.conditions import values_of
from kudu_storage.table.dropped_sessions import note_dropped, take_dropped
from kudu_storage.table.methods import ERROR_LIMIT
from kudu_storage.table.operations import FlushMode
from kudu_storage.table.outcomes import error_of_row
lazy from kudu_storage.client.cluster.attempts import Attempt
lazy from kudu_storage.rpc.connection import Reply

_log = logging.getLogger(__name__)
FLUSH_MODES: Final[tuple[FlushMode, ...]] = ("sync", "background", "manual")        # by kudu-python's numbers
METRICS: Final = ("successful_inserts", "insert_ignore_errors", "successful_upserts", "upsert_ignore_errors",
                  "successful_updates", "update_ignore_errors", "successful_deletes", "delete_ignore_errors")
# Errors that get_pending_errors() may find; later ones are only counted.
ERRORS_MAX: Final = 100_000
_CUT_SHORT: Final = "the write was interrupted: the row may or may not have been written"


class KuduError:
    """A failed write operation and its error, as returned by Session.get_pending_errors(). Not an exception."""

    __slots__ = ("_is_rejection", "_operation", "code", "current", "message")

    def __init__(self, operation: WriteOperation, code: int, message: str,
                 current: dict[str, Any] | None = None, *, _is_rejection: bool = False) -> None:
        self._operation, self._is_rejection = operation, _is_rejection
        self.code = code
        """Kudu's status code: 1 if the row was not found, 6 if it is already present."""
        self.message = message
        """The reason, for people."""
        self.current = current
        """If the row did not have the values of `expect`, those that it has, by column name. Otherwise None."""

    def failed_op(self) -> str:
        """Return the failed operation as text, such as `INSERT int64 k=1`."""
        return repr(self._operation)

    def was_possibly_successful(self) -> bool:
        """Return True, as kudu-python always does. `code` shows whether a server rejected the row."""
        return True

    def __repr__(self) -> str:
        return f"KuduError('{statuses.status_text(self.code, self.message)}')"


class _Failures:
    """The errors that one call is to raise."""

    def __init__(self) -> None:
        self.count = 0
        self._rejected: list[KuduError] = []
        self._other: KuduError | None = None        # the first that is no rejection of its row, such as a timeout

    def add(self, errors: list[KuduError]) -> None:
        self.count += len(errors)
        self._rejected += errors[:ERROR_LIMIT - len(self._rejected)]
        self._other = self._other or next((error for error in errors if not error._is_rejection), None)

    def raise_with(self, errors: list[KuduError]) -> None:
        self.add(errors)
        if self._other is not None:
            raise statuses.cluster_error(statuses.IO_ERROR, f"failed to flush {self.count} operations: {self._other!r}",
                                         advice="get_pending_errors()")
        if self.count:
            raise RowErrors([_row_error(error) for error in self._rejected], self.count)


class _Sending:
    """Batches in flight, and those that were sent before them."""

    __slots__ = ("_done", "after", "tables")

    def __init__(self) -> None:
        self.tables: list[list[Batch]] = []
        self.after: list[Future[None]] = []
        self._done: Future[None] | None = None          # most have no waiter

    @property
    def done(self) -> Future[None]:
        """Ask for it only with the session's lock, while this is among its batches in flight."""
        if self._done is None:
            done: Future[None] = Future()
            done.set_running_or_notify_cancel()         # no waiter that is cancelled may end it for others
            self._done = done
        return self._done

    def end(self) -> None:
        if self._done is not None and not self._done.done():
            self._done.set_result(None)


class Session:
    """A buffer of single-row write operations that are sent in batches. Created by Client.new_session().

    In the flush mode "manual", operations are buffered until flush(). In "sync", apply() writes each operation before
    it returns. In "background", the session flushes by itself as the buffer fills or time passes.

    A background session is also flushed when it is garbage-collected, and when the program or a `multiprocessing`
    worker exits. A manual one then writes nothing, and fails the client's close() or the exit.
    """

    def __init__(self, client: BlockingClient, flush_mode: str | int = "manual", timeout_ms: int = 5000, *,
                 atomic: bool = False) -> None:
        self._is_atomic = atomic
        self._client = client
        self._timeout_s = timeout_ms / 1000
        self._mode = self._checked_mode(flush_mode)
        self._begin_anew()
        self._metrics = dict.fromkeys(METRICS, 0)
        self._buffer_bytes = 7 * MIB
        self._watermark = 0.5
        self._interval_s = 1.0
        self._buffers_max = 2
        self._is_abandoned = False                      # by an exception, after its last operation
        _sessions.add(self)
        _kept[id(self)] = client

    def _begin_anew(self) -> None:
        self._lock = threading.RLock()
        self._gathering = Gathering()
        self._sent: set[_Sending] = set()               # that have no outcome yet
        self._timer: threading.Timer | None = None
        self._errors: list[KuduError] = []
        self._overflowed = False
        self._unraised = _Failures()                    # in the background, since the last flush()
        self._pid = os.getpid()                         # last: other threads read it without a lock

    def _own(self) -> None:
        """Leave what was applied before a fork to the parent: its locks and threads are there, too."""
        if os.getpid() != self._pid:
            with uninterrupted, process_lock():
                if os.getpid() == self._pid:
                    return
                count = len(self._gathering)
                self._begin_anew()
            if count:
                _log.warning("%d operations were buffered in a session before the fork; they belong to the parent "
                             "process", count)

    # -- settings ------------------------------------------------------------------------------------------------------
    @property
    def flush_mode(self) -> FlushMode:
        """The flush mode: "manual", "sync" or "background"."""
        return self._mode

    def set_flush_mode(self, flush_mode: str | int = "manual") -> None:
        """Set the flush mode: "manual", "sync" or "background". Raises KuduBadStatus if writes are pending."""
        mode = self._checked_mode(flush_mode)
        self._own()
        with uninterrupted, self._lock:
            if self._gathering or self._sent:
                raise statuses.cluster_error(statuses.ILLEGAL_STATE,
                                             "Cannot change flush mode when writes are buffered")
            self._mode = mode

    def _checked_mode(self, given: str | int) -> FlushMode:
        mode = flush_mode_of(given)
        if self._is_atomic and mode != "manual":
            raise InvalidArgument(f'an atomic session needs the flush mode "manual", not "{mode}", because flush() '
                                  "ends each of its batches")
        return mode

    def set_timeout_ms(self, ms: int) -> None:
        """Set the timeout for writing each batch, in milliseconds."""
        self._timeout_s = max(int(ms), 1) / 1000

    def set_mutation_buffer_space(self, size_bytes: int) -> None:
        """Set the size of the buffer for pending operations, in bytes."""
        self._buffer_bytes = _unsigned(size_bytes, "size_t")

    def set_mutation_buffer_flush_watermark(self, watermark_pct: float) -> None:
        """Set the fraction of the buffer, from 0 to 1, at which a background flush starts."""
        if not 0 <= watermark_pct <= 1:
            raise KuduInvalidArgument(f"{watermark_pct * 100:.0f}: watermark must be between 0 and 100 inclusive",
                                      status="Invalid argument", code=statuses.INVALID_ARGUMENT)
        self._watermark = float(watermark_pct)

    def set_mutation_buffer_flush_interval(self, millis: int) -> None:
        """Set the time in milliseconds after which buffered operations are flushed in the background."""
        self._interval_s = _unsigned(millis, "unsigned int") / 1000

    def set_mutation_buffer_max_num(self, max_num: int) -> None:
        """Set the maximum number of background batches in flight; 0 means no limit."""
        self._buffers_max = _unsigned(max_num, "unsigned int")

    # -- operations ----------------------------------------------------------------------------------------------------
    def apply(self, op: WriteOperation) -> None:
        """Buffer a write operation, or in the flush mode "sync" write it.

        Raises:
            ClusterError: The operation was already applied, lacks a key column or does not fit in the buffer.
            KuduBadStatus: In the mode "sync", as for flush().
        """
        self._own()
        try:
            self._apply(op)
        except BaseException:
            self._gathering.is_incomplete = True
            raise

    def _apply(self, op: WriteOperation) -> None:
        if op.is_applied:
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, "this operation has already been applied",
                                         advice="create a new operation for each row")
        _require_key(op)
        if op._changes is not None and op._changes.is_needless:
            op.is_applied = True
            return
        if op._unrecorded:
            client = self._client
            client.run(op.table._add_enum_records(client.cluster, op._unrecorded, client._admin_timeout_s))
        if self._mode == "sync":
            self._apply_now(op)
            return
        while True:
            with not_reentered, self._lock:
                if self._mode == "manual":
                    self._gathering.add(op, self._buffer_bytes)
                    op.is_applied, self._is_abandoned = True, False
                    return
                if not self._buffers_max or len(self._sent) < self._buffers_max:
                    self._gathering.add(op)
                    op.is_applied = True
                    if self._gathering.size_bytes >= self._buffer_bytes * self._watermark:
                        with uninterrupted:
                            self._send()
                    elif self._timer is None:
                        with uninterrupted:
                            self._set_timer()
                    return
                in_flight = [sending.done for sending in self._sent]
            self._client.run(_wait(in_flight, asyncio.FIRST_COMPLETED))

    def _apply_now(self, op: WriteOperation) -> None:
        """Write the operation in its own batch, so that this caller gets its error and no other thread's."""
        alone = Gathering()
        alone.add(op)
        op.is_applied = True
        if errors := self._client._run_direct(_Flush(self, alone)):
            _Failures().raise_with(errors)

    def flush(self) -> None:
        """Send the buffered operations, and wait for all operations in flight. See get_pending_errors() after an error.

        Raises:
            RowErrors: Some rows were rejected. All others were written.
            ClusterError: Some operations failed for another reason, such as a timeout.
        """
        self._own()
        self._raise_unraised(self._client._run_direct(_Flush(self)))

    def discard(self) -> int:
        """Drop the buffered operations, and return their number. Operations in flight are not affected."""
        self._own()
        with uninterrupted, self._lock:
            self._stop_timer()
            count = len(self._gathering)
            self._gathering = Gathering()
        return count

    def close(self) -> None:
        """Flush for the last time, as the end of a `with` block does. A session holds nothing else."""
        self.flush()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> None:
        """Flush, unless the block was left by an exception: then what was not sent stays unwritten, and is logged."""
        if kind is None or is_clean_exit(error):
            self.close()
        else:
            self.abandon()
            self._drop_unsent()

    def _write_unobserved(self) -> None:
        """Flush unless the batch may be unfinished, and leave the errors to a later call."""
        if self._pid == os.getpid() and (self._gathering or self._sent) \
                and (self._mode == "background" or not (self._is_atomic or self._is_abandoned)):
            errors = self._client._run_direct(_Flush(self))
            with uninterrupted, self._lock:
                self._unraised.add(errors)

    def drain(self) -> None:
        """Flush for a client that is being closed. Raises KuduBadStatus for errors that no call has reported."""
        self._write_unobserved()
        if _kept.get(id(self)) is self:
            del _kept[id(self)]
        if self._pid == os.getpid() and self._errors:       # Otherwise get_pending_errors() has reported them.
            self._raise_unraised([])

    def abandon(self) -> None:
        """Like drain(), after an exception: a manual session sends nothing, and errors are logged."""
        self._is_abandoned = True
        self._drain_and_log()

    def _drain_and_log(self) -> bool:
        try:
            self.drain()
        except KuduStorageError as error:
            _log.error("%s", error)
            return False
        return True

    def _drop_unsent(self) -> int:
        """Return the number of operations whose loss the program does not expect, as it does after an exception."""
        if count := self.discard() if self._pid == os.getpid() else 0:
            _log.warning("%d operations of a session were never flushed, and are not written", count)
        return 0 if self._is_atomic or self._is_abandoned else count

    @finalizer
    def __del__(self) -> None:
        if not hasattr(self, "_is_abandoned") or sys.is_finalizing():
            return
        try:
            if self._mode == "manual":
                note_dropped(self._client, self._drop_unsent())
            self._write_unobserved()
        except CalledWithin:        # The garbage collector is running within the client's event loop.
            with uninterrupted, self._lock:
                self._send()
        if self._pid == os.getpid() and (self._sent or (self._errors and self._unraised.count)):
            _kept[id(self)] = self
            _sessions.add(self)
            for error in self._errors[:1]:
                _log.error("a session was garbage collected with errors, which closing its client raises: %r", error)
        else:
            _kept.pop(id(self), None)

    def has_pending_operations(self) -> bool:
        """Return whether any operations are buffered or in flight."""
        self._own()
        with uninterrupted, self._lock:
            return bool(self._gathering or self._sent)

    @property
    def pending_count(self) -> int:
        """The number of operations that are buffered or in flight."""
        self._own()
        with uninterrupted, self._lock:
            return len(self._gathering) + sum(batch.rows.count for sending in self._sent for batches in sending.tables
                                              for batch in batches if not batch.has_outcome)

    def get_pending_errors(self) -> tuple[list[KuduError], bool]:
        """Return and clear the errors of failed operations.

        Returns:
            The errors since the last call, and whether some were dropped because there were too many.
        """
        self._own()
        with uninterrupted, self._lock:
            found, self._errors = self._errors, []
            overflowed, self._overflowed = self._overflowed, False
        return found, overflowed

    def get_write_op_metrics(self) -> dict[str, int]:
        """Return the servers' counts of this session's operations, by kind and outcome."""
        self._own()
        with uninterrupted, self._lock:
            return dict(self._metrics)

    def _raise_unraised(self, errors: list[KuduError]) -> None:
        if errors or self._unraised.count:
            with uninterrupted, self._lock:
                failures, self._unraised = self._unraised, _Failures()
            failures.raise_with(errors)

    # -- in the background ---------------------------------------------------------------------------------------------
    def _set_timer(self) -> None:
        timer = threading.Timer(self._interval_s, self._send_late)
        timer.daemon = True
        with suppress(RuntimeError):        # no thread starts while the interpreter ends; end() flushes then
            timer.start()
            self._timer = timer

    def _stop_timer(self) -> None:
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()

    def _send_late(self) -> None:
        with self._lock:
            if self._timer is threading.current_thread():       # Otherwise it was cancelled after it had fired.
                self._send()

    def _send(self) -> None:
        """The caller has the lock."""
        sending = _Sending()
        self._take(sending)
        try:
            self._client.start(self._write_after(sending)).add_done_callback(
                lambda written: self._end_of(sending, written))
        except BaseException:
            self._end_of(sending)
            raise

    # -- writing -------------------------------------------------------------------------------------------------------
    def _take(self, sending: _Sending) -> None:
        """Send the buffered operations after all that were sent before. The caller holds the lock."""
        self._stop_timer()
        sending.after = [earlier.done for earlier in self._sent]
        self._sent.add(sending)
        sending.tables = self._gathering.take_atomic() if self._is_atomic else self._gathering.take()

    def _end_of(self, sending: _Sending, written: Future[list[KuduError]] | None = None) -> None:
        """Finish a batch. Without a response, its operations become errors. `written` is a background result."""
        left = [batch for batches in sending.tables for batch in batches if not batch.has_outcome]
        with self._lock:
            if written is not None and not left and not written.cancelled():
                self._unraised.add(written.result())
            for batch in left:
                errors = [KuduError(op, statuses.CANCELLED, _CUT_SHORT) for op in batch.operations]
                self._note_errors(batch, errors)
                self._unraised.add(errors)
            self._sent.discard(sending)
        sending.end()

    async def _write_after(self, sending: _Sending) -> list[KuduError]:
        if sending.after:
            await _wait(sending.after, asyncio.ALL_COMPLETED)
        deadline = Deadline(self._timeout_s)
        by_table = await asyncio.gather(*(self._write_table(batches, deadline) for batches in sending.tables))
        return [*errors for errors in by_table]

    async def _write_table(self, batches: list[Batch], deadline: Deadline, sent: SentWrite | None = None
                           ) -> list[KuduError]:
        """Return the errors. `sent` is the first attempt of the only batch."""
        failed, writer = [], self._client.cluster.writer
        for batch in batches:
            try:
                if batch.refusal is not None:
                    raise not_atomic(batch.refusal)
                written = await (writer.write(batch.table, batch.rows, deadline, batch.conditions) if sent is None
                                 else writer.adopt(sent, deadline))
            except ClusterError as error:
                errors = [KuduError(op, error.code, _message_of(error)) for op in batch.operations]
            except InvalidArgument as error:        # the batch cannot be routed, so nothing of it was sent
                errors = [KuduError(op, statuses.INVALID_ARGUMENT, error.detail) for op in batch.operations]
            else:
                errors = _errors_of(batch, written)
                self._count(written)
            self._note_errors(batch, errors)
            failed += errors
        return failed

    def _count(self, written: Written) -> None:
        with self._lock:
            for reported in written.metrics:
                for name in METRICS:
                    self._metrics[name] += getattr(reported, name)

    def _note_errors(self, batch: Batch, errors: list[KuduError]) -> None:
        with self._lock:
            if batch.has_outcome:           # its write was cancelled, and _end_of() has noted that
                return
            batch.has_outcome = True
            failed = {id(error._operation) for error in errors}
            for op in () if errors and self._is_atomic else batch.operations[:batch.rows.count]:
                if op._changes is not None and id(op) not in failed:
                    op._changes.confirm()
            room = ERRORS_MAX - len(self._errors)
            self._errors += errors[:room]
            self._overflowed |= len(errors) > room


class _Flush:
    """Writes the operations of `alone`, or else the buffered ones, on the loop. Implements DirectCall.

    Its result is their errors.
    """

    __slots__ = ("_alone", "_sending", "_sent", "_session", "_writer")

    def __init__(self, session: Session, alone: Gathering | None = None) -> None:
        self._session, self._alone, self._writer = session, alone, session._client.cluster.writer
        self._sending = _Sending()
        self._sent: SentWrite | None = None

    def send(self) -> Attempt | None:
        session, sending = self._session, self._sending
        with session._lock:
            if self._alone is None:
                session._take(sending)
            else:
                sending.tables = self._alone.take()
                session._sent.add(sending)
        if not sending.after and len(sending.tables) == 1 and len(batches := sending.tables[0]) == 1 \
                and batches[0].refusal is None:
            self._sent = self._writer.send(batches[0].table, batches[0].rows, session._timeout_s, batches[0].conditions)
        return None if self._sent is None else self._sent.attempt

    def result_of(self, reply: Reply) -> list[KuduError] | None:
        assert self._sent is not None
        if (written := self._writer.outcome_of(self._sent, reply)) is None:
            return None
        batch = self._sending.tables[0][0]
        errors = _errors_of(batch, written)
        self._session._count(written)
        self._session._note_errors(batch, errors)
        return errors

    async def run(self) -> list[KuduError]:
        session, sent = self._session, self._sent
        if sent is None:
            return await session._write_after(self._sending)
        return await session._write_table(self._sending.tables[0], Deadline(session._timeout_s, sent.sent_at), sent)

    def close(self) -> None:
        if self._sent is not None:
            self._writer.release(self._sent)
        self._session._end_of(self._sending)


_sessions: WeakMembers[Session] = WeakMembers()
# By each session's id(): its client, which a garbage cycle would otherwise close first, or itself once it was dropped.
_kept: dict[int, object] = {}


def sessions_of(client: BlockingClient) -> list[Session]:
    return [session for session in _sessions if session._client is client]


def dropped_error(client: BlockingClient) -> ClusterError | None:
    """Take the error for the client's manual sessions that were dropped without a flush, if there were any."""
    if not (count := take_dropped(client)):
        return None
    return statuses.cluster_error(statuses.INCOMPLETE, f"{count} operations of sessions that were not flushed are not "
                                  "written", advice="flush() or discard() a session before you drop it")


def _drain_sessions() -> None:
    for session in _sessions:
        if session._mode != "manual":
            session._write_unobserved()


def _end_sessions() -> None:
    for session in _sessions:
        unsent_count = session._drop_unsent() if session._mode == "manual" else 0
        if not session._drain_and_log() or unsent_count:
            fail_exit()


at_process_end(flush=_drain_sessions, end=_end_sessions)


async def _wait(futures: list[Future[None]], until: str) -> None:
    await asyncio.wait([wrap_future(future) for future in futures], return_when=until)


def _errors_of(batch: Batch, written: Written) -> list[KuduError]:
    errors = [KuduError(batch.operations[refused.position], refused.code, refused.message,
                        None if refused.current is None else values_of(batch.table.client_schema, refused.current),
                        _is_rejection=True)
              for refused in written.refused]
    for lost in written.lost:
        message = _message_of(lost.error)
        errors += [KuduError(batch.operations[position], lost.error.code, message) for position in lost.positions]
    return errors


def _row_error(error: KuduError) -> RowError:
    op, info = error._operation, error._operation.table.info
    cells = op.row.cells()
    has_key = info.given_key_count == info.schema.key_column_count      # A server assigns the rest of a non-unique one.
    key = [cells[position] for position in range(info.given_key_count) if has_key]
    found = error_of_row(info.schema, error.code, op.op.name.lower(), key, error.message)
    return found if error.current is None else \
        ConditionFailed(found.operation, found.key, found.reason, error.current, key_text=found.key_text)


def flush_mode_of(given: str | int) -> FlushMode:
    """Return the name of a flush mode. Raises ValueError."""
    if isinstance(given, int) and 0 <= given < len(FLUSH_MODES):
        return FLUSH_MODES[given]
    for mode in FLUSH_MODES:
        if mode == str(given).lower():
            return mode
    raise ValueError(f"Invalid flush mode: {given}")


def _unsigned(value: Any, kind: str) -> int:
    if int(value) < 0:
        raise OverflowError(f"can't convert negative value to {kind}")
    return int(value)


def _message_of(error: ClusterError) -> str:
    return error.detail.removeprefix(f"{error.status}: ")


def _require_key(op: WriteOperation) -> None:
    values = op.row.values
    for position in range(op.table.info.given_key_count):
        if values[position] is UNSET:
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, f"Key not specified: {op!r}")
