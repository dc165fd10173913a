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
"""
from __future__ import annotations

import asyncio
import contextlib
import logging
from asyncio import AbstractEventLoop
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Protocol

from consensus.member._log_port import Applicable
from consensus.member.log_port import NativeRun
from consensus.member.rounds import Failure
from consensus.replica._state_machine import TIME_SLICE_S, ApplierBase
from consensus.replica.apply_errors import is_deterministic
from consensus.replica.request_table import RequestKey, RequestTable
from kudu_storage._native.wal.operations import Operation
from kudu_storage.common.opid import OpId
from kudu_storage.errors import Collected, ReplicaClosed, Unsupported

_log = logging.getLogger(__name__)


class StateMachine:
    """The base class of a replicated state machine.

    Override `apply()`, and optionally `snapshot()`, `restore()` and `query()`. Each of them may return a coroutine, as
    an `async def` does. Except for that of `query()`, it is awaited before the next operation is applied.
    """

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

    def is_deterministic_error(self, error: Exception) -> bool:
        """Return whether every member's `apply()` raises this error for the operation, so that it is its result.

        Otherwise this member stops, and applies the operation again at its next start. By default that is the case for
        errors of the machine, such as a full or failing disk, a lack of memory or a broken connection.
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


class MachineApplier(ApplierBase):
    """Applies committed operations. Implements ports.StateMachine. All methods run in the loop's thread.

    Args:
        applied: the last operation that the state machine already has from its snapshot.
        commits_until: the log already has COMMITs up to this index.
        on_applied: called with (term, first index, results) for each run of operations of one term.
        on_failed: called if the state machine cannot continue.
        requests: the requests of clients that the state machine has applied.
        may_cancel: whether close() cancels a coroutine of apply(). Otherwise quiet() waits for it.
    """

    def __init__(self, machine: StateMachine, log: ApplyLog, loop: AbstractEventLoop, *, applied: int,
                 commits_until: int, on_applied: Callable[[int, int, list[Any]], None],
                 on_failed: Callable[[BaseException], None], requests: RequestTable | None = None,
                 may_cancel: bool = True) -> None:
        super().__init__(machine, log, loop, applied, commits_until, on_applied, on_failed)
        self._task: asyncio.Task[None] | None = None
        self._may_cancel = may_cancel
        self._logged_errnos: set[int] = set()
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
        if self._task is not None and self._may_cancel:
            self._task.cancel()

    def _failure_of(self, error: BaseException) -> Failure:
        """Wrap an exception of apply() for its proposer. Raises it if it is this member's own (A4)."""
        if isinstance(error, asyncio.CancelledError):
            # A proposer that received the CancelledError itself would think that it had been cancelled.
            failure = RuntimeError("apply() was cancelled because something that it awaited was cancelled")
            failure.__cause__ = error
            return Failure(failure)
        if not getattr(self.machine, "is_deterministic_error", is_deterministic)(error):
            raise error
        if isinstance(error, OSError) and error.errno and error.errno not in self._logged_errnos:
            self._logged_errnos.add(error.errno)
            _log.warning("apply() raised %s, which counts as the result of its operation; if other members may not "
                         "raise it too, override is_deterministic_error(): %s", type(error).__name__, error)
        return Failure(error)

    # -- the requests of clients (A5) ----------------------------------------------------------------------------------
    async def _respond_later(self, key: RequestKey, index: int, applying: Coroutine[Any, Any, Any]) -> bytes:
        return self._respond(key, index, await self._result_of(applying))

    async def _result_of(self, applying: Coroutine[Any, Any, Any]) -> Any:
        try:
            return await applying
        except (Exception, asyncio.CancelledError) as error:
            if isinstance(error, asyncio.CancelledError) and self._task is not None and self._task.cancelling():
                raise
            return self._failure_of(error)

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
    def _await(self, coroutine: Coroutine[Any, Any, Any], results: list[Any]) -> None:
        self._busy = self._is_waiting = True
        self._task = self._loop.create_task(self._apply_async(coroutine, results))
        self._task.add_done_callback(lambda _: coroutine.close())       # It may be cancelled before its first step.

    async def _apply_async(self, coroutine: Coroutine[Any, Any, Any] | None, results: list[Any]) -> None:
        """Finish the time slice in which apply() has returned this coroutine."""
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
                    results.append(self._failure_of(error))
                if self._closed:
                    return
                coroutine = self._apply_until(until_s, results)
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
