"""When a leader advances safe time, and how waiting readers speed that up. Pure. The rules are in safe_time.py.

    follower: AdvanceSafeTime ──> SafeTimeRequest ──┐
    leader:   AdvanceSafeTime ──────────────────────┴─> its clock's reading is sent to the peers as a lower bound
              ──> a majority has it ──> SafeTime, and an update to each follower that asked

An Apache Kudu voter keeps no timestamp lower bound. It counts as having the leader's while it withholds its vote from
other candidates. The next leader's timestamps are then later as far as clocks agree, which is Kudu's own guarantee.
"""
from consensus.raft.effects import SafeTime, Send
from consensus.raft.inputs import AdvanceSafeTime
from consensus.raft.leadership import Leadership
from consensus.raft.messages import SafeTimeRequest
from consensus.raft.progress import Sending
from consensus.raft.quorum import majority_value
from consensus.raft.replication import send_empty
from consensus.raft.state import State


def declare_safe_time(s: State, lead: Leadership) -> None:
    """Advance safe time, but only once the term's NO_OP is committed. Until then another leader could still commit
    operations that this one does not know."""
    if s.commit_index < lead.first_index:
        return
    before = s.times.safe
    floors = []
    for voter in s.configs.active.voters:
        p = lead.progress.get(voter)
        if p is None or (s.now_us < p.withholds_until_us and lead.transfer is None):
            floors.append(s.times.floor)
        else:
            floors.append(p.time_floor)
    if s.times.lead(s.commit_index, majority_value(floors)) > before:
        s.effects.append(SafeTime(s.times.safe))
    if lead.wanted_time:
        _serve_readers(s, lead)


def _serve_readers(s: State, lead: Leadership) -> None:
    if lead.wanted_time <= s.times.safe:
        lead.wanted_time = 0
    for p in lead.progress.values():
        is_served = 0 < p.wanted_time <= s.times.safe
        if is_served:
            p.wanted_time = 0
        if (is_served or p.sent_floor < lead.wanted_time) and p.sending is Sending.REPLICATE:
            send_empty(s, p)


def on_advance_safe_time(s: State, _: AdvanceSafeTime) -> None:
    s.wanted_time = s.clock
    if s.leadership is not None:
        _want(s, s.leadership, s.clock)
    else:
        ask_leader(s)


def ask_leader(s: State) -> None:
    """Request safe time from the leader. The follower leaves the idle state, so that it repeats a lost request."""
    if s.leader_id is not None and s.leader_is_ours:
        s.effects.append(Send(s.leader_id, SafeTimeRequest(s.me, s.wanted_time)))
        s.wake(s.now_us)


def on_safe_time_request(s: State, request: SafeTimeRequest) -> None:
    """Handle a follower's request. The clock has already observed its timestamp, if that is plausible."""
    lead = s.leadership
    if lead is not None and (p := lead.progress.get(request.sender_id)) is not None:
        p.wanted_time = max(p.wanted_time, min(request.timestamp, s.clock))
        _want(s, lead, p.wanted_time)


def _want(s: State, lead: Leadership, timestamp: int) -> None:
    s.times.raise_floor(s.clock)
    lead.wanted_time = max(lead.wanted_time, timestamp)
    declare_safe_time(s, lead)
