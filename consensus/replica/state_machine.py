"""StateMachine, which users subclass, and the applier that feeds it committed operations in order.

A1  Each operation after the snapshot is applied once, in index order. Every replica applies the same sequence (R7), so
    what apply() returns or raises must depend on the operations alone.
A2  Applying delays nothing else: it runs after the callback that committed, yields to the event loop after 5 ms (but at
    least one operation), and leaves log cache misses to an executor.
A3  Each applied operation gets a COMMIT in the log, with one append per batch or time slice. Operations that had a
    COMMIT when the log was opened do not get another.
A4  An exception that the machine's surroundings cause is not a result. The applier fails at that operation, which the
    next start applies again.
A5  A client's request is applied at most once (request_table.pyx). Its result is the response to that client.
A6  A time slice in which an outcome is in doubt is delivered only once the members agree, except in a replay, for which
    no proposer waits. A state on disk applies nothing further meanwhile, so that a restart can repeat the operation.
"""
from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
import sys
from asyncio import AbstractEventLoop
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Final, Protocol

from consensus.member._log_port import Applicable
from consensus.member.rounds import Failure
from consensus.replica._state_machine import TIME_SLICE_S, ApplierBase
from consensus.replica.apply_errors import detach, is_deterministic
from consensus.replica.outcomes import first_state_outcome
from consensus.replica.request_table import RequestKey, RequestTable
from kudu_storage._native.wal.operations import Operation
from kudu_storage.background.tasks import start_task
from kudu_storage.common.opid import OpId
from kudu_storage.errors import Collected, ReplicaClosed, Unsupported, WrongType
from kudu_storage.wal.log_batches import NativeRun

_log = logging.getLogger(__name__)
_HASHES_MAX: Final = 16


class StateMachine:
    """The base class of a replicated state machine.

    Override `apply()`, and optionally `snapshot()`, `restore()` and `query()`. Each of them may return a coroutine, as
    an `async def` does. Except for that of `query()`, it is awaited before the next operation is applied. A future
    that `apply()` returns is its result, and is not awaited. `apply()` and `snapshot()` get `WithinStateMachine` if
    they wait for their own replica, but `apply()` may `submit()` a follow-up operation.
    """

    code_version: int = 0
    """Raise it with each release of your program that adds a kind of operation. See `version_needed()`."""

    def apply(self, op: Operation) -> Any:
        """Apply one committed operation. This must be deterministic.

        Args:
            op: The operation, with `payload` (bytes), `index`, `term` and `timestamp` (hybrid time).

        Returns:
            The result for the proposer, who also receives any deterministic exception raised here.
        """
        raise NotImplementedError

    def query(self, payload: bytes) -> Any:
        """Serve a linearizable read, which begins between two operations. This must not change the state."""
        raise Unsupported("this state machine does not support queries", advice="override StateMachine.query()")

    def snapshot(self) -> bytes:
        """Return the entire state in the form that `restore()` accepts. Without snapshots the log grows forever."""
        raise Unsupported("this state machine does not support snapshots")

    def restore(self, data: bytes) -> None:
        """Replace the state with that of a snapshot."""
        raise Unsupported("this state machine does not support snapshots")

    def state_hash(self) -> Any:
        """Return a hash of the entire state, as bytes, a string or a number. A client's `check()` compares them.

        It is called between two operations, and may return a coroutine. Equal states must have equal hashes in all
        processes, so do not use `hash()` or the order of a set. An initial member whose hash differs from the
        majority's stops before the first operation.
        """
        return None

    def version_needed(self, payload: bytes) -> int:
        """Return the lowest `code_version` that can apply this operation. The leader calls it for each proposal.

        If a voter has a lower one, the proposal raises `RequestDenied`. For an operation that this code does not know,
        return more than its own `code_version`. A voter that is down counts with the version that it had last.
        """
        return 0

    def is_deterministic_error(self, error: Exception) -> bool:
        """Return whether this error of `apply()` is the operation's result, which the members then compare.

        Otherwise this member stops, and applies the operation again at its next start. By default that is the case for
        errors of the machine: `MemoryError`; the disk errors of a `Log` or `Tablet`; an `OSError` of a full or failing
        disk, of exhausted memory or descriptors, or of the network; SQLite's errors for a database that is full,
        locked, read-only, corrupt or unreadable; and any exception raised while one of these was handled, except with
        `from None`. The proposer then gets `Timeout`, and the other members apply the operation.
        """
        return is_deterministic(error)

    @classmethod
    def has_snapshots(cls) -> bool:
        """Return whether the class overrides both `snapshot()` and `restore()`."""
        return cls.snapshot is not StateMachine.snapshot and cls.restore is not StateMachine.restore


class ApplyLog(Protocol):
    """What the applier needs of a log (log_port.py)."""

    def applicable(self, first: int, last: int) -> Applicable | None: ...

    def fetch_applicable(self, first: int, last: int) -> asyncio.Future[list[Applicable]]: ...

    def append_commits(self, runs: list[NativeRun]) -> None: ...


class Witness(Protocol):
    """Compares an applier's outcomes with those of other members (comparison.py). It sets `is_in_doubt`."""

    def record(self, index: int, error: str | None) -> None:
        """Note an outcome other than success. None means that those up to `index` are not to be compared."""

    async def settle(self, *, waits: bool) -> None:
        """Begin to resolve the doubt. With `waits`, return once it is resolved or the member has stopped."""

    def progressed(self) -> None:
        """The applier has reached its `watched_index`."""


class MachineApplier(ApplierBase):
    """Applies committed operations. Implements ports.StateMachine. All methods run in the loop's thread.

    Args:
        applied: the last operation that the state machine already has from its snapshot.
        commits_until: the log already has COMMITs up to this index.
        on_applied: called with (term, first index, results) for each run of operations of one term.
        on_failed: called if the state machine cannot continue.
        requests: the requests of clients that the state machine has applied.
        witness: is told the outcomes.
        on_disk_index: the last operation that a state on disk has, or None for one in memory. close() cancels a
            coroutine of apply() only for the latter. Otherwise quiet() waits for it.
    """

    def __init__(self, machine: StateMachine, log: ApplyLog, loop: AbstractEventLoop, *, applied: int,
                 commits_until: int, on_applied: Callable[[int, int, list[Any]], None],
                 on_failed: Callable[[BaseException], None], requests: RequestTable | None = None,
                 witness: Witness | None = None, on_disk_index: int | None = None) -> None:
        super().__init__(machine, log, loop, applied, commits_until, on_applied, on_failed)
        self._task: asyncio.Task[None] | None = None
        self._witness, self._resumed_index = witness, on_disk_index or 0
        self._stops_at_doubt = self._is_on_disk = on_disk_index is not None
        self._logged_errnos: set[int] = set()
        self._outer_error = sys.exception()
        self.awaits_peers = False
        self.hashes: dict[int, str | Exception | None] = {}     # by the indexes of the last checks
        # A state on disk may have had contents before its log. Their hash is the outcome of the log's first operation.
        self._hashes_first_state = self.is_in_doubt = witness is not None and applied == on_disk_index == 0
        self._requests = RequestTable() if requests is None else requests
        self._readers: list[asyncio.Future[None]] = []      # They wait for the end of a time slice.

    def abort(self, first: OpId, last: OpId) -> None:
        """Nothing was prepared, so there is nothing to undo."""

    async def quiet(self) -> None:
        """Wait until no operation is partly applied."""
        while self._task is not None and not self._task.done():      # a task that never started does not clear `_task`
            await asyncio.wait([self._task])

    @contextlib.asynccontextmanager
    async def still(self) -> AsyncIterator[int]:
        """Pause applying for the duration of the block, and yield the last applied index."""
        self._held = True
        try:
            while self._busy and not self._closed:
                self._idle = self._loop.create_future()
                await self._idle
            if self._closed:
                raise ReplicaClosed("the replica has stopped, and an operation may be only partly applied")
            yield self.applied
        finally:
            self._held = False
            if not self._closed:
                self._resume()

    async def between_operations(self) -> None:
        """Return when no operation is partly applied. That holds until the caller's next wait."""
        while self._task is not None and not self._closed:
            self._readers.append(self._loop.create_future())
            await self._readers[-1]
        if self._closed:
            raise ReplicaClosed("the replica has stopped, and an operation may be only partly applied")

    def _wake_readers(self) -> None:
        readers, self._readers = self._readers, []
        for reader in readers:
            if not reader.done():
                reader.set_result(None)

    def close(self) -> None:
        self._closed = True
        self._wake_readers()
        self._become_idle()
        if self._task is not None and not self._is_on_disk:
            self._task.cancel()

    def _failure_of(self, error: BaseException, index: int) -> Failure:
        """Wrap an exception of apply() for its proposer. Raises it if it is this member's own (A4)."""
        if self._outer_error is not None:
            detach(error, self._outer_error)
        if isinstance(error, asyncio.CancelledError):
            # A proposer that received the CancelledError itself would think that it had been cancelled.
            cause, error = error, RuntimeError("apply() was cancelled because something that it awaited was cancelled")
            error.__cause__ = cause
        elif not getattr(self.machine, "is_deterministic_error", is_deterministic)(error):
            raise error
        if isinstance(error, OSError) and error.errno and error.errno not in self._logged_errnos:
            self._logged_errnos.add(error.errno)
            _log.warning("apply() raised %s, which counts as the result of its operation; if the cause is this "
                         "machine, override is_deterministic_error(): %s", type(error).__name__, error)
        if self._witness is not None and index > self._resumed_index:
            self._witness.record(index, type(error).__name__)
        return Failure(error)

    # -- comparing with other members (A6) -----------------------------------------------------------------------------
    async def _settle(self, last: int) -> None:
        assert self._witness is not None
        if self._hashes_first_state:
            found = await self._state_hash()
            self._witness.record(1, first_state_outcome(found) if isinstance(found, str) else None)
            self._hashes_first_state = False
        self.awaits_peers = True
        await self._witness.settle(waits=self._is_on_disk or last > self.commits_until)
        self.awaits_peers = False

    def set_in_doubt(self, is_in_doubt: bool) -> None:
        self.is_in_doubt = is_in_doubt or self._hashes_first_state

    def _reached(self) -> None:
        assert self._witness is not None
        self._witness.progressed()

    async def _hash_state(self, index: int, response: bytes) -> bytes:
        if index > max(self.commits_until, self._resumed_index):
            self.hashes[index] = await self._state_hash()
            if len(self.hashes) > _HASHES_MAX:
                del self.hashes[min(self.hashes)]
        return response

    async def _state_hash(self) -> str | Exception | None:
        try:
            found = self.machine.state_hash() if callable(getattr(self.machine, "state_hash", None)) else None
            if inspect.isawaitable(found):
                found = await found
            if not isinstance(found, bytes | str | int | None):
                raise WrongType(f"state_hash() must return bytes, a string or a number, not {type(found).__name__}")
        except Exception as error:
            return error
        return found.hex() if isinstance(found, bytes) else None if found is None else str(found)

    # -- the requests of clients (A5) ----------------------------------------------------------------------------------
    async def _respond_later(self, key: RequestKey, index: int, applying: Coroutine[Any, Any, Any]) -> bytes:
        return self._respond(key, index, await self._result_of(applying, index))

    async def _result_of(self, applying: Coroutine[Any, Any, Any], index: int) -> Any:
        try:
            return await applying
        except (Exception, asyncio.CancelledError) as error:
            if isinstance(error, asyncio.CancelledError) and self._task is not None and self._task.cancelling():
                raise
            return self._failure_of(error, index)

    # -- log cache misses ----------------------------------------------------------------------------------------------
    def _fetch(self) -> None:
        self._busy = self._is_waiting = True
        self._log.fetch_applicable(self.applied + 1, self.committed).add_done_callback(self._fetched)

    def _fetched(self, done: asyncio.Future[list[Applicable]]) -> None:
        self._become_idle()
        if done.cancelled():
            return
        error = done.exception()
        if self._closed:
            return
        if error is not None:
            self._on_failed(error)
        elif not done.result():
            self._on_failed(Collected(f"cannot apply operation {self.applied + 1}: it is not in the log"))
        else:
            self._batches.extend(done.result())
            if not self._held:
                self._resume()

    # -- an asynchronous machine ---------------------------------------------------------------------------------------
    def _await(self, coroutine: Coroutine[Any, Any, Any] | None, results: list[Any]) -> None:
        self._busy = self._is_waiting = True
        self._task = start_task(self._apply_async(coroutine, results), self._loop)
        if coroutine is not None:       # The task may be cancelled before its first step.
            self._task.add_done_callback(lambda _: coroutine.close())

    async def _apply_async(self, coroutine: Coroutine[Any, Any, Any] | None, results: list[Any]) -> None:
        """Finish the time slice in which apply() has returned this coroutine, or which is in doubt."""
        until_s, task = self._loop.time() + TIME_SLICE_S, self._task
        assert task is not None
        try:
            while coroutine is not None:
                self.inside = task
                try:
                    results.append(await coroutine)
                except (Exception, asyncio.CancelledError) as error:
                    if isinstance(error, asyncio.CancelledError) and task.cancelling():
                        raise
                    results.append(self._failure_of(error, self.applied + len(results) + 1))
                if self._closed:
                    return
                coroutine = self._apply_until(until_s, results)
            if self.is_in_doubt:
                await self._settle(self.applied + len(results))
            if not self._closed:
                self._deliver(results)
        except Exception as error:
            self._on_failed(error)
            return
        except BaseException:       # cancelled by close() or the loop's end: an operation may be partly applied
            self._closed = True
            raise
        finally:
            self._task = self.inside = None
            self._wake_readers()        # They run before the next time slice, which is scheduled below.
            self._become_idle()
        if not self._closed and not self._held:
            self._resume()
