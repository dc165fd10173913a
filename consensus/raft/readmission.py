"""How a leader readmits members that lost their data: they return as learners (origin.py). Pure.

1. A peer that started with an empty directory rejects requests with the error EMPTIED, and sends that directory's
   random incarnation id (`incarnation`). The leader forgets the peer's acknowledgements. It appends a config that
   demotes the peer to a learner and logs the alert TAKEN_BACK, or appends a NO_OP if the peer already is a learner.
2. Once that is committed, requests to the peer carry its incarnation id in the field `admits`. The peer accepts such
   requests, and catches up like any learner. Its vote floor keeps it from acting on the old configs that it passes.
3. When it has caught up, it is promoted to voter again (reconfiguration.promote).

`founders` lists the group's initial members with their incarnation ids. A peer that is listed with its current id has
lost nothing, so the leader appends nothing for it.
"""
from consensus.raft.configuration import Change, ChangeType, Config, MemberType, changed
from consensus.raft.effects import Alert, Alerted
from consensus.raft.messages import Kind, Run, UpdateResponse
from consensus.raft.progress import Progress, Sending
from consensus.raft.reconfiguration import config_after, replicate_config
from consensus.raft.refusals import Refusal
from consensus.raft.replication import append_own, send_empty
from consensus.raft.state import State


def on_emptied(s: State, p: Progress, response: UpdateResponse) -> None:
    p.last_error = response.error
    p.emptied(response.incarnation, s.seq)
    readmit(s, p)


def readmit(s: State, p: Progress) -> None:
    """Take the next step of the peer's readmission, if that is possible now."""
    lead = s.leadership
    assert lead is not None
    if p.sending is Sending.COPY:
        return
    if not p.admits:
        is_voter = p.peer_id in s.configs.active.voters
        if (p.peer_id, p.incarnation) not in s.origin.founders:  # a listed initial member has lost nothing
            if not p.appended_index or (is_voter and s.commit_index >= p.appended_index):
                _append_for(s, p, is_voter)
                return
            if is_voter or s.commit_index < p.appended_index:
                return
        elif 0 < s.commit_index < lead.first_index:
            return      # The peer takes the commit index for an operation of this term.
        p.admits = p.incarnation
        send_empty(s, p)


def _append_for(s: State, p: Progress, is_voter: bool) -> None:
    if is_voter:
        after = _without_vote(s, p.peer_id)
        if isinstance(after, Refusal):
            return          # retried at its next response
        s.effects.append(Alerted(Alert.TAKEN_BACK, (p.peer_id,)))
        p.appended_index = s.terms.last_index + 1
        replicate_config(s, after, None)
    elif s.leadership is not None and s.leadership.transfer is None:
        index = p.appended_index = s.terms.last_index + 1
        append_own(s, Run(s.term, index, index, Kind.NO_OP))


def _without_vote(s: State, peer_id: str) -> Config | Refusal:
    changes = (Change(ChangeType.MODIFY, peer_id, MemberType.NON_VOTER, promote=True),)
    after = config_after(s, changes, None)
    if after is not Refusal.CHANGE_PENDING:
        return after
    # The pending change may be the one that made this peer a voter, and may be unable to commit without it. Reverting
    # restores the committed config's voters, so majorities overlap whichever of the three configs is active.
    lead = s.leadership
    assert lead is not None
    if len(s.configs.pending) > 1 or s.commit_index < lead.first_index:
        return after
    taken_back = changed(s.configs.active, changes, s.me)
    if isinstance(taken_back, Refusal) or set(taken_back.voters) != set(s.configs.committed.voters):
        return after
    return taken_back
