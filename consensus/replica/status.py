"""The values in which a replica reports its status. Pure."""
from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum

from consensus.member.failures import PeerFailure
from consensus.member.log_marks import LogMarks
from consensus.raft.configuration import Config
from consensus.raft.effects import Role
from consensus.raft.progress import Sending
from consensus.raft.status import PeerStatus
from kudu_storage.common.opid import OpId


@dataclass(frozen=True, slots=True)
class PeerLag:
    """The replication lag of a peer, as its leader sees it.

    `lag_s` is the age of the oldest operation that the peer has not acknowledged. `last_failure` describes the last
    failed RPC to the peer, and remains set after the peer has recovered.
    """

    name: str
    sending: Sending
    match_index: int
    lag_ops: int
    lag_bytes: int
    lag_s: float
    silent_s: float
    in_flight_bytes: int
    last_rejection: str | None
    last_failure: str | None = None
    last_failure_at: datetime | None = None


class Life(Enum):
    """A replica's life-cycle state. The value is what its status shows."""

    NEW = "new"
    STARTING = "starting"
    RUNNING = "running"
    COPYING = "copying"
    FAILED = "failed"
    CLOSED = "closed"


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """A replica's role, term, configs, log indexes and peers at one moment.

    `state` is "starting", "replaying" (operations committed earlier are being applied), "running", "copying" (the
    leader's snapshot is replacing the log), "failed" or "closed". `leader` is None if no leader was heard from for an
    election timeout. `failures` has the last failure of each peer, on followers too.
    """

    name: str
    state: str
    role: Role
    term: int
    leader: str | None
    config: Config
    pending_config: Config | None
    last: OpId
    durable_index: int
    commit_index: int
    applied_index: int
    all_replicated_index: int
    snapshot_index: int
    first_index: int
    failed_elections: int
    peers: tuple[PeerLag, ...]
    failure: str | None
    failures: tuple[PeerFailure, ...] = ()


@dataclass(frozen=True, slots=True)
class Transferred:
    """The result of a leadership transfer.

    Args:
        leader: The new leader. This is the requested one, unless another member won the election first.
        address: The new leader's address, if the config has one.
        unwritable_s: For how long no member accepted proposals, as seen by the old leader.
    """

    leader: str
    address: str
    unwritable_s: float


def lag(peer: PeerStatus, marks: LogMarks, now: float, failure: PeerFailure | None, patience_s: float) -> PeerLag:
    """Add a peer's lag in bytes and seconds, and its last failure, to the core's view of it. A hung peer fails no RPC
    for a while, so after `patience_s` its silence counts as the failure."""
    silent_s = peer.silent_us / 1e6
    if silent_s > patience_s and (failure is None or failure.over):
        failure = PeerFailure(peer.peer_id, "the peer does not respond, although no RPC has failed yet",
                              datetime.now(UTC) - timedelta(seconds=silent_s), False)
    lag_bytes, lag_s = marks.behind(peer.presumed_index, now)
    return PeerLag(peer.peer_id, peer.sending, peer.match_index, peer.lag_ops, lag_bytes, lag_s, silent_s,
                   peer.in_flight_bytes, None if peer.last_error is None else peer.last_error.name,
                   None if failure is None else failure.text, None if failure is None else failure.at)
