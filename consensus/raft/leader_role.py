"""The leader role: proposals, peers' responses, the commit index, heartbeats and read barriers. Pure.

A leader appends and never truncates (R4). What it sends is in replication.py.
"""
from consensus.raft import idle_groups
from consensus.raft.configuration import INITIAL_OPID_INDEX
from consensus.raft.effects import Alert, Alerted, HealthChanged, ReadReady, Role
from consensus.raft.inputs import CopyDone, Propose, ReadBarrier, SendFailed, SendFailure, Sent
from consensus.raft.leader_safe_time import declare_safe_time
from consensus.raft.leadership import Barrier, Leadership
from consensus.raft.messages import Kind, Run, UpdateResponse
from consensus.raft.progress import Health, Progress, Sending
from consensus.raft.quorum import majority_value
from consensus.raft.readmission import on_emptied, readmit
from consensus.raft.reconfiguration import begin_handover, hand_over, promote
from consensus.raft.refusals import Refusal, UpdateError
from consensus.raft.replication import (
    append_own,
    ask_to_copy,
    beyond_log,
    resume_heartbeats,
    send_delayed_commit,
    send_empty,
    send_next,
    send_next_to_all,
    wake_peer,
)
from consensus.raft.state import State


def become_leader(s: State) -> None:
    """Begin the term with a NO_OP: a leader can commit earlier operations only with one of its own term (R8)."""
    s.election = None
    s.role = Role.LEADER
    s.leader_id = s.me
    s.failures = 0
    s.election_at_us = None
    s.times.forget()
    s.times.raise_floor(s.clock)
    index = s.terms.last_index + 1
    lead = s.leadership = Leadership(index, s.seq + 1, s.now_us)
    lead.follow_config(s.configs.active, s.me, index, s.now_us)
    lead.next_heartbeat_us = s.now_us + s.timing.heartbeat_us
    s.announce()
    append_own(s, Run(s.term, index, index, Kind.NO_OP))


def on_propose(s: State, event: Propose) -> None:
    lead = s.leadership
    if lead is None:
        s.refuse(event.token, Refusal.TOMBSTONED if s.tombstone is not None else Refusal.NOT_LEADER)
    elif lead.transfer is not None:
        s.refuse(event.token, Refusal.TRANSFERRING)
    elif event.first_timestamp <= s.times.floor or event.last_timestamp < event.first_timestamp or event.count < 1:
        s.refuse(event.token, Refusal.BEHIND_CLOCK)
    else:
        first = s.terms.last_index + 1
        last = first + event.count - 1
        s.times.appended(last, event.first_timestamp, event.last_timestamp)
        s.append((Run(s.term, first, last, Kind.DATA, event.size_bytes),), event.payload, event.token)
        lead.send_commit_us = None      # the commit index is sent with these; a separate request would delay the next
        send_next_to_all(s)


# -- to the peers ------------------------------------------------------------------------------------------------------
def on_sent(s: State, event: Sent) -> None:
    p = _progress(s, event.peer_id)
    if p is not None and p.filling_seq == event.seq and p.next_index <= event.last <= s.terms.last_index:
        p.sent(event.seq, event.last, event.size_bytes)
        if event.last < s.terms.last_index:
            send_next(s, p)


def on_send_failed(s: State, event: SendFailed) -> None:
    p = _progress(s, event.peer_id)
    if p is None or s.leadership is None or event.seq < s.leadership.first_seq:
        return
    if event.seq == p.awaited_seq:
        p.awaited_seq = 0
    # Responses to later requests, such as heartbeats during a slow log read, do not cover one that was never sent.
    if event.seq <= p.acked_seq and event.seq != p.filling_seq:
        return
    if p.resting:
        wake_peer(s, p, p.sent_us)
    failure = event.failure
    if failure is SendFailure.UNREACHABLE:
        p.is_ours = False       # an Apache Kudu server may take over its directories
    elif failure is not SendFailure.COLLECTED and s.timing.kudu_rules:
        p.contact_us = s.now_us
        p.is_lost = failure is SendFailure.TABLET_FAILED
    if failure is SendFailure.COLLECTED:
        beyond_log(s, p)
    elif failure is SendFailure.NO_SUCH_TABLET:
        _needs_copy(s, s.leadership, p)
    else:
        p.failed()
    _report_health(s, p)


def _needs_copy(s: State, lead: Leadership, p: Progress) -> None:
    if p.sending is not Sending.COPY:
        p.needs_copy()
        # The master may still be creating a new tablet's replicas, and a tablet copy would interfere.
        is_new = s.configs.active.opid_index == INITIAL_OPID_INDEX and lead.first_index == 1 and not p.acked_seq
        if not (s.timing.kudu_rules and is_new and s.now_us < lead.started_us + s.timing.slow_answer_us):
            ask_to_copy(s, p)
            p.running_us = s.now_us     # the peer may be running soon
            resume_heartbeats(s)


def _report_health(s: State, p: Progress) -> None:
    health = p.health(s.now_us, s.timing.follower_failed_us)
    if health is not p.reported_health:
        p.reported_health = health
        if s.timing.kudu_rules:
            s.effects.append(HealthChanged())


def on_copy_done(s: State, event: CopyDone) -> None:
    p = _progress(s, event.peer_id)
    if p is not None and p.sending is Sending.COPY:
        p.copied(s.terms.last_index + 1)
        send_empty(s, p)


def _progress(s: State, peer_id: str) -> Progress | None:
    return None if s.leadership is None else s.leadership.progress.get(peer_id)


# -- from the peers ----------------------------------------------------------------------------------------------------
def on_update_response(s: State, response: UpdateResponse) -> None:
    p = _progress(s, response.peer_id)
    was_awaited = p is not None and p.awaited_seq == response.seq != 0
    if p is not None and was_awaited:
        p.awaited_seq = 0
    if response.error is UpdateError.EMPTIED:
        # This does not count as contact. It only means that the peer must be readmitted.
        if p is not None and s.leadership is not None and response.seq >= max(s.leadership.first_seq, p.heard_seq):
            on_emptied(s, p, response)
        return
    if response.term > s.term:
        s.advance_term(response.term)
        return
    lead = s.leadership
    if lead is None or p is None or response.seq < lead.first_seq or response.term < s.term:
        return
    if p.emptied_seq:
        if response.seq <= p.emptied_seq:
            return
        p.emptied_seq = p.incarnation = p.admits = 0
    if not p.resting and lead.next_heartbeat_us > s.now_us + s.timing.heartbeat_us:
        resume_heartbeats(s)       # the peer was unreachable
    p.contact_us = p.running_us = s.now_us
    if response.seq > p.heard_seq:
        p.heard_seq = response.seq
    p.peer_committed = response.last_committed_index
    if response.time_floor > p.time_floor:
        p.time_floor = response.time_floor
    # Only our servers respond MALFORMED, as they do when they distrust the leader's clock. Such a peer needs the
    # majority's safe time.
    p.is_ours = response.time_floor > 0 or response.error is UpdateError.MALFORMED
    p.quiescing = response.quiescing
    if response.error is None:
        agreed = response.last_received_current_leader
        if response.last_received.index > agreed.index and s.terms.holds(response.last_received):
            agreed = response.last_received
        p.accepted(response, agreed.index if s.terms.holds(agreed) else 0, s.seq)
        if was_awaited and not p.is_ours:
            p.time_floor = p.sent_floor
            p.withholds_until_us = p.sent_us + s.timing.election_timeout_us
        _after_success(s, lead, p)
    else:
        _refused(s, lead, p, response)


def _after_success(s: State, lead: Leadership, p: Progress) -> None:
    """Act on a successful response: commit, promote, transfer leadership, send more, and serve readers."""
    if p.match_index > s.commit_index:
        advance_commit(s)
    promote(s, p)
    if s.avoids_leading:
        begin_handover(s, lead, p)
    if lead.transfer is not None:
        hand_over(s, p)
    send_next(s, p)
    if lead.wanted_time:
        declare_safe_time(s, lead)
    if lead.barriers:
        if p.sent_seq <= lead.barriers[-1].seq:     # it had a request in flight when the read began
            send_empty(s, p)
        _finish_barriers(s, lead)
    if p.reported_health is not Health.HEALTHY:
        _report_health(s, p)


def _refused(s: State, lead: Leadership, p: Progress, response: UpdateResponse) -> None:
    if p.resting:
        wake_peer(s, p, s.now_us)
    if response.error is UpdateError.PRECEDING_ENTRY_DIDNT_MATCH:
        if p.rewind(response, s.terms, s.seq):
            send_next(s, p)
    elif response.error is UpdateError.TOMBSTONED:
        p.last_error = response.error
        _needs_copy(s, lead, p)
    else:
        p.last_error = response.error
        p.failed()
        if response.error is UpdateError.DIVERGED:
            p.is_lost = True
            s.effects.append(Alerted(Alert.PEER_DIVERGED, (p.peer_id,)))
    _report_health(s, p)


def advance_commit(s: State) -> None:
    """Commit what a majority has (R13), if it is of this term (R8) and durable in the local log (R14)."""
    lead = s.leadership
    assert lead is not None
    progress, durable = lead.progress, s.durability.index
    counted = majority_value([durable if v == s.me else progress[v].match_index for v in s.configs.active.voters])
    index = min(counted, durable)
    if index > s.commit_index and index >= lead.first_index:
        s.commit_to(index)
        declare_safe_time(s, lead)
        for p in progress.values():
            if p.incarnation:
                readmit(s, p)
            elif not p.in_flight:
                send_next(s, p)
        _finish_barriers(s, lead)


# -- time --------------------------------------------------------------------------------------------------------------
def lead_tick(s: State, late: bool) -> None:
    """Send heartbeats. A leader that has had no response from a majority for too long steps down."""
    lead = s.leadership
    assert lead is not None
    send_delayed_commit(s)
    if s.now_us < lead.next_heartbeat_us:
        return
    lead.next_heartbeat_us = s.now_us + s.timing.heartbeat_us
    if lead.transfer is not None and s.now_us >= lead.transfer.until_us:
        if not lead.transfer.notified:
            s.refuse(lead.transfer.token, Refusal.NOT_READY)
        lead.transfer = None
    patience_us = max(s.timing.election_timeout_us, s.timing.slow_answer_us if s.timing.kudu_rules else 0)
    # After a late tick the responses are still queued: this process was stalled, not the peers.
    if not late and quorum_contact_us(s) < s.now_us - patience_us:
        s.become_follower()
        return
    s.times.raise_floor(s.clock)
    declare_safe_time(s, lead)
    is_idle = idle_groups.is_idle(s, lead)
    for p in lead.progress.values():
        _beat(s, p, is_idle)
        _report_health(s, p)
    if is_idle:
        idle_groups.sleep(s, lead)


def _beat(s: State, p: Progress, is_idle: bool) -> None:
    timing = s.timing
    if p.sending is Sending.COPY:
        if not timing.kudu_rules:
            return
        p.copied(s.terms.last_index + 1)        # its response will show whether the copy is done
    p.paused = False
    pause_us = timing.rest_us if p.resting and is_idle else timing.heartbeat_us
    # Kudu rejects snapshot scans when its safe time has not advanced for 1.5 heartbeat intervals.
    if p.sending is Sending.PROBE or p.sent_us <= s.now_us - pause_us // 2 or (timing.kudu_rules and not p.is_ours):
        send_empty(s, p, is_idle and idle_groups.has_caught_up(s, p))


def quorum_contact_us(s: State) -> int:
    """Return when a majority, including this replica, was last known to follow it."""
    lead = s.leadership
    assert lead is not None
    return majority_value([s.now_us if v == s.me or lead.progress[v].resting else lead.progress[v].contact_us
                           for v in s.configs.active.voters])


# -- reads -------------------------------------------------------------------------------------------------------------
def on_read_barrier(s: State, event: ReadBarrier) -> None:
    """Start a read-index read: the current commit index is valid once a majority confirms, after now, that this replica
    still leads. No clock is trusted."""
    lead = s.leadership
    if lead is None:
        s.refuse(event.token, Refusal.TOMBSTONED if s.tombstone is not None else Refusal.NOT_LEADER)
        return
    if s.commit_index < lead.first_index:
        s.refuse(event.token, Refusal.NOT_READY)
        return
    lead.barriers.append(Barrier(event.token, s.commit_index, s.seq))
    for p in lead.progress.values():
        if p.sending is not Sending.COPY:
            send_empty(s, p)
    _finish_barriers(s, lead)


def _finish_barriers(s: State, lead: Leadership) -> None:
    if not lead.barriers:
        return
    seq = majority_value([s.seq + 1 if v == s.me else lead.progress[v].heard_seq for v in s.configs.active.voters])
    ready = [b for b in lead.barriers if b.seq < seq]
    if ready:
        lead.barriers = [b for b in lead.barriers if b.seq >= seq]
        s.effects.extend(ReadReady(b.token, b.index) for b in ready)
