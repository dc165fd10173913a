"""StateMachine, which users subclass, and the applier that feeds it committed operations in order.

A1  Each operation after the snapshot is applied once, in index order. Every replica applies the same sequence (R7), so
    what apply() returns or raises must depend on the operations alone.
A2  Applying delays nothing else: it runs after the callback that committed, yields to the event loop after 5 ms (but at
    least one batch), and leaves log cache misses to an executor.
A3  Each applied operation gets a COMMIT in the log, with one append per batch. Operations that had a COMMIT when the
    log was opened do not get another.
"""
from __future__ import annotations

import asyncio
import contextlib
import inspect
from asyncio import AbstractEventLoop
from collections.abc import AsyncIterator, Callable
from typing import Any, Protocol

from consensus.member._log_port import Applicable
from consensus.member.log_port import NativeRun
from consensus.replica._state_machine import ApplierBase, failure_of
from kudu_storage._native.wal.operations import Operation
from kudu_storage.common.opid import OpId
from kudu_storage.errors import Collected, ReplicaClosed, Unsupported


class StateMachine:
    """The base class of a replicated state machine.

    Override `apply()`, and optionally `snapshot()` and `restore()`. `apply()` may be a coroutine function, in which
    case each operation is awaited before the next is applied.
    """

    def apply(self, op: Operation) -> Any:
        """Apply one committed operation. This must be deterministic.

        Args:
            op: The operation, with `payload` (bytes), `index`, `term` and `timestamp` (hybrid time).

        Returns:
            The result for the proposer, who also receives any exception raised here.
        """
        raise NotImplementedError

    def snapshot(self) -> bytes:
        """Return the entire state in the form that `restore()` accepts. Without snapshots the log grows forever."""
        raise Unsupported("this state machine does not support snapshots")

    def restore(self, data: bytes) -> None:
        """Replace the state with that of a snapshot."""
        raise Unsupported("this state machine does not support snapshots")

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
    """

    def __init__(self, machine: StateMachine, log: ApplyLog, loop: AbstractEventLoop, *, applied: int,
                 commits_until: int, on_applied: Callable[[int, int, list[Any]], None],
                 on_failed: Callable[[BaseException], None]) -> None:
        super().__init__(machine, log, loop, applied, commits_until, on_applied, on_failed)
        self._task: asyncio.Task[None] | None = None
        self._is_async = inspect.iscoroutinefunction(machine.apply)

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

    def close(self) -> None:
        self._closed = True
        self._become_idle()
        if self._task is not None:
            self._task.cancel()

    # -- log cache misses ----------------------------------------------------------------------------------------------
    def _fetch(self) -> None:
        self._busy = True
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
            return
        found = done.result()
        if self._held:
            return                      # fetched again afterwards
        if not found:
            self._on_failed(Collected(f"cannot apply operation {self.applied + 1}: it is not in the log"))
        elif self._is_async:
            self._await(found)
        else:
            try:
                for piece in found:
                    self._apply(piece)
            except Exception as failed:
                self._on_failed(failed)
                return
            except BaseException as failed:
                self._on_failed(failed)
                raise
            self._resume()

    # -- an asynchronous machine ---------------------------------------------------------------------------------------
    def _await(self, found: list[Applicable]) -> None:
        self._busy = True
        self._task = self._loop.create_task(self._apply_async(found))

    async def _apply_async(self, found: list[Applicable]) -> None:
        try:
            for piece in found:
                self.inside = self._task
                results = await _results_async(self.machine.apply, piece.operations)
                self.inside = None
                self._finish(piece, results)
        except Exception as error:
            self._on_failed(error)
            return
        except BaseException:       # cancelled by close() or the loop's end: an operation may be partly applied
            self._closed = True
            raise
        finally:
            self._task = self.inside = None
            self._become_idle()
        if not self._closed and not self._held:
            self._resume()


async def _results_async(apply: Callable[[Operation], Any], ops: list[Operation]) -> list[Any]:
    results: list[Any] = []
    for op in ops:
        if op.payload is None:
            results.append(None)
            continue
        try:
            results.append(await apply(op))
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                raise               # this task itself is being cancelled
            results.append(failure_of(error))
        except Exception as error:
            results.append(failure_of(error))
    return results
