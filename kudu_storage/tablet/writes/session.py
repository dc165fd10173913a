"""Write sessions, which collect operations into batches of one write request each, and report row errors.

    manual       apply() only buffers; flush() sends and waits
    sync         apply() sends and waits
    background   apply() sends full batches without waiting; the rest is sent within a second

- The buffered and unfinished operations are bounded. At the limit, apply() raises SessionFull (manual) or waits.
- Every operation that apply() accepts completes exactly once: it is applied, or its error is in get_pending_errors().
  An error of the log itself is raised, and operations that are certainly not in the log are kept for the next flush().
  Only discard() drops operations silently.
- Closing the tablet flushes its sessions, and the exit those that are not manual. Operations that are not written then,
  or were in a manual session that was dropped or left by an exception, are counted in an exception or a log message. So
  are those whose outcome is unknown then, unless a call has raised their error.
- The lock is never held during a wait. Meanwhile another thread, or a signal handler of this one, may send and complete
  the next batches, so the front of the queue is read again after each wait. It may also take batches out that have not
  completed, to send them again or to drop them. A flush then begins anew, or raises.
- A guest of a shared tablet withdraws a batch when a wait for it is given up. Unless the owner had begun it, the batch
  is then unsent again, as one that waits for a transaction is in the owner.
- If the session has failed to write and has taken no operation since, closing writes none that would undo a later
  change of its row (table/newer_rows.py). What other sessions held by then is not later. flush() writes all.

Threads may share a session.
"""
import contextlib
import weakref
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kudu_storage._native.base import StepLock, finalizer, interruptible, uninterrupted
from kudu_storage._native.rows import Gatherer, RowBatch
from kudu_storage.common import hybrid_time
from kudu_storage.common.arguments import bounded, milliseconds, seconds
from kudu_storage.common.background.blocking import withdrawable
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.threads import Timer, is_background_thread, start_thread
from kudu_storage.common.limits import MIB
from kudu_storage.common.process.process_end import fail_exit, is_clean_exit
from kudu_storage.common.sizes import parse_bytes
from kudu_storage.common.times import Duration
from kudu_storage.errors import (
    InvalidArgument,
    KuduStorageError,
    LogBackpressure,
    LogPoisoned,
    MemoryBackpressure,
    NoSpace,
    OutcomeUnknown,
    RequestWithdrawn,
    RowError,
    RowErrors,
    RowInvalid,
    SchemaMismatch,
    SessionFull,
)
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.table.dropped_sessions import note_dropped
from kudu_storage.table.operations import FlushMode, Record, WriteOperation, schema_of
from kudu_storage.table.outcomes import row_errors
from kudu_storage.table.row_writes import NewOperations
from kudu_storage.tablet.writes.leader import AnyLeader, SentBatch
from kudu_storage.tablet.writes.open_sessions import (
    DROPPED,
    Unfinished,
    note_closed,
    note_open,
    open_sessions,
)
from kudu_storage.tablet.writes.rejected_rows import DetailedKinds, RejectedRows, is_awaited
from kudu_storage.tablet.writes.unsent_batches import TabletReads, without_newer_rows
lazy from kudu_storage.schema.origins import Changes
lazy from kudu_storage.schema.schema import Schema

_log = get_logger(__name__)
_UNOBSERVED_TIMEOUT_S: Final = 30.0
FLUSH_MODES: Final[dict[str, FlushMode]] = {
    "manual": "manual", "sync": "sync", "background": "background",
    "manual_flush": "manual", "auto_flush_sync": "sync", "auto_flush_background": "background"}
BATCH_BYTES: Final = MIB            # a write request's operations


@dataclass(slots=True, eq=False)
class _Sent:
    """A batch in the log or its queue, whose row results have not been collected yet."""

    operation: SentBatch
    batch: RowBatch
    kinds: list[int]
    is_discarded: bool = False      # It is dropped if its withdrawal succeeds.
    is_reported: bool = False       # A call has raised its error.

    @property
    def is_lost(self) -> bool:
        """Whether the batch was lost for lack of space or withdrawn, and is not in the log."""
        return self.operation.is_lost

    @property
    def is_in_doubt(self) -> bool:
        """Whether the batch may or may not be in the log."""
        operation = self.operation
        return not (operation.acknowledged and (self.is_lost or isinstance(operation.error, SchemaMismatch | None)))

    @property
    def is_known_to_caller(self) -> bool:
        """Whether the program has given the batch up, or has a call that will raise its error."""
        return self.is_discarded or is_awaited(self.kinds)


class Session(NewOperations[WriteOperation]):
    """A write session, which batches row operations and reports their errors. Use `Tablet.new_session()`.

    In the mode "manual", `apply()` only buffers. In "sync" it writes and waits, and in "background" it sends each full
    batch of 1 MiB. Threads may share a session: a rejected row is then raised once, by the next `flush()` of any
    thread, or in "sync" by its own `apply()`.

    The buffered rows are written when the session or its tablet is closed. If an exception leaves either `with` block,
    those of a manual session are discarded, and a warning gives their number. So are those of one that is
    garbage-collected or outlives the program, and closing the tablet then raises, or the program exits with 120.
    If the session's last flush has failed, closing drops the operations that would undo a later change of their rows,
    with a warning.
    """

    def __init__(self, leader: AnyLeader, reads: TabletReads, *, flush_mode: str = "manual",
                 timeout: float | None = None, buffer_size: int | str = 64 * MIB, error_limit: int = 1000,
                 flush_interval: float = 1.0, _table: Hashable = None,
                 _record: Callable[[Sequence[type], float | None], None]) -> None:
        self._leader, self._reads, self._table, self._record = leader, weakref.ref(reads), _table, _record
        self._used_at = 0                               # the hybrid time of its failure, or of its last completed batch
        self._earlier: list[RowBatch] | None = None     # what other sessions held at its failure; None without one
        self._lock = StepLock("a session method")
        self._timeout = timeout
        self._buffer_bytes = parse_bytes(buffer_size)
        self._interval = flush_interval
        self._sealed: deque[tuple[RowBatch, list[int]]] = deque()
        self._gathered = Gatherer()
        self._changes: dict[int, Changes] = {}          # of the gathered operations, by position
        self._sent: deque[_Sent] = deque()
        self._held_bytes = 0                            # of sealed and sent batches
        self._requeue_count = self._drop_count = 0      # Each is raised before the queues change.
        self._rejected = RejectedRows(error_limit)
        self._failure: KuduStorageError | None = None   # of a flush in the background
        self._has_raised = False                        # A call has raised the last failure to write.
        self._timer: Timer | None = None
        self._closed = False
        self._mode = _mode(flush_mode)
        note_open(self, (leader, reads))

    @property
    def leader(self) -> AnyLeader:
        """The leader of the session's tablet."""
        return self._leader

    def _new_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None) -> WriteOperation:
        return WriteOperation(kind, self._leader.rows.schema, record, expect, self._table)

    def _record_enums(self, classes: Sequence[type], timeout: Duration | None = None) -> None:
        self._record(classes, self._timeout)

    @property
    def flush_mode(self) -> FlushMode:
        """The flush mode: "manual", "sync" or "background"."""
        return self._mode

    def set_flush_mode(self, flush_mode: str) -> None:
        """Change the flush mode. Raises InvalidArgument while operations are pending."""
        with uninterrupted, self._lock:
            if self.has_pending_operations():
                raise InvalidArgument("cannot change the flush mode while operations are buffered",
                                      advice="flush() first")
            self._mode = _mode(flush_mode)

    def set_timeout_ms(self, timeout_ms: float) -> None:
        """Set how long `flush()` waits by default, in milliseconds."""
        self._timeout = milliseconds(timeout_ms, "a timeout in ms")

    def set_mutation_buffer_space(self, size_bytes: int) -> None:
        """Change `buffer_size`, the limit on buffered operations."""
        self._buffer_bytes = parse_bytes(size_bytes)

    def set_mutation_buffer_flush_interval(self, millis: int) -> None:
        """Change `flush_interval`, in milliseconds: how long an operation stays buffered in background mode."""
        self._interval = bounded(millis, "an interval in ms") / 1000

    # -- operations ----------------------------------------------------------------------------------------------------
    def apply(self, operation: WriteOperation) -> None:
        """Add one operation. It is validated against the schema here; if it is invalid, the session is unchanged.

        In sync and background mode, it can also raise the errors of `flush()`.

        Raises:
            InvalidArgument: A value has the wrong type, is out of range or is too large.
            SessionFull: In manual mode, the buffer is full. Call `flush()` first.
            RowErrors: In sync mode, the row was rejected.
        """
        self._require_open()
        schema = schema_of(operation)
        if operation._unrecorded:
            self._record_enums(operation._unrecorded)
        if self._mode == "sync":
            self._apply_now(operation)
            return
        gathered = self._gathered
        if self._mode == "manual" and self._held_bytes + gathered.size_bytes >= self._buffer_bytes:
            raise SessionFull(f"the session's buffer would hold {self._held_bytes + gathered.size_bytes} bytes of "
                              f"operations, but its limit is {self._buffer_bytes}",
                              advice="flush(), or a larger buffer_size")
        if operation._changes is None:
            while not gathered.add(schema, operation.kind, operation.values, operation._condition):
                self._begin(schema)
        elif not operation._is_needless:
            while not self._add_changes(operation, operation._changes):
                self._begin(schema)
        self._earlier = None
        if gathered.size_bytes >= BATCH_BYTES:
            self._send_full()
        elif self._mode == "background" and self._timer is None:
            self._start_timer()

    def _apply_now(self, operation: WriteOperation) -> None:
        """Write an operation in a batch of its own, so that its error is raised here and not in another thread."""
        batch, kinds, changes = self._leader.new_batch(operation.schema), DetailedKinds(), operation._changes
        kinds.changes, kinds.is_awaited = {} if changes is None else {0: changes}, True
        if changes is None or not operation._is_needless:
            batch.add(operation.kind, operation.values)
            batch.conditions = None if operation._condition is None else {0: operation._condition}
            kinds.append(operation.kind)
        with uninterrupted:
            with self._lock:
                self._require_open()
                self._earlier, drop_count = None, self._drop_count
                if kinds:
                    self._sealed.append((batch, kinds))
                    self._held_bytes += batch.size_bytes
            try:
                self._write_all(self._timeout, drop_count)
            except BaseException:
                with self._lock:
                    self._rejected.stop_awaiting(kinds)
                raise
            with self._lock:
                self._rejected.stop_awaiting(kinds)
                self._rejected.raise_unraised()

    def flush(self, timeout: Duration | None = None) -> None:
        """Send the buffered operations and wait until they are durable and visible to reads.

        Raises:
            RowErrors: Some rows were rejected. All others were written.
            WaitTimeout: The timeout expired. Nothing is lost; call `flush()` again.
            NoSpace: The disk is full. Operations that are not in the log are kept for the next `flush()`.
            MemoryBackpressure: The memory budget is exhausted. Operations are kept, as for `NoSpace`.
            OutcomeUnknown: Another thread has dropped operations meanwhile, or the owner cannot tell their outcome.
            LogPoisoned: A log write or sync failed.
            TabletFailed: The tablet failed and must be opened again.
            TabletClosed: The tablet is closed.
        """
        timeout = self._timeout if timeout is None else seconds(timeout)
        with uninterrupted:
            self._write_all(timeout, self._drop_count)
            self._raise_row_errors()

    async def flush_async(self) -> None:
        """Like `flush()`, but without blocking the event loop while the log is written.

        Raises as `flush()`. Where that would wait for memory, this raises MemoryBackpressure at once: sleep, then call
        it again.
        """
        try:
            await self._write_all_async()
        except KuduStorageError as error:
            self._note_reported(error)
            raise
        with uninterrupted:
            self._raise_row_errors()

    async def _write_all_async(self) -> None:
        drop_count = self._drop_count
        with uninterrupted:
            self._begin_flush()
        while True:
            with uninterrupted, self._lock:
                requeue_count = self._requeue_count
            # A withdrawn batch is unsent again.
            with contextlib.suppress(RequestWithdrawn), self._noting_failure():
                await self._write_sealed_async()
                if requeue_count == self._requeue_count:
                    break
        self._require_no_drop(drop_count)

    async def _write_sealed_async(self) -> None:
        while self._sealed:
            self._leader.wait_for_room(0)
            try:
                with uninterrupted:
                    self._send_one()
            except LogBackpressure:
                oldest = self._leader.oldest()
                if oldest is not None:
                    await oldest.token
                    self._leader.settle(oldest)
                else:                   # the tablet is quiesced
                    await withdrawable(self._leader.wait_oldest)
        while (sent := self._oldest()) is not None:
            with contextlib.suppress(NoSpace):      # reported by settle()
                await sent.operation.token
            with uninterrupted:
                self._complete(sent)

    def discard(self) -> int:
        """Drop the buffered operations, and return their number. Those that were sent to the log are not affected."""
        with uninterrupted, self._lock:
            self._stop_timer()
            self._seal()
            self._take_back_lost()
            count = self._unsent_count
            withdrawn = [sent for sent in self._sent if sent.operation.is_withdrawn and not sent.is_discarded]
            self._drop_count += bool(count or withdrawn)
            self._held_bytes -= sum(batch.size_bytes for batch, _ in self._sealed)
            self._sealed.clear()
            for sent in withdrawn:
                sent.is_discarded = True
        return count

    def has_pending_operations(self) -> bool:
        """Return whether some operations have not completed yet."""
        return bool(self._sealed or self._sent or self._gathered.count)

    @property
    def has_news(self) -> bool:
        """Whether `flush()` has something to do or to raise, including the error of a background flush."""
        with uninterrupted, self._lock:
            return self.has_pending_operations() or self._rejected.unraised_count > 0 or self._failure is not None

    def get_pending_errors(self) -> tuple[list[RowError], bool]:
        """Return the rows rejected since the last call, and whether there were more than `error_limit` of them."""
        with uninterrupted, self._lock:
            return self._rejected.take_pending()

    def close(self) -> None:
        """Flush the remaining operations and close the session. Idempotent.

        Raises as `flush()`. If operations remain unwritten, the session stays open: call `close()` again, or let the
        tablet's `close()` retry.
        """
        if self._closed:
            return
        try:
            self.keep_newer_rows()
            if self.has_news:
                self.flush()
        finally:
            with uninterrupted, self._lock:
                self._seal()
                if not (self._sealed or self._sent or self._rejected.unraised_count):
                    self._mark_closed()

    def pending_batches(self) -> list[RowBatch]:
        """Return the batches of the operations that have not completed. For internal use."""
        with uninterrupted, self._lock:
            self._seal()
            return [sent.batch for sent in self._sent] + [batch for batch, _ in self._sealed]

    def forget_reported(self) -> None:
        """Drop the batches in doubt whose error a call has raised, before the last flush. For internal use."""
        with uninterrupted, self._lock:
            for sent in [sent for sent in self._sent if sent.is_reported and not sent.is_lost]:
                self._drop_count += 1
                self._sent.remove(sent)
                self._held_bytes -= sent.batch.size_bytes
                if self._earlier is not None:
                    self._earlier.append(sent.batch)

    def keep_newer_rows(self) -> None:
        """Drop the operations that closing must not write. For internal use."""
        if (earlier := self._earlier) is None or not self.has_pending_operations() or (reads := self._reads()) is None:
            return
        for sent in tuple(self._sent):      # A batch in flight may still turn out to be lost, or withdrawn.
            with contextlib.suppress(NoSpace, LogPoisoned):      # The flush reports them.
                sent.operation.token.wait(self._timeout)
        with uninterrupted, self._lock:
            self._seal()
            self._take_back_lost()
            earlier = earlier + [sent.batch for sent in self._sent]     # Its own writes are no newer ones either.
            unsent, used_at = list(self._sealed), self._used_at
        kept = without_newer_rows(unsent, used_at, earlier, self._leader.rows, reads, self._timeout)
        with uninterrupted, self._lock:
            if kept is not unsent and list(self._sealed) == unsent:     # Another thread may be using the session.
                self._drop_count += 1
                self._held_bytes += sum(one.size_bytes for one, _ in kept) - sum(one.size_bytes for one, _ in unsent)
                self._sealed.clear()
                self._sealed.extend(kept)

    def write_unobserved(self, why: str) -> None:
        """Write as closing does, but leave each failure to the next flush or to closing. For internal use."""
        self._timeout = _UNOBSERVED_TIMEOUT_S if self._timeout is None else self._timeout
        try:
            self.forget_reported()
            self.keep_newer_rows()
            with uninterrupted:
                with self._lock:
                    self._seal()
                self._write_sealed(self._timeout)
        except KuduStorageError as error:
            _log.warning("failed to flush a session (%s): %s", why, error)

    def leave(self, *, flush: bool, why: str) -> bool:
        """Close, and return whether all operations were written. The others are logged with `why`, and not raised."""
        self.forget_reported()
        if flush and not self._closed and self.has_news:
            self.write_unobserved(why)
        if self._leader.rows.is_of_this_process:
            with uninterrupted, contextlib.suppress(KuduStorageError):      # give_up() counts that batch.
                self._complete_written(lambda operation: operation.acknowledged)
        unfinished = self.give_up()
        unfinished.log(why)
        return unfinished == Unfinished()

    def give_up(self) -> Unfinished:
        """Close permanently without waiting, and return what the caller has to report. For internal use."""
        unfinished = Unfinished()
        with uninterrupted:
            if self._leader.rows.is_of_this_process:
                self._complete_written(lambda operation: operation.settled)
                try:
                    self._raise_row_errors()
                except RowErrors as error:
                    unfinished.rejected.append(error)
                # Also a batch that is in the log is in doubt until it is applied, which may reject its rows.
                unfinished.in_doubt_count = sum(sent.batch.count for sent in tuple(self._sent)
                                                if not (sent.is_lost or sent.is_known_to_caller))
            unfinished.unwritten_count = self.end()
        return unfinished

    @property
    def pending_count(self) -> int:
        """The number of operations that were passed to `apply()` and have not completed."""
        with uninterrupted, self._lock:
            return self._unsent_count + sum(sent.batch.count for sent in self._sent)

    @property
    def _unsent_count(self) -> int:
        return sum(batch.count for batch, _ in self._sealed) + self._gathered.count

    def end(self) -> int:
        """Close permanently, and return the number of operations that are certainly not in the log."""
        with self._lock:
            self._seal()
            count = self._unsent_count + sum(sent.batch.count for sent in self._sent if sent.is_lost)
            self._drop_count += bool(self._sealed or self._sent)
            self._sealed.clear()
            self._sent.clear()
            self._mark_closed()
            return count

    def __enter__(self) -> Session:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        if kind is None or is_clean_exit(error):
            self.close()
        else:       # what a manual session gathered was to be sent by a flush() that did not come
            self.leave(flush=self._mode != "manual", why=f"its with block was left by {kind.__name__}")

    @finalizer
    def __del__(self) -> None:
        if not hasattr(self, "_mode") or self._closed:
            return
        is_own, is_given_up = self._leader.rows.is_of_this_process, self._has_raised and self._earlier is not None
        if is_own and self._mode == "manual" and not is_given_up:
            note_dropped(self._leader.rows, count := self.discard())
            Unfinished(count).log(f"{DROPPED}; call discard() if that is intended")
        if not (is_own and self.has_news):
            note_closed(self)
        elif is_given_up:
            self.leave(flush=False, why=DROPPED)
        elif self._leader.rows.closed:
            if not self.leave(flush=False, why=DROPPED):
                fail_exit()
        else:
            note_open(self, (self, self._reads()))
            if is_background_thread():      # The flush may have to wait for this thread.
                start_thread(self._end_dropped)
            else:
                self._end_dropped()

    def _end_dropped(self) -> None:
        """The session stays open if it has something to report."""
        self.write_unobserved(DROPPED)
        if count := self._rejected.unraised_count:
            _log.warning("%d row operations were rejected (%s); closing the tablet raises them", count, DROPPED)
        if not self.has_news:
            self.end()

    def __repr__(self) -> str:
        return f"<Session {self._mode}, {self._held_bytes} bytes wait>"

    # -- steps: within a block of `uninterrupted` ----------------------------------------------------------------------
    def _begin(self, schema: Schema) -> None:
        """Start a new batch for operations that were created with this schema."""
        batch = self._leader.new_batch(schema)
        with uninterrupted, self._lock:
            self._require_open()
            self._seal()            # Another thread has begun that batch, or the schema was changed since.
            self._gathered.begin(schema, batch)

    def _add_changes(self, operation: WriteOperation, changes: Changes) -> bool:
        with uninterrupted, self._lock:
            position = self._gathered.count
            is_added = self._gathered.add(operation.schema, operation.kind, operation.values, operation._condition)
            if is_added and self._gathered.count == position + 1:       # Other threads add without the lock.
                self._changes[position] = changes
        return bool(is_added)

    def _mark_closed(self) -> None:
        """The caller holds the lock, and the queues are empty."""
        self._closed, self._held_bytes, self._earlier = True, 0, None
        self._stop_timer()
        note_closed(self)

    def _seal(self) -> None:
        """Queue the current batch for sending. No operation is added while the caller goes on holding the lock."""
        taken = self._gathered.take()
        if taken is not None:
            if self._changes:
                taken = taken[0], (kinds := DetailedKinds(taken[1]))
                kinds.changes, self._changes = self._changes, {}
            self._sealed.append(taken)
            self._held_bytes += taken[0].size_bytes

    def _send_full(self) -> None:
        with uninterrupted:
            with self._lock:
                self._seal()
            if self._mode == "background":
                try:
                    with self._noting_failure():
                        self._send(None)
                except KuduStorageError as error:
                    self._note_reported(error)
                    raise

    def _note_use(self) -> None:
        self._used_at = max(hybrid_time.now(), (self._leader.rows.applied_timestamp or 0) + 1)

    @contextlib.contextmanager
    def _noting_failure(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            self._has_raised = False
            if self._earlier is None:
                self._earlier = [batch for other in open_sessions(self._leader.rows) if other is not self
                                 for batch in other.pending_batches()]
                self._note_use()
            raise

    def _note_reported(self, error: KuduStorageError) -> None:
        self._has_raised = True
        for sent in tuple(self._sent):
            sent.is_reported |= sent.operation.error is error

    def _write_all(self, timeout: float | None, drop_count: int) -> None:
        try:
            self._begin_flush()
            self._write_sealed(timeout)
        except KuduStorageError as error:
            self._note_reported(error)
            raise
        self._require_no_drop(drop_count)

    def _begin_flush(self) -> None:
        with self._lock:
            self._require_open()
            self._raise_failure()
            self._seal()

    def _write_sealed(self, timeout: float | None) -> None:
        while True:
            with self._lock:
                requeue_count = self._requeue_count
            # A withdrawn batch is unsent again.
            with contextlib.suppress(RequestWithdrawn), self._noting_failure():
                self._send(timeout)
                self._complete_all(timeout)
                if requeue_count == self._requeue_count:
                    return

    def _require_no_drop(self, drop_count: int) -> None:
        """Raise if operations were dropped since a flush began, so that empty queues do not mean success."""
        if drop_count != self._drop_count:
            self._leader.rows.require_usable()
            raise OutcomeUnknown("discard() or closing has dropped operations of the session during this flush",
                                 advice="check which of them took effect")

    def _send(self, timeout: float | None) -> None:
        while self._sealed:
            if not self._leader.has_room:
                with interruptible:
                    self._leader.wait_for_room(timeout)
            try:
                self._send_one()
            except LogBackpressure:
                with interruptible:
                    self._leader.wait_oldest(timeout)
            if self._mode == "background":
                with contextlib.suppress(RequestWithdrawn):
                    self._collect(timeout)

    def _send_one(self) -> None:
        """Send the oldest unsent batch, if there is one: another thread may have flushed this session meanwhile."""
        with self._lock:
            if not self._sealed:
                return
            if self._sent and self._sent[-1].is_lost:
                self._take_back_lost()      # there may be space again, and what came later goes after it
            batch, kinds = self._sealed[0]
            last = self._sent[-1].operation if self._sent else None
            try:
                operation = self._leader.append(batch, last)
            except (NoSpace, RequestWithdrawn):
                if last is None or not last.is_lost:
                    raise
                self._take_back_lost()      # it was lost just now: again from there on
                return
            except SchemaMismatch as error:
                self._held_bytes -= batch.size_bytes
                self._refuse(kinds, error)
            else:
                self._sent.append(_Sent(operation, batch, kinds))
            self._sealed.popleft()          # last, because other flushes read the queues without the lock

    def _refuse(self, kinds: list[int], error: SchemaMismatch) -> None:
        """Record a row error for each operation of a batch that sets a column the tablet no longer has."""
        self._rejected.add(kinds, [RowInvalid(RowOp(kind).name.lower(), None, error.detail)
                                   for kind in kinds[:self._rejected.limit]], len(kinds))

    def _oldest(self) -> _Sent | None:
        try:
            return self._sent[0]        # without the lock: others may take it meanwhile
        except IndexError:
            return None

    def _collect(self, timeout: float | None) -> None:
        """Complete the batches that are acknowledged, and wait while the session is above its limit."""
        while (sent := self._oldest()) is not None \
                and (sent.operation.acknowledged or self._held_bytes > self._buffer_bytes):
            self._wait_and_complete(sent, timeout)

    def _complete_all(self, timeout: float | None) -> None:
        """Wait for the batches sent so far, but not for those that other threads send meanwhile."""
        try:
            last = self._sent[-1].operation.timestamp
        except IndexError:
            return
        while (sent := self._oldest()) is not None and sent.operation.timestamp <= last:
            self._wait_and_complete(sent, timeout)
            if sent.operation.timestamp == last:
                return

    def _complete_written(self, is_ready: Callable[[SentBatch], bool]) -> None:
        """Complete the batches that are known to be in the log, without waiting for others."""
        while (sent := self._oldest()) is not None and is_ready(sent.operation) \
                and not (sent.is_lost or sent.is_in_doubt):
            self._complete(sent)

    def _wait_and_complete(self, sent: _Sent, timeout: float | None) -> None:
        if not sent.operation.settled:
            try:
                with interruptible:
                    sent.operation.token.wait(timeout)
            except NoSpace:
                pass                    # reported by settle()
        self._complete(sent)

    def _complete(self, sent: _Sent) -> None:
        """Record the row errors of an acknowledged batch, unless another flush already has."""
        with self._lock:
            if not self._sent or self._sent[0] is not sent:
                return
            operation = sent.operation
            try:
                self._leader.settle(operation)
            except KuduStorageError:
                if operation.is_lost:
                    self._take_back_lost()
                raise
            self._note_use()
            self._held_bytes -= sent.batch.size_bytes
            if isinstance(sent.kinds, DetailedKinds) and operation.failed_count == len(operation.failures):
                for position in sent.kinds.changes.keys() - {failure.number for failure in operation.failures}:
                    sent.kinds.changes[position].confirm()
            if operation.failed_count:
                failures = operation.failures[:self._rejected.limit]
                schema = sent.batch.client_schema if operation.values else self._leader.rows.schema
                errors = row_errors(schema, failures, sent.kinds, operation.values)
                self._rejected.add(sent.kinds, errors, operation.failed_count)
            self._sent.popleft()            # last, as in _send_one()

    def _take_back_lost(self) -> None:
        """Requeue a batch lost for lack of space, and those after it. The caller holds the lock."""
        lost = [sent for sent in self._sent if sent.is_lost]
        self._requeue_count += bool(lost)
        for sent in reversed(lost):
            if sent.is_discarded and isinstance(sent.operation.error, RequestWithdrawn):
                self._held_bytes -= sent.batch.size_bytes
            else:
                self._sealed.appendleft((sent.batch, sent.kinds))
        self._sent = deque(sent for sent in self._sent if sent not in lost)

    def _raise_row_errors(self) -> None:
        if self._rejected.unraised_count:
            with self._lock:
                self._rejected.raise_unraised()

    # -- the background ------------------------------------------------------------------------------------------------
    def _start_timer(self) -> None:
        with uninterrupted:
            with self._lock:
                if self._timer is not None or self._closed or self._mode != "background":
                    return
                timer = self._timer = Timer(self._interval, self._flush_in_background, "kudu-storage session")
            try:
                timer.start()       # it waits for the thread
            except RuntimeError:    # no thread starts while the interpreter ends; the session is flushed then
                self._timer = None

    def _stop_timer(self) -> None:
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()

    def _flush_in_background(self) -> None:
        """Flush the session from the timer's thread.

        The next timer starts only afterwards. So a stalled tablet blocks just one thread, and apply() waits once a
        batch is full.
        """
        try:
            with self._lock:
                if self._closed or self._leader.rows.closed or self._mode != "background":
                    return
                self._seal()
            self._write_sealed(None)
        except KuduStorageError as error:
            self._failure = error               # for the next flush()
        finally:
            self._timer = None
            if self._gathered.count and not self._leader.rows.closed:     # apply() saw a timer, and started none
                self._start_timer()

    def _raise_failure(self) -> None:
        failure, self._failure = self._failure, None
        if failure is not None and not isinstance(failure, NoSpace | MemoryBackpressure):    # those are tried again
            raise failure

    def _require_open(self) -> None:
        self._leader.rows.require_usable()
        if self._closed:
            raise InvalidArgument("the session is closed", advice="new_session()")


def _mode(flush_mode: str) -> FlushMode:
    found = FLUSH_MODES.get(str(flush_mode).lower())
    if found is None:
        raise InvalidArgument(f"unknown flush mode {flush_mode!r}", advice="manual, sync or background")
    return found
