"""The request methods of RaftReplica: proposals, reads, snapshots, leadership, membership and status.

replica.py has the other half, its life cycle. Runs in the event loop in which the replica was started.
"""
import asyncio
import contextlib
import copy
import inspect
import math
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from types import TracebackType
from typing import Any, Final

from consensus.member._native import Failure
from consensus.member.failures import PeerFailures
from consensus.member.member import Member
from consensus.member.peer_lag import lag
from consensus.member.ports import Network
from consensus.member.timeouts import seconds_of
from consensus.member.waiters import Watchers, check_loop
from consensus.raft.configuration import Change
from consensus.raft.inputs import AppendNoOp, ChangeConfig, FirstStart, Input, StepDown, Transfer, UnsafeChangeConfig
from consensus.raft.reconfiguration import config_after
from consensus.raft.refusals import Refusal
from consensus.raft.state import State
from consensus.raft.status import Status
from consensus.raft.timing import Timing
from consensus.replica._native import TIMEOUT_S, ReplicaBase
from consensus.replica.apply_errors import corruption_in
from consensus.replica.arguments import payload_of
from consensus.replica.changes import (
    ConfigPlan,
    as_learner,
    known_name,
    names_of,
    plan_of,
    wanted_changes,
    why_no_quorum,
    why_redundant,
)
from consensus.replica.comparison import Comparison
from consensus.replica.fencing import term_after_loss
from consensus.replica.first_start import absent_members
from consensus.replica.machine_checks import check_restorable
from consensus.replica.membership import Membership
from consensus.replica.readiness import CatchUpWatch, corrupt_state, is_joining, why_not_ready
from consensus.replica.removal import RemovalWatch
from consensus.replica.snapshot_manager import SnapshotManager
from consensus.replica.stalls import StallWatch
from consensus.replica.state_machine import MachineApplier, StateMachine
from consensus.replica.status import Life, ReplicaStatus, Transferred
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.opid import OpId
from kudu_storage.common.sizes import whole_number
from kudu_storage.common.times import Duration
from kudu_storage.errors import (
    CorruptionError,
    KuduStorageError,
    NotLeader,
    ReplicaClosed,
    ReplicaError,
    ReplicaFailed,
    RequestDenied,
    Timeout,
    Unsupported,
)
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.wal.log import BaseLog

# A transfer without a timeout fails after this many election timeouts.
GIVEN_UP_AFTER: Final = 10


class ReplicaCalls(ReplicaBase):
    """The request methods of a RaftReplica, whose attributes they use. The submit methods are in the base class."""

    name: str
    folder: str
    tablet_id: str
    machine: StateMachine
    failure: BaseException | None
    _life: Life
    _loop: asyncio.AbstractEventLoop
    _peers: Mapping[str, str]
    _timing: Timing
    _member: Member | None              # of the log that is open, or was last
    _log: BaseLog
    _transport: Network
    _members: Membership
    _failures: PeerFailures
    _set_aside: tuple[str, ...] = ()
    _removal: RemovalWatch
    _stalls: StallWatch
    _catch_up: CatchUpWatch
    _corruption: CorruptionError | None = None      # of the state machine's files, since they were last opened
    _comparison: Comparison
    _has_versions: bool
    _read_index_of: Callable[[str, float], Awaitable[int | None]] | None        # None with a user's own transport
    _watchers: Watchers
    _snapshots: SnapshotManager
    _applier: MachineApplier
    _key_provider: KeyProvider | None
    _tasks: set[asyncio.Task[None]]

    # -- proposals -----------------------------------------------------------------------------------------------------
    async def propose(self, payload: bytes, timeout: Duration | None = TIMEOUT_S) -> Any:
        """Replicate an operation, apply it, and return the result of the state machine's `apply()`.

        An exception raised by `apply()` is raised here. If the replica loses its leadership, the call keeps waiting,
        because the operation may still be committed.

        Args:
            payload: The operation, as bytes.
            timeout: Seconds to wait, or None to wait indefinitely.

        Raises:
            NotLeader: This replica is not the leader. The operation was not applied.
            Aborted: The operation was not applied and never will be: a leadership transfer is in progress, or the
                operation `replaced_by` was committed at its index.
            ProposalsFull: Too many proposals are in flight. The operation was not applied.
            Timeout: The operation may have been applied, or may still be. It is also raised if the replica fails or is
                closed while the proposal is in flight.
            InvalidArgument: The payload is too large.
            RequestDenied: A voter's `code_version` is too low. The operation was not applied.
            ReplicaFailed: The replica stopped after a failure.
            ReplicaClosed: The replica is not running.
        """
        self._reject_reentry()
        return await self.submit(payload, timeout)

    async def propose_many(self, payloads: Iterable[bytes], timeout: Duration | None = TIMEOUT_S) -> list[Any]:
        """Propose several operations as one batch, adjacent in the log and in the given order.

        Returns the list of results, or raises the first exception that `apply()` raised. Other errors are those of
        `propose()`.
        """
        self._reject_reentry()
        return await self.submit_many(payloads, timeout)

    def _check_versions(self, payloads: list[bytes]) -> None:
        if refusal := next(filter(None, map(self._version_refusal, payloads)), None):
            raise refusal

    def _version_refusal(self, payload: bytes) -> KuduStorageError | None:
        if not self.is_leader:
            return None
        return self._comparison.versions.refusal_of(payload, self._core.configs.active.voters)

    # -- reads ---------------------------------------------------------------------------------------------------------
    async def read_barrier(self, timeout: Duration | None = TIMEOUT_S, *, on_follower: bool = False) -> int:
        """Wait until the state machine has applied everything that was acknowledged before this call.

        A read of the state machine is then linearizable. The leader confirms its leadership with a majority and relies
        on no clock. It does not wait for its followers to apply the operations. A follower waits until a majority has
        applied them with the same outcomes; its state may already have newer ones, for which `query()` waits too.

        Args:
            timeout: Seconds to wait, or None to wait indefinitely.
            on_follower: Let any member serve the read. A follower asks the leader for the index, and waits through
                elections.

        Returns:
            The log index that was waited for.

        Raises:
            NotLeader: This replica is not the leader.
            Timeout: The barrier was not reached in time. Nothing was changed.
        """
        if on_follower:
            return await self._read_anywhere(timeout, "no leader confirmed the read", self._agreed)
        deadline_s = _deadline_of(timeout)
        return await self._agreed(await self._read_index(timeout), deadline_s)

    async def query(self, payload: bytes = b"", timeout: Duration | None = TIMEOUT_S) -> Any:
        """Return the result of the state machine's `query()`, as a linearizable read on any member.

        An exception raised by `query()` is raised here, and so are those of `read_barrier(on_follower=True)`.
        """
        _, result = await self._query(payload_of(payload), timeout, lambda result: result)
        if type(result) is Failure:
            raise result.error
        return result

    async def ready(self, timeout: Duration | None = None) -> None:
        """Wait until this replica is ready, and has applied what was acknowledged before this call.

        A replica is ready if it knows a leader, has caught up with it, and is neither stalled nor removed. One that is
        to be a voter must have become one. `/status` and a client's `status()` judge it in the same way.

        Raises:
            Timeout: The timeout expired. By default there is none.
            CorruptionError: The state machine has found its own files corrupt.
        """
        async def until_ready(index: int, deadline_s: float) -> None:
            await self._agreed(index, deadline_s)
            while why := why_not_ready(self._readiness()):
                self._require_running()
                if self._corruption:
                    raise copy.copy(self._corruption)
                if (left_s := deadline_s - self._loop.time()) <= 0:
                    raise Timeout(f"the replica did not become ready in time: {why}", maybe_applied=False)
                await asyncio.sleep(min(left_s, self._timing.heartbeat_us / 32e6))

        await self._read_anywhere(timeout, "the replica did not catch up with a leader", until_ready)

    async def _barrier_anywhere(self) -> int:
        patience_s = self._timing.election_timeout_us / 1e6
        while True:
            await self._until(lambda: self.leader is not None)
            member = self._require_running()
            # The replica is not closed, if a snapshot from the leader has replaced its member.
            with contextlib.suppress(NotLeader, Timeout, ReplicaClosed):
                if member.is_leader:
                    return await member.read_barrier(None)
                if self._read_index_of is None:
                    raise Unsupported("this replica's transport cannot ask the leader about a read")
                index = await self._read_index_of(member.leader or "", patience_s)
                if index is not None:
                    await member.until_applied(index)
                    return index
            await asyncio.sleep(self._timing.heartbeat_us / 8e6)

    async def _read_index(self, timeout: Duration | None) -> int:
        return await self._require_running().read_barrier(seconds_of(timeout))

    async def _query[T](self, payload: bytes, timeout: Duration | None, keep: Callable[[Any], T]) -> tuple[int, T]:
        """Return the read index, and what `keep` makes of the result or Failure. Raises the replica's errors.

        A follower's state is usually ahead of the agreement. So the query runs first, and its result waits.
        """
        async def run(index: int, deadline_s: float) -> tuple[int, T]:
            self._require_running()
            applier = self._applier
            await applier.between_operations()
            begun_s = self._loop.time()
            try:
                result = self.machine.query(payload)
                if inspect.isawaitable(result):
                    result = await result
            except Exception as error:
                result = Failure(error)
                self._note_corruption(error, is_read=True)
            kept, deadline_s = keep(result), deadline_s + self._loop.time() - begun_s
            await applier.between_operations()      # A coroutine may have seen the operation that is being applied.
            await self._agreed(applier.applied, deadline_s)
            return index, kept

        return await self._read_anywhere(timeout, "no leader confirmed the read", run)

    async def _agreed(self, index: int, deadline_s: float) -> int:
        """Return `index` once a state with the operations up to it may be read, and no later one is in doubt."""
        applier = self._applier
        if self._comparison.may_read(index) and not applier.is_in_doubt:
            return index
        try:
            async with asyncio.timeout_at(None if deadline_s == math.inf else deadline_s):
                await self._comparison.until_readable(index)
                if applier.is_in_doubt:
                    await applier.between_operations()
        except TimeoutError:
            raise Timeout(f"the read has timed out, because no majority of the voters has confirmed the outcome of "
                          f"operation {self._comparison.agreed_index + 1}", maybe_applied=False) from None
        except ReplicaClosed:
            self._require_member()      # It knows the cause.
            raise
        return index

    async def _read_anywhere[T](self, timeout: Duration | None, failure: str,
                                read: Callable[[int, float], Awaitable[T]]) -> T:
        """Call `read` with a read index and the deadline, and again if a leader's snapshot replaces the state."""
        seconds, deadline_s = seconds_of(timeout), _deadline_of(timeout)
        while True:
            with contextlib.suppress(NotLeader):        # A leader's snapshot is being installed.
                self._require_running()
            try:
                async with asyncio.timeout_at(None if deadline_s == math.inf else deadline_s):
                    index = await self._barrier_anywhere()
            except Timeout:
                raise
            except TimeoutError:
                raise Timeout(f"{failure} within {seconds:g} s", maybe_applied=False) from None
            member = self._member
            try:
                with contextlib.suppress(NotLeader):
                    return await read(index, deadline_s)
            except ReplicaClosed:
                if self._member is member and self._life is not Life.COPYING:
                    raise

    async def _until(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition about the role or the leader, also while a leader's snapshot is being installed."""
        while True:
            try:
                return await self._watchers.until(condition, None, "")
            except NotLeader:
                await asyncio.sleep(self._timing.heartbeat_us / 8e6)

    async def snapshot(self) -> OpId:
        """Take a durable snapshot of the state machine, and run log GC on what only the previous snapshot needed.

        Returns:
            The OpId of the last operation in the snapshot, which has all that were applied before this call.

        Raises:
            Unsupported: The state machine does not support snapshots.
            DiskError: The snapshot cannot be written.
            Timeout: No majority of the voters has confirmed an error of `apply()`.
        """
        self._require_running()
        check_restorable(self.machine)
        return await self._snapshots.take(self._applier.applied)

    # -- leadership and configuration ----------------------------------------------------------------------------------
    def leadership(self) -> AbstractAsyncContextManager[int]:
        """Return a context manager for work that only the leader does: `async with replica.leadership() as term`.

        Entering it waits until this replica is the leader and has applied all earlier operations. When it stops being
        the leader, the block is cancelled. Another leader may have begun shortly before that, so give `term` to other
        systems as a fencing token.

        Raises:
            NotLeader: The block was cancelled, because the replica has lost its leadership.
            ReplicaClosed, ReplicaFailed: The replica has stopped.
        """
        return _Leadership(self)

    async def transfer_leadership(self, to: str | None = None, timeout: Duration | None = TIMEOUT_S) -> Transferred:
        """Transfer leadership to another voter, and wait until a new leader is known.

        No operation is lost. During the transfer, proposals fail with `Aborted`.

        Args:
            to: The successor's name. By default, the first peer that has caught up.
            timeout: Seconds to wait, or None to wait indefinitely.

        Raises:
            NotLeader: This replica is not the leader.
            RequestDenied: The successor is not a voter, or did not catch up in time.
            Timeout: The successor may still take over, or this replica may remain the leader.
        """
        self._require_running()
        if to is not None:
            to = known_name(to, self._core.configs.active)
        term, begun_s = self._core.term, self._loop.time()
        refusal = await self.ask(lambda token: Transfer(to, token), timeout)
        if refusal is Refusal.NOT_READY:
            failure = None if to is None else self._failures.of(to)
            why = "" if failure is None or failure.over else f": {failure.text}"
            raise RequestDenied(f"leadership transfer failed: {to or 'the other members'} did not catch up in "
                                f"time{why}", reason=refusal.name)
        self._raise_denied(refusal)
        if to == self.name:
            return Transferred(self.name, self._address_of(self.name), 0.0)
        given_up_s = begun_s + GIVEN_UP_AFTER * self._timing.election_timeout_us / 1e6
        await self._watchers.until(
            lambda: self.leader is not None and (self._core.term > term or self._loop.time() > given_up_s),
            timeout, "no member took over as leader")
        if self._core.term == term:
            raise Timeout("leadership transfer failed: no member took over, so this replica is still the leader")
        leader = self.leader or ""
        return Transferred(leader, self._address_of(leader), self._loop.time() - begun_s)

    async def step_down(self, timeout: Duration | None = TIMEOUT_S) -> None:
        """Give up leadership immediately, without choosing a successor.

        Raises:
            NotLeader: This replica is not the leader.
        """
        self._raise_denied(await self.ask(StepDown, timeout))

    async def change_config(self, *, add: Mapping[str, str] | None = None, remove: Iterable[str] = (),
                            changes: Iterable[Change] = (), cas: int | None = None, learner: bool = False,
                            dry_run: bool = False, force: bool = False,
                            timeout: Duration | None = TIMEOUT_S) -> ConfigPlan:
        """Change the group's membership, and wait until the change is committed.

        One request may add, remove, promote or demote at most one voter. It is refused, with the reason "NO_QUORUM",
        unless a majority of the resulting voters shows that it can log an operation. A new voter that this majority
        would need is added as a learner first.

        Args:
            add: Names and addresses of new members. They join as learners and become voters once they have caught up.
            remove: Names of members to remove. The leader cannot remove itself.
            changes: `consensus.raft.Change` items, for anything else (promote, demote, replace).
            cas: Make the change only if the committed config has this opid_index.
            learner: Keep the members in `add` as learners.
            dry_run: Change nothing, and only report what the result would be.
            force: Change the voters even if the group then commits nothing until more of them work.
            timeout: Seconds to wait, or None to wait indefinitely.

        Returns:
            The quorum of the new config, and which members may fail.

        Raises:
            NotLeader: This replica is not the leader.
            RequestDenied: The change is not allowed. `reason` says why, and `is_temporary` whether waiting can help.
            Aborted: The change was not committed and never will be.
            Timeout: The change may still be committed.
            InvalidArgument: The request is invalid. Nothing was replicated.
        """
        wanted, timeout = wanted_changes(add, remove, changes, learner), seconds_of(timeout)
        cas = None if cas is None else whole_number(cas, "cas")
        member = self._require_running()
        state = member.raft.state
        checked = self._members.checked(wanted, state.configs.active)
        lead = state.leadership
        if lead is None:
            raise member.not_leader()
        begun_s = self._loop.time()
        if state.commit_index < lead.first_index:
            await self._read_index(timeout)     # a new leader cannot change the config yet
        after = config_after(member.raft.state, checked, cas)
        patience_s = min(2 * self._timing.heartbeat_us / 1e6, math.inf if timeout is None else timeout)
        while after is Refusal.LEARNER_IS_EMPTY and self._loop.time() < begun_s + patience_s:
            await asyncio.sleep(self._timing.heartbeat_us / 8e6)  # it may not have responded to this leader yet
            after = config_after(member.raft.state, checked, cas)
        if after is Refusal.BAD_CONFIG and (why := why_redundant(checked, member.raft.state.configs.committed)):
            raise RequestDenied(why, reason=after.name)
        if isinstance(after, Refusal):
            raise self._denied(after)
        if not dry_run:
            left = None if timeout is None else max(timeout - (self._loop.time() - begun_s), 0.0)
            self._raise_denied(await self.ask_change(wanted, cas, left, force=force))
            after = member.raft.state.configs.active
        timeout_us = self._timing.election_timeout_us
        return plan_of(after, [peer.peer_id for peer in member.status().peers if peer.silent_us > timeout_us])

    async def unsafe_change_config(self, retained: Iterable[str], timeout: Duration | None = TIMEOUT_S) -> None:
        """Force a config with only the members in `retained`, which must include this replica.

        This is for disaster recovery. No peer is consulted, so operations that only the other members had are lost.
        The term jumps beyond those that they may have reached.
        """
        config = self._require_running().raft.state.configs.active
        names = frozenset(known_name(name, config) for name in names_of(retained, "retained"))
        self._raise_denied(await self.ask(lambda token: UnsafeChangeConfig(names, token), timeout))

    async def unsafe_first_start(self, without: Iterable[str], timeout: Duration | None = TIMEOUT_S) -> None:
        """Bootstrap a new group although the initial members in `without` do not respond.

        Those members are admitted when they appear.

        Raises:
            RequestDenied: The group has run before: a member has data.
            Timeout: Other members did not respond either.
        """
        names = absent_members(without, self.name, self._peers)
        if (refusal := await self.ask(lambda token: FirstStart(names, token), timeout)) is not None:
            error = self._denied(refusal)
            error.advice = "remove this call, which is only for a group's first start; the member goes on without it"
            raise error

    async def ask(self, make: Callable[[object], Input], timeout: Duration | None) -> Refusal | None:
        """Give the core the request that `make` builds for a token. Returns why it was rejected, or None if it was
        done.
        """
        def fenced(token: object) -> Input:
            if isinstance(event := make(token), UnsafeChangeConfig):
                return UnsafeChangeConfig(event.retained, token, term_after_loss(self._core.term))
            return event

        return await self._require_running().ask(fenced, seconds_of(timeout))

    async def ask_change(self, changes: tuple[Change, ...], cas: int | None, timeout: Duration | None, *,
                         force: bool = False) -> Refusal | None:
        """Like `ask()` for a config change, but wait until the change is committed."""
        member, timeout = self._require_running(), seconds_of(timeout)
        changes = tuple(replace(change, peer_id=self._transport.names.known(change.peer_id))
                        for change in self._members.checked(changes, member.raft.state.configs.active))
        deadline_s = _deadline_of(timeout)
        if not force:
            try:
                async with asyncio.timeout(timeout):
                    if (refusal := await self._prove_quorum(changes, cas)) is not None:
                        return refusal
            except RequestDenied:
                if (learners := tuple(map(as_learner, changes))) == changes:
                    raise
                changes = learners
            except TimeoutError:
                raise Timeout("the Raft config was not changed, because no majority of its new voters has logged an "
                              "operation in time", maybe_applied=False) from None
        left_s = None if timeout is None else max(deadline_s - self._loop.time(), 0.0)
        return await member.ask(lambda token: ChangeConfig(changes, cas, token), left_s, until_applied=True)

    async def _prove_quorum(self, changes: tuple[Change, ...], cas: int | None) -> Refusal | None:
        """Wait until the voters after a change have shown that they could commit it. Raises RequestDenied.

        A config is active once it is appended, so one that cannot commit cannot be taken back either. Only a new
        operation is proof: a voter may have just failed, and one with a full disk still responds.
        """
        state = self._core
        if isinstance(after := config_after(state, changes, cas), Refusal):
            return after
        if after.voters in (state.configs.active.voters, (self.name,)):
            return None
        if (refusal := await self.ask(AppendNoOp, None)) is not None:
            return refusal
        index, since_us, term = self._core.terms.last_index, self._core.now_us, self._core.term
        matched, until_s = -1, 0.0
        while (state := self._require_running().raft.state).leadership is not None and state.term == term:
            peers = state.leadership.progress
            if matched < (total := sum(min(peer.match_index, index) for peer in peers.values())):     # One catches up.
                matched, until_s = total, self._loop.time() + self._timing.election_timeout_us / 1e6
            if isinstance(after := config_after(state, changes, cas), Refusal):
                if after is not Refusal.CHANGE_PENDING or self._loop.time() > until_s:      # as during a promotion
                    return after
            elif why := why_no_quorum(after.voters, self.name, peers, index, since_us, self._comparison.peers_behind()):
                if self._loop.time() > until_s or peers.keys().isdisjoint(after.voters):
                    raise RequestDenied(f"the voters {', '.join(after.voters)} would have no majority, because {why}",
                                        reason="NO_QUORUM", advice="repair or remove that member first")
            elif why := "".join(self._comparison.why_not_promotable(one) or "" for one in after.voters if one in peers):
                if self._loop.time() > until_s:
                    raise RequestDenied(f"the learner cannot become a voter, because {why}", reason="NOT_PROMOTABLE",
                                        is_temporary=True)
            else:
                return None
            await asyncio.sleep(self._timing.heartbeat_us / 64e6)
        return Refusal.NOT_LEADER

    def _raise_denied(self, refusal: Refusal | None) -> None:
        if refusal is not None:
            raise self._denied(refusal)

    def _denied(self, refusal: Refusal) -> KuduStorageError:
        if refusal is Refusal.NOT_LEADER and self._member is not None:
            return self._member.not_leader()
        return RequestDenied(refusal.value, reason=refusal.name, is_temporary=refusal.is_temporary)

    # -- status --------------------------------------------------------------------------------------------------------
    @property
    def _running(self) -> Member | None:
        """The member, or None if this replica is not running."""
        return self._member if self._life is Life.RUNNING else None

    @property
    def _core(self) -> State:
        """The current member's state. Read it again after each wait: a leader's snapshot replaces the member."""
        assert self._member is not None
        return self._member.raft.state

    @property
    def is_leader(self) -> bool:
        """Whether this replica currently considers itself the leader."""
        return self._running is not None and self._running.is_leader

    @property
    def leader(self) -> str | None:
        """The leader's name, or None if this replica has not heard from one for an election timeout."""
        return None if self._running is None else self._running.leader

    @property
    def state(self) -> str:
        """The life-cycle state, such as "running". `ReplicaStatus` lists the values."""
        if self._life is Life.RUNNING and self._comparison.wanted_snapshot_index:
            return Life.COPYING.value
        if self._life is Life.RUNNING and self._applier.applied < self._applier.commits_until:
            return "replaying"
        return self._life.value

    def core_status(self) -> Status | None:
        """Return the Raft core's status, or None if the replica is not running."""
        return None if self._running is None else self._running.status()

    def last_op_id(self, committed: bool) -> OpId | None:
        """Return the OpId of the last received or committed operation, or None if the replica is not running."""
        return None if self._running is None else self._running.last_op_id(committed)

    async def wait_for_leader(self, timeout: Duration | None = TIMEOUT_S) -> str:
        """Wait until this replica knows a leader, and return its name.

        Raises:
            Timeout: No leader was found in time.
        """
        self._require_running()
        await self._watchers.until(lambda: self.leader is not None, timeout, "no leader was found", maybe_applied=False)
        return self.leader or ""

    def status(self) -> ReplicaStatus:
        """Return the replica's current role, term, log indexes and peers.

        Raises:
            ReplicaClosed: The replica has not been started.
        """
        member = self._member
        if member is None or self._life is Life.STARTING:
            raise ReplicaClosed("the replica is not started yet")
        s = member.status()
        now = self._loop.time()
        patience_s = self._timing.election_timeout_us / 1e6
        peers = tuple(lag(p, member.marks, now, self._failures.of(p.peer_id), patience_s) for p in s.peers)
        return ReplicaStatus(
            self.name, self.state, s.role, s.term, self.leader, s.committed_config, s.pending_config, s.last,
            s.durable_index, s.commit_index, self._applier.applied, s.all_replicated_index, self._snapshots.index,
            self._snapshots.first_index, s.failed_elections, peers,
            None if self.failure is None else str(self.failure), self._failures.all(), self._removal.is_removed,
            self._stalls.stalled_s, self._comparison.agreed_index,
            None if (scrub := self._log._backend.writable().scrub) is None else scrub.stats(),
            self._core.lacks_acknowledged, self._set_aside, why_not_ready(self._readiness()))

    def _readiness(self) -> dict[str, Any]:
        """Return the facts for why_not_ready()."""
        state = self._core
        return {"state": self.state, "leader": self.leader, "is_removed": self._removal.is_removed,
                "stalled_s": self._stalls.stalled_s, "lacks_acknowledged": state.lacks_acknowledged,
                "is_joining": is_joining(self.name, state.configs.committed, state.configs.active),
                "is_behind": self._catch_up.is_behind, "corruption": self._corruption and str(self._corruption)}

    def _note_corruption(self, error: BaseException, *, is_read: bool = False) -> None:
        """A payload can cause such an error too, on all members. Other voters show that by their outcomes, and for a
        read the error must name a file."""
        is_alone = self._core.configs.active.voters == (self.name,)
        if (found := corruption_in(error)) is not None and (is_alone or (is_read and getattr(found, "path", True))):
            self._corruption = corrupt_state(found, kinds.OUTCOMES.path(self.folder, self.tablet_id), is_alone=is_alone)

    def __repr__(self) -> str:
        if self._member is None:
            return f"<RaftReplica {self.name} {self._life.value}>"
        s = self._member.raft.state
        return f"<RaftReplica {self.name} {self.state} {s.role.value} term {s.term}, {s.terms.last} applied " \
               f"{self._applier.applied}>"

    # -- preconditions -------------------------------------------------------------------------------------------------
    def _address_of(self, name: str) -> str:
        return self._members.address_of(name, self._core.configs.active)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = start_task(work, self._loop)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _require_running(self) -> Member:
        """Return the member. Raises unless the replica is running and the caller may wait for it."""
        member = self._require_member()
        self._reject_reentry()
        return member

    def _require_member(self) -> Member:
        if self._life in (Life.NEW, Life.STARTING, Life.CLOSED) or self._member is None:
            raise ReplicaClosed(f"the replica is {'closed' if self._life is Life.CLOSED else 'not started'}")
        check_loop(self._loop)
        if self._life is Life.FAILED:
            raise ReplicaFailed(f"the replica stopped after a failure: {self.failure}",
                                advice="fix the cause, then open the replica again")
        if self._life is Life.COPYING:
            raise self._member.not_leader()
        return self._member


def _deadline_of(timeout: Duration | None) -> float:
    seconds = seconds_of(timeout)
    return math.inf if seconds is None else asyncio.get_running_loop().time() + seconds


class _Leadership:
    """Cancels the block when its term of leadership ends, in the way in which `asyncio.timeout()` does."""

    def __init__(self, replica: ReplicaCalls) -> None:
        self._replica = replica
        self._error: ReplicaError | None = None     # why the block was cancelled

    async def __aenter__(self) -> int:
        replica = self._replica
        while True:
            await replica._until(lambda: replica.is_leader)
            term = replica._core.term
            with contextlib.suppress(NotLeader):
                await replica.read_barrier(None)
                if self._leads_in(term):
                    break
        task = asyncio.current_task()
        assert task is not None
        self._task, self._cancel_count = task, task.cancelling()
        self._watch = start_task(self._cancel_at_end_of(term))
        return term

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None,
                        trace: TracebackType | None) -> None:
        self._watch.cancel()
        ending, self._error = self._error, None
        if ending is not None and self._task.uncancel() <= self._cancel_count and kind is asyncio.CancelledError:
            raise ending from None

    def _leads_in(self, term: int) -> bool:
        return self._replica.is_leader and self._replica._core.term == term

    async def _cancel_at_end_of(self, term: int) -> None:
        try:
            await self._replica._until(lambda: not self._leads_in(term))
            self._error = self._replica._require_member().not_leader()
        except ReplicaError as error:
            self._error = error
        self._task.cancel()
