"""StateMachine, which users subclass, and the applier that feeds it committed operations in order.

- Each operation after the snapshot is applied once, in index order. Every replica applies the same sequence (R7), so
  what apply() returns or raises must depend on the operations alone.
- Applying delays nothing else: it runs after the callback that committed, yields to the event loop after 5 ms (but at
  least one operation), and leaves log cache misses to an executor.
- Each applied operation gets a COMMIT in the log, with one append per batch or time slice. Operations that had a COMMIT
  when the log was opened do not get another.
- An exception that the machine's surroundings cause is not a result. The applier fails at that operation, which the
  next start applies again.
- A client's request is applied at most once (request_table.pyx). Its result is the response to that client.
- A time slice in which an outcome is in doubt is delivered only once the witness has cleared it, except in a replay,
  for which no proposer waits. A state on disk applies nothing further meanwhile, so that a restart can repeat the
  operation. An error that is cleared without an agreement is still withheld from its caller (unconfirmed.py).
- A state on disk is not given an operation again that it has rolled back with the group's agreement. If the cause of
  the error were gone, the operation would change the state for good.
"""
import asyncio
import contextlib
import inspect
import logging
import operator
from asyncio import AbstractEventLoop
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Final, Protocol

from consensus.member._native import Applicable, Failure
from consensus.replica._native import TIME_SLICE_S, ApplierBase, RequestKey, RequestTable
from consensus.replica.apply_errors import is_deterministic
from consensus.replica.outcomes import ROLLED_BACK, SUCCESS, error_outcome, first_state_outcome, name_of
from consensus.replica.unconfirmed import UnconfirmedResults
from consensus.replica.versions import Versions
from consensus.transport.client_wire import CHECK_REQUEST, PROBE_REQUEST
from kudu_storage._native.wal import Operation
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.opid import OpId
from kudu_storage.errors import Collected, ReplicaClosed, ResultUnavailable, Unsupported, WrongType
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
        Members also call it before `apply()`: once an operation has succeeded, older code stops with `StateDiverged`.
        """
        return 0

    def is_deterministic_error(self, error: Exception) -> bool:
        """Return whether this error of `apply()` is the operation's result, which the members then compare.

        Otherwise this member stops, and applies the operation again at its next start. By default that is the case for
        errors of the machine: `MemoryError`; the disk errors of a `Log` or `Tablet`; an `OSError` of a full or failing
        disk, of exhausted memory or descriptors, or of the network; SQLite's errors for a database that is full,
        locked, read-only, corrupt or unreadable; and any exception raised `from` one of these. The proposer then gets
        `Timeout`, and the other members apply the operation.
        """
        return is_deterministic(error)

    def error_fingerprint(self, error: Exception) -> str | None:
        """Return what the members must agree on about this error of `apply()`, such as its code or its class's name.

        By default they compare only success with failure. None matches any error. An operation must keep its
        fingerprint in later releases of your program.
        """
        return None

    @classmethod
    def has_snapshots(cls) -> bool:
        """Return whether the class overrides both `snapshot()` and `restore()`."""
        return cls.snapshot is not StateMachine.snapshot and cls.restore is not StateMachine.restore


def has_state_hash(machine: StateMachine) -> bool:
    return getattr(type(machine), "state_hash", None) not in (None, StateMachine.state_hash)


def versions_of(me: str, machine: StateMachine) -> Versions:
    is_checked = getattr(type(machine), "version_needed", None) not in (None, StateMachine.version_needed)
    return Versions(me, getattr(machine, "code_version", 0), machine.version_needed if is_checked else None)


class ApplyLog(Protocol):
    """What the applier needs of a log (log_port.py)."""

    def applicable(self, first: int, last: int) -> Applicable | None: ...

    def fetch_applicable(self, first: int, last: int) -> asyncio.Future[list[Applicable]]: ...

    def append_commits(self, runs: list[NativeRun]) -> None: ...


class Witness(Protocol):
    """Compares an applier's outcomes with those of other members (comparison.py). It calls note_agreement()."""

    versions: Versions
    rolled_back: dict[int, str]     # the outcomes of the operations that a state on disk has rolled back

    def record(self, index: int, outcome: str) -> None:
        """Note an outcome. The operations since the last call have succeeded."""

    async def wants_first_state(self) -> bool: ...

    def record_first_state(self, outcome: str | None) -> None: ...

    def record_version(self, index: int, version: int) -> bool:
        """Note that an operation has needed this code version. Returns whether later ones need not be noted."""

    def record_retry(self, index: int) -> int:
        """Note that this operation repeats an earlier result. Returns the index that must be agreed on first."""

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
                 witness: Witness | None = None, users_machine: StateMachine | None = None,
                 on_disk_index: int | None = None) -> None:
        """`users_machine` is the one that `machine` wraps, as it does for a state on disk."""
        super().__init__(machine, log, loop, applied, commits_until, on_applied, on_failed)
        self._task: asyncio.Task[None] | None = None
        self._witness, self._resumed_index = witness, on_disk_index or 0
        self._is_on_disk = on_disk_index is not None
        self._logged_errnos: set[int] = set()
        self.awaits_peers = False
        self.on_error: Callable[[BaseException], None] = lambda error: None     # for those of new operations
        self.hashes: dict[int, str | Exception | None] = {}     # by the indexes of the last checks
        self._users_machine: Any = machine if users_machine is None else users_machine
        # A state may have had contents before its log. Their hash is the outcome of the log's first operation.
        self.hashes_first_state = self.is_in_doubt = witness is not None and applied == self._resumed_index == 0 \
            and has_state_hash(machine)
        self._stops_at_doubt = self._is_on_disk or self.hashes_first_state
        self._rolled_back = {} if witness is None else witness.rolled_back
        # The code versions above those of all successes so far. Once there are none, apply() is called directly.
        self._unused = range(1, witness.versions.own + 1 if witness and witness.versions.is_checked else 0)
        self._is_guarded = bool(self._unused or self._rolled_back)
        # The witness gets these at the end of the time slice.
        self._new_versions: dict[int, int] = {}     # by index
        self._disk_error = SUCCESS
        self._requests = RequestTable() if requests is None else requests
        self._unconfirmed = UnconfirmedResults(loop, commits_until)
        self._readers: list[asyncio.Future[None]] = []      # They wait for the end of a time slice.

    def abort(self, first: OpId, last: OpId) -> None:
        """Nothing was prepared, so there is nothing to undo."""

    async def quiet(self) -> None:
        """Wait until no operation is partly applied."""
        while self._task is not None and not self._task.done():      # a task that never started does not clear `_task`
            await asyncio.wait([self._task])

    def hold(self) -> None:
        """Apply nothing until a block of still() has ended."""
        self._held = True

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
        self._unconfirmed.abandon()
        self._wake_readers()
        self._become_idle()
        if self._task is not None and not self._is_on_disk:
            self._task.cancel()

    def _failure_of(self, error: BaseException, index: int) -> Failure:
        """Wrap an exception of apply() for its proposer. Raises it if it is this member's own."""
        if isinstance(error, asyncio.CancelledError):
            # A proposer that received the CancelledError itself would think that it had been cancelled.
            cause, error = error, RuntimeError("apply() was cancelled because something that it awaited was cancelled")
            error.__cause__ = cause
        elif not getattr(self.machine, "is_deterministic_error", is_deterministic)(error):
            if self._witness is not None:
                self._witness.record(index - 1, SUCCESS)
            raise error
        if index > self.commits_until:
            self.on_error(error)
        if isinstance(error, OSError) and error.errno and error.errno not in self._logged_errnos:
            self._logged_errnos.add(error.errno)
            _log.warning("apply() raised %s, which counts as the result of its operation; if the cause is this "
                         "machine, override is_deterministic_error(): %s", type(error).__name__, error)
        if self._witness is not None and index > self._resumed_index:
            self._new_versions.pop(index, None)
            self._unconfirmed.note_error(index)
            outcome = self._rolled_back.pop(index, "").removesuffix(ROLLED_BACK) or self._outcome_of(error)
            if self._is_on_disk:
                self._disk_error, self.is_in_doubt = outcome, True
            else:
                self._witness.record(index, outcome)
        return Failure(error)

    # -- comparing with other members ----------------------------------------------------------------------------------
    def _outcome_of(self, error: BaseException) -> str:
        try:
            return error_outcome(error, getattr(self._users_machine, "error_fingerprint", lambda _: None)(error))
        except Exception:       # It would stop all members, at every start.
            _log.exception("error_fingerprint() has failed, so this error matches any other")
            return error_outcome(error, None)

    def _apply_guarded(self, op: Operation) -> Any:
        if op.index in self._rolled_back:
            raise ResultUnavailable(f"the request has failed with {name_of(self._rolled_back[op.index])}, but that "
                                    f"error was lost when the member restarted")
        try:
            version = operator.index(self._users_machine.version_needed(op.payload)) if self._unused else 0
            if not version and self._witness is not None:
                self._witness.versions.has_zero = True
        except Exception:       # Code without versions has accepted this operation.
            version = 0
        if version in self._unused and version not in self._new_versions.values():
            self._new_versions[op.index], self.is_in_doubt = version, True
        return self.machine.apply(op)

    async def _lacks(self, index: int) -> bool:
        """Return whether the state on disk is known not to have stored this index."""
        with contextlib.suppress(Exception):
            found = self._users_machine.applied_index()
            return bool((await found if inspect.isawaitable(found) else found) < index)
        return False

    async def _settle(self, last: int) -> None:
        assert self._witness is not None
        if self.hashes_first_state:
            found = await self._state_hash() if await self._witness.wants_first_state() else None
            self._witness.record_first_state(first_state_outcome(found) if isinstance(found, str) else None)
            self.hashes_first_state, self._stops_at_doubt = False, self._is_on_disk
        if self._disk_error and await self._lacks(last):
            self._disk_error += ROLLED_BACK
        self._witness.record(last, self._disk_error)
        for index, version in self._new_versions.items():
            if self._witness.record_version(index, version) and version in self._unused:
                self._unused = range(version + 1, self._unused.stop)
        self._disk_error, self._new_versions, self._is_guarded = SUCCESS, {}, bool(self._unused or self._rolled_back)
        self.awaits_peers = True
        await self._witness.settle(waits=self._is_on_disk or last > self.commits_until)
        self.awaits_peers = False

    async def replays_operations(self) -> bool:
        """Return whether the log had operations for the state machine when it was opened."""
        index = self.applied
        while index < self.commits_until and (found := await self._log.fetch_applicable(index + 1, self.commits_until)):
            if any(op.payload not in (None, CHECK_REQUEST, PROBE_REQUEST) for one in found for op in one.operations):
                return True
            index = found[-1].operations[-1].index
        return False

    def note_agreement(self, agreed_index: int, *, is_in_doubt: bool) -> None:
        self._unconfirmed.confirm(agreed_index)
        self.is_in_doubt = is_in_doubt or self.hashes_first_state or bool(self._disk_error or self._new_versions)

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

    # -- the requests of clients ---------------------------------------------------------------------------------------
    def _retried(self, index: int) -> None:
        if self._witness is not None and index > self.commits_until:
            self._unconfirmed.note_retry(index, self._witness.record_retry(index))
            self.is_in_doubt |= self._unconfirmed.has_notes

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
                coroutine = None if self._closed else self._apply_until(until_s, results)
            # A state on disk keeps these operations when it is closed, so the witness must know of them.
            if self._witness is not None and (self._is_on_disk if self._closed else self.is_in_doubt):
                await self._settle(self.applied + len(results))
            if not self._closed:
                self._unconfirmed.withhold(self._batches[0].operations, self.applied + 1, results)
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
