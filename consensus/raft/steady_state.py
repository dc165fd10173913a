"""Decides when a group is steady, so that the fast path may replace the core (docs/internals/fast_path.md). Pure.

Each condition here corresponds to a branch of the core that fast_path.pyx lacks. None can change while it is open.
"""
from consensus.raft.progress import Health, Progress, Sending
from consensus.raft.state import State


def is_steady(s: State) -> bool:
    """Return whether the core has nothing to decide until a timer fires or an unusual message arrives."""
    if s.configs.pending or s.terms.last_term != s.term or s.allowance_bytes is not None:
        return False
    if s.is_stalled or s.removal is not None or s.lacks_acknowledged:
        return False
    lead = s.leadership
    if lead is None:
        return _follows_steadily(s)
    if s.commit_index < lead.first_index or lead.transfer or lead.barriers or lead.wanted_time or s.quiescing:
        return False
    config = s.configs.active
    if len(config.voters) < len(config.peers) and any(peer.promote for peer in config.peers):
        return False
    return all(not p.incarnation and (keeps_up(p, lead.first_index) or _is_parked(p)) for p in lead.progress.values())


def keeps_up(p: Progress, first_index: int) -> bool:
    """Return whether the fast path handles this peer. `first_index` is the first index of the leader's term."""
    if p.paused or p.resting or p.is_lost or p.awaited_seq or p.emptied_seq or p.doubts:
        return False
    return (p.is_ours and p.sending is Sending.REPLICATE and p.reported_health is Health.HEALTHY
            and p.last_error is None and p.match_index >= first_index)


def _is_parked(p: Progress) -> bool:
    """Return whether the core would send this peer nothing before its response or the next heartbeat, either of which
    closes the fast path."""
    return bool(p.paused or p.filling_seq or p.awaited_seq or p.sending is Sending.COPY
                or (p.sending is Sending.PROBE and p.in_flight))


def _follows_steadily(s: State) -> bool:
    if s.leader_id is None or s.election is not None or s.tombstone is not None or not s.origin.admitted:
        return False
    if s.failures or s.excused or s.was_asked_to_rest or s.resting_since_us is not None:
        return False
    return s.leader_is_ours and s.matched_index == s.terms.last_index and s.terms.term_at(s.durability.index) == s.term
