"""How far a peer is behind its leader, for status reports and pages."""
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from consensus.member._native import LogMarks
from consensus.member.failures import PeerFailure
from consensus.raft.progress import Sending
from consensus.raft.status import PeerStatus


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
