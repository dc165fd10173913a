"""Exchanges a member's outcomes with its peers, stores them, and acts on what agreement.py decides. Runs in the loop.

    request     the asker, its group id, the versions that it knows, the first and the last operation that it needs, and
                whether it is in doubt
    response    the responder, its group id, the versions that it knows, and its outcomes from that first operation on

Both are JSON lists. Their extras (outcome_file.py) have the sender's `agreed_index`, the versions that were used, the
end of its log, and the terms that it has led.

- A member asks for the outcomes that a follower's read, a snapshot or a doubt waits for, and for the rest once per
  heartbeat interval. Raft's own responses cannot carry them, because they are sent before the operations are applied.
- A member asks only about operations that it has applied. So of those that wait, the one furthest behind can go on.
- A leader in doubt waits for one heartbeat interval before it goes on. So while the followers keep up, nothing is ever
  built on an error that the leader has alone.
- A learner is promoted only once it has agreed on the operations up to the active config, and keeps up.
- A member that diverges stops, unless new code may have met something old: an operation from before this process, or
  once, a snapshot that was loaded over what the constructor had made. It then gets a fresh snapshot from a peer.
  Meanwhile it logs and votes in Raft, but applies and serves nothing. A peer that may lack its database sends none. New
  code explains neither a different hash of the first state nor a suspect error.
"""
import asyncio
import contextlib
import json
import logging
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol

from consensus.member.member import Member
from consensus.raft.effects import Role, RoleChanged
from consensus.raft.inputs import AvoidLeading
from consensus.replica import outcome_file
from consensus.replica.agreement import ABSTENTION, FOR_EVER, Agreement, Divergence, GroupView, Report
from consensus.replica.disk_state import DiskState
from consensus.replica.divergence import RESTORE, divergence_error
from consensus.replica.outcome_file import ERRORS_STORED_MAX, Stored, read_stored, write_stored
from consensus.replica.outcomes import SUCCESS, SUSPECT, UNKNOWN, Outcomes, outcome_text
from consensus.replica.snapshots import StateSnapshot
from consensus.replica.state_machine import MachineApplier
from consensus.replica.versions import Uses, Versions, uses_from_plain
from consensus.transport.names import uuid_of_name
from kudu_storage.common.background.blocking import to_the_end
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.errors import BadFrame, NoSuchMethod, ReplicaClosed, ReplicaError, RpcError, StateDiverged, Timeout
from kudu_storage.fs import Disk
from kudu_storage.fs.files.checked_json import MALFORMED

_log = logging.getLogger(__name__)
_ERRORS_SENT_MAX: Final = 8192
_NO_SERVICE_RETRY_S: Final = 10.0
_LEARNER_ATTEMPTS: Final = 8        # A learner that keeps up is at most this many election timeouts behind.
_SNAPSHOT_ATTEMPTS: Final = 40      # heartbeat intervals in which no peer sends a diverged member a snapshot
_NO_OUTCOMES: Final = [FOR_EVER, 0, False]      # a request that is only for the extras
Ask = Callable[[str, bytes, float], Awaitable[bytes]]       # (peer, request, timeout); raises RpcError


class Host(Protocol):
    """What the comparison needs of its replica."""

    _has_snapshots: bool
    _disk_state: DiskState | None

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None: ...

    def _fail(self, error: BaseException) -> None: ...

    def _offer_snapshot(self, peer: str, index: int) -> bool:
        """Send a fresh snapshot that includes this operation. Returns False if the last attempt has just failed."""


@dataclass(slots=True)
class _Link:
    """The requests to one peer."""

    is_asked: bool = False          # A task asks it.
    is_behind: bool = False         # It did not apply all that was asked for within an election timeout.
    has_called: bool = False        # since it was last asked
    has_responded: bool = False
    is_examined: bool = False       # A task finds out whether it may be promoted.
    promotable_index: int = 0       # It had agreed up to here when it was last examined.
    warned_index: int = 0


class Comparison:
    """Implements state_machine.Witness for one replica. `note` is called with a sentence for its history."""

    def __init__(self, me: str, path: str, disk: Disk, versions: Versions, host: Host, note: Callable[[str], None]
                 ) -> None:
        self._me, self._path, self._disk, self._host, self._note = me, path, disk, host, note
        self.versions, self._is_on_disk = versions, host._disk_state is not None
        self.ask: Ask | None = None     # None if the transport cannot carry the comparison
        self.rolled_back: dict[int, str] = {}
        self.wanted_snapshot_index = 0      # While it is not 0, the member has diverged and waits for a snapshot.
        self._core = Agreement(me)
        self._wanted_index = self._diverged_index = 0
        self._log_ends: dict[str, int] = {}     # when this process first saw each member's, and so its own
        self._stored = Stored(Outcomes(1, 0))
        self._links: dict[str, _Link] = {}
        self._member: Member | None = None
        self._applier: MachineApplier | None = None
        self._waiters: dict[asyncio.Future[None], Callable[[], bool]] = {}
        self._file_lock = asyncio.Lock()
        self._is_open = self._has_warned = self._owes_terms = self._has_blamed_load = False

    @property
    def agreed_index(self) -> int:
        return self._core.agreed_index

    @property
    def last_agreed_error(self) -> int:
        """The last operation that has failed on the majority, or 0."""
        return self._core.own.last_error_until(self.agreed_index)

    # -- life cycle ----------------------------------------------------------------------------------------------------
    async def open(self, snapshot: StateSnapshot | None, state_index: int, log_index: int) -> None:
        """Prepare for a state and a log that end at these operations. Raises StateDiverged, or a file's errors."""
        async with self._file_lock:
            stored = await to_the_end(read_stored, self._path)
        if 0 < stored.diverged_index <= state_index:
            raise StateDiverged(f"this member's state differs from the majority's since operation "
                                f"{stored.diverged_index}", index=stored.diverged_index, advice=RESTORE)
        snapshot_index, versions = 0 if snapshot is None else snapshot.last.index, self.versions
        carried = outcome_file.stored_in_snapshot(b"" if snapshot is None else snapshot.config)
        versions.learn(stored.versions, {**carried.uses, **stored.uses})
        versions.previous = stored.versions.get(self._me, 0)
        versions.first = stored.first_version if log_index else versions.own
        # Other operations may take the indexes of those that the log has lost.
        opened_index, self._state_index = max(log_index, state_index), state_index
        versions.uses = versions.uses_until(opened_index)
        earlier = stored.earlier or stored.outcomes.part(0, stored.agreed_index)
        if error := versions.obsolescence():
            raise error
        is_cured = snapshot is not None and self.is_cured_by(snapshot)
        is_beyond = stored.outcomes.first - 1 > state_index == snapshot_index
        # A file that ends before the snapshot predates a leader's snapshot.
        record = carried if is_cured or is_beyond or stored.outcomes.last < snapshot_index else stored
        own = record.outcomes_until(snapshot_index, state_index)
        self._core = Agreement(
            self._me, own, earlier.part(0, opened_index), max(min(record.agreed_index, state_index), own.first - 1),
            opened_index, owed_index=stored.owed_index if stored.owed_index <= opened_index else 0,
            led_terms=stored.led_terms, term=stored.term)
        self.rolled_back = self._core.earlier.part(state_index + 1, FOR_EVER).rolled_back() if self._is_on_disk else {}
        self._log_ends.setdefault(self._me, opened_index)
        self._applier, self._wanted_index, self.wanted_snapshot_index = None, 0, 0
        self._is_open, self._stored = True, stored
        if self._is_on_disk or is_cured or stored.diverged_index or earlier.last > max(opened_index, 1):
            await self.store()

    def begin(self, member: Member, applier: MachineApplier) -> None:
        self._member, self._applier, self._links = member, applier, {}
        s, core = member.raft.state, self._core
        self._patience_s, self._interval_s = s.timing.election_timeout_us / 1e6, s.timing.heartbeat_us / 1e6
        core.record_terms(s.term, led=range(core.term + 1, s.term + (s.voted_for == self._me)))
        core.replayed_index = 0 if self._is_on_disk else applier.commits_until
        self._is_refilled = s.lacks_acknowledged
        s.may_promote = partial(self._may_promote, member)
        if not self._state_index and not applier.hashes_first_state:
            self.record_first_state(None)
        self.progressed()
        self._host._spawn(self._run(member))

    def role_changed(self, change: RoleChanged) -> None:
        self._core.record_terms(change.term - (change.role is Role.CANDIDATE),      # A candidate may yet win its term.
                                led=[change.term] if change.role is Role.LEADER else [])
        if change.role is not Role.LEADER and self._member is not None:
            self._core.stop_leading()
            self._tell_applier()

    def end(self) -> None:
        self._member = None
        self._wake()

    async def close(self) -> None:
        if self._is_open:
            self._is_open = False
            await self._try_to_store()

    async def store(self) -> None:
        """Raises DiskError."""
        async with self._file_lock:
            core = self._core
            stored = Stored(self._outcomes().newest(ERRORS_STORED_MAX), core.agreed_index,
                            self._is_open and self._is_on_disk, self.versions.known, self._diverged_index,
                            core.earlier if core.earlier.last > core.agreed_index else None, self.versions.uses,
                            self.versions.first, core.owed_index, core.led_terms, core.term)
            if stored != self._stored:
                await to_the_end(write_stored, self._path, stored, self._disk)
                self._stored, self._has_warned = stored, False
            self._owes_terms &= stored.led_terms != core.led_terms

    async def _try_to_store(self) -> None:
        try:
            await self.store()
        except OSError as error:
            if not self._has_warned:
                _log.warning("failed to record the outcomes of the operations of %s: %s", self._me, error)
            self._has_warned = True

    async def _store_for_results(self) -> None:
        """Store what must survive a crash once results are acknowledged: first uses, and led terms."""
        while self._member is not None and (self._owes_terms or self._stored.uses != self.versions.uses):
            await self._try_to_store()
            await self._until(lambda: not self._has_warned, self._interval_s)

    async def _run(self, member: Member) -> None:
        while self._member is member:
            for name in self._links.keys() - {peer.peer_id for peer in member.raft.state.configs.active.peers}:
                del self._links[name]
                self._core.peers.pop(name, None)
            self._want(self._outcomes().last)
            for name in self._links:
                self._begin_to_examine(member, name)
            if not self._file_lock.locked():
                self._host._spawn(self._try_to_store())
            await asyncio.sleep(self._interval_s)

    # -- state_machine.Witness -----------------------------------------------------------------------------------------
    async def wants_first_state(self) -> bool:
        """Later code may hash a state differently, or add a table. So it is hashed only when its group begins, and on
        disk also if its files were lost, since they may have had contents before the log."""
        if self._member is None or self._applier is None:
            return self._is_on_disk
        if self._is_on_disk:
            return self._core.earlier.at(1) == SUCCESS or await self._applier.replays_operations()
        s = self._member.raft.state
        # An initial member that the leader has admitted does not know the founders. It has seen no change of config.
        return not (self._applier.commits_until or self._is_refilled) and (bool(s.origin.founders) or (
            s.configs.active.opid_index <= 0 and s.terms.last_index >= s.leader_commit))

    def record_first_state(self, outcome: str | None) -> None:
        if outcome is None:
            self._core.skip_first_state()
            return
        if self._core.earlier.at(1) not in (SUCCESS, UNKNOWN, outcome):
            _log.warning("the state of %s had another hash when its group began; unless its code has changed, it "
                         "may now lack what the database had then", self._me)
        self.record(1, outcome)

    def record_version(self, index: int, version: int) -> bool:
        if self._member is None or self._applier is None or self._core.own.at(index) not in (SUCCESS, UNKNOWN):
            return False
        is_replayed = index <= max(self._applier.commits_until, self._state_index)
        self.versions.use(version, index, self._member.raft.state.configs.active.voters, is_replayed=is_replayed)
        if not is_replayed and index <= self.versions.uses[version].op_index:
            self._core.doubt(index)
        return self.versions.is_settled(version)

    def record(self, index: int, outcome: str) -> None:
        self._core.record(index, outcome)
        self._tell_applier()

    def record_retry(self, index: int) -> int:
        if self._member is None or not self._core.record_retry(index, self._view(self._member)):
            return 0
        self._owes_terms = self._stored.led_terms != self._core.led_terms
        self._tell_applier()
        return self._core.contested_index

    async def settle(self, *, waits: bool) -> None:
        core = self._core
        self._tell_applier()
        self._need(core.doubted_index)
        self._wake()        # A peer may be waiting for this outcome.
        if self._is_on_disk and core.own.indexes[-1:] == [core.own.last]:
            await self.store()      # A crash must not turn this error into a success.
        await self._store_for_results()
        if waits or core.divergence:
            await self._until_cleared(lambda _: core.doubted_index)

    def progressed(self) -> None:
        if self._member is not None and self._applier is not None and self.agreed_index < self._core.earlier.last:
            self._applier.watched_index = min(self._applier.watched_index, self._core.earlier.last)
            self._judge(self._member)       # A replay is checked before new operations build on it.
        self._wake()

    # -- waiting -------------------------------------------------------------------------------------------------------
    def may_read(self, index: int) -> bool:
        """Return whether a state that has the operations up to `index` may be read now."""
        core = self._core
        return self._member is not None and core.cleared_index >= core.needed_for_read(index, _led_from(self._member))

    async def until_readable(self, index: int) -> None:
        """Wait for may_read(). Raises ReplicaClosed."""
        member = self._member
        await self._until_cleared(partial(self._core.needed_for_read, index))
        if member is None or member is not self._member:
            raise ReplicaClosed("the replica has stopped")

    async def _until_cleared(self, needed: Callable[[int], int]) -> None:
        """Wait for an agreement, or go on as the leader. `needed` takes the first index of the term that it leads."""
        if (member := self._member) is None:
            return

        def is_cleared() -> bool:
            return self._core.cleared_index >= needed(_led_from(member))

        wait_s = 0.0 if self._core.is_ahead_of_followers else self._interval_s
        while self._member is member and not is_cleared():
            self._need(needed(_led_from(member)))
            await self._until(is_cleared, wait_s)
            if self._member is member and not is_cleared():
                self._core.go_on(needed(_led_from(member)), self._view(member))
                self._tell_applier()
                self._wake()
            wait_s = self._interval_s

    async def agreement(self, index: int, timeout_s: float | None = None) -> None:
        """Wait until the applied operations up to `index` are agreed on. Raises Timeout or ReplicaClosed."""
        if self.agreed_index < index:
            member = self._member
            self._need(index)
            await self._until(partial(self._is_agreed, index), timeout_s)
            if member is None or member is not self._member:
                raise ReplicaClosed("the replica has stopped")
            if self.agreed_index < index:
                raise Timeout(f"no majority of the voters has confirmed the outcome of operation "
                              f"{self.agreed_index + 1}", maybe_applied=False)

    async def until_error_after(self, index: int) -> None:
        """Wait until a later operation has failed on the majority, or the member has ended."""
        await self._until(lambda: self.last_agreed_error > index)

    async def end_of_doubt(self) -> None:
        """Wait until the applier can be paused. Raises as agreement()."""
        if self._core.is_in_doubt:
            await self._agreement_in_progress(self._core.doubted_index)

    async def _agreement_in_progress(self, index: int) -> None:
        """Like agreement(), for as long as the voters make progress."""
        while (before := self.agreed_index) < index:
            try:
                await self.agreement(index, 2 * self._patience_s)
            except Timeout:
                if self.agreed_index <= before:
                    raise

    async def before_snapshot(self, snapshot: StateSnapshot) -> StateSnapshot:
        """Add the outcomes. Without a majority, a state that is not in doubt may be stored, and is compared later."""
        index = snapshot.last.index
        with contextlib.suppress(Timeout):
            await self.agreement(index, self._interval_s)
        await self._agreement_in_progress(min(self._core.doubted_index, index))
        await self.store()      # An older file would pass for one from before a leader's snapshot.
        # The first outcome is left out, because a state's hash can have any size.
        carried = Stored(self._core.own.part(2, index), min(self.agreed_index, index),
                         uses=self.versions.uses_until(index))
        return snapshot._replace(config=snapshot.config + outcome_file.snapshot_field(carried))

    async def _until(self, condition: Callable[[], bool], timeout_s: float | None = None) -> None:
        """Wait for the condition, the timeout, or the end of the member."""
        if self._member is not None and not condition():
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiters[waiter] = condition
            try:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(timeout_s):
                        await waiter
            finally:
                del self._waiters[waiter]

    def _is_agreed(self, index: int) -> bool:
        return self.agreed_index >= index

    def _wake(self) -> None:
        for waiter, condition in self._waiters.items():
            if not waiter.done() and (self._member is None or condition()):
                waiter.set_result(None)

    # -- the core ------------------------------------------------------------------------------------------------------
    def _outcomes(self) -> Outcomes:
        if self._applier is not None and self._applier.applied > self._core.own.last:
            self._core.record(self._applier.applied, SUCCESS)
        return self._core.own

    def _view(self, member: Member) -> GroupView:
        self._outcomes()
        s = member.raft.state
        return GroupView(s.configs.active.voters, member.leader, s.terms.term_at, _led_from(member),
                         self.ask is not None)

    def _tell_applier(self) -> None:
        assert self._applier is not None
        self._applier.note_agreement(self.agreed_index, is_in_doubt=self._core.is_in_doubt or self._owes_terms)

    def _judge(self, member: Member) -> None:
        if self._member is member and self.agreed_index < self._outcomes().last:
            self._core.judge(self._view(member))
            self._tell_applier()
            if self._core.divergence and not self.wanted_snapshot_index:
                self._diverged(member, self._core.divergence)
            self._wake()

    # -- a member that has diverged ------------------------------------------------------------------------------------
    def _diverged(self, member: Member, divergence: Divergence) -> None:
        index, winners = divergence
        outcome, versions = self._core.own.at(index), self.versions
        error = divergence_error(self._core, divergence, versions, self._path)
        if winners:
            versions.uses = versions.uses_until(index - 1)
        state, is_old = self._host._disk_state, index <= max(self._log_ends.values())
        blames_load = not is_old and state is not None and state.is_loaded and outcome != SUCCESS
        would_recur = SUSPECT in outcome or versions.newest_of(winners) > versions.own
        is_curable = self._host._has_snapshots and self._peers_of(member) and index > 1 and not would_recur
        if is_curable and (is_old or (blames_load and not self._has_blamed_load)):
            self._has_blamed_load |= blames_load
            self.wanted_snapshot_index = index
            _log.warning("%s needs a fresh snapshot from a peer, because %s", self._me, error.detail)
            self._note(f"needs a fresh snapshot, because {error.detail}")
            self._host._spawn(self._ask_for_snapshot(member, error))
        else:
            self._diverged_index = index
            self._host._fail(error)
        self._host._spawn(self._try_to_store())

    def _peers_of(self, member: Member) -> list[str]:
        """Return the other members, if they can be asked."""
        peers = member.raft.state.configs.active.peers
        return [peer.peer_id for peer in peers if peer.peer_id != self._me] if self.ask else []

    @property
    def _outgrown_bytes(self) -> int:
        return 0 if self._host._disk_state is None else self._host._disk_state.outgrown_bytes

    def is_cured_by(self, snapshot: StateSnapshot) -> bool:
        return 0 < self.wanted_snapshot_index <= snapshot.last.index

    async def _ask_for_snapshot(self, member: Member, error: StateDiverged) -> None:
        """Stop the member unless a peer's snapshot ends it first."""
        member.driver.feed(AvoidLeading(True))
        names, attempts = sorted(self._peers_of(member), key=lambda name: name != member.leader), 0
        while self._member is member and names and attempts < _SNAPSHOT_ATTEMPTS:
            for name in list(names):
                with contextlib.suppress(RpcError, *MALFORMED):
                    _, extras = await self._fetch(member, name, _NO_OUTCOMES, wants_snapshot=self.wanted_snapshot_index,
                                                  outgrown_bytes=self._outgrown_bytes)
                    if extras.get("sends_snapshot"):
                        names.sort(key=name.__ne__)
                        break
                    if "sends_snapshot" not in extras:      # It cannot help.
                        names.remove(name)
            else:
                attempts += 1
            await self._until(lambda: not names, self._interval_s)
        if self._member is member:
            self._host._fail(error)

    def _offer(self, peer: str, index: int, outgrown_bytes: int) -> dict[str, bool]:
        """Return the extras of the response to a peer that wants a snapshot with this operation."""
        if not index or peer not in self._links or self._core.divergence or not self._host._has_snapshots \
                or outgrown_bytes > self._outgrown_bytes:
            return {}
        return {"sends_snapshot": self.agreed_index >= index and self._host._offer_snapshot(peer, index)}

    # -- asking and responding -----------------------------------------------------------------------------------------
    def _need(self, index: int) -> None:
        if index > self._wanted_index:
            self._want(index)
            if self._member is not None and self.agreed_index < index:
                self._member.hurry_commit()

    def _want(self, index: int) -> None:
        if (member := self._member) is None:
            return
        self._wanted_index = max(self._wanted_index, index)
        self._links |= {name: _Link() for name in self._peers_of(member) if name not in self._links}
        self._judge(member)
        for name, link in self._links.items():
            if not link.is_asked and self._is_needed(member, name, link):
                link.is_asked = True
                self._host._spawn(self._keep_asking(member, name, link))

    def _is_needed(self, member: Member, name: str, link: _Link) -> bool:
        """Each peer is asked once at first, so that both learn each other's version."""
        if self._member is not member or self._links.get(name) is not link or self._core.divergence:
            return False
        return self._core.peer(name).report is None or (
            self.agreed_index < self._wanted_index and name in member.raft.state.configs.active.voters)

    async def _keep_asking(self, member: Member, name: str, link: _Link) -> None:
        try:
            while self._is_needed(member, name, link):
                link.has_called, first = False, self.agreed_index + 1
                pause_s = await self._ask_once(member, name, link, self._wanted_index)
                self._judge(member)
                if pause_s:
                    await self._until(lambda: link.has_called, pause_s)
                elif self._is_needed(member, name, link) and not self._core.peer(name).is_late:
                    await self._until(partial(self._is_agreed, first), self._interval_s)    # Other voters must decide.
        finally:
            link.is_asked = False

    async def _fetch(self, member: Member, name: str, asked: list[int], **extras: int) -> tuple[Outcomes, Any]:
        """Return a peer's outcomes and its extras. Raises RpcError, or one of MALFORMED."""
        assert self.ask is not None
        response = await self.ask(name, self._encode(member, asked, **extras), 2 * self._patience_s)
        speaker, plain, found = self._decode(member, response)
        if uuid_of_name(speaker) != uuid_of_name(name):
            raise BadFrame(f"{speaker} responded in place of {name}")
        return outcome_file.unpack_outcomes(plain, found), found

    async def log_end_of(self, name: str) -> OpId | None:
        """Return a peer's last operation, or None if that is unknown. Peers that can never be asked count as empty."""
        if self.ask is not None and self._member is not None:
            with contextlib.suppress(RpcError, *MALFORMED):
                return OpId(*map(int, (await self._fetch(self._member, name, _NO_OUTCOMES))[1]["log_end"]))
        return None if self.ask else MINIMUM_OPID

    async def _ask_once(self, member: Member, name: str, link: _Link, last: int, *, examines: bool = False) -> float:
        """Returns how long to leave a peer alone that cannot respond."""
        core, peer = self._core, self._core.peer(name)
        first, errors, pause_s = core.agreed_index + 1, core.own.indexes, 0.0
        matched = peer.matched_index        # Recent outcomes are compared with each voter, even if agreed on.
        begin = min(first, max(matched, errors[-ERRORS_STORED_MAX] if len(errors) > ERRORS_STORED_MAX else 0) + 1)
        try:
            asked = [begin, last, max([core.doubted_index, *errors[-1:]]) >= first]     # A restart keeps only errors.
            outcomes, extras = await self._fetch(member, name, asked, is_first=not link.has_responded,
                                                 examines=examines)
            report = Report(outcomes, int(extras.get("agreed_index", 0)),
                            tuple(map(int, extras.get("led_terms") or [FOR_EVER])))
            link.has_responded = True
            # It has diverged, and abstains from the later operations.
            if abstains_after := int(extras.get("abstains_after", 0)):
                report = ABSTENTION if abstains_after <= core.agreed_index else report
                pause_s, matched = self._interval_s, FOR_EVER
        except NoSuchMethod:
            report, pause_s = ABSTENTION, _NO_SERVICE_RETRY_S
            self._learn({}, {}, name)
        except (RpcError, *MALFORMED):
            core.missed(name)
            link.promotable_index = 0
            return self._interval_s
        if self._member is not member:
            return pause_s
        link.is_behind = report.outcomes.last < last and len(report.outcomes.errors) < _ERRORS_SENT_MAX
        is_unmatched = peer.matched_index < matched     # It has restarted meanwhile, or has diverged.
        index = core.heard(name, report, first, last, self._view(member))
        if is_unmatched:
            peer.matched_index = 0
        if index > link.warned_index:
            link.warned_index = index
            text = (f"operation {index} {outcome_text(core.own.at(index))} on {self._me}, but "
                    f"{outcome_text(report.outcomes.at(index))} on {name}")
            _log.warning("%s; the member that differs from the majority will stop, or replace its state", text)
            self._note(text)
        return pause_s

    async def respond(self, request: bytes) -> bytes:
        """Serve a peer's request, once this member has applied what that needs. Raises BadFrame or ReplicaClosed."""
        member, applier, core = self._member, self._applier, self._core
        if member is None or applier is None:
            raise ReplicaClosed("the replica is not running")
        try:
            speaker, (first, last, is_in_doubt), extras = self._decode(member, request)
            first, last = int(first), min(int(last), FOR_EVER)
            wanted = int(extras.get("wants_snapshot", 0)), int(extras.get("outgrown_bytes", 0))
        except MALFORMED as error:
            raise BadFrame(f"cannot parse a request to compare outcomes: {error}") from None
        if (link := self._links.get(speaker)) is not None:
            link.has_called = True
            if extras.get("is_first") or core.peer(speaker).report is ABSTENTION:
                core.restarted(speaker)
                link.promotable_index = 0
            self._wake()

        def reported_index() -> int:
            return core.agreed_index if core.divergence else self._outcomes().last

        def abstains_after() -> int:
            return max(core.divergence.op_index, core.earlier.last) if core.divergence else 0

        def has_applied() -> bool:
            if reported_index() < last:
                applier.watched_index = min(applier.watched_index, last)
            return reported_index() >= last or 0 < abstains_after() < last

        await self._until(has_applied, self._patience_s)
        if extras.get("examines") and reported_index() >= last:
            with contextlib.suppress(Timeout):
                await self.agreement(last, self._patience_s / 2)
        if core.agreed_index < core.earlier.last:
            self._judge(member)     # A vote must not contradict what this member has agreed on.
        reached = min(last, reported_index()) if is_in_doubt else 0
        core.contested_index = max(core.contested_index, reached)
        if core.agreed_index < reached > self._wanted_index:
            self._want(reached)
        outcomes = self._outcomes().part(first, reported_index(), _ERRORS_SENT_MAX)
        if self._stored.uses != self.versions.uses:
            await self._try_to_store()
        if member is not self._member:
            raise ReplicaClosed("the replica has stopped")
        return self._encode(member, outcomes, abstains_after=abstains_after(), **self._offer(speaker, *wanted))

    def _encode(self, member: Member, content: Outcomes | list[int], **extras: int) -> bytes:
        # An operation that older voters have let in may yet be rejected by them.
        uses = {version: use for version, use in self.versions.uses.items()
                if use.floor == version or use.op_index <= self.agreed_index}
        outcomes = content if isinstance(content, Outcomes) else Outcomes(1, 0)
        versions, plain = outcome_file.pack(self.versions.known, outcomes, agreed_index=self.agreed_index, uses=uses,
                                            log_end=[*member.raft.state.terms.last], led_terms=self._core.led_terms,
                                            **extras)
        return json.dumps([self._me, member.raft.state.origin.group_id, versions,
                           plain if content is outcomes else content]).encode()

    def _decode(self, member: Member, message: bytes) -> tuple[str, Any, dict[str, Any]]:
        """Raises BadFrame, or one of MALFORMED."""
        speaker, group_id, packed, content = json.loads(message)
        if member.raft.state.origin.conflicts_with(group_id):
            raise BadFrame("the member belongs to another group with the same name")
        versions, extras = outcome_file.unpack_versions(packed)
        is_of_group = group_id == member.raft.state.origin.group_id     # A new member does not know its group yet.
        self._learn(versions, uses_from_plain(extras.get("uses", {})) if is_of_group else {}, str(speaker))
        if speaker in self._links and "log_end" in extras:
            self._log_ends.setdefault(speaker, int(extras["log_end"][1]))
        return str(speaker), content, extras

    def _learn(self, versions: dict[str, int], uses: Uses, speaker: str) -> None:
        if speaker != self._me and self._member is not None and self.versions.learn(versions, uses, speaker):
            if error := self.versions.obsolescence():
                self._diverged_index = error.index
                self._host._fail(error)
            self._host._spawn(self._try_to_store())

    # -- changes of voters ---------------------------------------------------------------------------------------------
    def peers_behind(self) -> set[str]:
        """Return those for which errors would wait, since they have not applied what this member has."""
        return {name for name, link in self._links.items() if link.is_behind}

    def last_error_for(self, peer: str) -> int:
        """Return the last operation that has failed here if the peer is a learner, or else 0."""
        is_learner = self._member is not None and peer not in self._member.raft.state.configs.active.voters
        return max(self._core.own.indexes, default=0) if is_learner else 0

    def why_not_promotable(self, peer: str) -> str | None:
        """Return why the leader must not make this learner a voter yet, or None. It asks once per heartbeat."""
        if self._member is None:
            return "the replica is not running"
        config, link = self._member.raft.state.configs.active, self._links.get(peer) or _Link()
        if self.ask is None or peer in config.voters:
            return None
        why = self.versions.why_too_old(peer, config.voters)
        if why or link.promotable_index >= max(config.opid_index, 1):
            return why
        if link.warned_index and link.warned_index > self._core.peer(peer).matched_index:
            return f"operation {link.warned_index} has had another outcome on {peer} than on {self._me}"
        return f"{peer} has not confirmed that it has applied the group's operations with the same outcomes"

    def _may_promote(self, member: Member, name: str) -> bool:
        if why := self.why_not_promotable(name):
            self._begin_to_examine(member, name)
        return not why

    def _begin_to_examine(self, member: Member, name: str) -> None:
        configs, link = member.raft.state.configs, self._links.setdefault(name, _Link())
        if member.is_leader and not link.is_examined and not configs.pending and name not in configs.active.voters:
            link.is_examined = True
            self._host._spawn(self._examine(member, name, link))

    async def _examine(self, member: Member, name: str, link: _Link) -> None:
        index, was_refused = member.raft.state.commit_index, self.why_not_promotable(name)
        with contextlib.suppress(ReplicaError):     # This member has stopped, or has no majority.
            await member.until_applied(index)
            await self.agreement(index, self._patience_s)
            for _ in range(_LEARNER_ATTEMPTS):
                await self._ask_once(member, name, link, index, examines=True)
                has_agreed = self._core.has_agreed(name, index)
                link.promotable_index = index if has_agreed else 0
                if has_agreed or self._member is not member:
                    break
                await asyncio.sleep(self._interval_s)
            if was_refused and not self.why_not_promotable(name):
                await member.read_barrier(self._patience_s)     # The core promotes at the learner's next response.
        await asyncio.sleep(self._interval_s / 8)
        link.is_examined = False


def _led_from(member: Member) -> int:
    leadership = member.raft.state.leadership
    return 0 if leadership is None else leadership.first_index
