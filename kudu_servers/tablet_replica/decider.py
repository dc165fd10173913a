"""Decides the writes whose outcome depends on stored rows, and proposes plain operations in their place.

These are conditional writes, increments, atomic batches, and all writes to a table with a version column.

- Writes are decided in rounds. A round begins when the leader has applied its whole log, and later writes queue behind
  it. So a write is decided on the state just before its own operation: the rows, and the round's earlier writes.
- A round is proposed as one batch, which the member appends or rejects as a whole. A decision that is not proposed at
  once, in the term and with the schema for which it was made, is discarded together with all later ones.
- Each decision is logged with its verdicts, even if it changes no row, and the response is built from the log. So a
  deposed leader gives no verdict, and every replica has the same response for a retry.
- A statement that finds a row changed may hold the tablet (table/row_changes.py). Its write then ends the round, and
  the queue waits for its next write, which goes first. A transaction queues for such a hold before it reads.
- A hold ends in time, and guarantees nothing. A commit succeeds only if nothing was logged since its snapshot.
Runs on one loop's thread, except that the apply pool decides rounds that are large or must read from disk.
"""
import asyncio
from collections import deque
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from consensus.member.member import BATCH_BYTES_MAX, Member
from consensus.member.ports import Outcome
from consensus.transport.codes import TabletRefusal
from kudu_servers.tablet_replica import responses
from kudu_servers.tablet_replica._native import ProposerBase
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage.common.background.tasks import shielded
from kudu_storage.common.limits import KIB, MIB
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import BadFormat, InvalidArgument, LimitExceeded
from kudu_storage.table.conditions import Conditions, ExpectedRows, expected_rows_in
from kudu_storage.table.wire_conditions import conflict_field, holder_of, parse_conditions, verdicts_field
from kudu_storage.tablet.replica.replicated import Projection, Proposal
from kudu_storage.tablet.replica.replicated.admission import Admission
from kudu_storage.tablet.replica.replicated.store import ReplicaStore
from kudu_storage.tablet.stores.rows import TabletRows
from kudu_storage.tablet.writes.resolver import KeptRows, Resolver

# The most bytes of writes that may queue. Further writes are rejected with a retriable error.
QUEUED_BYTES_MAX: Final = 16 * MIB
ROUND_WRITES_MAX: Final = 256
# A round up to this size is decided on the event loop, if its blocks are in memory.
SHORT_BYTES_MAX: Final = 16 * KIB
# A proposal that the member rejects is never applied, so nothing would report that the log is drained.
POLL_S: Final = 0.05


class _Queued(NamedTuple):
    write: Proposal
    outcome: Outcome
    size_bytes: int
    timeout_s: float | None


class _Claim(NamedTuple):
    """A request for a hold, which has its place among the writes."""

    outcome: asyncio.Future[None]
    holder: int
    hold_ms: int
    size_bytes: int = KIB


class _Rewrite(NamedTuple):
    rows: bytes
    verdicts: bytes


_ABORTED: Final = _Rewrite(b"", conflict_field())


class _Round(NamedTuple):
    decided: list[_Rewrite | Exception | None]      # None stands for a plain write, which is logged as it is.
    kept: KeptRows | None
    holding: ExpectedRows | None = None             # of the last write, if it holds the tablet


class Decider:
    """The queue of a tablet's undecided writes. `proposer.is_deciding` is set while it is not empty, or is held."""

    def __init__(self, shared: Shared, store: ReplicaStore, member: Member, proposer: ProposerBase) -> None:
        self._shared, self._store, self._member, self._proposer = shared, store, member, proposer
        self._queue: deque[_Queued | _Claim] = deque()      # a round's writes stay here until they are proposed
        self._queued_bytes = 0
        self._is_due = self._is_polling = False
        self._in_pool: asyncio.Future[None] | None = None
        self._kept: KeptRows | None = None          # of the last round that was proposed as a whole
        self._kept_for: Admission | None = None
        self._hold: tuple[int, asyncio.TimerHandle] | None = None       # the holder, and the hold's expiry

    def add(self, write: Proposal, outcome: Outcome, size_bytes: int, timeout_s: float | None) -> None:
        """Queue a write that is not checked yet, or raise TabletRefusal."""
        self._add(_Queued(write, outcome, size_bytes, timeout_s),
                  is_awaited=self._hold is not None and holder_of(write.conditions) == self._hold[0])

    async def hold(self, holder: int, hold_ms: int) -> None:
        """Wait until the earlier writes are applied, and then delay the later ones. Raises TabletRefusal."""
        if not self.renew(holder, hold_ms):     # This is the retry of a request that was granted.
            self._add(_Claim(granted := self._shared.loop.create_future(), holder, hold_ms), is_awaited=False)
            await granted

    def renew(self, holder: int, hold_ms: int) -> bool:
        """Extend a hold, or end it with 0. Returns whether the holder has had it until now."""
        if self._hold is None or self._hold[0] != holder:
            return False
        self._end_hold()
        if hold_ms:
            self._begin_hold(holder, hold_ms)
        return True

    def _add(self, queued: _Queued | _Claim, *, is_awaited: bool) -> None:
        if self._queued_bytes > QUEUED_BYTES_MAX and not is_awaited:
            raise responses.throttled(f"rejecting write request: over {QUEUED_BYTES_MAX} bytes of writes wait for "
                                      "their conditions to be checked")
        self._queue.insert(0 if is_awaited else len(self._queue), queued)
        self._queued_bytes += queued.size_bytes
        if is_awaited:
            self._end_hold()
        elif not self._proposer.is_deciding:
            self._proposer.is_deciding = True
            self.wake()

    def wake(self) -> None:
        """Begin a round soon, if the leader has applied its whole log."""
        if not self._is_due:
            self._is_due = True
            self._shared.loop.call_soon(self._begin_round)

    def fail_all(self, error: Exception) -> None:
        """Reject the queued writes. None of them was proposed."""
        self._end_hold()
        while self._queue:
            if not (outcome := self._pop().outcome).done():
                outcome.set_exception(error)

    async def quiet(self) -> None:
        """After fail_all(), wait until no pool thread is reading the tablet."""
        if self._in_pool is not None:
            await shielded(self._in_pool)

    def _pop(self) -> Any:
        queued = self._queue.popleft()
        self._queued_bytes -= queued.size_bytes
        self._proposer.is_deciding = bool(self._queue)
        return queued

    def _begin_hold(self, holder: int, hold_ms: int) -> None:
        self._hold = holder, self._shared.loop.call_later(hold_ms / 1000, self._end_hold)
        self._proposer.is_deciding = True

    def _end_hold(self) -> None:
        if self._hold is not None:
            self._hold[1].cancel()
            self._hold, self._proposer.is_deciding = None, bool(self._queue)
            self.wake()

    def _poll(self) -> None:
        self._is_polling = False
        self.wake()

    def _begin_round(self) -> None:
        self._is_due = False
        if not self._queue or self._in_pool is not None or self._hold is not None:
            return
        if not self._is_polling:
            self._is_polling = True
            self._shared.loop.call_later(POLL_S, self._poll)
        admission, store = self._proposer._admission, self._store
        if admission is None:
            return
        while self._queue and isinstance(first := self._queue[0], _Queued) and first.write.conditions is None \
                and admission.version_column_id is None:
            queued = self._pop()
            checked = _check(admission, queued.write)
            self._settle(queued, checked if isinstance(checked, Exception) else None)
        if not self._queue or self._member.driver.has_unappended or store.rows.applied_index < store.log.last.index:
            return
        if isinstance(self._queue[0], _Queued):
            self._decide_round(admission)
        elif (claim := self._pop()).outcome.done():     # Its client has given up.
            self.wake()
        else:
            self._begin_hold(claim.holder, claim.hold_ms)
            claim.outcome.set_result(None)

    def _decide_round(self, admission: Admission) -> None:
        writes: list[tuple[Proposal, Projection | Exception]] = []
        size_bytes = 0
        for queued in islice(self._queue, ROUND_WRITES_MAX):
            if isinstance(queued, _Claim) or (writes and size_bytes + queued.size_bytes > BATCH_BYTES_MAX):
                break
            size_bytes += queued.size_bytes
            writes.append((queued.write, _check(admission, queued.write)))
        if self._kept_for is not admission:     # Another leader may have replaced that round.
            self._kept, self._kept_for = None, admission
        decide = partial(_decide, self._store.rows, writes, admission.version_column_id, self._kept)
        if size_bytes <= SHORT_BYTES_MAX:
            try:
                decided = decide(waits=False)
            except Exception:       # usually BlockingIOError; any other error recurs in the pool, which reports it
                pass
            else:
                self._propose_round(decided)
                return
        self._in_pool = self._shared.loop.create_future()
        self._shared.pool.submit(partial(decide, waits=True), partial(self._decided_in_pool, admission))

    def _decided_in_pool(self, admission: Admission, decided: _Round | BaseException) -> None:
        assert self._in_pool is not None
        self._in_pool.set_result(None)
        self._in_pool = None
        if self._proposer._admission is not admission:      # Each term and each schema has its own admission.
            self.wake()
        elif not isinstance(decided, BaseException):
            self._propose_round(decided)
        elif is_shortage(decided):
            self.fail_all(responses.throttled(f"rejecting write request: its rows cannot be read now: {decided!r}"))
        else:
            self._member.driver.fail(decided)       # as if applying the write had failed to read these rows

    def _propose_round(self, round_: _Round) -> None:
        is_whole = all(self._settle(self._pop(), one) for one in round_.decided)
        self._kept = round_.kept if is_whole else None
        if is_whole and (holding := round_.holding) is not None:
            self._begin_hold(holding.holder, holding.hold_ms)
        elif self._queue:
            self.wake()

    def _settle(self, queued: _Queued, decided: _Rewrite | Exception | None) -> bool:
        """Propose or reject a write. Returns whether the decisions that follow it still hold."""
        if isinstance(decided, Exception):
            queued.outcome.set_exception(decided)
            return True
        try:
            if decided is not None:
                queued.write.rewrite(*decided)
            self._proposer._propose(queued.write, queued.outcome, queued.timeout_s)
        except (TabletRefusal, MemoryError) as error:
            queued.outcome.set_exception(error)
            return False
        return True


def has_changed(rows: TabletRows, snapshot: int) -> bool:
    """Return whether a transaction that has read this snapshot may have missed an operation."""
    return rows.applied_timestamp >= snapshot


def _check(admission: Admission, write: Proposal) -> Projection | Exception:
    unfit = admission.check(write)
    return admission.projection_of(write) if unfit is None else responses.unfit(unfit)


def _decide(rows: TabletRows, writes: list[tuple[Proposal, Projection | Exception]], version_column_id: int | None,
            kept: KeptRows | None, *, waits: bool) -> _Round:
    """Decide as many of the writes as fit into one batch."""
    resolver, size_bytes = Resolver(rows, kept), 0
    decided: list[_Rewrite | Exception | None] = []
    for write, projection in writes:
        if isinstance(projection, Exception):
            decided.append(projection)
            continue
        operations, indirect = write.operations()
        decision = rewrite = None
        conditions: Conditions | None = None
        if write.conditions is not None or version_column_id is not None:
            try:
                conditions, atomic, since = parse_conditions(write.conditions or b"")
                if since and (decided or has_changed(rows, since)):
                    decided.append(_ABORTED)
                    continue
                decision = resolver.decide(      # A transaction has applied the rule of the version column itself.
                    operations, indirect, projection, conditions or None, atomic=atomic, waits=waits,
                    version_column_id=None if since else version_column_id, auto_counter=write.auto_counter)
            except (BadFormat, InvalidArgument, LimitExceeded) as error:
                decided.append(responses.invalid(error.detail))
                continue
            rewrite = _Rewrite(decision.rows, verdicts_field(decision.failures, decision.values, decision.is_aborted))
            size_bytes += len(rewrite.verdicts) + 2 * max(len(rewrite.rows) - len(operations), 0)   # with its lengths
        size_bytes += write.size_bytes
        if decided and size_bytes > BATCH_BYTES_MAX:
            break
        decided.append(rewrite)
        if decision is None or (expected := expected_rows_in(conditions)) is None:
            resolver.note(write, operations, indirect, projection, decision, write.auto_counter)
        elif expected.hold_ms and decision.values:
            return _Round(decided, None, expected)
        else:
            resolver.note(write, decision.rows, indirect, projection)
    return _Round(decided, resolver.rows_to_keep())
