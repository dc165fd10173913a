"""Compares a member's outcomes with those of the voters, and stops it if it has diverged. Runs in the event loop.

    request     the asker, its group id, the versions that it knows, the first and the last operation that it needs, and
                whether it is in doubt
    response    the responder, its group id, the versions that it knows, and its outcomes from that first operation on

Both are JSON lists.

C1  Up to `agreed_index`, this member's outcomes are those that count (replica/outcomes.V1).
C2  An own error, or a voter that differs, puts the member in doubt. It delivers no result until that is settled.
C3  A member asks for the outcomes that a read, a snapshot or a doubt waits for, and for the rest once per heartbeat
    interval. Raft's own responses cannot carry them, because they are sent before the operations are applied.
C4  A member asks only about operations that it has applied. So of those that wait, the one furthest behind can go on.
C5  A voter that has no record of an operation, such as one of release 0.4.0, abstains. If all that respond agree,
    abstentions count towards their majority.
"""
from __future__ import annotations

import asyncio
import contextlib
import json
import logging
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol

from consensus.member.member import Member
from consensus.raft.quorum import majority_size
from consensus.replica.outcome_file import Stored, read_stored, write_stored
from consensus.replica.outcomes import UNKNOWN, Outcomes, outcome_text, winner_of
from consensus.replica.state_machine import MachineApplier
from consensus.replica.versions import Versions
from consensus.transport.names import uuid_of_name
from kudu_storage.background.blocking import to_the_end
from kudu_storage.errors import BadFrame, DiskError, NoSuchMethod, ReplicaClosed, RpcError, StateDiverged, Timeout
from kudu_storage.fs import Disk

_log = logging.getLogger(__name__)
_ERRORS_KEPT_MAX: Final = 65_536
_ERRORS_SENT_MAX: Final = 8192
_OLD_RELEASE_RETRY_S: Final = 10.0
_MALFORMED: Final = ValueError, TypeError, OverflowError, RecursionError
_FOR_EVER: Final = 1 << 62
_RESTORE: Final = "delete this member's directory and its state machine's files, and start it again"
Ask = Callable[[str, bytes, float], Awaitable[bytes]]       # (peer, request, timeout); raises RpcError


class Host(Protocol):
    """What the comparison needs of its replica."""

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None: ...

    def _fail(self, error: BaseException) -> None: ...


@dataclass(slots=True)
class _Peer:
    outcomes: Outcomes | None = None
    is_asked: bool = False          # A task asks it.
    is_late: bool = False           # Its last response lacked what was asked for, or did not come.
    has_called: bool = False        # since it was last asked
    warned_index: int = 0


class Comparison:
    """Implements state_machine.Witness for one replica. `note` is called with a sentence for its history."""

    def __init__(self, me: str, path: str, disk: Disk, versions: Versions, host: Host, note: Callable[[str], None], *,
                 is_on_disk: bool) -> None:
        self._me, self._path, self._disk, self._host, self._note = me, path, disk, host, note
        self.versions, self._is_on_disk = versions, is_on_disk
        self.ask: Ask | None = None     # None if the transport cannot carry the comparison
        self.agreed_index = self._wanted_index = self._doubted_index = self._diverged_index = 0
        self._own = Outcomes(1, 0)
        self._peers: dict[str, _Peer] = {}
        self._member: Member | None = None
        self._applier: MachineApplier | None = None
        self._waiters: dict[asyncio.Future[None], Callable[[], bool]] = {}
        self._file_lock = asyncio.Lock()
        self._is_open = False

    # -- life cycle ----------------------------------------------------------------------------------------------------
    async def open(self, snapshot_index: int, state_index: int) -> None:
        """Prepare for a state that has the operations up to `state_index`. Raises StateDiverged, or a file's errors."""
        async with self._file_lock:
            stored = await to_the_end(read_stored, self._path)
        if 0 < stored.diverged_index <= state_index:
            raise StateDiverged(f"this member's state differs from the majority's since operation "
                                f"{stored.diverged_index}", index=stored.diverged_index, advice=_RESTORE)
        self.versions.learn(stored.versions)
        self._applier, self._own = None, stored.outcomes_until(snapshot_index, state_index)
        self.agreed_index = max(min(stored.agreed_index, state_index), self._own.first - 1)
        self._wanted_index = self._doubted_index = 0
        self._is_open = True
        if not self._is_on_disk and not state_index:    # The first operation has an outcome only for a state on disk.
            self.record(1, None)
        if self._is_on_disk or stored.diverged_index:
            await self.store()

    def begin(self, member: Member, applier: MachineApplier) -> None:
        self._member, self._applier, self._peers = member, applier, {}
        self._patience_s = member.raft.state.timing.election_timeout_us / 1e6
        self._interval_s = member.raft.state.timing.heartbeat_us / 1e6
        self._host._spawn(self._run(member))

    def end(self) -> None:
        self._member = None
        self._wake()

    async def close(self) -> None:
        if self._is_open and (self._is_on_disk or self._diverged_index):
            self._is_open = False
            await self._try_to_store()

    async def store(self) -> None:
        """Raises DiskError."""
        async with self._file_lock:
            stored = Stored(self._outcomes().part(0, _FOR_EVER), self.agreed_index, self._is_open and self._is_on_disk,
                            self.versions.known, self._diverged_index)
            await to_the_end(write_stored, self._path, stored, self._disk)

    async def _try_to_store(self) -> None:
        try:
            await self.store()
        except DiskError as error:
            _log.warning("failed to record the outcomes of the operations of %s: %s", self._me, error)

    async def _run(self, member: Member) -> None:
        while self._member is member:
            names = {peer.peer_id for peer in member.raft.state.configs.active.peers}
            self._peers = {name: peer for name, peer in self._peers.items() if name in names}
            self._want(self._outcomes().last)
            await asyncio.sleep(self._interval_s)

    # -- state_machine.Witness -----------------------------------------------------------------------------------------
    def record(self, index: int, error: str | None) -> None:
        if error is None:
            self._own, self.agreed_index = Outcomes(index + 1, index), index
        else:
            if len(self._own.indexes) >= 2 * _ERRORS_KEPT_MAX:
                self._own = self._own.newest(_ERRORS_KEPT_MAX)
                self.agreed_index = max(self.agreed_index, self._own.first - 1)
            self._own.add(index, error)
            self._doubt(index)

    async def settle(self, *, waits: bool) -> None:
        self._need(self._doubted_index)
        self._wake()        # A peer may be waiting for this outcome.
        if self._is_on_disk and self._own.indexes[-1:] == [self._own.last]:
            await self.store()      # outcome_file.F2
        if waits:
            await self._until(lambda: self.agreed_index >= self._doubted_index)

    def progressed(self) -> None:
        self._wake()

    # -- waiting -------------------------------------------------------------------------------------------------------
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

    async def end_of_doubt(self) -> None:
        await self.agreement(self._doubted_index, 2 * self._patience_s)

    async def before_snapshot(self, index: int) -> None:
        """Without a majority, a state that is not in doubt may be stored. Its outcomes are then compared later."""
        try:
            await self.agreement(index, 2 * self._patience_s)
        except Timeout:
            if self.agreed_index < self._doubted_index:
                raise
        await self.store()      # outcome_file.F1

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

    def _outcomes(self) -> Outcomes:
        if self._applier is not None and self._applier.applied > self._own.last:
            self._own.last = self._applier.applied
        return self._own

    def _doubt(self, index: int) -> None:
        assert self._applier is not None
        self._doubted_index = max(self._doubted_index, index)
        self._applier.set_in_doubt(self._doubted_index > self.agreed_index)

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
        self._judge(member)
        for config_peer in member.raft.state.configs.active.peers:
            if self.ask is not None and (name := config_peer.peer_id) != self._me:
                peer = self._peers.get(name) or self._peers.setdefault(name, _Peer())
                if not peer.is_asked and self._is_needed(member, name, peer):
                    peer.is_asked = True
                    self._host._spawn(self._keep_asking(member, name, peer))

    def _is_needed(self, member: Member, name: str, peer: _Peer) -> bool:
        """Each peer is asked once at first, so that both learn each other's version."""
        return self._member is member and self._peers.get(name) is peer and (peer.outcomes is None or (
            self.agreed_index < self._wanted_index and name in member.raft.state.configs.active.voters))

    async def _keep_asking(self, member: Member, name: str, peer: _Peer) -> None:
        try:
            while self._is_needed(member, name, peer):
                peer.has_called, first = False, self.agreed_index + 1
                pause_s = await self._ask_once(member, name, peer, first)
                self._judge(member)
                if pause_s:
                    await self._until(lambda: peer.has_called, pause_s)
                elif not peer.is_late and self._is_needed(member, name, peer):      # Other voters must decide.
                    await self._until(partial(self._is_agreed, first), self._interval_s)
        finally:
            peer.is_asked = False

    async def _ask_once(self, member: Member, name: str, peer: _Peer, first: int) -> float:
        """Returns how long to leave a peer alone that cannot respond."""
        assert self.ask is not None
        last = self._wanted_index
        request = self._encode(member, [first, last, self._doubted_index >= first])
        try:
            speaker, plain = self._decode(member, await self.ask(name, request, 2 * self._patience_s))
            if uuid_of_name(speaker) != uuid_of_name(name):
                raise BadFrame(f"{speaker} responded in place of {name}")
            peer.outcomes = Outcomes.from_plain(plain)
        except NoSuchMethod:
            peer.outcomes = Outcomes(_FOR_EVER, _FOR_EVER)
            self._learn({}, name)
            return _OLD_RELEASE_RETRY_S
        except (RpcError, *_MALFORMED):
            peer.is_late = True
            return self._interval_s
        peer.is_late = peer.outcomes.last < first <= last
        index = self._outcomes().first_difference(peer.outcomes, 0) or 0
        if index > peer.warned_index and UNKNOWN not in (self._own.at(index), peer.outcomes.at(index)):
            peer.warned_index = index
            text = (f"operation {index} {outcome_text(self._own.at(index))} on {self._me}, but "
                    f"{outcome_text(peer.outcomes.at(index))} on {name}")
            _log.warning("%s; the member that differs from the majority will stop", text)
            self._note(text)
        return 0.0

    async def respond(self, request: bytes) -> bytes:
        """Serve a peer's request, once this member has applied what that needs. Raises BadFrame or ReplicaClosed."""
        member, applier = self._member, self._applier
        if member is None or applier is None:
            raise ReplicaClosed("the replica is not running")
        try:
            speaker, (first, last, is_in_doubt) = self._decode(member, request)
            first, last = int(first), min(int(last), _FOR_EVER)
        except _MALFORMED as error:
            raise BadFrame(f"cannot parse a request to compare outcomes: {error}") from None
        if (peer := self._peers.get(speaker)) is not None:
            peer.has_called = True
            if peer.outcomes is not None and peer.outcomes.first == _FOR_EVER:      # It has been upgraded.
                peer.outcomes = None
            self._wake()

        def has_applied() -> bool:
            if self._outcomes().last < last:
                applier.watched_index = min(applier.watched_index, last)
            return self._own.last >= last

        await self._until(has_applied, self._patience_s)
        if member is not self._member:
            raise ReplicaClosed("the replica has stopped")
        if is_in_doubt and self.agreed_index < (reached := min(last, self._outcomes().last)) > self._wanted_index:
            self._want(reached)
        return self._encode(member, self._outcomes().part(first, _FOR_EVER, _ERRORS_SENT_MAX).plain())

    def _encode(self, member: Member, content: object) -> bytes:
        return json.dumps([self._me, member.raft.state.origin.group_id, self.versions.known, content]).encode()

    def _decode(self, member: Member, message: bytes) -> tuple[str, Any]:
        """Raises BadFrame, or one of _MALFORMED."""
        speaker, group_id, versions, content = json.loads(message)
        if member.raft.state.origin.conflicts_with(group_id):
            raise BadFrame("the member belongs to another group with the same name")
        self._learn({str(name): int(version) for name, version in dict(versions).items()}, str(speaker))
        return str(speaker), content

    def _learn(self, versions: dict[str, int], speaker: str) -> None:
        if speaker != self._me and self.versions.learn(versions, speaker) and self._member is not None:
            self._host._spawn(self._try_to_store())

    # -- deciding ------------------------------------------------------------------------------------------------------
    def _judge(self, member: Member) -> None:
        if self._member is not member:
            return
        own = self._outcomes()
        while self.agreed_index < own.last and (until := self._agreed_until(member, own, self.agreed_index + 1)):
            self.agreed_index = until
        self._doubt(0)
        self._wake()

    def _agreed_until(self, member: Member, own: Outcomes, index: int) -> int:
        """Return the end of a range of agreed operations that begins at `index`, or 0. Stops a member that differs."""
        voters, outcome, until = member.raft.state.configs.active.voters, own.at(index), own.last
        if outcome == UNKNOWN:
            return index
        votes, abstained_count, is_awaited = {}, 0, False
        for name in voters:
            peer = self._peers.get(name)
            known = own if name == self._me else None if peer is None else peer.outcomes
            if known is None and self.ask is None:
                abstained_count += 1
            elif known is None or known.last < index:
                is_awaited |= peer is None or not peer.is_late
            elif index < known.first or known.at(index) == UNKNOWN:
                abstained_count, until = abstained_count + 1, min(until, max(known.first - 1, index))
            else:
                votes[name] = known.at(index)
                difference = None if known is own else own.first_difference(known, index)
                until = min(until, known.last, _FOR_EVER if difference is None else max(difference - 1, index))
        winner = winner_of(votes.values(), len(voters) - len(votes) - abstained_count)
        is_unanimous = set(votes.values()) <= {outcome}
        if winner == outcome or (is_unanimous and not is_awaited
                                 and len(votes) + abstained_count >= majority_size(len(voters))):
            return until
        if winner is not None:
            self._diverge(index, outcome, winner, [name for name, vote in votes.items() if vote == winner])
        elif not is_unanimous:
            self._doubt(index)
        return 0

    def _diverge(self, index: int, outcome: str, winner: str, winners: list[str]) -> None:
        self._diverged_index = index
        advice = "to start a group from an existing state, start its member alone and add the others" if index == 1 \
            else f"remove the cause, then {_RESTORE}"
        if (newest := max(self.versions.known.get(name, 0) for name in winners)) > self.versions.own:
            advice = f"upgrade this member from code version {self.versions.own} to {newest}, and start it again"
        self._host._fail(StateDiverged(
            f"operation {index} {outcome_text(outcome)} on this member, but {outcome_text(winner)} on "
            f"{' and '.join(winners)}", index=index, advice=advice))
        self._host._spawn(self._try_to_store())
