"""The Raft core of one replica: `step(input) -> effects`.

It opens nothing, reads no clock, draws no random number and starts no thread. Time, random numbers and timestamps are
passed in, and the actions to take are returned. Only `step` and the open fast path change its state. `step` dispatches
on the type of the input to a handler in one of these modules:

    vote_protocol.py      elections
    follower_role.py      updates from a leader
    leader_role.py        proposals, responses and the commit index
    replication.py        what a leader sends
    reconfiguration.py    config changes and leadership transfers
    group_bootstrap.py    the first start of a group
    readmission.py        members that lost their data
    leader_safe_time.py   safe time
    idle_groups.py        coalesced heartbeats
    retiming.py           changes of timeouts

state.py has the state that they share, and invariants.py checks it. steady_state.py decides when fast_path.pyx may
replace the core. The invariants R1 to R17 that comments and asserts cite are in docs/internals/raft.md.
"""
from collections.abc import Callable
from typing import Any, Final

from consensus.raft import (
    follower_role,
    idle_groups,
    inputs,
    leader_role,
    leader_safe_time,
    reconfiguration,
    retiming,
    vote_protocol,
)
from consensus.raft.effects import Effect
from consensus.raft.fast_path import FastPath
from consensus.raft.inputs import Input
from consensus.raft.invariants import check
from consensus.raft.messages import (
    RunElection,
    SafeTimeRequest,
    UpdateRequest,
    UpdateResponse,
    VoteRequest,
    VoteResponse,
)
from consensus.raft.replication import all_replicated_index
from consensus.raft.state import Recovered, State
from consensus.raft.status import Status, status
from consensus.raft.timing import Timing

# Each handler takes the input type that it is listed under.
_HANDLERS: Final[dict[type, Callable[[State, Any], None]]] = {
    inputs.Start: vote_protocol.on_start,
    inputs.Tick: vote_protocol.on_tick,
    inputs.LeaderLost: vote_protocol.on_leader_lost,
    RunElection: vote_protocol.on_run_election,
    VoteRequest: vote_protocol.on_vote_request,
    VoteResponse: vote_protocol.on_vote_response,
    UpdateRequest: follower_role.on_update_request,
    inputs.LogDurable: follower_role.on_log_durable,
    inputs.LogCut: follower_role.on_log_cut,
    UpdateResponse: leader_role.on_update_response,
    inputs.Propose: leader_role.on_propose,
    inputs.Sent: leader_role.on_sent,
    inputs.SendFailed: leader_role.on_send_failed,
    inputs.CopyDone: leader_role.on_copy_done,
    inputs.ReadBarrier: leader_role.on_read_barrier,
    inputs.ChangeConfig: reconfiguration.on_change_config,
    inputs.AppendNoOp: reconfiguration.on_append_no_op,
    inputs.UnsafeChangeConfig: reconfiguration.on_unsafe_change_config,
    inputs.FirstStart: vote_protocol.on_first_start,
    inputs.Transfer: reconfiguration.on_transfer,
    inputs.StepDown: reconfiguration.on_step_down,
    inputs.Quiesce: reconfiguration.on_quiesce,
    inputs.LimitAppends: reconfiguration.on_limit_appends,
    inputs.AvoidLeading: reconfiguration.on_avoid_leading,
    inputs.LowerFloor: vote_protocol.on_lower_floor,
    inputs.Removed: reconfiguration.on_removed,
    inputs.InitialConfig: reconfiguration.on_initial_config,
    inputs.AdvanceSafeTime: leader_safe_time.on_advance_safe_time,
    SafeTimeRequest: leader_safe_time.on_safe_time_request,
    inputs.Wake: idle_groups.on_wake,
    inputs.CoalescedHeartbeat: follower_role.on_coalesced_heartbeat,
    inputs.Retime: retiming.on_retime,
}


class Raft:
    """One replica of one group."""

    __slots__ = ("_fast_path_timing", "_state", "fast_path")

    def __init__(self, me: str, recovered: Recovered, timing: Timing | None = None) -> None:
        """`recovered` is the state on disk, which must be synced. The first input must be Start."""
        self._state = State(me, recovered, timing or Timing())
        self.fast_path: FastPath | None = None       # made for the first batch: most tablets of a server are idle
        self._fast_path_timing: Timing | None = None     # a FastPath copies the timing that it is created with

    @property
    def state(self) -> State:
        """The current state. In a retained reference the role, term, leader and configs stay current, but indexes and
        times are stale while the fast path is open."""
        if self.fast_path is not None:
            self.fast_path.write_back()
        return self._state

    def open_fast_path(self) -> FastPath:
        """Return the fast path, which is open if the group is steady. The next `step` closes it."""
        if self.fast_path is None or self._fast_path_timing is not self._state.timing:
            self.fast_path, self._fast_path_timing = FastPath(self._state), self._state.timing
        self.fast_path.open()
        return self.fast_path

    def step(self, event: Input, now_us: int, draw: float, clock: int) -> list[Effect]:
        """Handle `event`, and return the effects to perform, in order.

        `now_us` is a monotonic time, `draw` a fresh random number in [0, 1), and `clock` the hybrid clock's reading.
        """
        if self.fast_path is not None:
            self.fast_path.close()
        s = self._state
        s.now_us = now_us
        s.draw = draw
        s.clock = clock
        _HANDLERS[type(event)](s, event)
        if s.notified != (s.role, s.term, s.leader_id):
            s.announce()
        s.schedule()
        effects = s.effects
        s.effects = []
        return effects

    @property
    def next_index(self) -> int:
        """The index that the next proposal's first operation gets."""
        return self.state.terms.last_index + 1

    def retention_index(self) -> int:
        """Return the first log index that a peer may still need, or 0 if that is not known yet.

        This is the last operation that all peers have, because a request names it as the preceding one. A follower
        learns it from its leader.
        """
        if self.fast_path is not None and self.fast_path.is_open:
            return self.fast_path.retention_index()
        s = self._state
        return min(s.commit_index, max(s.all_replicated_index, 0) if s.leadership is None else all_replicated_index(s))

    def resting_leader(self) -> str | None:
        """Return the leader if this follower is idle and relies on coalesced heartbeats (idle_groups.py)."""
        s = self._state
        return None if s.resting_since_us is None else s.leader_id

    def resting_peers(self) -> list[str]:
        """Return the idle peers, to which this leader sends no regular heartbeats."""
        lead = self._state.leadership
        return [] if lead is None else [p.peer_id for p in lead.progress.values() if p.resting]

    def status(self) -> Status:
        """Return the status as of the last step."""
        return status(self.state)

    def check(self) -> None:
        """Check all invariants that one replica can see. Raises AssertionError for the first that is violated."""
        check(self.state)
