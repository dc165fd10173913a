"""A core that takes each input both ways: by itself, and as a twin whose fast path is open whenever it can be.

Effects must be equal at each step, so a seed has the same history with and without the fast path. States must be equal
whenever the fast path closes, and periodically while it stays open.
"""
from operator import attrgetter
from typing import Any

from consensus.raft.core import Raft
from consensus.raft.effects import Effect
from consensus.raft.fast_path import FastPath
from consensus.raft.inputs import Input, LogDurable, Propose, Sent, Tick
from consensus.raft.leadership import Leadership
from consensus.raft.messages import Kind, UpdateRequest, UpdateResponse
from consensus.raft.progress import Progress
from consensus.raft.state import Recovered, State
from consensus.raft.timing import Timing

LOOK_EVERY = 7
# Luck and clock come anew with each step. The others have no equality of their own, and are compared by their fields.
_APART = {"draw", "clock", "probe", "configs", "durability", "election", "leadership", "terms", "times"}
_STATE = (*(name for name in State.__slots__ if name not in _APART), "configs.committed", "configs.active",
          "durability.batch", "durability.index", "durability.unsynced", "terms.last", "times.floor", "times.safe",
          "times.declared", "times.uncommitted")
_FIELDS = {kind: (names, attrgetter(*names)) for kind, names in (
    (State, _STATE), (Progress, Progress.__slots__),
    (Leadership, [name for name in Leadership.__slots__ if name != "progress"]))}


class BothWays(Raft):
    """`observer.fast_path_steps` counts what the twin's fast path took."""

    def __init__(self, me: str, recovered: Recovered, timing: Timing, observer: Any) -> None:
        super().__init__(me, recovered, timing)
        self._twin = Raft(me, recovered, timing)
        self._observer = observer
        self._unseen = 0

    def step(self, event: Input, now_us: int, draw: float, clock: int) -> list[Effect]:
        fast_path = self._twin.open_fast_path()
        if fast_path.is_open and offer(fast_path, event, now_us, draw):
            theirs = fast_path.take_effects(0, getattr(event, "payload", None), getattr(event, "token", None))
            self._observer.fast_path_steps += 1
            self._unseen += 1
        else:
            if self._unseen:
                self._compare()
            theirs = self._twin.step(event, now_us, draw, clock)
        effects = super().step(event, now_us, draw, clock)
        assert theirs == effects, f"{event} gives {theirs} with the fast path, and {effects} without"
        if self._unseen == LOOK_EVERY:
            self._compare()
        return effects

    def _compare(self) -> None:
        self._unseen = 0
        assert self._twin.retention_index() == self.retention_index(), "the fast path's retention index differs"
        theirs, ours = self._twin.state, self.state
        _require_equal(theirs, ours)
        if ours.leadership is not None:
            _require_equal(theirs.leadership, ours.leadership)
            for name, progress in ours.leadership.progress.items():
                _require_equal(theirs.leadership.progress[name], progress)


def offer(fast_path: FastPath, event: Any, now_us: int, draw: float) -> bool:
    """What the driver and the transport do with bytes, done with values."""
    kind = type(event)
    if kind is UpdateRequest:
        term, index = event.preceding
        count = size_bytes = 0
        if event.runs:
            run = event.runs[0]
            if len(event.runs) > 1 or (run.kind, run.term, run.first) != (Kind.DATA, term, index + 1):
                return False
            count, size_bytes = run.last - index, run.size_bytes
        return term == event.term and not event.rests and bool(count) == bool(event.runs) and fast_path.update(
            now_us, draw, event.leader_id, term, index, count, size_bytes, event.committed_index,
            event.all_replicated_index, event.safe_time, event.time_floor, event.seq, event.call)
    if kind is UpdateResponse:
        last = event.last_received
        if event.error is not None or last != event.last_received_current_leader:
            return False
        return last.term == event.term and fast_path.response(now_us, event.peer_id, event.seq, event.term, last.index,
                                                       event.last_committed_index, event.time_floor, event.quiescing)
    if kind is Propose:
        return fast_path.propose(now_us, event.count, event.size_bytes, event.first_timestamp, event.last_timestamp)
    if kind is Sent:
        return fast_path.sent(now_us, event.peer_id, event.seq, event.last, event.size_bytes)
    if kind is LogDurable:
        return fast_path.durable(now_us, event.batch)
    return kind is Tick and fast_path.tick(now_us)


def _require_equal(theirs: Any, ours: Any) -> None:
    names, fields = _FIELDS[type(ours)]
    assert fields(theirs) == fields(ours), "; ".join(
        f"{name} is {a} with the fast path, and {b} without"
        for name, a, b in zip(names, fields(theirs), fields(ours), strict=True) if a != b)
