"""Drives the Raft core of one replica: it feeds inputs one at a time, and performs the effects in order through ports.
Runs in one event loop and opens nothing itself.

    feed -> inputs -> step -> effects -> ports     An effect that must be durable first, or meets backpressure, returns
              ^                            |       a future. The rest of its step and all inputs wait for it, while
              +--------- outcomes ---------+       the loop's other replicas keep running.

- A step's effects are performed in order, and the next input is fed only after the last of them.
- No effect after PersistVote, PersistConfig or PersistOrigin is performed until that one is durable (R3).
- After a fatal error the replica stops: it performs no further effect, so it does not vote, lead or acknowledge.
- Proposals that wait together form one batch, up to the size of a request. Its timestamp is taken when the core
  receives it, so it follows every bound that was promised.
- A message with timestamps too far ahead of the local clock is rejected before the core sees it: its sender does not
  count as a live leader, and neither gives nor gets a vote. A timestamp that a majority has accepted is followed,
  however far ahead it is.

No code here runs per operation. In a steady group none runs per batch either, because _driver.pyx handles those.
"""
import errno
import logging
from asyncio import AbstractEventLoop, Future, TimerHandle, wait
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from consensus.member._native import REQUEST_BYTES_MAX, Call, DriverBase, Proposals, ReplicaLogBase, opaque
from consensus.member.catch_up import CatchUp
from consensus.member.ports import (
    Callers,
    Clock,
    Log,
    Metadata,
    Owner,
    Random,
    Slice,
    Stamp,
    StateMachine,
    Transport,
)
from consensus.raft import effects as fx
from consensus.raft.core import Raft
from consensus.raft.effects import Effect
from consensus.raft.inputs import (
    Input,
    LeaderLost,
    LogCut,
    LogDurable,
    Propose,
    Retime,
    SendFailed,
    SendFailure,
    Sent,
    Start,
    Tick,
)
from consensus.raft.messages import SafeTimeRequest, UpdateRequest, UpdateResponse, VoteRequest, VoteResponse
from consensus.raft.refusals import Refusal, UpdateError, VoteDenial
from consensus.raft.timing import Timing, bounded
from consensus.transport.ports import CoalescingTransport
from kudu_storage.errors import Collected, CorruptionError, KuduStorageError

_log = logging.getLogger(__name__)
# Per-batch inputs, for which the clock's last reading suffices: on a leader it is at most a heartbeat old.
_TIMELESS: Final = frozenset({UpdateRequest, UpdateResponse, LogDurable, Sent})


class _Dropped:
    """Becomes a LogCut at its turn, because the inputs before it may append further operations."""


class Driver(DriverBase):
    """Feeds inputs to one Raft core and performs its effects in order."""

    def __init__(self, raft: Raft, loop: AbstractEventLoop, *, clock: Clock, random: Random, log: Log,
                 metadata: Metadata, transport: Transport, machine: StateMachine, callers: Callers,
                 owner: Owner, stamp: Stamp = opaque) -> None:
        self.raft = raft
        self.failure: BaseException | None = None
        self.unstepped_bytes = 0                    # of proposals
        self.copies_to_new_learners = False         # The log lacks the state's first contents.
        self._loop = loop
        self._clock = clock
        # A follower only reads the clock, so a wrong clock that is corrected in time leaves no trace.
        self._reading: Callable[[], int] = getattr(clock, "reading", clock.timestamp)
        self._random = random
        self._log = log
        self._catch_up = CatchUp(loop, log, REQUEST_BYTES_MAX)
        self._metadata = metadata
        self._transport = transport
        self._machine = machine
        self._callers = callers
        self._owner = owner
        self._stamp = stamp
        self.on_corruption: Callable[[KuduStorageError, str], None] = lambda error, peer: None
        self._inputs: deque[Input | Proposals | _Dropped] = deque()
        self._proposals: Proposals | None = None    # the last of the inputs, if it may still grow
        self._unappended: list[Call] | None = None    # of the batch between the inputs and the log
        self._blocked: Future[Any] | None = None
        self._running = True                        # not before start()
        self._again = False                         # the effect that returned a future must be performed again
        self._timer: TimerHandle | None = None
        self._awaited: dict[str, list[tuple[int, int]]] = {}     # peer -> (seq, when it was sent)
        self._now_us = 0                            # of the last step
        self._alert: fx.Alerted | None = None       # the alert that was logged last
        self._ahead: set[str] = set()               # peers whose clocks are too far ahead
        self._response_timeout_us = bounded(raft.state.timing.election_timeout_us)
        # With Kudu's rules a response may take long, and the transport reports each one that does not arrive.
        self._watches_responses = not raft.state.timing.kudu_rules
        self._perform: dict[type, Callable[[Any], Future[Any] | None]] = {
            fx.PersistVote: self._persist_vote, fx.PersistConfig: self._persist_config,
            fx.PersistOrigin: lambda e: metadata.persist_origin(e.origin),
            fx.Append: self._append, fx.Truncate: lambda e: log.truncate(e.batch, e.after),
            fx.AbortRounds: self._abort, fx.CommitUpTo: self._commit,
            fx.SafeTime: lambda e: machine.safe_time(e.timestamp),
            fx.Send: self._send, fx.Replicate: self._replicate, fx.Reply: lambda e: transport.reply(e.call, e.message),
            fx.Schedule: lambda e: self._schedule(e.at_us),
            fx.RoleChanged: self._role_changed, fx.Alerted: self._alerted,
            fx.NeedsCopy: lambda e: owner.needs_copy(e.peer_id), fx.HealthChanged: lambda _: owner.health_changed(),
            fx.ReadReady: lambda e: callers.read_ready(e.token, e.index),
            fx.ReadFailed: lambda e: callers.completed(e.token, Refusal.NOT_LEADER),
            fx.Done: lambda e: callers.completed(e.token, None),
            fx.Refused: self._refused,
        }

    # -- inputs --------------------------------------------------------------------------------------------------------
    def start(self) -> None:
        """Start once the ports are ready, and process the inputs that were queued until now."""
        if self.raft.state.timing.rest_us:
            assert isinstance(self._transport, CoalescingTransport), "idle groups need coalesced heartbeats"
            self._transport.coalesce_heartbeats(self, self.raft.state.timing)
        # The fast path bypasses send(), reply() and `deliver`. A subclass or a wrapper may rely on seeing all messages
        # there, so the transport's own class must allow it.
        is_allowed = vars(type(self._transport)).get("allows_fast_path")
        wire = getattr(self._transport, "fast_path_wire", None) if is_allowed else None
        if wire is not None and isinstance(self._log, ReplicaLogBase) and self.raft.state.timing.express_lane:
            self._use_fast_path(wire)
        self._inputs.appendleft(Start())
        self._running = False
        self._run()

    def retime(self, timing: Timing) -> None:
        """Use these heartbeat intervals and timeouts from now on."""
        self._response_timeout_us = bounded(timing.election_timeout_us)
        if timing.rest_us:
            assert isinstance(self._transport, CoalescingTransport)
            self._transport.coalesce_heartbeats(self, timing)
        self.feed(Retime(timing))

    def feed(self, event: Input | _Dropped) -> None:
        """Queue an input, and process it at once if the driver is free."""
        self._proposals = None
        self._inputs.append(event)
        if not self._running and self._blocked is None:
            self._run()

    def dropped(self) -> None:
        """Handle the notice that a full disk has dropped the queued appends."""
        self.feed(_Dropped())

    def received(self, sender: str, message: Any, call: object) -> None:
        """Handle a message, or the notice that one could not be sent. Implements ports.Deliver."""
        kind = type(message)
        if kind is UpdateResponse:
            if self._watches_responses:
                self._responded(message.peer_id, message.seq)
        elif kind is UpdateRequest:
            # A Kudu leader sends no timestamp lower bound, so follow its operations and its safe time instead.
            latest = message.time_floor or message.safe_time
            if message.payload is not None and message.payload.last_timestamp > latest:
                latest = message.payload.last_timestamp
            # A Kudu leader's safe time is only its own clock's reading. Our leaders' has been accepted by a majority.
            if not self._accepts_timestamp(sender, latest, message.safe_time if message.time_floor else 0):
                state = self.raft.state
                self._transport.reply(call, UpdateResponse(state.me, state.term, error=UpdateError.MALFORMED,
                                                           seq=message.seq))
                return
            if message.term >= self.raft.state.term:
                self._clock.observe(latest)
            if message.call is not call:
                message = _with_call(message, call)
        elif kind is VoteRequest:
            if not self._accepts_timestamp(sender, message.time_floor, message.safe_time):
                # As leader it would append operations that no peer accepts, and then have the newest log.
                self._transport.reply(call, VoteResponse(self.raft.state.me, message.term, message.is_pre_election,
                                                         False, denial=VoteDenial.BUSY))
                return
            if message.call is not call:
                message = _with_call(message, call)
        elif kind is VoteResponse and not self._accepts_timestamp(sender, message.time_floor, message.safe_time):
            return      # with this vote we would have to lead with a clock that no peer follows
        elif kind is SafeTimeRequest and self._accepts_timestamp(sender, message.timestamp, 0):
            self._clock.observe(message.timestamp)
        self.feed(message)

    def _accepts_timestamp(self, sender: str, timestamp: int, majority_time: int) -> bool:
        """Return whether a peer's timestamp is plausible, and warn once if it is not.

        `majority_time` is a timestamp that a majority has accepted, which this clock follows unconditionally.
        """
        if majority_time:
            self._clock.observe(majority_time)
        if self._clock.is_plausible(timestamp):
            self._ahead.discard(sender)
            return True
        if sender not in self._ahead:
            self._ahead.add(sender)
            _log.warning("%s: rejecting messages from peer %s: its timestamp %d is too far ahead of this machine's "
                         "clock; check clock synchronization on both machines", self.raft.state.me, sender, timestamp)
        return False

    def connection(self, peer: str, up: bool) -> None:
        """Handle the start or end of a peer's connection. Implements ports.OnConnection."""
        if not up:
            self._give_up(peer)
            self.feed(LeaderLost(peer))

    def _run(self) -> None:
        if self._running or self._blocked is not None:
            return
        self._running = True
        inputs, raft = self._inputs, self.raft
        try:
            self._now_us = now_us = self._clock.now_us()
            while self._blocked is None and self.failure is None:
                if not inputs:
                    self._log.write_short()     # after all sends; a completed write queues another input
                    if not inputs:
                        break
                event = inputs.popleft()
                kind = type(event)
                if kind in _TIMELESS:
                    clock = raft.state.clock
                    if type(event) is LogDurable:
                        self._callers.logged(event.batch)
                elif type(event) is Proposals:
                    event = self._as_input(event)
                    clock = event.last_timestamp
                else:
                    if kind is _Dropped:
                        event = LogCut(self._log.cut_dropped())
                    clock = self._clock.timestamp() if raft.state.leadership is not None else self._reading()
                if effects := raft.step(event, now_us, self._random.draw(), clock):  # type: ignore[arg-type]
                    self._perform_effects(effects, 0)
                if kind is Tick:
                    for peer in self._silent_peers():
                        self._give_up(peer)
        except Exception as error:
            self.fail(error)
        finally:
            self._running = False

    def _as_input(self, batch: Proposals) -> Propose:
        payload, timestamp, last = self._take_batch(batch)
        return Propose(len(batch.payloads), batch.size_bytes, timestamp, last, payload, batch.calls)

    # -- effects -------------------------------------------------------------------------------------------------------
    def _perform_effects(self, effects: list[Effect], at: int) -> None:
        perform = self._perform
        for i in range(at, len(effects)):
            effect = effects[i]
            future = perform[type(effect)](effect)
            if future is not None:
                self._wait_for(future, effects, i if self._again else i + 1)
                return

    def _wait_for(self, future: Future[Any], effects: list[Effect], at: int) -> None:
        self._again = False
        self._blocked = future
        future.add_done_callback(lambda done: self._resume(done, effects, at))

    def _resume(self, done: Future[Any], effects: list[Effect], at: int) -> None:
        self._blocked = None
        if done.cancelled() or (done.exception() is not None and self.failure is not None) or self.failure is not None:
            return
        try:
            done.result()
            self._running = True
            self._perform_effects(effects, at)
        except Exception as error:
            self.fail(error)
            return
        finally:
            self._running = False
        self._run()

    def _append(self, effect: fx.Append) -> Future[Any] | None:
        room = self._log.append(effect.batch, effect.runs, effect.payload, effect.timestamp)
        if room is not None:
            self._again = True
            return room
        if effect.timestamp:
            self._clock.observe(effect.timestamp)
        self._machine.begin(effect.runs, effect.payload)
        if effect.token is not None:
            own, self._unappended = effect.runs[0], None
            self._callers.appended(effect.batch, own.term, own.first, own.last, effect.token)
        for run in effect.runs:
            if run.config is not None:
                self._owner.config_activated(run.config)
        return None

    def _refused(self, effect: fx.Refused) -> None:
        self._unappended = None
        self._callers.completed(effect.token, effect.refusal)

    def _abort(self, effect: fx.AbortRounds) -> None:
        self._machine.abort(effect.first, effect.last)
        self._owner.config_activated(self.raft.state.configs.active)

    def _commit(self, effect: fx.CommitUpTo) -> None:
        self._machine.commit(effect.index)
        self._callers.committed()

    def _persist_vote(self, effect: fx.PersistVote) -> Future[None] | None:
        durable = self._metadata.persist_vote(effect.term, effect.voted_for)
        self._owner.voted(effect.term, effect.voted_for)
        return durable

    def _persist_config(self, effect: fx.PersistConfig) -> Future[None] | None:
        durable = self._metadata.persist_config(effect.config)
        self._owner.config_committed(effect.config)
        return durable

    def _alerted(self, effect: fx.Alerted) -> None:
        """Log an alert, unless it repeats the previous one."""
        if effect != self._alert:
            self._alert = effect
            where = f", starting at log index {effect.index}" if effect.index else ""
            text = f"{effect.alert.value} ({', '.join(effect.peers)}{where})"
            _log.warning("%s: %s", self.raft.state.me, text)
            self._owner.alerted(effect.alert, text)

    def _role_changed(self, effect: fx.RoleChanged) -> None:
        self._clock.observe(effect.time_floor)
        self._awaited.clear()
        if effect.role is not fx.Role.LEADER:
            self._callers.not_leading()
        self._owner.role_changed(effect)

    # -- to the peers --------------------------------------------------------------------------------------------------
    def _send(self, effect: fx.Send) -> None:
        message = effect.message
        if self._watches_responses and type(message) is UpdateRequest:
            self._await_response(effect.to, message.seq)
        self._transport.send(effect.to, message)

    def _replicate(self, effect: fx.Replicate) -> None:
        if self.copies_to_new_learners and not effect.request.preceding.index \
                and effect.to not in self.raft.state.configs.active.voters:
            self.feed(SendFailed(effect.to, effect.request.seq, SendFailure.COLLECTED))
            return
        found = self._catch_up.operations(effect)
        if isinstance(found, Slice):
            self._send_slice(effect.to, effect.request, found)
        else:
            found.add_done_callback(lambda done: self._fetched(effect.to, effect.request, done))

    def _fetched(self, to: str, request: UpdateRequest, done: Future[Slice]) -> None:
        if done.cancelled():
            return
        error, state = done.exception(), self.raft.state
        if self.failure is not None:        # checked only now: asyncio logs an error that was never retrieved
            return
        still_leads = state.leadership is not None and state.term == request.term
        if error is None and done.result().runs:
            if still_leads:
                self._send_slice(to, request, done.result())
        elif error is not None and still_leads and state.timing.kudu_rules and _is_corruption(error):
            self.fail(error)        # another leader will catch the peer up, and the master replaces this replica
        elif isinstance(error, KuduStorageError) or error is None:
            if error is not None and still_leads and _is_corruption(error):
                self.on_corruption(error, to)
            failure = SendFailure.COLLECTED if isinstance(error, Collected) else SendFailure.UNREACHABLE
            self.feed(SendFailed(to, request.seq, failure))
        else:
            self.fail(error)

    def _send_slice(self, to: str, r: UpdateRequest, found: Slice) -> None:
        if self._watches_responses:
            self._await_response(to, r.seq)
        self._transport.send(to, UpdateRequest(
            r.leader_id, r.term, r.preceding, r.committed_index, found.runs, r.all_replicated_index, r.safe_time,
            r.time_floor, r.last_index, r.seq, found.payload, admits=r.admits, group_id=r.group_id))
        self.feed(Sent(to, r.seq, found.runs[-1].last, found.size_bytes))

    # -- missing responses ---------------------------------------------------------------------------------------------
    def _give_up(self, peer: str) -> None:
        waiting = self._awaited.get(peer)
        if waiting:
            waiting.clear()
            self._inputs.append(SendFailed(peer, self.raft.state.seq))

    # -- stopping ------------------------------------------------------------------------------------------------------
    def fail(self, error: BaseException) -> None:
        """Stop the replica after an error: no further effect is performed."""
        if self.failure is None:
            self.failure = error
            self.close()
            self._owner.failed(error)

    def close(self) -> None:
        """Stop performing effects. `unstepped` returns the calls that were still waiting."""
        if self.failure is None:
            self.failure = StoppedError()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    async def quiet(self) -> None:
        """After close(), wait until no write is in progress."""
        if self._blocked is not None:
            await wait([self._blocked])

    @property
    def has_unappended(self) -> bool:
        """Whether a proposal has been neither appended to the log nor rejected."""
        return bool(self.unstepped_bytes or self._unappended)

    def unstepped(self) -> list[Call]:
        """Remove and return the calls whose operations never reached the log."""
        calls = list(self._unappended or ())
        calls += [call for item in self._inputs if type(item) is Proposals for call in item.calls]
        self._inputs.clear()
        self._proposals = self._unappended = None
        return calls


class StoppedError(Exception):
    """The replica was closed; not a failure."""


def _is_corruption(error: BaseException) -> bool:
    return isinstance(error, CorruptionError) or getattr(error, "errno", None) == errno.EIO


def _with_call(r: Any, call: object) -> Any:
    """replace(r, call=call), at a third of the cost."""
    if type(r) is VoteRequest:
        return replace(r, call=call)
    return UpdateRequest(r.leader_id, r.term, r.preceding, r.committed_index, r.runs, r.all_replicated_index,
                         r.safe_time, r.time_floor, r.last_index, r.seq, r.payload, call, r.admits, r.rests, r.group_id)
