"""Config changes, promotion of learners and leadership transfers. Pure.

One config change at a time is appended and replicated like any operation (R9). All of Kudu's conditions apply: the
leader has committed an operation in its own term, no change is pending, and the committed config is the one that the
caller has seen.
"""
from dataclasses import replace

from consensus.raft.configuration import Change, ChangeType, Config, Configs, MemberType, changed, survivors
from consensus.raft.effects import Done, PersistConfig, Send
from consensus.raft.group_bootstrap import admit
from consensus.raft.inputs import (
    AppendNoOp,
    AvoidLeading,
    ChangeConfig,
    InitialConfig,
    LimitAppends,
    Quiesce,
    Removed,
    StepDown,
    Transfer,
    UnsafeChangeConfig,
)
from consensus.raft.leadership import Handover, Leadership
from consensus.raft.messages import Kind, Run, RunElection
from consensus.raft.progress import Progress, Sending
from consensus.raft.refusals import Refusal
from consensus.raft.replication import append_own, resume_heartbeats, send_empty
from consensus.raft.state import State


def on_change_config(s: State, event: ChangeConfig) -> None:
    after = config_after(s, event.changes, event.cas_opid_index)
    if isinstance(after, Refusal):
        s.refuse(event.token, after)
    else:
        replicate_config(s, after, event.token)


def on_append_no_op(s: State, event: AppendNoOp) -> None:
    if s.leadership is None or s.leadership.transfer is not None:
        s.refuse(event.token, Refusal.NOT_LEADER if s.leadership is None else Refusal.TRANSFERRING)
        return
    index = s.terms.last_index + 1
    append_own(s, Run(s.term, index, index, Kind.NO_OP))
    s.effects.append(Done(event.token))


def config_after(s: State, changes: tuple[Change, ...], cas_opid_index: int | None) -> Config | Refusal:
    """Return the config that these changes would produce, or why they are rejected. Changes nothing."""
    lead = s.leadership
    if lead is None:
        return Refusal.TOMBSTONED if s.tombstone is not None else Refusal.NOT_LEADER
    if lead.transfer is not None:
        return Refusal.TRANSFERRING
    if s.configs.pending:
        return Refusal.CHANGE_PENDING
    # Otherwise two successive leaders could each commit a change with majorities that do not overlap.
    if s.commit_index < lead.first_index:
        return Refusal.NOT_READY
    committed = s.configs.committed
    if cas_opid_index is not None and cas_opid_index != committed.opid_index:
        return Refusal.CAS_FAILED
    after = changed(committed, changes, s.me)
    if not isinstance(after, Refusal) and any(_is_empty(lead, committed, name) for name in after.voters):
        return Refusal.LEARNER_IS_EMPTY
    return after


def _is_empty(lead: Leadership, before: Config, name: str) -> bool:
    """Return whether this is a learner with no known operations. Promoting it could stall the group, because it cannot
    vote until it has some."""
    peer = before.peer(name)
    return peer is not None and peer.member_type is not MemberType.VOTER and lead.progress[name].match_index == 0


def replicate_config(s: State, config: Config, token: object) -> None:
    index = s.terms.last_index + 1
    append_own(s, Run(s.term, index, index, Kind.CONFIG, 0, replace(config, opid_index=index)), token)


def promote(s: State, p: Progress) -> None:
    """Promote a learner that is marked for it, once one more batch as large as its last would catch it up.

    Operations in flight count as received: under load, a distant learner is always several batches behind.
    """
    config = s.configs.active
    if len(config.voters) == len(config.peers) or p.match_index == 0 or p.next_index + p.advanced <= s.commit_index:
        return
    peer = config.peer(p.peer_id)
    if peer is None or not peer.promote or peer.member_type is MemberType.VOTER:
        return
    change = Change(ChangeType.MODIFY, p.peer_id, MemberType.VOTER, promote=False)
    after = config_after(s, (change,), None)
    if not isinstance(after, Refusal) and (s.may_promote is None or s.may_promote(p.peer_id)):
        replicate_config(s, after, None)


def on_unsafe_change_config(s: State, event: UnsafeChangeConfig) -> None:
    """Append the config as if a leader of a later term had sent it, even over pending changes. The remaining members
    then elect a leader."""
    if s.tombstone is not None:
        s.refuse(event.token, Refusal.TOMBSTONED)
        return
    after = survivors(s.configs.committed, event.retained, s.me)
    if isinstance(after, Refusal):
        s.refuse(event.token, after)
        return
    if s.lacks_acknowledged and s.former_commit_index > s.terms.last_index:
        s.refuse(event.token, Refusal.LOG_IS_LOST)
        return
    if not s.origin.admitted:
        admit(s)        # the operator declares that no member remains that it could harm
    s.advance_term(max(s.term + 1, event.term_min))
    index = s.terms.last_index + 1
    s.append((Run(s.term, index, index, Kind.CONFIG, 0, replace(after, opid_index=index)),),
             timestamp=max(s.clock, s.times.floor + 1))
    s.times.raise_floor(max(s.clock, s.times.floor + 1))
    s.effects.append(Done(event.token))


def on_transfer(s: State, event: Transfer) -> None:
    """Stop accepting proposals, wait for the successor to catch up, and ask it to start an election. If it does not win
    in time, this leader resumes."""
    lead = s.leadership
    if lead is None:
        s.refuse(event.token, Refusal.TOMBSTONED if s.tombstone is not None else Refusal.NOT_LEADER)
    elif lead.transfer is not None:
        s.refuse(event.token, Refusal.TRANSFERRING)
    elif event.to == s.me:
        s.effects.append(Done(event.token))
    elif event.to is not None and event.to not in s.configs.active.voters:
        s.refuse(event.token, Refusal.NOT_A_VOTER)
    elif s.timing.kudu_rules:
        # Kudu's tools expect the response when the transfer begins, and check its outcome themselves.
        s.effects.append(Done(event.token))
        if len(s.configs.active.voters) > 1:
            lead.transfer = Handover(event.to, None, s.now_us + s.timing.election_timeout_us)
            _ask_peers(s, lead)
    elif event.to is None and s.configs.active.voters == (s.me,):
        s.refuse(event.token, Refusal.UNKNOWN_PEER)
    else:
        lead.transfer = Handover(event.to, event.token, s.now_us + s.timing.election_timeout_us)
        for p in sorted(lead.progress.values(), key=lambda p: -p.contact_us):
            hand_over(s, p)


def _ask_peers(s: State, lead: Leadership) -> None:
    """Send heartbeats, whose responses show which peers are alive and willing to lead."""
    resume_heartbeats(s)
    for p in lead.progress.values():
        if p.sending is Sending.REPLICATE:
            send_empty(s, p)


def on_quiesce(s: State, event: Quiesce) -> None:
    s.quiescing = event.on
    if event.on and s.leadership is not None:
        _ask_peers(s, s.leadership)


def on_limit_appends(s: State, event: LimitAppends) -> None:
    """Unlike a quiescing replica, this one still starts elections: all disks of the group may be nearly full."""
    s.allowance_bytes = event.allowance_bytes
    if s.avoids_leading and s.leadership is not None:
        _ask_peers(s, s.leadership)


def on_avoid_leading(s: State, event: AvoidLeading) -> None:
    """This replica still starts elections too: it may be the only one that has all committed operations."""
    s.is_stalled = event.on
    if event.on and s.leadership is not None:
        _ask_peers(s, s.leadership)


def on_removed(s: State, event: Removed) -> None:
    s.removal = None if event.own_index is None else event
    if not s.is_removed:
        return
    if s.leadership is not None:
        s.advance_term(s.term + 1)
    elif s.election is not None:
        s.become_follower()


def on_initial_config(s: State, event: InitialConfig) -> None:
    """A replica that was told to join is not in its own initial config. If the others have founded the group with it,
    no operation would ever tell it that it is a voter."""
    if s.is_in_no_config and s.origin.admitted and event.config.opid_index < 0 and event.config.peer(s.me) is not None:
        s.configs = Configs(event.config)
        s.effects.append(PersistConfig(event.config))
        s.refresh_role()


def begin_handover(s: State, lead: Leadership, p: Progress) -> None:
    """Begin a transfer if this peer could take over from a quiescing leader. Writes wait meanwhile, so attempts are
    spaced out."""
    if lead.transfer is not None or s.now_us < lead.next_handover_us:
        return
    if not p.quiescing and p.match_index >= s.commit_index and p.peer_id in s.configs.active.voters:
        lead.transfer = Handover(None, None, s.now_us + s.timing.election_timeout_us)
        lead.next_handover_us = s.now_us + 4 * s.timing.election_timeout_us


def hand_over(s: State, p: Progress) -> None:
    """Ask this peer to start an election, if it is the awaited successor and has caught up."""
    assert s.leadership is not None
    transfer = s.leadership.transfer
    if transfer is None or transfer.notified or p.match_index != s.terms.last_index:
        return
    if p.peer_id not in s.configs.active.voters or transfer.to not in (None, p.peer_id):
        return
    if p.quiescing:
        if transfer.to is not None and transfer.token is None:
            s.leadership.transfer = None        # writes need not wait for a transfer that cannot happen
        return
    transfer.notified = True
    s.effects.append(Send(p.peer_id, RunElection(s.me)))
    s.effects.append(Done(transfer.token))


def on_step_down(s: State, event: StepDown) -> None:
    """Begin the next term without a leader, and let other replicas start an election first."""
    if s.leadership is None:
        s.refuse(event.token, Refusal.TOMBSTONED if s.tombstone is not None else Refusal.NOT_LEADER)
        return
    s.advance_term(s.term + 1)
    s.await_election(extra_us=s.timing.election_timeout_us)
    s.effects.append(Done(event.token))
