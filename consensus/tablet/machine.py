"""A tablet's rows as a member's state machine: it has what is committed applied, by the server's apply pool.

M1  One turn of applying is under way at a time, so operations are applied in order. That is all the locking that rows
    need: what becomes of a row is decided when its turn comes, the same on every replica.
M2  Nothing is prepared before an operation is committed, so one that is replaced leaves no trace (R16).
M3  While memory is at its budget a follower applies nothing. It goes on acknowledging: the log has the operations.
Runs on one loop's thread, but for the two methods that say otherwise.
"""
from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from consensus.raft.messages import Payload, Run
from consensus.tablet.clean_time import CleanTime
from consensus.tablet.shared import Shared
from consensus.tablet.stages import Stages
from kudu_storage.common.opid import OpId
from kudu_storage.replicated import Applied
from kudu_storage.replicated.store import ReplicaStore
from kudu_storage.tablet.sole_leader import WEIGH_EVERY_BYTES

# How often a follower looks whether a flush has made room.
ROOM_S: Final = 0.05
# Rows take several times their bytes in the log. What all tablets have not told yet must stay a small part of the
# budget, so each tells its weight so often in its share of that.
WEIGHINGS_A_SHARE: Final = 64
WEIGH_EVERY_BYTES_MIN: Final = 16 << 10


class Host(Protocol):
    """The tablet of a machine."""

    @property
    def is_leader(self) -> bool: ...

    def applied(self, applied: Applied) -> None: ...

    def fail(self, error: BaseException) -> None: ...


class TabletMachine:
    """Implements replica.ports.StateMachine. weigh: tells the scheduler what the tablet weighs; may block."""

    def __init__(self, shared: Shared, store: ReplicaStore, host: Host, weigh: Callable[[], None]) -> None:
        self.applied = self._committed = store.rows.applied_index
        self.clean = CleanTime(store.clean_at_start)
        self.stages = Stages(store.tablet_id, shared.loop.time)
        self._due_since = 0.0           # when the operations of the next turn began to wait for it
        self._shared = shared
        self._store = store
        self._applier = store.applier
        self._host = host
        self._weigh = weigh
        self._weigh_at_bytes = WEIGH_EVERY_BYTES_MIN
        self._is_due = False            # a turn is under way, or the loop is about to begin one
        self._in_pool = False
        self._is_stopped = False        # the next operation is applied alone
        self._closed = False
        self._rested: asyncio.Future[None] | None = None

    # -- ports.StateMachine --------------------------------------------------------------------------------------------
    def begin(self, runs: Sequence[Run], payload: Payload | None) -> None:
        """M2."""

    def abort(self, first: OpId, last: OpId) -> None:
        """M2. If a full disk took them, it may have taken COMMITs too: that raises, and the replica fails."""
        self.stages.replaced(first.index)
        self._store.kept.require_space()

    def commit(self, index: int) -> None:
        if index > self._committed:
            self._committed = index
            now = self._shared.loop.time()
            self.stages.committed(index, now)
            if not self._is_due:
                self._is_due, self._due_since = True, now
                self._shared.loop.call_soon(self._turn)

    def safe_time(self, timestamp: int) -> None:
        if self.applied == self._committed:
            self.clean.applied(self.applied, timestamp)
        else:
            self.clean.safe_behind(self._committed, timestamp)

    # -- turns ---------------------------------------------------------------------------------------------------------
    def _turn(self) -> None:
        if self._closed:
            return
        shared, applier = self._shared, self._applier
        if not shared.scheduler.has_room and not self._host.is_leader:
            shared.log_caches.empty(self._store.log)
            shared.loop.call_later(ROOM_S, self._turn)
            return
        if self._is_stopped:
            self._in_pool = True
            shared.slow_pool.submit(self._apply_alone, self._done)
            return
        try:
            applied = applier.apply_short(self._committed) if applier.applied_bytes < self._weigh_at_bytes else None
        except Exception as error:
            self._host.fail(error)
            return
        if applied is None:
            self._in_pool = True
            shared.pool.submit(self._apply, self._done)
        else:
            self._done([applied])

    def _apply(self) -> list[Applied]:
        """In the pool."""
        done = self._applier.apply(self._committed)
        if self._applier.applied_bytes >= self._weigh_at_bytes:
            step = max(self._shared.scheduler.share_bytes // WEIGHINGS_A_SHARE, WEIGH_EVERY_BYTES_MIN)
            self._weigh_at_bytes = self._applier.applied_bytes + min(step, WEIGH_EVERY_BYTES)
            self._weigh()
        return done

    def _apply_alone(self) -> list[Applied]:
        """In the slow pool."""
        return self._applier.apply_alone(self._committed)

    def _done(self, outcome: list[Applied] | BaseException) -> None:
        self._in_pool = False
        if self._closed:
            if self._rested is not None:
                self._rested.set_result(None)
            return
        if isinstance(outcome, BaseException):
            self._host.fail(outcome)
            return
        now = self._shared.loop.time()
        self.stages.apply.add(now - self._due_since)
        self._due_since = now
        try:
            for applied in outcome:
                self.applied, self._is_stopped = applied.last, applied.stopped
                self.clean.applied(applied.last, applied.ordered)
                self._host.applied(applied)
        except Exception as error:
            self._host.fail(error)
        self._is_due = self.applied < self._committed
        if self._is_due:
            self._shared.loop.call_soon(self._turn)

    # -- the end -------------------------------------------------------------------------------------------------------
    def close(self) -> None:
        """No other turn begins."""
        self._closed = True
        self.clean.end()

    async def quiet(self) -> None:
        """After close(): until no thread of the pool has the tablet."""
        if self._in_pool:
            self._rested = self._shared.loop.create_future()
            await asyncio.shield(self._rested)
