"""A copy of a replica's Raft state for reporting, taken between two steps. Pure."""
from dataclasses import dataclass

from consensus.raft.configuration import Config
from consensus.raft.effects import Role
from consensus.raft.progress import Health, Sending
from consensus.raft.refusals import UpdateError
from consensus.raft.replication import all_replicated_index
from consensus.raft.state import State
from kudu_storage.common.opid import OpId


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """A peer, as its leader sees it. `silent_us` is the time since its last response. `last_error` is set while it
    rejects requests."""

    peer_id: str
    sending: Sending
    match_index: int
    next_index: int
    lag_ops: int
    in_flight_count: int
    in_flight_bytes: int
    silent_us: int
    last_error: UpdateError | None
    health: Health = Health.UNKNOWN
    presumed_index: int = 0     # see Progress


@dataclass(frozen=True, slots=True)
class Status:
    """A replica's Raft state. Unless it is the leader, `all_replicated_index` is 0 and `peers` is empty."""

    role: Role
    term: int
    leader_id: str | None
    voted_for: str | None
    committed_config: Config
    pending_config: Config | None
    last: OpId
    durable_index: int
    commit_index: int
    all_replicated_index: int
    safe_time: int
    failed_elections: int
    peers: tuple[PeerStatus, ...]
    quiescing: bool = False
    leader_commit_index: int = 0        # the highest that a leader has reported
    group_id: int = 0


def status(s: State) -> Status:
    lead = s.leadership
    last = s.terms.last_index
    peers = () if lead is None else tuple(
        PeerStatus(p.peer_id, p.sending, p.match_index, p.next_index, last - p.match_index, len(p.in_flight),
                   p.in_flight_bytes, 0 if p.resting else s.now_us - p.contact_us, p.last_error,
                   p.health(s.now_us, s.timing.follower_failed_us), p.presumed_index) for p in lead.progress.values())
    return Status(s.role, s.term, s.leader_id, s.voted_for, s.configs.committed,
                  s.configs.active if s.configs.pending else None, s.terms.last, s.durability.index, s.commit_index,
                  0 if lead is None else all_replicated_index(s), s.times.safe, s.failures, peers, s.quiescing,
                  s.leader_commit, s.origin.group_id)
