"""Brings a DiskStateMachine's own files in line with the log and the snapshot, and saves them. Runs in the event loop.

    the state's index, at a start or after a leader's snapshot has arrived          what happens
    unknown, because a load was interrupted                                         the snapshot is loaded
    0, like the snapshot's                                                          the larger of them is kept
    below the snapshot's                                                            the snapshot is loaded
    up to the snapshot's last operation, with an empty log                          the snapshot is loaded
    from the snapshot's to the end of the log                                       applying resumes behind it
    beyond the end of the log                                                       it is refused (repair.py)

- The applier always begins behind the snapshot, whose table of requests it has. Operations that the state already has
  pass through that table like all others, and only the call of apply() is left out.
- The state is never ahead of the durable log, because only committed operations are applied, and a snapshot has exactly
  the state of its last operation. So a state that is ahead belongs to a log that was lost. Skipping up to its index
  could drop other operations, and loading over it could destroy the only copy. The exception is a log that a repair has
  set aside: the core accepts only a refill that fits its vote floor.
- A callback that runs in a thread cannot be interrupted, so its caller waits for it even when it is cancelled.
- The snapshot before an empty log is a leader's or a backup. The state may have other operations at the same indexes.
- A state at index 0 may be empty, or a database that predates the log. So may a snapshot of it, if a volume was not
  mounted at the first start. An empty state is never the larger one, so it never replaces the database. The smaller one
  may be a database that has shrunk since, so a copy of it is set aside.
- The peers may lack a database that was larger than its first snapshot, so its size is recorded. Only a peer with at
  least that size may replace it after a divergence (replica/comparison.py). A leader's snapshot has to, once the member
  has fallen behind the log, and a copy is set aside first.
"""
import asyncio
import concurrent.futures
import inspect
import logging
import math
import operator
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from consensus.replica.disk_machine import DiskStateMachine
from consensus.replica.manifest import Manifest
from consensus.replica.snapshot_directories import SnapshotDirectories
from consensus.replica.snapshots import StateSnapshot
from consensus.replica.state_machine import StateMachine, has_state_hash
from kudu_storage._native.wal import Operation
from kudu_storage.common.background.blocking import to_the_end, wrap_future
from kudu_storage.errors import InvalidArgument, ResultUnavailable, Unsupported, WrongType
from kudu_storage.fs import Disk
from kudu_storage.wal.loss_record import record_losses

_log = logging.getLogger(__name__)


class StateRecord:
    """Records in a log's directory what is known of the state beyond its index. All methods may raise DiskError."""

    def __init__(self, directory: str, disk: Disk) -> None:
        self._directory, self._disk = directory, disk

    def begin_load(self) -> None:
        record_losses(self._directory, self._disk, is_loading=True)

    def end_load(self) -> None:
        record_losses(self._directory, self._disk, is_loading=False)

    def set_outgrown_bytes(self, size_bytes: int) -> None:
        record_losses(self._directory, self._disk, outgrown_bytes=size_bytes)


class DiskState(StateMachine):
    """Stands between the applier and a DiskStateMachine."""

    def __init__(self, machine: DiskStateMachine, directories: SnapshotDirectories, record: StateRecord,
                 set_aside: Callable[[list[str]], str]) -> None:
        self._machine, self._directories, self.record, self._set_aside = machine, directories, record, set_aside
        self.resumed_index = 0      # The state had this operation when the log was opened.
        self.is_loaded = self.has_outgrown_snapshot = False     # also as of then
        self.outgrown_bytes = 0     # Only a peer's state of at least this size may replace ours.
        self._saving = asyncio.Lock()

    @property
    def is_saved_at_no_further_cost(self) -> bool:
        """Whether a first snapshot delays no operation, or none that does not wait for the state's hash anyway."""
        return type(self._machine).pin_view is not DiskStateMachine.pin_view or has_state_hash(self._machine)

    def apply(self, op: Operation) -> Any:
        return self._machine.apply(op) if op.index > self.resumed_index else self._machine.earlier_result(op)

    def state_hash(self) -> Any:
        return self._machine.state_hash() if callable(self._machine.state_hash) else None

    def is_deterministic_error(self, error: Exception) -> bool:
        return isinstance(error, ResultUnavailable) or self._machine.is_deterministic_error(error)

    # -- loading -------------------------------------------------------------------------------------------------------
    async def resume(self, snapshot: StateSnapshot | None, index: int | None, outgrown_bytes: int, *,
                     is_log_empty: bool) -> None:
        """Prepare the state for the operations after `snapshot`. Its `index` is None after an interrupted load."""
        self.is_loaded = self.has_outgrown_snapshot = False
        self.outgrown_bytes = outgrown_bytes
        if snapshot is not None and (index is None or await self._needs(snapshot, index, is_log_empty=is_log_empty)):
            if outgrown_bytes and is_log_empty and index is not None:
                await self._measure(index, math.inf, "began larger than its group's, and has fallen behind the log")
                await self._record_outgrown(0)
            index = await self._load(snapshot)
        self.resumed_index = index or 0

    async def _needs(self, snapshot: StateSnapshot, index: int, *, is_log_empty: bool) -> bool:
        if snapshot.manifest is None or (is_log_empty and index <= snapshot.last.index):
            return True
        if index or snapshot.manifest.machine_index:
            return index < snapshot.manifest.machine_index
        check_loadable(self._machine, snapshot)
        # An empty state must not replace a database, so their sizes decide.
        stored_bytes = await to_the_end(self._directories.content_bytes, snapshot.manifest)
        found_bytes = await self._measure(
            0, stored_bytes, "has applied no operation, and is smaller than the one with which its group began")
        if found_bytes is not None and found_bytes > stored_bytes:
            await self._record_outgrown(found_bytes)
            self.has_outgrown_snapshot = True
        return found_bytes is None or found_bytes < stored_bytes

    async def _measure(self, index: int, kept_below_bytes: float, why: str) -> int | None:
        """Return the size of the saved state, or None if it has no files. A copy below that size is set aside."""
        try:
            saved = await self.save(index, partial(asyncio.sleep, 0))
        except FileNotFoundError:
            return None
        try:
            found_bytes = await to_the_end(self._directories.content_bytes, saved)
            if 0 < found_bytes < kept_below_bytes:
                copy = await to_the_end(self._set_aside, [self._directories.path_of(saved.name)])
                _log.warning("the state machine's database %s; a snapshot replaces it, and it is saved in %s",
                             why, copy)
        finally:
            await to_the_end(self._directories.remove, saved.name)
        return found_bytes

    async def _record_outgrown(self, size_bytes: int) -> None:
        await to_the_end(self.record.set_outgrown_bytes, size_bytes)
        self.outgrown_bytes = size_bytes

    async def _load(self, snapshot: StateSnapshot) -> int:
        machine, manifest = self._machine, snapshot.manifest
        check_loadable(machine, snapshot)
        _log.info("loading the snapshot of operation %s into the state machine", snapshot.last)
        index = 0
        if manifest is None:
            await to_the_end(self.record.begin_load)
            await _completed("restore", machine.restore(snapshot.data))     # type: ignore[func-returns-value]
        else:
            name = await to_the_end(self._directories.readable, manifest)
            try:
                await to_the_end(self.record.begin_load)
                await _completed("load", await to_the_end(machine.load, self._directories.path_of(name)))
            finally:
                if name != manifest.name:
                    await to_the_end(self._directories.remove, name)
            if (index := await self._applied_index()) != manifest.machine_index:
                raise InvalidArgument(
                    f"after load(), the state machine's applied_index() is {index}, but it was "
                    f"{manifest.machine_index} when the snapshot was taken",
                    advice="save() must write the state and its index as of pin_view(), and load() must replace both")
        await to_the_end(self.record.end_load)
        self.is_loaded = True
        return index

    # -- saving --------------------------------------------------------------------------------------------------------
    async def save(self, applied: int, resume_applying: Callable[[], Awaitable[None]]) -> Manifest:
        """Save the state into a new directory. Applying is paused at `applied` until `resume_applying` is called."""
        async with self._saving:
            return await self._save(applied, resume_applying)

    async def quiet(self) -> None:
        """Wait until the state is not being saved."""
        async with self._saving:
            pass

    async def _save(self, applied: int, resume_applying: Callable[[], Awaitable[None]]) -> Manifest:
        if (index := await self._applied_index()) > applied:
            raise InvalidArgument(f"the state machine's applied_index() is {index}, but it was given only the "
                                  f"operations up to {applied}", advice="store op.index, not a count of your own")
        name = await to_the_end(self._directories.create)
        try:
            view = await _completed("pin_view", self._machine.pin_view())
            if view is not None:
                await resume_applying()
            await _completed("save", await to_the_end(self._machine.save, self._directories.path_of(name), view))
            await resume_applying()
            return await to_the_end(self._directories.seal, name, index)
        except BaseException:
            await resume_applying()
            await to_the_end(self._directories.remove, name)
            raise

    async def _applied_index(self) -> int:
        value = await _completed("applied_index", self._machine.applied_index())
        if isinstance(value, bool) or not hasattr(value, "__index__") or operator.index(value) < 0:
            raise WrongType(f"sm.applied_index() must return a whole number that is not negative, not {value!r:.80}",
                            advice="return 0 before the first operation")
        return operator.index(value)


def check_loadable(machine: StateMachine, snapshot: StateSnapshot) -> None:
    """Raise Unsupported unless the state machine has the method for this kind of snapshot."""
    is_on_disk = isinstance(machine, DiskStateMachine)
    if snapshot.manifest is not None and not (is_on_disk and machine.has_snapshots()):
        raise Unsupported("the snapshot is a directory, but this state machine is not a DiskStateMachine with load()")
    if snapshot.manifest is None and is_on_disk and type(machine).restore is StateMachine.restore:
        raise Unsupported("the snapshot was returned by snapshot(), but this state machine has no restore()",
                          advice="keep restore() until all members have taken a snapshot with save()")


async def _completed(name: str, result: Any) -> Any:
    """Return a callback's result once its work is done, however the callback was declared."""
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise WrongType(f"sm.{name}() returned a generator, so its body has not run", advice="return, do not yield")
    if isinstance(result, concurrent.futures.Future):
        result = wrap_future(result)
    return await result if inspect.isawaitable(result) else result
