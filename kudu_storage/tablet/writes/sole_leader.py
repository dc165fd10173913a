"""The leader of a tablet without peers: it assigns OpIds and timestamps, and appends operations to the log.

The rows themselves are in `TabletRows`.

- The OpId and the timestamp are assigned together under `_order`, so their orders agree.
- Operations are applied once acknowledged, in OpId order, by the first thread that waits for one of them or a later one
  (`rows.applying`). Each COMMIT is queued right afterwards, and no caller waits for it.
- A timestamp handed out for reading is below those of all later operations, even if the tablet is reopened after the
  machine's clock went back: the sink persists it.
- If a logged operation cannot be applied, the tablet fails. Only reopening it establishes its state.
- A schema change is an ordinary operation, except that nothing else is in flight (`quiesced`) and the MemRowSet is
  empty when it is appended. So a row is applied with the layout that decoded it, and a MemRowSet has one layout. The
  change is in the superblock before its COMMIT is queued, and in segment headers from then on.
- Each step is atomic with respect to signals: it runs in an `uninterrupted` block. Waits for the log are outside those
  blocks or `interruptible`, where all the above holds. A reentrant call from a finalizer raises CalledWithin.
- A write with conditions, or to a table with a version column, is decided under `_order` (resolver.py). It is lost if
  an operation that it was decided on is lost for lack of space.
- A write with a row above the size limits is decided too, so that row is logged as one that every replay rejects. No
  file records the limits, and recovery must apply the larger rows that another writer has acknowledged.

Lock order: rows.applying, the superblock's lock, _order. May not touch: files, or the log except through LogSink.
"""
import contextlib
import itertools
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from kudu_storage._native.base import HybridClock, StepEvent, StepLock, interruptible, uninterrupted
from kudu_storage._native.rows import Projection, RowBatch, Snapshot
from kudu_storage._native.tablet import Decision, FailedRow
from kudu_storage.common.background.threads import sleep
from kudu_storage.common.opid import OpId
from kudu_storage.common.process.process_end import Finalizer
from kudu_storage.errors import (
    BadFormat,
    CalledWithin,
    InternalError,
    InvalidArgument,
    KuduStorageError,
    LogBackpressure,
    LogPoisoned,
    NoSpace,
    SchemaMismatch,
    TabletClosed,
    TabletFailed,
    TransactionAborted,
    Unsupported,
    WaitTimeout,
)
from kudu_storage.schema.builder import without_column_ids
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import version_column_id
from kudu_storage.table.conditions import Cells, expected_rows_in
from kudu_storage.table.open_transactions import require_no_transaction
from kudu_storage.table.outcomes import with_verdicts
from kudu_storage.tablet.stores.metadata import SchemaChange
from kudu_storage.tablet.stores.ports import LogSink, LogToken, WriteBudget
from kudu_storage.tablet.stores.rows import Columns, TabletRows
from kudu_storage.tablet.writes.log_messages import alter_commit, alter_schema, no_op, no_op_commit
from kudu_storage.tablet.writes.pauses import Pause
from kudu_storage.tablet.writes.resolver import Resolver

# A tablet reports its memory and log size to the scheduler after each MiB appended.
REPORT_EVERY_BYTES = 1 << 20
# Earlier schemas that sessions may still hold operations for, and that are found again without being made anew.
FORMER_SCHEMAS_MAX = 8
# The head start of the writers that a pause has woken. Without it, a loop of transactions would starve them.
HEAD_START_S = 0.001


class Alteration(NamedTuple):
    """A schema change as an operation. `record` durably writes it to the superblock; `new_memory` gives a new MemRowSet
    id.
    """

    change: SchemaChange
    record: Callable[[SchemaChange], object]
    new_memory_id: Callable[[], int]


@dataclass(slots=True, eq=False)
class InFlight:
    """An operation between its append and its COMMIT. `settled` is written last, under `rows.applying`."""

    term: int
    op_index: int
    timestamp: int
    batch: RowBatch | None              # None: a NO_OP, or a schema change
    token: LogToken
    projection: Projection | None = None        # of a batch with other columns than the tablet's
    alteration: Alteration | None = None
    settled: bool = False
    error: KuduStorageError | None = None
    failed_count: int = 0
    failures: list[FailedRow] = field(default_factory=list)
    decision: Decision | None = None

    @property
    def op_id(self) -> OpId:
        return OpId(self.term, self.op_index)

    @property
    def values(self) -> dict[int, Cells]:
        """The current cells of failed conditions and the sums of increments, by operation number."""
        return {} if self.decision is None else self.decision.values

    @property
    def acknowledged(self) -> bool:
        """Whether the append has ended, successfully or not, so that a caller would not wait for the log."""
        try:
            return self.settled or self.token.done
        except KuduStorageError:
            return True

    @property
    def is_withdrawn(self) -> bool:
        """False: only a guest of a shared tablet can withdraw an operation."""
        return False

    @property
    def is_lost(self) -> bool:
        """Whether the operation was lost for lack of space, and is not in the log."""
        if self.settled:
            return isinstance(self.error, NoSpace)
        try:
            _ = self.token.done
        except NoSpace:
            return True
        except KuduStorageError:
            return False
        return False


class SoleLeader:
    """The write path of a tablet that has no peers. `Tablet` creates and connects it during bootstrap.

    Args:
        rows: The rows that operations are applied to.
        sink: The log.
        last_timestamp: The timestamp of the last operation in the log, applied or not.
        why_read_only: Why new operations are rejected, or None. Operations already in the log are still applied.
        clock: The source of timestamps, which may be shared with other tablets.
    """

    def __init__(self, rows: TabletRows, sink: LogSink, *, last_timestamp: int = 0, why_read_only: str | None = None,
                 clock: HybridClock | None = None) -> None:
        self.rows = rows
        self.resolver = Resolver(rows)                  # under _order
        self.version_column_id: int | None = None       # changes only with the schema's version
        self._sink = sink
        self._tablet_id = rows.tablet_id.encode()
        self._why_read_only = why_read_only
        self._clock = clock or HybridClock()
        self._clock.observe(max(rows.applied_timestamp, last_timestamp, sink.read_bound))
        self._order = StepLock("a write to the tablet")
        # By OpId; appended under _order, popped under rows.applying and _order.
        self._in_flight: deque[InFlight] = deque()
        self._anchored: dict[str, int] = {}             # by owner; under rows.applying
        self._term = 0                                  # 0: not leading yet
        self._budget: WriteBudget | None = None
        self._unreported_bytes = 0                      # appended since the last report to `budget`; under _order
        self._quiet: Pause | None = None                # under _order
        self._has_woken = False                         # whether writers waited for the last pause; under _order
        self._is_closing = False                        # under _order
        self._noted: InFlight | None = None             # the last operation that the resolver knows; under _order
        # Replaced as a whole: columns of earlier schemas, which sessions may still hold operations for.
        self._empty_batch: RowBatch | None = None       # new batches for the present columns are copies of it
        self._former: deque[tuple[Schema, Schema]] = deque(maxlen=FORMER_SCHEMAS_MAX)     # with ids, and without
        self._mapped: Columns | None = None             # the last one that was not rows.columns; under _order
        # A tablet that was not closed unlocks its directory all the same; what is in flight is in the log.
        self._finalizer = Finalizer(self, _abandon, sink, os.getpid())

    # -- what others ask -----------------------------------------------------------------------------------------------
    @property
    def is_read_only(self) -> bool:
        """Whether new operations are rejected."""
        return self._why_read_only is not None or not self.rows.can_apply

    @property
    def in_flight(self) -> int:
        return len(self._in_flight)

    @property
    def is_idle(self) -> bool:
        """Whether no operation is between its append and its COMMIT."""
        return not self._in_flight

    @property
    def term(self) -> int:
        return self._term

    def require_writable(self) -> None:
        """Raise Unsupported if the tablet is read-only."""
        if self._why_read_only is not None:
            raise Unsupported(self._why_read_only)
        _ = self.rows.new_writes

    def new_batch(self, schema: Schema | None = None) -> RowBatch:
        """Return an empty batch for the tablet's schema, or for an earlier one (see append).

        Raises Unsupported if rows cannot be written.
        """
        rows, empty = self.rows, self._empty_batch
        columns = rows.columns
        if empty is None or empty.client_schema is not columns.client:
            self.require_writable()         # Its result never changes while the tablet is open.
            empty = self._empty_batch = RowBatch(columns.client, cell_bytes_max=rows.limits.cell_bytes)
        if schema is None or schema is columns.schema:
            return empty.empty_copy()
        cell_bytes_max = rows.limits.cell_bytes
        for known, client in tuple(self._former):
            if known is schema:
                return RowBatch(client, cell_bytes_max=cell_bytes_max)
        client = without_column_ids(schema)
        self._former.append((schema, client))
        return RowBatch(client, cell_bytes_max=cell_bytes_max)

    # -- the budget of memory ------------------------------------------------------------------------------------------
    def set_budget(self, budget: WriteBudget | None) -> None:
        """Report the tablet's size to `budget` from now on, and let it delay writers when memory is short."""
        self._budget = budget

    @property
    def has_room(self) -> bool:
        """Whether memory is below the budget."""
        return self._budget is None or self._budget.has_room

    def wait_for_room(self, timeout: float | None = None) -> None:
        """Wait until memory is below the budget. Raises MemoryBackpressure."""
        if self._budget is not None and not self._budget.has_room:
            self._budget.wait_for_room(timeout)

    def _report_size(self) -> None:
        if self._budget is not None:
            self._budget.report_usage(self.rows.memory_bytes, self._sink.bytes_from([0])[0])

    # -- writing -------------------------------------------------------------------------------------------------------
    def append(self, batch: RowBatch, after: InFlight | None = None, *,
               announce: Callable[[int, int, int], object] | None = None, decided_in: Pause | None = None) -> InFlight:
        """Assign an OpId and a timestamp, and queue the batch in the log. The batch accepts no more rows afterwards.

        A batch for an earlier schema is mapped to the tablet's columns by name, as a server does.

        Args:
            after: The same sender's previous operation. If that was lost for lack of space, this one fails too
                (NoSpace), even if there is space again: the newer one must not be in the log without it.
            announce: Called with the term, index and timestamp before the operation is queued with them. If it raises,
                nothing is appended.
            decided_in: The pause of the transaction that has decided this batch.

        Raises:
            LogBackpressure: Nothing was appended.
            SchemaMismatch: Nothing was appended, and a retry cannot succeed.
            NoSpace, LogPoisoned, TabletClosed, TabletFailed.
        """
        rows, sink = self.rows, self._sink
        rows.require_own()
        needs_decision = batch.conditions or (decided_in is None and self.has_oversized_rows(batch))
        with uninterrupted, self._order:
            rows.require_usable()
            if decided_in is not None:
                self.require_paused(decided_in)
            elif self._quiet is not None and not self._ends_hold(self._quiet, batch):
                require_no_transaction(rows.tablet_id, will_block=False)
                raise LogBackpressure("the tablet is held by a transaction, a schema change or a statement")
            columns, projection = rows.columns, None
            if batch.client_schema is not columns.client:
                _ = rows.new_writes         # new_batch() has not checked it for this batch.
                columns = self._columns_of(batch)
                projection = columns.projection
            if self._term == 0:
                self._lead()
            decision = None
            if needs_decision or (self.version_column_id is not None and decided_in is None):
                expected = expected_rows_in(batch.conditions)
                batch, decision = self._decide(batch, columns)
                if self._noted is not None and (after is None or not after.is_lost):
                    after = self._noted
            token = None
            while token is None:        # An earlier append has failed, and its index is free again.
                index, timestamp = sink.next_index(), self._clock.timestamp()
                if announce is not None:
                    announce(self._term, index, timestamp)
                token = sink.replicate_write(batch, self._tablet_id, columns.client_bytes, self._term, index, timestamp,
                                             None if after is None else after.token)
            self._in_flight.append(operation := InFlight(self._term, index, timestamp, batch, token, projection))
            if decision is not None:
                operation.decision = decision
                if expected is None:
                    self.resolver.note(operation, b"", b"", columns.projection, decision)
                    self._noted = operation
                elif expected.hold_ms and decision.values:
                    self._quiet = Pause(0, holder=expected.holder, until=time.monotonic() + expected.hold_ms / 1000)
            self._unreported_bytes += batch.size_bytes
            heavy = self._unreported_bytes >= REPORT_EVERY_BYTES
            if heavy:
                self._unreported_bytes = 0
        if heavy:
            self._report_size()
        return operation

    def _ends_hold(self, quiet: Pause, batch: RowBatch | None = None) -> bool:
        """End a hold that has expired, or whose holder sends the batch. The caller holds _order."""
        expected = None if batch is None else expected_rows_in(batch.conditions)
        if quiet.until <= time.monotonic() or (expected is not None and expected.holder == quiet.holder):
            self._end(quiet)
        return quiet.is_over

    def has_oversized_rows(self, batch: RowBatch) -> bool:
        """Return whether a cell or a new key is above its limit."""
        limits = self.rows.limits
        return bool(batch.unfit_rows(limits.cell_bytes, limits.key_bytes))

    def _decide(self, batch: RowBatch, columns: Columns) -> tuple[RowBatch, Decision]:
        """Return the plain batch that may directly follow `_noted`. The caller holds _order."""
        if self._noted is not None and self._noted.is_lost:
            self._forget_noted()
        unknown = list(itertools.takewhile(lambda operation: operation is not self._noted, reversed(self._in_flight)))
        for operation in reversed(unknown):
            if operation.batch is not None and not operation.is_lost:
                self.resolver.note(operation, *operation.batch.encoded()[1:],
                                   operation.projection or self.rows.columns.projection)
                self._noted = operation
        count, rows, indirect = batch.encoded()
        decision = self.resolver.decide(rows, indirect, columns.projection, batch.conditions,
                                        version_column_id=self.version_column_id, rejects_oversized=True)
        return batch.restored(count, decision.rows, indirect), decision

    def _forget_noted(self) -> None:
        self.resolver.clear()
        self._noted = None

    def decide_again(self, batch: RowBatch, timestamp: int) -> Decision:
        """Return the verdicts of a batch that was applied at this time. Raises InvalidArgument or SchemaMismatch."""
        with uninterrupted, self._order:
            projection = self._columns_of(batch).projection
        return Resolver(self.rows).decide(*batch.encoded()[1:], projection, batch.conditions,
                                          version_column_id=self.version_column_id, at=timestamp,
                                          rejects_oversized=True)

    def _columns_of(self, batch: RowBatch) -> Columns:
        """Map the batch's columns to the tablet's. The caller holds _order. Raises SchemaMismatch."""
        client = batch.client_schema
        if client is self.rows.columns.client:
            return self.rows.columns
        if self._mapped is None or self._mapped.client is not client:
            try:
                self._mapped = Columns.of(client, client, self.rows.view.layout)
            except BadFormat as error:
                raise SchemaMismatch(f"the table's schema was changed (version {self.rows.view.schema_version}): "
                                     f"{error.detail}", intact="none of these operations is in the log",
                                     advice="create the operations again with the current columns") from error
        return self._mapped

    def write(self, batch: RowBatch, timeout: float | None = None, after: InFlight | None = None) -> InFlight:
        """Like append(), but wait for memory and for space in the log's queue. Also raises MemoryBackpressure."""
        self.wait_for_room(timeout)
        while True:
            try:
                return self.append(batch, after)
            except LogBackpressure:
                self.wait_oldest(timeout)

    def write_and_wait(self, batch: RowBatch, timeout: float | None) -> InFlight:
        """Like wait(write()), in one `uninterrupted` block. Each costs system calls for every signal handler."""
        self.wait_for_room(timeout)
        with uninterrupted:
            while True:
                try:
                    operation = self.append(batch)
                    break
                except LogBackpressure:
                    with interruptible:
                        self.wait_oldest(timeout)
            try:
                operation.token.wait(0)     # This thread writes it, unless another is writing.
            except (NoSpace, WaitTimeout):
                with contextlib.suppress(NoSpace), interruptible:       # settle() raises it
                    operation.token.wait(timeout)
            return self.settle(operation)

    def wait_oldest(self, timeout: float | None = None) -> None:
        """Wait until the oldest operation in flight is acknowledged, or the entire queue is written.

        Raises CalledWithin in a thread that is changing the schema, and as wait().
        """
        oldest, quiet = self.oldest(), self._quiet
        if oldest is None and quiet is not None:
            self._wait_for_end(quiet, timeout)
            return
        if oldest is None:
            with contextlib.suppress(NoSpace):      # of COMMITs, which are written again
                self._sink.flush(timeout)
            return
        try:
            self.wait(oldest, timeout)
        except NoSpace:
            return                      # its sender is notified; there is room now

    def _wait_for_end(self, quiet: Pause, timeout: float | None, own: Pause | None = None) -> None:
        if own is None or own.thread is not None:       # A transaction has checked this before it was registered.
            require_no_transaction(self.rows.tablet_id)
        if quiet.thread == threading.get_ident():
            raise CalledWithin("cannot write while the same thread is changing the tablet's schema",
                               intact="these operations are not in the log",
                               advice="make this call afterwards or from another thread")
        with uninterrupted, self._order:
            if self._ends_hold(quiet):
                return
            quiet.ended = quiet.ended or StepEvent()
        quiet.wait(self.rows.tablet_id, timeout)

    def oldest(self) -> InFlight | None:
        try:
            return self._in_flight[0]
        except IndexError:
            return None

    def wait(self, operation: InFlight, timeout: float | None = None) -> InFlight:
        """Wait until the operation is durable and applied.

        Raises WaitTimeout (it may still succeed; wait again), NoSpace (it is not in the log), LogPoisoned (it may be),
        TabletFailed.
        """
        if not operation.settled:
            with contextlib.suppress(NoSpace):      # reported by settle(), which forgets the operation
                operation.token.wait(timeout)
        return self.settle(operation)

    def settle(self, operation: InFlight) -> InFlight:
        """Apply an operation that is acknowledged, after those before it. As wait()."""
        if not operation.settled:
            with uninterrupted, self.rows.applying:
                while not operation.settled:
                    self._apply_front()
        if operation.error is not None:
            raise operation.error
        return operation

    def flush_log(self, timeout: float | None = None) -> None:
        """Wait until everything appended is durable and applied."""
        try:
            last = self._in_flight[-1]
        except IndexError:
            return
        self.wait(last, timeout)

    def _append_own(self, message_of: Callable[[OpId, int], bytes], alteration: Alteration | None = None) -> InFlight:
        """Queue a NO_OP or a schema change. The caller holds _order."""
        token = None
        while token is None:
            op_id, timestamp = OpId(self._term, self._sink.next_index()), self._clock.timestamp()
            token = self._sink.replicate(message_of(op_id, timestamp))
        self._in_flight.append(operation := InFlight(*op_id, timestamp, None, token, alteration=alteration))
        return operation

    def _lead(self) -> None:
        """Start a new term and append its NO_OP, which commits the operations of earlier terms."""
        self._term = self._sink.lead()
        try:
            self._append_own(no_op)
        except BaseException:
            self._term = 0          # a term without its NO_OP: the next one will have it
            raise

    def lead(self) -> InFlight:
        """Become leader now, and return the NO_OP. Used when opening a log whose operations lack COMMITs."""
        with uninterrupted, self._order:
            self._lead()
            return self._in_flight[-1]

    # -- applying: under rows.applying ---------------------------------------------------------------------------------
    def _apply_front(self) -> None:
        if self.rows.failure is not None:
            raise self.rows.failure
        operation = self._in_flight[0]
        try:
            operation.token.wait()
        except (NoSpace, LogPoisoned) as error:
            operation.error = error
        else:
            self._apply(operation)
        with self._order:
            self._in_flight.popleft()
            if operation is self._noted:
                self.resolver.kept = self.resolver.rows_to_keep() if operation.error is None else None
                self._forget_noted()
            if operation.error is not None and operation.batch is None and operation.alteration is None:
                self._term = 0          # of a term that has no NO_OP: the next one will
        operation.settled = True

    def _apply(self, operation: InFlight) -> None:
        rows = self.rows
        try:
            if operation.alteration is not None:
                commit = self._apply_alteration(operation.alteration, operation.op_id)
            elif operation.batch is None:
                commit = no_op_commit(operation.op_id)
            else:
                writes = rows.new_writes
                commit = writes.apply(operation.batch, operation.term, operation.op_index, operation.timestamp,
                                      operation.projection)
                operation.failed_count = writes.applier.failed
                if operation.failed_count:
                    operation.failures = writes.applier.take_failures()
                    if operation.decision is not None:
                        operation.failures = with_verdicts(operation.failures, operation.decision.failures)
        except (KuduStorageError, MemoryError) as error:
            rows.failure = TabletFailed(f"operation {operation.op_id} is in the log but could not be applied: {error}",
                                        intact="the log is intact", advice="open the tablet again")
            raise rows.failure from error
        rows.note_applied(operation.timestamp, operation.op_index)
        self._sink.commit(commit)

    # -- schema changes ------------------------------------------------------------------------------------------------
    @property
    def is_quiet(self) -> bool:
        """Whether appends are currently blocked."""
        return self._quiet is not None

    @property
    def transaction(self) -> Pause | None:
        """The pause of the open transaction, if there is one."""
        pause = self._quiet
        return pause if pause is not None and pause.thread is None else None

    @contextlib.contextmanager
    def quiesced(self, timeout: float | None = None) -> Iterator[None]:
        """Apply everything appended so far, and block further appends for the duration of the block.

        Threads take turns. Use it inside an `uninterrupted` block; its waits are interruptible. Raises CalledWithin,
        WaitTimeout, LogPoisoned, TabletClosed, TabletFailed.
        """
        pause = Pause(threading.get_ident())
        self.pause(pause, timeout)
        try:
            yield
        finally:
            self.resume(pause)

    def pause(self, pause: Pause, timeout: float | None) -> None:
        """Like entering `quiesced`, until resume(). Its waits are interruptible."""
        self.rows.require_own()
        deadline = None if timeout is None else time.monotonic() + timeout
        if self._has_woken and self._quiet is None and pause.thread is None:
            sleep(HEAD_START_S)
        while True:
            with self._order:
                self.require_paused(pause)
                if (other := self._quiet) is None:
                    self._quiet, pause.began = pause, time.monotonic()
                    break
            with interruptible:
                self._wait_for_end(other, _left(deadline), own=pause)
        try:
            while self._in_flight and not pause.is_over:
                with contextlib.suppress(NoSpace), interruptible:   # it is not in the log; its sender is notified
                    self.flush_log(timeout)
        except BaseException:
            self.resume(pause)
            raise

    def resume(self, pause: Pause) -> None:
        """End a pause, or keep it from beginning. Any thread may call it, inside an `uninterrupted` block."""
        with self._order:
            self._end(pause)

    def _end(self, pause: Pause) -> None:
        pause.is_over = True
        if self._quiet is pause:
            self._quiet, self._has_woken = None, pause.ended is not None
        if pause.ended is not None:
            pause.ended.set()

    def require_paused(self, pause: Pause) -> None:
        """Raise unless the pause may go on: TabletClosed, TabletFailed or TransactionAborted."""
        self.rows.require_usable()
        if self._is_closing and pause.thread is None:
            raise TabletClosed("the tablet is being closed", intact="the transaction wrote nothing")
        if pause.is_over:
            raise TransactionAborted("the transaction has ended", intact="nothing was written")

    def end_transactions(self) -> None:
        """Abort the open transaction and refuse new ones, so that closing does not wait for them."""
        with self._order:
            self._is_closing, pause = True, self._quiet
        if pause is not None and pause.thread is None:
            self.resume(pause)

    def alter(self, alteration: Alteration) -> InFlight:
        """Durably change the schema. The caller has quiesced the tablet and flushed its MemRowSet.

        Raises NoSpace (it is not in the log), LogPoisoned, or TabletFailed (it is in the log, and reopening completes
        it).
        """
        self.require_writable()
        rows, view = self.rows, self.rows.view
        if self._quiet is None or len(view.memory) > 1 or view.memory[0].rows.row_count:
            raise InternalError("cannot change the schema while the tablet has unflushed rows")
        with uninterrupted:
            with self._order:
                rows.require_usable()
                if self._term == 0:
                    self._lead()
                operation = self._append_own(partial(alter_schema, rows.tablet_id, alteration.change), alteration)
            try:
                self.wait(operation)
            finally:
                if not operation.settled and rows.failure is None:
                    # No thread may apply it later, beside flushes and writers that know nothing of it.
                    rows.fail("waiting for a schema change was interrupted")
        # A rebuild that keeps the replica's identity needs this COMMIT. If it is lost, the sink appends it again.
        with contextlib.suppress(NoSpace, LogPoisoned):
            self._sink.flush()
        return operation

    def _apply_alteration(self, alteration: Alteration, op_id: OpId) -> bytes:
        rows, change, former = self.rows, alteration.change, self.rows.columns
        altered = rows.altered(change, alteration.new_memory_id())
        alteration.record(change)
        self._sink.set_schema(change.schema, change.version)
        with self._order:               # appends come with the columns of the layout that they are applied with
            self._former.append((former.schema, former.client))
            self._mapped = None
            rows.use(altered)
            if change.extra_config is not None:
                self.version_column_id = version_column_id(change.extra_config)
        if change.history_seconds is not None:
            rows.keep_history(change.history_seconds)
        return alter_commit(op_id)

    # -- the log -------------------------------------------------------------------------------------------------------
    def log_bytes_from(self, indexes: Sequence[int]) -> list[int]:
        """As LogSink.bytes_from()."""
        return self._sink.bytes_from(indexes)

    def collect_log(self) -> int:
        """As LogSink.collect(), after all anchors were brought up to date."""
        self.move_anchors()
        return self._sink.collect()

    def sync_log(self) -> None:
        """Wait until every COMMIT queued so far survives a power loss. Raises as LogSink.sync()."""
        self._sink.sync()

    def move_anchors(self) -> dict[str, int]:
        """Anchor the log at each store's first operation, and nowhere else. Returns the anchors by owner."""
        self.rows.require_own()
        with uninterrupted, self.rows.applying:
            held = self.rows.wanted_anchors()
            for owner, index in held.items():
                if self._anchored.get(owner) != index:
                    self._sink.anchor(index, owner)
            for owner in self._anchored.keys() - held.keys():
                self._sink.release(owner)
            self._anchored = held
            return dict(held)

    # -- time ----------------------------------------------------------------------------------------------------------
    def now(self) -> int:
        """Return a hybrid time after all operations so far and before all later ones. Raises DiskError."""
        self.rows.require_own()
        with uninterrupted, self._order:
            self.rows.require_usable()
            now = self._clock.timestamp()
        self._sink.promise(now)
        return now

    def snapshot_at(self, timestamp: int, timeout: float | None = None) -> Snapshot:
        """Return a snapshot of everything below `timestamp`, after waiting for earlier operations in flight.

        Raises InvalidArgument for a time in the future, or WaitTimeout.
        """
        self.rows.require_own()
        with uninterrupted, self._order:
            # A scan of the latest rows resumes just above the last operation, which may be ahead of the wall clock.
            if timestamp < 0 or not (self._clock.settle(timestamp) or timestamp == self.rows.applied_timestamp + 1):
                raise InvalidArgument(f"snapshot timestamp {timestamp} is in the future",
                                      advice="now(), or an earlier timestamp")
            below = [operation for operation in self._in_flight if operation.timestamp < timestamp]
        if below:
            with contextlib.suppress(NoSpace):      # it is not in the log; those before it are applied
                self.wait(below[-1], timeout)
        if timestamp > self.rows.applied_timestamp:
            self._sink.promise(timestamp)
        return Snapshot(timestamp)

    # -- ending --------------------------------------------------------------------------------------------------------
    def close(self) -> None:
        """Apply the operations in flight, queue their COMMITs, and close the log. Idempotent.

        Raises CalledWithin, and the errors of closing the log. A signal handler's exception during the wait for
        operations in flight leaves the tablet open. A later one is raised once everything is closed.
        """
        rows = self.rows
        if not rows.is_of_this_process:
            return                      # another thread of the parent's may have held a lock at the fork
        self._order.check()
        rows.applying.check()
        with uninterrupted:
            if not rows.closed and self._in_flight:
                with contextlib.suppress(KuduStorageError), interruptible:      # the sending session is notified
                    self.flush_log()
            with self._order:
                if rows.closed:
                    return
                rows.close()
            self._finalizer.detach()
            try:
                self._drain()
            finally:
                self._sink.close()

    def _drain(self) -> None:
        with self.rows.applying:
            while self._in_flight and self.rows.failure is None:
                self._apply_front()


def _left(deadline: float | None) -> float | None:
    return None if deadline is None else max(deadline - time.monotonic(), 0.0)


def _abandon(sink: LogSink, pid: int) -> None:
    if os.getpid() == pid:
        with uninterrupted, contextlib.suppress(KuduStorageError):
            sink.close()
