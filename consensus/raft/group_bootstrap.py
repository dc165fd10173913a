"""Group bootstrap: a replica without data finds out whether its group is new. Pure.

The probe is a VoteRequest that carries the replica's incarnation id (`incarnation`) and asks for no vote. Its `term` is
the probe's number. A new replica responds with its own incarnation id, and any other with the initial members that it
knows. As soon as a replica knows all incarnation ids, it sends the second round of probes.
"""
from consensus.raft.effects import Alert, Alerted, Done, PersistOrigin, Role, Send
from consensus.raft.inputs import FirstStart
from consensus.raft.messages import VoteRequest, VoteResponse
from consensus.raft.origin import Founders, Origin, group_id_of
from consensus.raft.refusals import Refusal
from consensus.raft.state import BootstrapProbe, State
from kudu_storage.common.opid import MINIMUM_OPID, OpId


def begin(s: State) -> bool:
    """Start probing. Returns whether the replica is admitted at once, because it has no peer to ask."""
    s.probe = BootstrapProbe(s.now_us)
    return ask(s)


def ask(s: State) -> bool:
    """Ask all initial members whether they are new too. Returns whether there was none to ask."""
    probe = s.probe
    assert probe is not None
    others = _others(s, probe)
    if not others:
        _bootstrap(s, probe, {})
        return True
    # Not a plain counter: a response to a probe sent before a restart must not count for the current one.
    probe.number = max(probe.number + 1, s.now_us)
    probe.asked = {name: probe.incarnations[name] for name in others} if others <= probe.incarnations.keys() else None
    probe.confirmed = set()
    # Once a member is known to have files there is no hurry: a leader will come.
    s.election_at_us = s.now_us + (s.timing.election_timeout_us if probe.settled else s.timing.heartbeat_us)
    if s.now_us - probe.began_us > 2 * s.timing.election_timeout_us and not probe.settled:
        _alert_once(s, probe, Alert.FIRST_START_WAITS, others - probe.incarnations.keys())
    question = VoteRequest(s.me, probe.number, s.last_received, True, incarnation=s.origin.incarnation)
    s.effects.extend(Send(name, question) for name in sorted(others))
    return False


def _others(s: State, probe: BootstrapProbe) -> set[str]:
    return {p.peer_id for p in s.configs.active.peers} - {s.me} - probe.without


def record_incarnation(s: State, name: str, incarnation: int) -> None:
    """Record the incarnation id of another member that reports being new."""
    probe = s.probe
    if probe is None:
        return
    others = _others(s, probe)
    if name in others:
        probe.incarnations[name] = incarnation
        probe.settled.pop(name, None)
        if probe.asked is None and others <= probe.incarnations.keys():
            ask(s)


def on_probe_response(s: State, response: VoteResponse) -> bool:
    """Handle a response to a probe. Returns whether this replica is now admitted."""
    if is_founder(s, response.founders):
        admit(s, response.founders)
        return True
    probe, name = s.probe, response.voter_id
    if probe is None:
        return False
    if response.incarnation:
        asked, number = probe.asked, probe.number
        record_incarnation(s, name, response.incarnation)
        if asked is None or response.term != number or asked.get(name) != response.incarnation:
            return False
        probe.confirmed.add(name)
        if probe.confirmed < asked.keys():
            return False
        _bootstrap(s, probe, asked)
        return True
    if name in _others(s, probe):
        probe.incarnations.pop(name, None)
        probe.settled[name] = s.now_us
        _alert_once(s, probe, Alert.FILES_ARE_LOST, set(probe.settled))
        if probe.token is not None:
            s.refuse(probe.token, Refusal.NOT_FIRST_START)
            probe.token, probe.without = None, frozenset()
    return False


def is_founder(s: State, founders: Founders) -> bool:
    """Whether the list of initial members has this incarnation of the replica."""
    return (s.me, s.origin.incarnation) in founders


def _bootstrap(s: State, probe: BootstrapProbe, incarnations: dict[str, int]) -> None:
    """Bootstrap the group with the initial members that the probe found to have no data."""
    if probe.without:
        s.effects.append(Alerted(Alert.BEGUN_WITHOUT, tuple(sorted(probe.without))))
    admit(s, tuple(sorted({**incarnations, s.me: s.origin.incarnation}.items())))


def admit(s: State, founders: Founders = (), vote_floor: OpId = MINIMUM_OPID) -> None:
    """Make this replica a regular member. That is made durable before any other effect."""
    probe, s.probe = s.probe, None
    s.origin = Origin(s.origin.incarnation, True, founders, group_id_of(founders) or s.origin.group_id, vote_floor,
                      s.origin.lost_term if vote_floor.index else 0)
    s.vote_floor = vote_floor
    s.effects.append(PersistOrigin(s.origin))
    if probe is not None and probe.token is not None:
        s.effects.append(Done(probe.token))
    if s.role is Role.FOLLOWER and s.election is None:
        # Either the group has had no leader yet, or a leader will make contact soon.
        s.election_at_us = s.now_us + int(s.draw * s.timing.heartbeat_us)


def on_first_start(s: State, event: FirstStart) -> bool:
    """Handle an operator's FirstStart, and return whether this replica is now admitted.

    The request is rejected if a live member has data, because that member can readmit this one.
    """
    probe = s.probe
    recently_us = s.now_us - 2 * s.timing.election_timeout_us
    if s.origin.admitted or (probe is not None and any(at_us > recently_us for at_us in probe.settled.values())):
        s.refuse(event.token, Refusal.NOT_FIRST_START)
        return False
    if probe is None:
        s.refuse(event.token, Refusal.NOT_A_VOTER)
        return False
    probe.without, probe.token = event.without, event.token
    return ask(s)


def _alert_once(s: State, probe: BootstrapProbe, alert: Alert, names: set[str]) -> None:
    if probe.notified is not alert:
        probe.notified = alert
        s.effects.append(Alerted(alert, tuple(sorted(names))))
