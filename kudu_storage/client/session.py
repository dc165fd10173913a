"""Sessions: single operations gathered into batches, as kudu-python's are. For the synchronous client.

    manual       apply() only gathers; flush() sends and waits
    sync         apply() sends and waits
    background   apply() sends what is gathered when it is half a buffer, and a second after its first operation

 G1  Each operation that apply() took has one outcome: it stands, or its error is in get_pending_errors(). Those of a
     flush that Ctrl-C ended have an error.
 G2  At most `max_num` buffers exist: apply() waits for one to be answered before it begins another.
 G3  What was applied in the background is written also when the interpreter ends. Operations that were gathered and
     never flushed are logged with their number, then and when a session is dropped. So are errors that no call told.
 G4  Batches of a table are written one after the other, so operations on a row keep their order. (Upstream's clients
     promise that for one batch alone.) In `sync` that holds for the calls of each thread.
 G5  flush() returns when all that was applied before has its outcome, whichever thread applied or sent it.
 G6  After a fork operations belong to the process that applied them: the child begins with none.
Threads may share a session.
"""
from __future__ import annotations

import asyncio
import logging
import os
import sys
import threading
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Final, Self

from kudu_storage._native.base.uninterrupted import finalizer, uninterrupted
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.writing import Written
from kudu_storage.client.gathering import Batch, Gathering
from kudu_storage.client.operations import WriteOperation
from kudu_storage.common.limits import MIB
from kudu_storage.common.row_values import UNSET
from kudu_storage.errors import ClusterError, KuduInvalidArgument
from kudu_storage.table.operations import FlushMode

if TYPE_CHECKING:
    from kudu_storage.client.client import Client

_log = logging.getLogger(__name__)
FLUSH_MODES: Final[tuple[FlushMode, ...]] = ("sync", "background", "manual")        # by kudu-python's numbers
METRICS: Final = ("successful_inserts", "insert_ignore_errors", "successful_upserts", "upsert_ignore_errors",
                  "successful_updates", "update_ignore_errors", "successful_deletes", "delete_ignore_errors")
# Errors that get_pending_errors() may find; later ones are only counted.
ERRORS_MAX: Final = 100_000
_FLUSH_FAILED: Final = "failed to flush data: error details are available via KuduSession::GetPendingErrors()"
_CUT_SHORT: Final = "the write was interrupted: the row may have been written, or not"


class KuduError:
    """An operation that does not stand, and why. No exception."""

    __slots__ = ("_operation", "code", "message")

    def __init__(self, operation: WriteOperation, code: int, message: str) -> None:
        self._operation = operation
        self.code = code                # kudu.AppStatusPB.ErrorCode
        self.message = message

    def failed_op(self) -> str:
        """As `INSERT int64 k=1`."""
        return repr(self._operation)

    def was_possibly_successful(self) -> bool:
        """Always True, as in kudu-python. `code` tells more: of a row that a server refused it is certain."""
        return True

    def __repr__(self) -> str:
        return f"KuduError('{statuses.status_text(self.code, self.message)}')"


class _Sending:
    """Batches on their way, and those that went before them."""

    __slots__ = ("after", "done", "tables")

    def __init__(self) -> None:
        self.tables: list[list[Batch]] = []
        self.after: list[Future[None]] = []
        self.done: Future[None] = Future()
        self.done.set_running_or_notify_cancel()        # no waiter that is cancelled may end it for others


class Session:
    """Made by Client.new_session()."""

    def __init__(self, client: Client, flush_mode: str | int = "manual", timeout_ms: int = 5000) -> None:
        self._client = client
        self._timeout_s = timeout_ms / 1000
        self._mode = flush_mode_of(flush_mode)
        self._begin_anew()
        self._metrics = dict.fromkeys(METRICS, 0)
        self._buffer_bytes = 7 * MIB
        self._watermark = 0.5
        self._interval_s = 1.0
        self._buffers_max = 2

    def _begin_anew(self) -> None:
        self._pid = os.getpid()
        self._lock = threading.RLock()
        self._answered = threading.Condition(self._lock)
        self._gathering = Gathering()
        self._sent: set[_Sending] = set()               # that have no outcome yet
        self._timer: threading.Timer | None = None
        self._errors: list[KuduError] = []
        self._overflowed = False
        self._had_errors = False                        # in the background, since the last flush()

    def _own(self) -> None:
        """Leave what was applied before a fork to the parent (G6): its locks and threads are there, too."""
        if os.getpid() != self._pid:
            count = len(self._gathering)
            self._begin_anew()
            if count:
                _log.warning("%d operations of a session were applied before a fork: its parent has them", count)

    # -- settings ------------------------------------------------------------------------------------------------------
    def set_flush_mode(self, flush_mode: str | int = "manual") -> None:
        """'manual', 'sync' or 'background'. Raises KuduBadStatus while operations wait."""
        mode = flush_mode_of(flush_mode)
        self._own()
        with self._lock:
            if self._gathering or self._sent:
                raise statuses.cluster_error(statuses.ILLEGAL_STATE,
                                             "Cannot change flush mode when writes are buffered")
            self._mode = mode

    def set_timeout_ms(self, ms: int) -> None:
        """For each batch."""
        self._timeout_s = max(int(ms), 1) / 1000

    def set_mutation_buffer_space(self, size_bytes: int) -> None:
        """Bytes of operations that are gathered, or under way in the background."""
        self._buffer_bytes = _unsigned(size_bytes, "size_t")

    def set_mutation_buffer_flush_watermark(self, watermark_pct: float) -> None:
        """In the background, send what is gathered when it takes this part of the space: 0 to 1."""
        if not 0 <= watermark_pct <= 1:
            raise KuduInvalidArgument(f"{watermark_pct * 100:.0f}: watermark must be between 0 and 100 inclusive",
                                      status="Invalid argument", code=statuses.INVALID_ARGUMENT)
        self._watermark = float(watermark_pct)

    def set_mutation_buffer_flush_interval(self, millis: int) -> None:
        """In the background, send what is gathered after so long."""
        self._interval_s = _unsigned(millis, "unsigned int") / 1000

    def set_mutation_buffer_max_num(self, max_num: int) -> None:
        """Batches that may exist at a time; 0: any number."""
        self._buffers_max = _unsigned(max_num, "unsigned int")

    # -- operations ----------------------------------------------------------------------------------------------------
    def apply(self, op: WriteOperation) -> None:
        """Take an operation; see the modes. Raises KuduBadStatus: it was applied before, lacks a key column, or there
        is no room for it; and in `sync` when a server refused it."""
        self._own()
        if op.is_applied:
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, "this operation was applied already",
                                         advice="make another one for each row")
        _require_key(op)
        if self._mode == "sync":
            self._apply_now(op)
            return
        with self._lock:
            if self._mode == "background":
                self._wait_for_room()
            self._gathering.add(op, self._buffer_bytes if self._mode == "manual" else None)
            op.is_applied = True
            if self._mode == "background":
                if self._gathering.size_bytes >= self._buffer_bytes * self._watermark:
                    self._send()
                elif self._timer is None:
                    self._set_timer()

    def _apply_now(self, op: WriteOperation) -> None:
        """By itself: its error is for this caller, and other threads' operations are theirs."""
        alone, sending = Gathering(), _Sending()
        alone.add(op)
        op.is_applied = True
        sending.tables = alone.take()
        if self._write_now(sending):
            raise statuses.cluster_error(statuses.IO_ERROR, _FLUSH_FAILED)

    def flush(self) -> None:
        """Send what is gathered, and wait for all that was sent. Raises KuduBadStatus if any operation does not stand;
        get_pending_errors() tells which."""
        self._own()
        had_errors = self._write_now(_Sending(), gathered=True)
        with self._lock:
            had_errors, self._had_errors = had_errors or self._had_errors, False
        if had_errors:
            raise statuses.cluster_error(statuses.IO_ERROR, _FLUSH_FAILED)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Flush, unless the block was left by an exception: then what was not sent stays unwritten, and is logged."""
        if kind is None:
            self.flush()
        else:
            self.end()

    def end(self) -> None:
        """The interpreter ends, or the session is dropped (G3)."""
        if self._pid != os.getpid():
            return
        if self._mode == "background" and (self._gathering or self._sent):
            try:
                self.flush()
            except ClusterError as error:
                _log.error("%s; the first: %s", error, next(iter(self._errors), None))
        elif self._had_errors and (errors := self._errors[:1]):     # get_pending_errors() has not told of them
            self._had_errors = False
            _log.error("%s; the first: %s", _FLUSH_FAILED, *errors)
        count = len(self._gathering)
        self._gathering = Gathering()
        if count:
            _log.warning("%d operations of a session were never flushed, and are not written", count)

    @finalizer
    def __del__(self) -> None:
        if hasattr(self, "_had_errors") and (self._gathering or self._had_errors) and not sys.is_finalizing():
            self.end()

    def has_pending_operations(self) -> bool:
        """Whether operations wait for a flush or for an answer."""
        self._own()
        with self._lock:
            return bool(self._gathering or self._sent)

    def get_pending_errors(self) -> tuple[list[KuduError], bool]:
        """The errors since the last call, and whether there were more than are kept."""
        with self._lock:
            found, self._errors = self._errors, []
            overflowed, self._overflowed = self._overflowed, False
        return found, overflowed

    def get_write_op_metrics(self) -> dict[str, int]:
        """What became of all operations of this session, by kind, as the servers counted."""
        with self._lock:
            return dict(self._metrics)

    # -- in the background ---------------------------------------------------------------------------------------------
    def _wait_for_room(self) -> None:
        while self._buffers_max and len(self._sent) >= self._buffers_max:
            self._answered.wait()

    def _set_timer(self) -> None:
        self._timer = threading.Timer(self._interval_s, self._send_late)
        self._timer.daemon = True
        self._timer.start()

    def _stop_timer(self) -> None:
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()

    def _send_late(self) -> None:
        with self._lock:
            self._timer = None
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
        """Put what is gathered behind all that was sent before. The caller has the lock."""
        self._stop_timer()
        sending.after = [earlier.done for earlier in self._sent]
        self._sent.add(sending)
        sending.tables = self._gathering.take()

    def _write_now(self, sending: _Sending, *, gathered: bool = False) -> bool:
        """Write it, or what is gathered, and wait. Whether there were errors."""
        try:
            with uninterrupted, self._lock:
                if gathered:
                    self._take(sending)
                else:
                    self._sent.add(sending)
            return self._client.run(self._write_after(sending))
        finally:
            self._end_of(sending)

    def _end_of(self, sending: _Sending, written: Future[bool] | None = None) -> None:
        """It is answered, or never will be: then its operations are among the errors. written: in the background."""
        left = [batch for batches in sending.tables for batch in batches if not batch.has_outcome]
        with self._answered:
            if written is not None and not left:
                self._had_errors |= written.result()
            for batch in left:
                self._note_errors(batch, [KuduError(op, statuses.CANCELLED, _CUT_SHORT) for op in batch.operations])
                self._had_errors = True
            self._sent.discard(sending)
            self._answered.notify_all()
        if not sending.done.done():
            sending.done.set_result(None)

    async def _write_after(self, sending: _Sending) -> bool:
        if sending.after:
            await asyncio.wait([asyncio.wrap_future(earlier) for earlier in sending.after])
        deadline = Deadline(self._timeout_s)
        return any(await asyncio.gather(*(self._write_table(batches, deadline) for batches in sending.tables)))

    async def _write_table(self, batches: list[Batch], deadline: Deadline) -> bool:
        had_errors = False
        for batch in batches:
            try:
                written = await self._client.cluster.writer.write(batch.table, batch.rows, deadline)
            except ClusterError as error:
                errors = [KuduError(op, error.code, _message_of(error)) for op in batch.operations]
            else:
                errors = _errors_of(batch, written)
                self._count(written)
            self._note_errors(batch, errors)
            had_errors |= bool(errors)
        return had_errors

    def _count(self, written: Written) -> None:
        with self._lock:
            for name in METRICS:
                self._metrics[name] += written.metrics.totals.get(name, 0)

    def _note_errors(self, batch: Batch, errors: list[KuduError]) -> None:
        with self._lock:
            if batch.has_outcome:           # its caller was interrupted, and has told the session so
                return
            batch.has_outcome = True
            room = ERRORS_MAX - len(self._errors)
            self._errors += errors[:room]
            self._overflowed |= len(errors) > room


def _errors_of(batch: Batch, written: Written) -> list[KuduError]:
    errors = [KuduError(batch.operations[refused.position], refused.code, refused.message)
              for refused in written.refused]
    for lost in written.lost:
        message = _message_of(lost.error)
        errors += [KuduError(batch.operations[position], lost.error.code, message) for position in lost.positions]
    return errors


def flush_mode_of(given: str | int) -> FlushMode:
    """Its name. Raises ValueError."""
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
