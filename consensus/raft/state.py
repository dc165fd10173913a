"""The state of one replica, and the transitions that all handlers share. Pure: opens nothing, reads no clock, draws no
number.

    NON_PARTICIPANT / LEARNER          not a voter of the active config: never starts an election
          |  ^  promoted, removed: `refresh_role`
          v  |
       FOLLOWER ---- deadline ----> PRE_CANDIDATE --- majority would vote ---> CANDIDATE --- majority voted ---> LEADER
          ^                              |                                        |                                |
          +------ leader heard, defeated, or a higher term: `become_follower` -----+--------------------------------+

| transition | performed by |
| --- | --- |
| a higher term is seen | `advance_term`, which steps down first (R12) |
| anything → FOLLOWER, LEARNER, NON_PARTICIPANT | `become_follower` |
| → PRE_CANDIDATE, CANDIDATE | `vote_protocol.start_election` |
| CANDIDATE → LEADER | `leader_role.become_leader` |
| operations at the end of the log | `append` |
| operations replaced | `truncate_after` |
| commit index | `commit_to` |
"""
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from consensus.raft.configuration import Config, Configs
from consensus.raft.durability import Durability
from consensus.raft.effects import (
    AbortRounds,
    Alert,
    Append,
    CommitUpTo,
    Effect,
    PersistConfig,
    PersistOrigin,
    PersistVote,
    ReadFailed,
    Refused,
    Reply,
    Role,
    RoleChanged,
    Schedule,
    Truncate,
)
from consensus.raft.inputs import Removed
from consensus.raft.messages import Kind, Payload, Run, UpdateRequest, UpdateResponse
from consensus.raft.origin import OLD_FILES, Origin
from consensus.raft.refusals import Refusal, UpdateError
from consensus.raft.safe_time import SafeTimes
from consensus.raft.terms import Terms
from consensus.raft.timing import Timing, election_wait_us, first_election_wait_us
from kudu_storage.common.opid import MINIMUM_OPID, OpId
lazy from consensus.raft.election import Election
lazy from consensus.raft.leadership import Leadership


class BootstrapProbe:
    """The responses received so far from the other initial members."""

    __slots__ = ("asked", "began_us", "confirmed", "incarnations", "notified", "number", "settled", "token", "without")

    def __init__(self, now_us: int) -> None:
        self.began_us = now_us
        self.incarnations: dict[str, int] = {}  # the last reported incarnation ids of the new members
        self.settled: dict[str, int] = {}       # members that have data, and when each last said so
        self.number = 0                         # of the last probe
        self.asked: dict[str, int] | None = None    # all incarnation ids as of that probe; None if some were unknown
        self.confirmed: set[str] = set()        # members that responded to it with the same incarnation id
        self.without: frozenset[str] = frozenset()  # members that an operator has excused from responding
        self.token: object = None               # of the operator's request
        self.notified: Alert | None = None


@dataclass(frozen=True, slots=True)
class Recovered:
    """The state that a replica recovers from disk. All of it is synced before the core is created (W8).

    `spans` has the (term, first index) of each term in the log after `base`, and `configs` the log's configs in order.
    `commit_index` may be stale. safe_time.py explains `unsure_until` and `floor`. `tombstone` is the last OpId of a
    tombstoned replica. `origin` says whether the replica may vote (origin.py). `former_end` is a vote floor that the
    log itself records. `applied_index` is the last operation that a state on disk has, whose COMMIT may be lost.
    """

    config: Config
    term: int = 0
    voted_for: str | None = None
    base: OpId = MINIMUM_OPID
    spans: tuple[tuple[int, int], ...] = ()
    last_index: int = 0
    configs: tuple[Config, ...] = ()
    commit_index: int = 0
    unsure_until: int = 0
    tombstone: OpId | None = field(default=None)
    origin: Origin = OLD_FILES
    floor: int = 0
    former_end: OpId = MINIMUM_OPID
    applied_index: int = 0


class State:
    """One replica. Only `step` (core.py) and the handlers it chooses change it."""

    __slots__ = (
        "all_replicated_index",
        "allowance_bytes",
        "clock",
        "commit_index",
        "configs",
        "draw",
        "durability",
        "effects",
        "election",
        "election_at_us",
        "excused",
        "failures",
        "former_commit_index",
        "is_stalled",
        "leader_commit",
        "leader_id",
        "leader_is_ours",
        "leader_lost_until_us",
        "leadership",
        "lost_leader_id",
        "matched_index",
        "may_promote",
        "me",
        "notified",
        "now_us",
        "origin",
        "probe",
        "quiescing",
        "removal",
        "resting_since_us",
        "role",
        "scheduled_us",
        "seq",
        "term",
        "terms",
        "times",
        "timing",
        "tombstone",
        "unsure_until",
        "vote_floor",
        "voted_for",
        "waiting",
        "wanted_time",
        "was_asked_to_rest",
        "withhold_until_us",
    )

    def __init__(self, me: str, recovered: Recovered, timing: Timing) -> None:
        self.me = me
        self.timing = timing
        self.term = recovered.term
        self.voted_for = recovered.voted_for
        self.configs = Configs(recovered.config)
        for config in recovered.configs:
            self.configs.append(config)
        self.terms = Terms(recovered.base, recovered.spans, max(recovered.last_index, recovered.base.index))
        self.durability = Durability(self.terms.last_index)
        self.vote_floor = max(recovered.origin.vote_floor, recovered.former_end)     # MINIMUM_OPID once it is reached
        # A committed configuration was committed with all operations before it. But a log that has lost its end may
        # have operations in their place that the lost ones had replaced.
        logged = max(recovered.commit_index, recovered.base.index)
        self.former_commit_index = max(logged, recovered.applied_index, recovered.config.opid_index)
        self.commit_index = min(logged if self.terms.last < self.vote_floor else self.former_commit_index,
                                self.terms.last_index)
        self.configs.commit_up_to(self.commit_index)
        self.times = SafeTimes()
        self.times.raise_floor(recovered.floor)
        self.unsure_until = recovered.unsure_until
        self.tombstone = recovered.tombstone
        self.origin = recovered.origin
        self.probe: BootstrapProbe | None = None         # while a new replica may be an initial member
        self.role = Role.FOLLOWER
        self.leader_id: str | None = None
        self.leadership: Leadership | None = None
        self.election: Election | None = None
        self.failures = 0                         # elections that failed since a leader was last heard
        self.election_at_us: int | None = None    # when to start an election; None for never
        self.withhold_until_us = 0
        self.lost_leader_id: str | None = None    # the last leader whose connection was reset
        self.leader_lost_until_us = 0             # one election timeout after that
        self.excused = 0                          # late ticks excused since a leader was last heard
        self.scheduled_us: int | None = None      # the tick that the driver has scheduled
        self.matched_index = 0                    # the log agrees with the current leader's up to here, durable or not
        self.leader_commit = 0
        self.leader_is_ours = False               # it sends timestamp lower bounds, unlike Apache Kudu
        self.all_replicated_index = 0             # as last reported by a leader
        self.resting_since_us: int | None = None  # when the leader declared the group idle (idle_groups.py)
        self.was_asked_to_rest = False            # by the last request, whose connection is still open
        self.may_promote: Callable[[str], bool] | None = None       # the owner's veto on a learner that has caught up
        self.quiescing = False
        self.is_stalled = False                   # by AvoidLeading
        self.removal: Removed | None = None
        self.allowance_bytes: int | None = None   # what is left of LimitAppends; None: there is no limit
        self.wanted_time = 0                      # a reader here waits, or waited, until this is safe
        # Responses that wait for durability: the index that each needs, and its request's term, seq and RPC.
        self.waiting: deque[tuple[int, int, int, object]] = deque()
        self.seq = 0
        self.now_us = 0
        self.draw = 0.0
        self.clock = 0
        self.effects: list[Effect] = []
        self.notified: tuple[Role, int, str | None] | None = None

    # -- derived values ------------------------------------------------------------------------------------------------
    @property
    def last_received(self) -> OpId:
        return self.tombstone if self.tombstone is not None else self.terms.last

    @property
    def lacks_acknowledged(self) -> bool:
        """Whether the log may lack operations that this member has acknowledged (R17)."""
        return self.vote_floor.index > 0

    @property
    def has_history(self) -> bool:
        """Whether this replica knows that its group has had operations, so that it yields to no other."""
        return self.commit_index > 0 or self.lacks_acknowledged

    def is_voter(self) -> bool:
        return self.me in self.configs.active.voters

    def was_added_after(self, index: int) -> bool:
        """Return whether the active config has this replica, and is later than that operation."""
        return self.configs.active.opid_index > index and self.configs.active.peer(self.me) is not None

    @property
    def is_in_no_config(self) -> bool:
        """Whether this replica knows only an initial config that lacks it."""
        return self.configs.active.opid_index < 0 and self.configs.active.peer(self.me) is None

    @property
    def is_removed(self) -> bool:
        own_index = None if self.removal is None else self.removal.own_index
        return own_index is not None and not self.was_added_after(own_index)

    def was_removed_with(self, peer: str) -> bool:
        return self.removal is not None and peer in self.removal.peers and self.is_removed

    def is_sure(self) -> bool:
        """Return whether the clock has passed every timestamp bound that this replica may have forgotten (R15)."""
        return self.clock >= self.unsure_until

    @property
    def has_just_lost_leader(self) -> bool:
        """Whether clients are waiting for a leader that is known to be gone, so that an election is retried soon."""
        return self.now_us < self.leader_lost_until_us

    @property
    def election_retry_us(self) -> int:
        """The longest wait before an election is tried again, if no rival candidate calls for a backoff."""
        return self.timing.leader_lost_spread_us if self.has_just_lost_leader else self.timing.heartbeat_us

    def standing_role(self) -> Role:
        """Return the role that the active config gives to a replica that is neither leader nor candidate."""
        if self.tombstone is not None:
            return Role.TOMBSTONED
        if self.is_voter():
            return Role.FOLLOWER
        return Role.NON_PARTICIPANT if self.configs.active.peer(self.me) is None else Role.LEARNER

    # -- roles and terms -----------------------------------------------------------------------------------------------
    def announce(self) -> None:
        now = (self.role, self.term, self.leader_id)
        if now != self.notified:
            self.notified = now
            self.effects.append(RoleChanged(*now, self.times.floor if self.role is Role.LEADER else 0))

    def refuse(self, token: object, refusal: Refusal) -> None:
        self.effects.append(Refused(token, refusal, self.leader_id))

    def become_follower(self) -> None:
        """Leave the current role, in the same term or, through `advance_term`, in a higher one."""
        if self.leadership is not None:
            self.effects.extend(ReadFailed(barrier.token) for barrier in self.leadership.barriers)
            if self.leadership.transfer is not None and not self.leadership.transfer.notified:
                self.refuse(self.leadership.transfer.token, Refusal.NOT_LEADER)
            self.leadership = None
            self.leader_id = None
            self.withhold_until_us = 0
            # Nothing is known to match the next leader's log yet.
            self.matched_index = 0
            self.times.forget()
        self.wake(self.now_us)
        self.election = None
        self.role = self.standing_role()
        self.await_election()
        self.announce()

    def wake(self, heard_us: int) -> None:
        """Restart an idle follower's election timer, from `heard_us` or from the last request if that is later."""
        if self.resting_since_us is not None:
            timing = self.timing
            self.withhold_until_us = max(heard_us, self.resting_since_us) + timing.election_timeout_us
            self.resting_since_us = None
            if self.election_at_us is not None:
                spread_us = int(self.draw * timing.heartbeat_us / 2)
                self.election_at_us = max(self.withhold_until_us, self.now_us) + spread_us

    def await_election(self, extra_us: int = 0) -> None:
        """Set the election timer to a full wait, or clear it if this replica may not be a candidate."""
        if self.role is Role.FOLLOWER:
            wait_us = first_election_wait_us if self.timing.kudu_rules and not self.term else election_wait_us
            self.election_at_us = self.now_us + extra_us + wait_us(self.timing, self.failures, self.draw)
        elif self.role not in (Role.PRE_CANDIDATE, Role.CANDIDATE):
            self.election_at_us = None

    def refresh_role(self) -> None:
        """Update the role and the peers after the active config has changed (R9)."""
        if self.leadership is not None:
            self.leadership.follow_config(self.configs.active, self.me, self.terms.last_index, self.now_us)
        elif self.election is None and self.role is not self.standing_role():
            self.role = self.standing_role()
            self.await_election()

    def advance_term(self, term: int, voted_for: str | None = None) -> None:
        """Step down (R12) and move to a higher term (R2), together with the vote in that term if there is one."""
        assert term > self.term, f"R2: {term} after {self.term}"
        self.term = term
        self.voted_for = voted_for
        self.leader_id = None
        self.become_follower()
        self.effects.append(PersistVote(term, voted_for))
        self.matched_index = 0
        self.leader_commit = self.commit_index
        self.times.forget()
        while self.waiting:
            _, _, seq, call = self.waiting.popleft()
            self.reply_call(seq, call, UpdateError.INVALID_TERM)

    # -- the log -------------------------------------------------------------------------------------------------------
    def append(self, runs: tuple[Run, ...], payload: Payload | None = None, token: object = None,
               timestamp: int = 0) -> None:
        for run in runs:
            assert run.first == self.terms.last_index + 1, f"R5: {run} after {self.terms.last}"
            self.terms.append(run.term, run.last)
            if run.kind is Kind.CONFIG:
                assert run.config is not None
                self.configs.append(run.config)
                self.refresh_role()
        self.effects.append(Append(self.durability.append(self.terms.last_index), runs, payload, token, timestamp))

    def truncate_after(self, index: int) -> None:
        """Truncate the log after `index`, where the leader's log diverges."""
        self.effects.append(Truncate(self.cut_after(index), index))

    def cut_after(self, index: int) -> int:
        """Forget the operations after `index` and abort their rounds. Returns the truncation's batch number."""
        assert index >= self.commit_index, f"R7: {index} is committed up to {self.commit_index}"
        assert self.leadership is None, "R4"
        terms = self.terms
        self.effects.append(AbortRounds(terms.opid_at(index + 1), terms.last))
        terms.truncate_after(index)
        self.matched_index = min(self.matched_index, index)
        if self.configs.truncate_after(index):
            self.refresh_role()
        return self.durability.truncate_after(index)

    def lift_vote_floor(self) -> None:
        """Forget the vote floor if the durable log has reached it, before anything later is acknowledged."""
        if self.lacks_acknowledged and self.terms.opid_at(self.durability.index) >= self.vote_floor:
            self.vote_floor = MINIMUM_OPID
            if self.origin.vote_floor.index:
                self.origin = replace(self.origin, vote_floor=MINIMUM_OPID, lost_term=0)
                self.effects.append(PersistOrigin(self.origin))

    def commit_to(self, index: int) -> None:
        durable = self.durability.index
        assert self.commit_index < index <= durable, f"R14: from {self.commit_index} to {index}, durable {durable}"
        self.commit_index = index
        if self.configs.commit_up_to(index):
            self.effects.append(PersistConfig(self.configs.committed))
        self.effects.append(CommitUpTo(index))

    # -- responses and timers ------------------------------------------------------------------------------------------
    @property
    def avoids_leading(self) -> bool:
        """Whether this replica hands over if it leads, and asks not to be chosen as a successor."""
        return self.quiescing or self.is_stalled or self.allowance_bytes is not None

    def reply_update(self, request: UpdateRequest, error: UpdateError | None = None) -> None:
        self.reply_call(request.seq, request.call, error)

    def reply_call(self, seq: int, call: object, error: UpdateError | None = None) -> None:
        """Acknowledge what is durable and matches the leader's log (R13). The log's last OpId hints where to resume."""
        agreed = min(self.matched_index, self.durability.index)
        agreed_id = self.terms.opid_at(agreed) if agreed >= self.terms.base.index else MINIMUM_OPID
        last = self.terms.last if error is not None or self.durability.index >= self.terms.last_index else agreed_id
        self.effects.append(Reply(call, UpdateResponse(
            self.me, self.term, last, agreed_id, self.commit_index, error, seq, self.times.floor, 0,
            self.avoids_leading)))

    def schedule(self) -> None:
        """Request a tick only if the scheduled one would be too late, so that postponing a deadline costs nothing."""
        lead = self.leadership
        at_us = self.election_at_us
        if lead is not None:
            at_us = lead.next_heartbeat_us
            if lead.send_commit_us is not None and lead.send_commit_us < at_us:
                at_us = lead.send_commit_us
        if at_us is not None and (self.scheduled_us is None or at_us < self.scheduled_us):
            self.scheduled_us = at_us
            self.effects.append(Schedule(at_us))
