"""Leader elections and pre-elections, on the candidate's and the voter's side. Pure.

A replica votes once per term, and the vote is durable before it is sent (R3). It decides by its log and term alone,
even if its own config says that it is not a voter: it may be one in a config that it has not received yet, and its vote
may be decisive. A candidate asks and counts only voters (R10).
"""
from typing import Final

from consensus.raft import group_bootstrap, idle_groups
from consensus.raft.effects import PersistVote, Reply, Role, Send
from consensus.raft.election import Election, Mode, Outcome
from consensus.raft.inputs import FirstStart, LeaderLost, LowerFloor, Start, Tick
from consensus.raft.leader_role import become_leader, lead_tick
from consensus.raft.messages import RunElection, VoteRequest, VoteResponse
from consensus.raft.refusals import VoteDenial
from consensus.raft.state import State
from consensus.raft.timing import election_wait_us

_WITHHELD: Final = frozenset({VoteDenial.LEADER_IS_ALIVE, VoteDenial.BUSY})
# How many consecutive late ticks a tablet's replica excuses. Elections in all groups would add to a server's overload.
_TABLET_EXCUSES: Final = 8


def on_start(s: State, _: Start) -> None:
    """Wait a full election timeout, since a leader may be alive. A sole voter and a replica in term 0 cannot disturb a
    leader, and do not wait."""
    s.role = s.standing_role()
    s.await_election()
    s.announce()
    s.lift_vote_floor()
    if s.role is not Role.FOLLOWER or s.lacks_acknowledged:
        return
    if not s.origin.admitted:
        if group_bootstrap.begin(s):
            _elect_if_sole_voter(s)
    elif not _elect_if_sole_voter(s) and s.term == 0:
        s.election_at_us = s.now_us + int(s.draw * s.timing.heartbeat_us / (5 if s.timing.kudu_rules else 1))


def on_lower_floor(s: State, event: LowerFloor) -> None:
    s.vote_floor = max(s.origin.vote_floor, min(s.vote_floor, event.end))
    s.lift_vote_floor()


def _elect_if_sole_voter(s: State) -> bool:
    """Start an election without a timeout if this is the only voter. Returns whether it is."""
    if s.configs.active.voters != (s.me,):
        return False
    s.election_at_us = s.now_us
    if s.is_sure():
        start_election(s, Mode.REAL)
    return True


def on_first_start(s: State, event: FirstStart) -> None:
    if group_bootstrap.on_first_start(s, event):
        _elect_if_sole_voter(s)


def on_tick(s: State, _: Tick) -> None:
    late = s.scheduled_us is not None and s.now_us - s.scheduled_us > s.timing.late_us
    s.scheduled_us = None
    if s.leadership is not None:
        lead_tick(s, late)
    elif s.election_at_us is not None and s.now_us >= s.election_at_us:
        if s.probe is not None:
            group_bootstrap.ask(s)
            return
        excuses = _TABLET_EXCUSES if s.timing.kudu_rules else 1
        if (late and s.excused < excuses) or s.waiting:
            # This process stalled, or its disk is still writing the leader's operations. Neither means that the leader
            # is silent. After a late tick, the messages that arrived meanwhile are still queued.
            s.excused += 1
            s.election_at_us = s.now_us + s.election_retry_us
            return
        s.wake(0)
        if not _may_stand(s):
            s.become_follower()
            return
        if not s.is_sure():
            s.election_at_us = s.now_us + s.timing.heartbeat_us // 5
            return
        if s.election is not None:
            s.failures += 1
        start_election(s, Mode.PRE)


def on_leader_lost(s: State, event: LeaderLost) -> None:
    """If the lost peer is the leader, stop withholding votes and start an election soon."""
    if s.leadership is None and s.leader_id == event.leader_id:
        s.wake(0)
        s.was_asked_to_rest = False
        if s.timing.kudu_rules:
            s.excused = _TABLET_EXCUSES     # none of its messages is queued
        s.lost_leader_id, s.leader_lost_until_us = event.leader_id, s.now_us + s.timing.election_timeout_us
        s.withhold_until_us = 0
        if s.election_at_us is not None and s.election is None:
            s.election_at_us = min(s.election_at_us, s.now_us + int(s.draw * s.timing.leader_lost_spread_us))
    elif s.timing.kudu_rules and s.leader_id is None and s.voted_for == event.leader_id:
        s.await_election()      # its candidate is gone, not slow


def on_run_election(s: State, _: RunElection) -> None:
    """Start a forced election, unless this replica is already the leader (R11) or is not a voter."""
    if not _may_stand(s):
        return
    if s.leadership is None and s.standing_role() is Role.FOLLOWER and s.is_sure():
        start_election(s, Mode.FORCED)


def _may_stand(s: State) -> bool:
    return s.origin.admitted and not (s.lacks_acknowledged or s.quiescing or s.is_removed)


def start_election(s: State, mode: Mode) -> None:
    assert s.leadership is None, "R11"
    assert s.is_voter() and s.origin.admitted, "R10"
    assert not s.lacks_acknowledged, "R17"
    if mode is not Mode.PRE:
        s.advance_term(s.term + 1, s.me)
    s.election = Election(mode, s.term + 1 if mode is Mode.PRE else s.term, s.me)
    s.role = Role.FOLLOWER
    s.await_election(0 if mode is Mode.PRE else _votes_written_us(s))
    s.role = Role.PRE_CANDIDATE if mode is Mode.PRE else Role.CANDIDATE
    s.announce()
    request = VoteRequest(s.me, s.election.term, s.last_received, mode is Mode.PRE, mode is Mode.FORCED,
                          time_floor=s.clock, safe_time=s.times.safe, group_id=s.origin.group_id,
                          founders=s.origin.founders)
    s.effects.extend(Send(voter, request) for voter in s.configs.active.voters if voter != s.me)
    _count(s, s.election)


def _votes_written_us(s: State) -> int:
    """Return the extra time for an election on a tablet server, where a vote may queue for the disk behind hundreds."""
    return 2 * s.timing.election_timeout_us if s.timing.kudu_rules else 0


def on_vote_response(s: State, response: VoteResponse) -> None:
    if not s.origin.admitted:
        group_bootstrap.on_probe_response(s, response)
        return
    election = s.election
    if response.responder_term > s.term and not response.granted:
        # Learn the term after a pre-election too. Otherwise this replica and a voter with a higher term but a shorter
        # log would deny each other forever. If only the term was wrong, the next pre-election need not wait: it raises
        # no term.
        term_was_wrong = response.denial is not VoteDenial.LAST_OPID_TOO_OLD
        hurry = election is not None and election.mode is Mode.PRE and term_was_wrong
        s.failures += election is not None
        s.advance_term(response.responder_term)
        if hurry and s.election_at_us is not None:
            s.election_at_us = s.now_us + int(s.draw * s.election_retry_us)
        return
    if election is None or response.term != election.term:
        return
    if response.is_pre_election is not (election.mode is Mode.PRE):
        return
    s.times.raise_floor(response.time_floor)
    election.votes[response.voter_id] = response.granted
    if not response.granted and s.timing.kudu_rules and s.election_at_us is not None:
        # The votes may be split, and then waiting longer does not help.
        s.election_at_us = min(s.election_at_us, s.now_us + election_wait_us(s.timing, s.failures, s.draw))
    election.withheld |= response.denial in _WITHHELD
    _count(s, election)
    if s.has_just_lost_leader and s.election_at_us is not None and _cannot_win(s, election):
        # Unless a winner is heard from by then, the votes were split.
        s.election_at_us = min(s.election_at_us, s.now_us + int((1 + s.draw) * s.election_retry_us))


def _cannot_win(s: State, election: Election) -> bool:
    """Return whether a real election lacks a majority although all voters but the lost leader have responded."""
    return election.mode is not Mode.PRE and s.leadership is None \
        and all(voter in election.votes for voter in s.configs.active.voters if voter != s.lost_leader_id)


def _count(s: State, election: Election) -> None:
    outcome = election.outcome(s.configs.active.voters)
    if outcome is Outcome.LOST:
        s.failures += not election.withheld
        s.become_follower()
    elif outcome is Outcome.WON:
        if election.mode is Mode.PRE:
            start_election(s, Mode.REAL)
        else:
            become_leader(s)


def on_vote_request(s: State, request: VoteRequest) -> None:
    if request.incarnation:
        group_bootstrap.record_incarnation(s, request.candidate_id, request.incarnation)
        _respond(s, request, VoteDenial.BUSY)
        return
    if not s.origin.admitted:
        if not group_bootstrap.is_founder(s, request.founders):
            _respond(s, request, VoteDenial.BUSY)
            return
        group_bootstrap.admit(s, request.founders)
    if s.has_history and s.origin.conflicts_with(request.group_id):    # The candidate is of another group.
        _respond(s, request, VoteDenial.BUSY)
        return
    if s.was_removed_with(request.candidate_id):
        _respond(s, request, VoteDenial.BUSY)
        return
    if not request.ignore_live_leader and (s.leadership is not None or s.now_us < s.withhold_until_us):
        idle_groups.hear_candidate(s, request.candidate_id)
        _respond(s, request, VoteDenial.LEADER_IS_ALIVE)
        return
    if not s.is_sure():
        _respond(s, request, VoteDenial.BUSY)
        return
    if request.term < s.term:
        _respond(s, request, VoteDenial.INVALID_TERM)
        return
    behind = request.last_received < max(s.last_received, s.vote_floor)
    if request.term == s.term and s.voted_for is not None:
        # A vote is not repeated for an older log. A leader that was restored from a backup would win its term again,
        # and give new operations the OpIds of those that it has lost.
        repeated = VoteDenial.LAST_OPID_TOO_OLD if behind else None
        _respond(s, request, repeated if s.voted_for == request.candidate_id else VoteDenial.ALREADY_VOTED)
        return
    if not request.is_pre_election:
        vote = None if behind else request.candidate_id
        if request.term > s.term:
            s.advance_term(request.term, vote)
        elif vote is not None:
            s.voted_for = vote
            s.become_follower()
            s.effects.append(PersistVote(s.term, vote))
        if vote is not None:
            s.await_election(_votes_written_us(s))
    if behind and s.election_at_us is not None and (s.election is None or s.election.mode is Mode.PRE):
        # There is no leader and this log is newer, so the candidate cannot win before this replica does. A running
        # pre-election is repeated, since its request to this candidate may have been lost.
        s.election_at_us = min(s.election_at_us, s.now_us + int(s.draw * s.election_retry_us))
    if not behind and request.is_pre_election:
        _yield_to(s, request)
    _respond(s, request, VoteDenial.LAST_OPID_TOO_OLD if behind else None)


def _yield_to(s: State, request: VoteRequest) -> None:
    """Break the tie between simultaneous pre-candidates, which would both win and then split the votes.

    Each sees the other's request, so both know which one continues: the one with the newer log, or else the higher
    rank.
    """
    mine = s.election
    if mine is not None and mine.mode is Mode.PRE and request.term >= mine.term \
            and (request.last_received, _rank(s, request.candidate_id)) > (s.last_received, _rank(s, s.me)):
        s.become_follower()
    elif mine is None and s.election_at_us is not None and s.timing.kudu_rules:
        # Do not start a pre-election just after granting one: when hundreds of groups elect at once, the other is slow.
        s.election_at_us = max(s.election_at_us, s.now_us + s.timing.election_timeout_us // 2)


def _rank(s: State, name: str) -> tuple[int, str]:
    """Rank by position in the config, which equal logs share and which varies between tablets. By name alone, one
    tablet server would inherit all leaderships of a failed one."""
    voters = s.configs.active.voters
    return voters.index(name) if s.timing.kudu_rules and name in voters else 0, name


def _respond(s: State, request: VoteRequest, denial: VoteDenial | None) -> None:
    withheld = denial in _WITHHELD
    # A member in term 0 has promised nothing, so one written by an earlier release counts as new.
    is_new = not s.lacks_acknowledged and (not s.origin.admitted or (request.incarnation and s.term == 0))
    s.effects.append(Reply(request.call, VoteResponse(
        s.me, request.term, request.is_pre_election, denial is None, 0 if withheld else s.term, denial, s.times.floor,
        s.times.safe, s.origin.incarnation if is_new else 0, s.origin.founders if request.incarnation else ())))
