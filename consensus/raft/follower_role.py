"""The follower role: handles the leader's UpdateConsensus requests. Pure.

A request is checked in this order: whether it is well-formed, whether its term is current, whether the preceding
operation matches, which of its operations are new, and which local ones they replace. Only then is anything appended.
The response waits until the operations are durable (R13).
"""
from dataclasses import replace

from consensus.raft import group_bootstrap, idle_groups
from consensus.raft.configuration import is_sound
from consensus.raft.effects import Alert, Alerted, PersistOrigin, Reply, SafeTime
from consensus.raft.inputs import CoalescedHeartbeat, LogCut, LogDurable
from consensus.raft.leader_role import advance_commit
from consensus.raft.messages import Kind, Run, UpdateRequest, UpdateResponse
from consensus.raft.refusals import UpdateError
from consensus.raft.state import State
from kudu_storage.common.opid import OpId


def on_update_request(s: State, request: UpdateRequest) -> None:
    if s.tombstone is not None:
        _reject(s, request, UpdateError.TOMBSTONED)
        return
    if _is_of_another_group(s, request):
        _refuse_other_group(s, request)
        return
    if not s.origin.admitted:
        if request.admits != s.origin.incarnation:
            s.effects.append(Reply(request.call, UpdateResponse(s.me, 0, error=UpdateError.EMPTIED, seq=request.seq,
                                                                incarnation=s.origin.incarnation)))
            return
        # The leader has committed an operation of its own term that follows all that was lost, unless none was.
        group_bootstrap.admit(s, (), OpId(request.term if request.committed_index else 0, request.committed_index))
    if s.was_removed_with(request.leader_id):
        _reject(s, request, UpdateError.DIVERGED)
        return
    error = _contradicts(s, request) if _is_possible(request) else UpdateError.MALFORMED
    if error is not None:
        _reject(s, request, error)
        return
    if request.term < s.term:
        s.reply_update(request, UpdateError.INVALID_TERM)
        return
    if request.term > s.term:
        s.advance_term(request.term)
    _hear_leader(s, request.leader_id)
    if request.group_id != s.origin.group_id:
        _adopt_group_id(s, request.group_id)
    s.leader_is_ours = request.time_floor > 0
    s.leader_commit = max(s.leader_commit, request.committed_index)
    s.times.raise_floor(request.time_floor or request.safe_time)
    preceding = request.preceding
    here = s.terms.term_at(preceding.index)
    if here != preceding.term and preceding.index >= s.terms.base.index:
        if here >= 0 and preceding.index > s.commit_index:
            # The leader does not have this operation. Truncate it now, so that the response does not report it.
            s.truncate_after(preceding.index - 1)
        s.reply_update(request, UpdateError.PRECEDING_ENTRY_DIDNT_MATCH)
        return
    if not _charge_allowance(s, request):
        s.reply_update(request, UpdateError.CANNOT_PREPARE)
        return
    end_index = _take(s, request)
    s.matched_index = max(s.matched_index, end_index)
    s.all_replicated_index = request.all_replicated_index
    if request.safe_time > s.times.safe:
        # A Kudu leader's safe time follows all that it has appended, whether committed or not.
        needed = request.committed_index if s.leader_is_ours else max(request.committed_index, request.last_index,
                                                                      end_index)
        s.times.declare(needed, request.safe_time)
    follow_commit(s)
    if request.rests:
        idle_groups.follow(s)
    if request.runs and s.durability.index < end_index:
        s.waiting.append((end_index, request.term, request.seq, request.call))
    else:
        s.reply_update(request)


def _reject(s: State, request: UpdateRequest, error: UpdateError) -> None:
    """Reject the request without reporting the state of the log."""
    s.effects.append(Reply(request.call, UpdateResponse(s.me, s.term, error=error, seq=request.seq)))


def _is_of_another_group(s: State, request: UpdateRequest) -> bool:
    """Whether the leader's group id conflicts with this replica's (origin.py)."""
    return s.origin.conflicts_with(request.group_id) and (s.has_history or request.term <= s.terms.last.term)


def _refuse_other_group(s: State, request: UpdateRequest) -> None:
    """Reject a leader of another group. The response carries that leader's own term, so as not to disturb its group."""
    if s.leadership is None and s.leader_id == request.leader_id:
        s.wake(0)
        s.leader_id = None      # another process now has the leader's name, which is all the fast path checks
    s.effects.append(Alerted(Alert.OTHER_GROUP, (request.leader_id,)))
    s.effects.append(Reply(request.call, UpdateResponse(s.me, request.term, error=UpdateError.DIVERGED,
                                                        seq=request.seq)))


def _adopt_group_id(s: State, group_id: int) -> None:
    """Take the id of the leader before any of its operations."""
    if s.terms.last_index:
        if not group_id:        # the leader runs an earlier release
            return
        if s.origin.group_id:
            s.truncate_after(0)
    s.origin = replace(s.origin, group_id=group_id)
    s.effects.append(PersistOrigin(s.origin))


def _is_possible(request: UpdateRequest) -> bool:
    """Return whether indexes have no gaps, terms neither decrease nor exceed the leader's, and configs are valid."""
    term, index = request.preceding
    if index < 0 or term < 0 or request.term < term or request.term < 1 or request.committed_index < 0:
        return False
    if (index == 0) != (term == 0):
        return False
    for run in request.runs:
        if run.first != index + 1 or run.last < run.first or not max(term, 1) <= run.term <= request.term:
            return False
        config = run.config
        if run.kind is Kind.CONFIG and (config is None or run.first != run.last or config.opid_index != run.first
                                        or not is_sound(config)):
            return False
        term, index = run.term, run.last
    return True


def _contradicts(s: State, request: UpdateRequest) -> UpdateError | None:
    """Detect what Raft rules out: a second leader in this term (R1), or one that lacks a committed operation (R6)."""
    if request.term < s.term:
        return None
    # A leader that is in no config here is known by its UUID, until a config tells its name.
    if request.term == s.term and s.leader_id != request.leader_id and s.configs.active.peer(s.leader_id or ""):
        return UpdateError.MALFORMED
    index = _first_difference(s, request)
    if not index:
        return None
    s.effects.append(Alerted(Alert.DIVERGED, (request.leader_id,), index))
    return UpdateError.DIVERGED


def _first_difference(s: State, request: UpdateRequest) -> int:
    """Return the first committed index at which the request shows the leader's log to differ, or 0.

    This also works at or below a snapshot, of which only the last OpId is known, because terms in a log never decrease.
    So it does for lost operations, of whose terms a bound is known.
    """
    committed, base = s.commit_index, s.terms.base
    preceding = request.preceding
    if base.index <= preceding.index <= committed and s.terms.term_at(preceding.index) != preceding.term:
        return preceding.index
    if preceding.index < base.index and preceding.term > base.term:
        return preceding.index
    for run in request.runs:
        if 0 < s.origin.lost_term < run.term and max(run.first, s.terms.last_index + 1) <= s.former_commit_index:
            return run.first
        if run.first <= base.index and (run.term > base.term or (run.last >= base.index and run.term < base.term)):
            return run.first if run.term > base.term else base.index
        end = min(run.last, committed) + 1
        if run.first < end:
            differs = s.terms.first_mismatch(run.term, run.first, end)
            if differs < end:
                return differs
    return 0


def _hear_leader(s: State, leader_id: str) -> None:
    """Record contact with a valid leader: withhold votes for a while, and reset the election timer."""
    if s.leader_id != leader_id or s.election is not None:
        s.leader_id = leader_id
        s.failures = 0
        s.become_follower()
    s.failures = 0
    s.excused = 0
    s.resting_since_us = None
    s.was_asked_to_rest = False
    timing = s.timing
    s.withhold_until_us = s.now_us + timing.election_timeout_us
    if s.election_at_us is not None:
        s.election_at_us = s.withhold_until_us + int(s.draw * timing.heartbeat_us / 2)


def on_coalesced_heartbeat(s: State, event: CoalescedHeartbeat) -> None:
    """Treat the event as a repeat of the last heartbeat, so that a slow server need not send one for each group."""
    if s.was_asked_to_rest and s.leader_id == event.leader_id and s.leadership is None:
        _hear_leader(s, event.leader_id)
        idle_groups.follow(s)


def _charge_allowance(s: State, request: UpdateRequest) -> bool:
    """Return whether LimitAppends allows the request. Elections and config changes are never rejected."""
    if s.allowance_bytes is None:
        return True
    new_bytes = sum(run.size_bytes for run in request.runs
                    if run.kind is Kind.DATA and s.terms.term_at(run.last) != run.term)
    if new_bytes and s.allowance_bytes <= 0:
        return False
    s.allowance_bytes -= new_bytes
    return True


def _take(s: State, request: UpdateRequest) -> int:
    """Truncate divergent operations and append the new ones. Returns the last index that the request covers."""
    runs = request.runs
    if not runs:
        return request.preceding.index
    last = s.terms.last_index
    new: list[Run] = []
    for run in runs:
        if new:
            new.append(run)
            continue
        differs = run.first
        if run.first <= last:
            differs = s.terms.first_mismatch(run.term, run.first, min(run.last, last) + 1)
        if differs > run.last:
            continue
        if differs <= last:
            s.truncate_after(differs - 1)
            last = differs - 1
        new.append(run if differs == run.first else Run(run.term, differs, run.last, run.kind, run.size_bytes))
    if new:
        s.append(tuple(new), request.payload)
    return runs[-1].last


def follow_commit(s: State) -> None:
    """Commit as far as the leader has committed, the logs match, and the local log is durable (R14)."""
    index = min(s.leader_commit, s.matched_index, s.durability.index)
    if index > s.commit_index:
        s.commit_to(index)
    if s.times.follow(s.commit_index):
        s.effects.append(SafeTime(s.times.safe))


def on_log_durable(s: State, event: LogDurable) -> None:
    if not s.durability.durable(event.batch):
        return
    if s.leadership is not None:
        advance_commit(s)
        return
    s.lift_vote_floor()
    follow_commit(s)
    waiting = s.waiting
    while waiting and waiting[0][0] <= s.durability.index:
        _, _, seq, call = waiting.popleft()
        s.reply_call(seq, call)


def on_log_cut(s: State, event: LogCut) -> None:
    """Drop operations lost to a full disk. A leader steps down: it may have sent them, and must not reuse their indexes
    in its term (R4)."""
    after = event.after
    if after >= s.terms.last_index:
        return
    if s.leadership is not None:
        s.become_follower()
    kept = [owed for owed in s.waiting if owed[0] <= after]
    lost = [(seq, call) for index, _, seq, call in s.waiting if index > after]
    s.cut_after(after)
    s.waiting.clear()
    s.waiting.extend(kept)
    for seq, call in lost:
        s.reply_call(seq, call, UpdateError.CANNOT_PREPARE)
