"""Coalesced heartbeats: one RPC between two servers replaces the heartbeats of all their idle groups. Pure.

A leader sets `rests` in its heartbeat to a peer that has caught up. From then on both are idle (`resting`), and neither
expects regular heartbeats or responses. At each heartbeat interval their servers compare which replicas are idle
(kudu_servers/tablet_replica/coalesced_heartbeats.py). A replica gets Wake if its counterpart is not idle, or if that
server is silent. Any other request also ends the idle state.

In the code, to *rest* is to be idle. `rests` is the heartbeat's flag, `Progress.resting` the leader's record of an idle
peer, and `resting_since_us` the follower's own. `was_asked_to_rest` means that the follower's last request had the
flag, even if a waiting reader keeps the follower active. sleep() postpones the leader's next heartbeat, and
_on_the_beat() aligns a deadline with the heartbeat interval.

- Being idle only moves deadlines. No commit, vote, read or safe time depends on it.
- An idle peer still gets a heartbeat about every `Timing.rest_us`, and starts an election if those stop.
- No peer is idle while the group has an Apache Kudu follower, which cannot request safe time and so needs a new one
  with each heartbeat.
"""
from consensus.raft.inputs import Wake
from consensus.raft.leader_safe_time import ask_leader
from consensus.raft.leadership import Leadership
from consensus.raft.progress import Progress, Sending
from consensus.raft.replication import send_empty, wake_peer
from consensus.raft.state import State


def is_idle(s: State, lead: Leadership) -> bool:
    """Return whether the leader has no work that needs responses from its peers."""
    if not s.timing.rest_us or s.commit_index < s.terms.last_index:
        return False
    if lead.transfer or lead.barriers or lead.wanted_time or s.wanted_time > s.times.safe:
        return False
    return not s.quiescing and all(p.is_ours or p.sending is not Sending.REPLICATE for p in lead.progress.values())


def has_caught_up(s: State, p: Progress) -> bool:
    """Return whether the peer has responded to all requests, has the entire log, and awaits no promotion."""
    if p.sending is not Sending.REPLICATE or p.acked_seq != p.sent_seq or p.peer_committed < s.terms.last_index:
        return False
    peer = s.configs.active.peer(p.peer_id)
    return peer is not None and (not peer.promote or p.peer_id in s.configs.active.voters)


def follow(s: State) -> None:
    """Become idle, as the leader's request asked, unless a reader is waiting for safe time."""
    s.was_asked_to_rest = True
    if s.wanted_time > s.times.safe:
        ask_leader(s)
    elif s.timing.rest_us:
        s.resting_since_us = s.now_us
        s.withhold_until_us += 2 * s.timing.rest_us
        if s.election_at_us is not None:
            s.election_at_us = _on_the_beat(s, s.election_at_us + 2 * s.timing.rest_us)


def sleep(s: State, lead: Leadership) -> None:
    """Delay an idle leader's next heartbeat if each peer is idle or has been down for a while.

    Otherwise a server that is bootstrapping a thousand tablets would spend its time rejecting heartbeats.
    """
    timing = s.timing
    awake = [p for p in lead.progress.values() if not p.resting]
    if not awake:
        lead.next_heartbeat_us = _on_the_beat(s, s.now_us + int(timing.rest_us * (1 + s.draw) / 2))
        return
    away_us = s.now_us - max(p.running_us for p in awake)
    if away_us > 2 * timing.election_timeout_us:
        pause_us = min(away_us // 2, timing.slow_answer_us // 2, timing.follower_failed_us // 10)
        lead.next_heartbeat_us = max(lead.next_heartbeat_us, _on_the_beat(s, s.now_us + pause_us))


def hear_candidate(s: State, peer_id: str) -> None:
    """Resume heartbeats to a peer that requests votes: it is running again, and has not heard from this leader."""
    if s.timing.rest_us and s.leadership is not None and (p := s.leadership.progress.get(peer_id)) is not None:
        wake_peer(s, p, s.now_us if p.resting else 0)
        p.running_us = s.now_us


def _on_the_beat(s: State, at_us: int) -> int:
    """Round up to a multiple of the heartbeat interval, so that groups share their server's wakeups and writes."""
    return at_us + s.timing.heartbeat_us - at_us % s.timing.heartbeat_us


def on_wake(s: State, event: Wake) -> None:
    heard_us = s.now_us - event.silent_us
    if s.leadership is None:
        if s.leader_id == event.peer_id:
            s.wake(heard_us)
    elif (p := s.leadership.progress.get(event.peer_id)) is not None and p.resting:
        wake_peer(s, p, heard_us)
        send_empty(s, p)
