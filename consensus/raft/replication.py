"""Log replication: a leader sends operations to peers, and the commit index at the end of a burst. Pure.

Progress alone determines what is sent. Nothing is sent twice unless the peer needs it again.
"""
from consensus.raft.effects import NeedsCopy, Replicate, Send
from consensus.raft.messages import Run, UpdateRequest
from consensus.raft.progress import Progress, Sending
from consensus.raft.state import State
from consensus.raft.timing import COMMIT_DELAY_FACTOR_MAX
from kudu_storage.common.majority import is_majority
from kudu_storage.common.opid import OpId


def append_own(s: State, run: Run, token: object = None) -> None:
    """Append a NO_OP or CONFIG operation, with a timestamp after all that were assigned or promised."""
    timestamp = max(s.clock, s.times.floor + 1)
    s.times.appended(run.last, timestamp, timestamp)
    s.append((run,), None, token, timestamp)
    resume_heartbeats(s)       # an idle sole voter may have a peer now
    send_next_to_all(s)


def send_next_to_all(s: State) -> None:
    assert s.leadership is not None
    for progress in s.leadership.progress.values():
        send_next(s, progress)


def send_next(s: State, p: Progress) -> None:
    """Send the operations that the window allows or, at the end of a burst, only the commit index."""
    if p.filling_seq or p.paused or p.awaited_seq or p.sending is Sending.COPY:
        return
    last = s.terms.last_index
    if p.next_index <= last:
        timing = s.timing
        if p.sending is Sending.PROBE:
            if p.in_flight:
                return
        elif len(p.in_flight) >= timing.requests_in_flight_max or p.in_flight_bytes >= timing.bytes_in_flight_max:
            return
        request = _request(s, p)
        if request is not None:
            p.filling_seq = request.seq
            s.effects.append(Replicate(p.peer_id, request, last))
    elif p.sent_commit < s.commit_index and p.sending is Sending.REPLICATE and not p.in_flight:
        _send_commit(s, p)


def _send_commit(s: State, p: Progress) -> None:
    delay_us, lead = s.timing.commit_delay_us, s.leadership
    assert lead is not None
    if not delay_us:
        send_empty(s, p)
    elif lead.send_commit_us is None:
        lead.send_commit_us = s.now_us + max(delay_us, min(s.now_us - p.sent_us, COMMIT_DELAY_FACTOR_MAX * delay_us))


def send_delayed_commit(s: State) -> None:
    """Send the commit index alone if no operations have arrived to carry it."""
    lead = s.leadership
    assert lead is not None
    if lead.send_commit_us is None or s.now_us < lead.send_commit_us:
        return
    lead.send_commit_us = None
    for p in lead.progress.values():
        if p.sent_commit < s.commit_index and p.sending is Sending.REPLICATE and not (p.in_flight or p.paused
                                                                                      or p.filling_seq):
            send_empty(s, p)


def send_empty(s: State, p: Progress, rests: bool = False) -> None:
    request = None if p.awaited_seq else _request(s, p, True, rests)
    if request is not None:
        s.effects.append(Send(p.peer_id, request))


def _request(s: State, p: Progress, stays_empty: bool = False, rests: bool = False) -> UpdateRequest | None:
    """Build a request without operations, whose preceding OpId is the one before the peer's next index."""
    index = p.next_index - 1
    term = s.terms.term_at(index)
    if term < 0:
        beyond_log(s, p)
        return None
    s.seq += 1
    p.sent_us = s.now_us
    p.sent_commit = s.commit_index
    p.sent_seq = s.seq
    p.sent_floor = s.times.floor
    if p.resting:
        wake_peer(s, p, s.now_us)
    p.resting = rests
    safe_time = s.times.safe
    if not p.is_ours and s.timing.kudu_rules:
        # Kudu handles requests in any order, and adopts a safe time at once even if it lacks earlier operations.
        p.awaited_seq = s.seq
        if not stays_empty or index < s.commit_index:
            safe_time = 0
    return UpdateRequest(s.me, s.term, OpId(term, index), s.commit_index, (), all_replicated_index(s), safe_time,
                         s.times.floor, s.terms.last_index, s.seq, None, None, p.admits, rests, s.origin.group_id)


def wake_peer(s: State, p: Progress, heard_us: int) -> None:
    """Resume regular heartbeats to an idle peer. Coalesced heartbeats covered it until `heard_us`."""
    p.resting = False
    p.contact_us = p.running_us = max(p.contact_us, heard_us)
    resume_heartbeats(s)


def resume_heartbeats(s: State) -> None:
    lead = s.leadership
    assert lead is not None
    lead.next_heartbeat_us = min(lead.next_heartbeat_us, s.now_us + s.timing.heartbeat_us)


def beyond_log(s: State, p: Progress) -> None:
    """Handle a peer that needs operations removed by log GC.

    It gets a copy, unless a master can evict it. An eviction must be committed, which may take this very peer.
    """
    if s.timing.kudu_rules:
        p.is_lost = True
    is_left_to_master = s.timing.kudu_rules and not s.timing.copies_to_lagging_peers and not _is_needed(s, p)
    if p.sending is not Sending.COPY and not is_left_to_master:
        ask_to_copy(s, p)
    p.needs_copy()


def ask_to_copy(s: State, p: Progress) -> None:
    p.copy_asked_us = s.now_us
    s.effects.append(NeedsCopy(p.peer_id))


def _is_needed(s: State, p: Progress) -> bool:
    """Whether it is this voter's turn to be copied, because the others are no majority.

    A copy begins by deleting the peer's rows, so no more voters are copied than a majority takes. One that has rejected
    the request leaves its next turn to another.
    """
    assert s.leadership is not None
    voters, turn_us = s.configs.active.voters, s.timing.election_timeout_us

    def was_asked(peer: Progress, within_us: int) -> bool:
        return peer.copy_asked_us is not None and s.now_us - peer.copy_asked_us < within_us

    def counts(peer: Progress) -> bool:
        responds = peer.resting or s.now_us - peer.contact_us < turn_us
        has_replica = peer.heard_seq > 0 or peer.copy_asked_us is not None
        return was_asked(peer, turn_us) or (responds and has_replica and not peer.is_lost)

    count = sum(voter == s.me or counts(s.leadership.progress[voter]) for voter in voters)
    return p.peer_id in voters and not was_asked(p, 2 * turn_us) and not is_majority(count, len(voters))


def all_replicated_index(s: State) -> int:
    """Return the index that all peers have, including learners. It decreases when a peer is added."""
    assert s.leadership is not None
    lowest = s.durability.index
    for p in s.leadership.progress.values():
        if p.match_index < lowest:
            lowest = p.match_index
    return lowest
