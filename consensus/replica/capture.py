"""Captures a state machine's state for a snapshot, and takes the snapshots that a deploy needs. Runs in the event loop.

- After an operation has failed, a state in memory is saved when its replica is closed, and a small one also at once.
  Otherwise the next start would apply that operation again, perhaps with code in which it no longer fails.
- A state on disk is saved before its first operation, because the log cannot rebuild what it has then. Among several
  initial members, that is left out if it would delay the first write by a pass over the state that no hash takes too.
"""
import asyncio
import contextlib
import inspect
import logging
from collections.abc import Coroutine
from typing import Any, Final

from consensus.member.member import Member
from consensus.replica._native import RequestTable
from consensus.replica.arguments import payload_of
from consensus.replica.comparison import Comparison
from consensus.replica.disk_state import DiskState
from consensus.replica.snapshot_manager import SnapshotManager
from consensus.replica.snapshots import StateSnapshot
from consensus.replica.state_machine import MachineApplier, StateMachine
from consensus.transport.configs import config_to
from consensus.transport.extras import encode_field
from consensus.transport.names import Names
from kudu_storage.common.limits import MIB
from kudu_storage.common.opid import MINIMUM_OPID
from kudu_storage.errors import ReplicaClosed, Timeout

_log = logging.getLogger(__name__)
_PAUSE_S_MIN: Final = 1.0       # between the snapshots that follow failed operations
_PAUSE_FACTOR: Final = 50       # They take at most this part of the time.
_SMALL_BYTES: Final = 8 * MIB   # The snapshot of a larger state would pause the operations noticeably.


class Capture:
    """That of one member, with its applier, its table of requests, and the snapshot that it was opened with."""

    def __init__(self, member: Member, applier: MachineApplier, requests: RequestTable, machine: StateMachine,
                 on_disk: DiskState | None, comparison: Comparison, snapshots: SnapshotManager, names: Names,
                 opened: StateSnapshot | None) -> None:
        self._member, self._applier, self._requests, self._machine = member, applier, requests, machine
        self._on_disk, self._comparison, self._snapshots, self._names = on_disk, comparison, snapshots, names
        self._timing = member.raft.state.timing
        self._opened = opened if on_disk is not None else None      # That of a state in memory has all its bytes.
        self._state_bytes = None if opened is None else len(opened.data)        # as of the last snapshot
        self._saving_first = asyncio.Lock()

    async def agreed_state(self) -> StateSnapshot:
        await self._comparison.end_of_doubt()       # The applier could not be paused before.
        snapshot = await self._state()
        try:
            return await self._comparison.before_snapshot(snapshot)
        except BaseException:
            self._snapshots.discard(snapshot.manifest)
            raise

    async def _state(self) -> StateSnapshot:
        """The state machine's current state, between two operations."""
        applier = self._applier
        if self._on_disk is not None:
            await self._on_disk.quiet()
        async with contextlib.AsyncExitStack() as pause:
            index = await self._pause_applying(pause)
            config, requests = self._config() + self._group_id(), self._requests.encode()
            last = self._member.raft.state.terms.opid_at(index) if index else MINIMUM_OPID
            applier.inside = asyncio.current_task()
            pause.callback(setattr, applier, "inside", None)
            if self._on_disk is not None:
                return StateSnapshot(last, config, b"", requests, await self._on_disk.save(index, pause.aclose))
            data: Any = self._machine.snapshot()
            if inspect.isawaitable(data):
                data = await data
        snapshot = StateSnapshot(last, config, payload_of(data, "the result of snapshot()"), requests)
        self._state_bytes = len(snapshot.data)
        return snapshot

    def _config(self) -> bytes:
        return config_to(self._member.raft.state.configs.committed, self._names).SerializeToString()

    def _group_id(self) -> bytes:
        return encode_field("group_id", self._member.raft.state.origin.group_id)

    async def _pause_applying(self, pause: contextlib.AsyncExitStack) -> int:
        """Stop the applier until `pause` is closed, where neither the config nor a state on disk is ahead of it."""
        state = self._member.raft.state

        def lowest() -> int:
            return max(state.configs.committed.opid_index, 0 if self._on_disk is None else self._on_disk.resumed_index)

        if lowest() > state.terms.last_index:       # The leader's snapshot would wait for this one.
            raise Timeout("no snapshot can be taken until the lost log is refilled", maybe_applied=False)
        while True:
            await self._member.until_applied(lowest())
            index = await pause.enter_async_context(self._applier.still())
            if index >= lowest():
                return index
            await pause.aclose()

    # -- without an operator -------------------------------------------------------------------------------------------
    def begin(self) -> Coroutine[Any, Any, None]:
        """Call it before the member starts, and run the result in a task."""
        if self._on_disk is None:
            return self._save_after_errors()
        state = self._member.raft.state
        is_first = self._opened is None and state.configs.committed.opid_index <= 0 \
            and self._member.name in state.configs.committed.voters \
            and (len(state.configs.committed.voters) == 1 or self._on_disk.is_saved_at_no_further_cost)
        if self._on_disk.resumed_index or not (is_first or self._on_disk.has_outgrown_snapshot):
            return asyncio.sleep(0)
        if self._on_disk.has_outgrown_snapshot and len(state.configs.committed.peers) > 1:
            _log.warning("the state of %s is larger than the one with which its group began; unless a new release has "
                         "added to it, the other members may lack that, which a client's check() shows",
                         self._member.name)
        self._applier.hold()
        return self._save_first_state(self._on_disk, self._config())

    async def _save_first_state(self, on_disk: DiskState, config: bytes) -> None:
        try:
            async with self._saving_first:
                await self._write_first_state(on_disk, config)
        except ReplicaClosed:
            pass
        except Exception as error:      # The state machine may raise anything.
            _log.error("failed to take the first snapshot into %s; if the state predates the log, take one with "
                       "snapshot(): %s", self._snapshots.path, error)

    async def _write_first_state(self, on_disk: DiskState, config: bytes) -> None:
        snapshots, member = self._snapshots, self._member
        async with contextlib.AsyncExitStack() as pause:
            manifest = await on_disk.save(await pause.enter_async_context(self._applier.still()), pause.aclose)
        try:
            await member.until_applied(1)
        except ReplicaClosed:
            snapshots.discard(manifest)
            raise
        if manifest.size_bytes:
            first = self._opened or StateSnapshot(member.raft.state.terms.opid_at(1), config + self._group_id(), b"")
            await snapshots.write_unless_replaced(first._replace(manifest=manifest))
        else:
            snapshots.discard(manifest)

    @property
    def _replays_an_error(self) -> bool:
        return self._on_disk is None and self._comparison.last_agreed_error > self._snapshots.index \
            and not (self._member.has_ended or self._comparison.wanted_snapshot_index)

    async def _save_after_errors(self) -> None:
        loop = asyncio.get_running_loop()
        while not self._member.has_ended:
            await self._comparison.until_error_after(self._snapshots.index)
            began_s = loop.time()
            logged_bytes = self._snapshots.logged_since(self._member.marks.total_bytes)
            is_small = (logged_bytes if self._state_bytes is None else self._state_bytes) <= _SMALL_BYTES
            if self._replays_an_error and is_small:
                with contextlib.suppress(Exception):        # It has been logged.
                    await self._snapshots.take(self._comparison.last_agreed_error)
            await asyncio.sleep(max(_PAUSE_S_MIN, _PAUSE_FACTOR * (loop.time() - began_s)))

    async def before_close(self) -> None:
        """Finish the snapshot for a failed or a first operation. It does not wait long for an apply() that hangs."""
        if self._applier.applied:       # No later start could save the first state.
            async with self._saving_first:
                pass
        if self._replays_an_error:
            with contextlib.suppress(Exception):
                async with asyncio.timeout(4 * self._timing.election_timeout_us / 1e6):
                    await self._snapshots.take(self._comparison.last_agreed_error)
