"""A replica as the server's loop saw it at one moment: what pages and metrics of replicas are made from."""
from dataclasses import dataclass, replace
from typing import Any

from consensus.member.peer_lag import lag
from consensus.raft.status import Status
from kudu_servers.base.generic import printable
from kudu_servers.pages.site import Row
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage._native.base import Durations


@dataclass(slots=True)
class ReplicaView:
    """A replica's state, captured in the loop. Later code uses only the thread-safe parts of `tablet`, which may close.

    `state` is the name of a TabletStatePB, and `sizes` has the bytes on disk and the live rows. `tablet` and `status`
    are None unless the replica is running.
    """

    tablet_id: str
    state: str
    text: str
    superblock: Any
    sizes: tuple[int, int]
    tablet: ReplicatedTablet | None
    status: Status | None = None
    leader: str | None = None
    applied_index: int = 0
    peers: tuple[Row, ...] = ()

    def capture(self, shared: Shared) -> ReplicaView:
        """Capture the Raft status, the leader and the peers."""
        tablet = self.tablet
        self.status = None if tablet is None else tablet.status()
        if tablet is None or self.status is None:
            self.tablet = None
        else:
            self.leader, self.applied_index = tablet.member.leader, tablet.member.machine.applied
            self.peers = _peers(tablet, self.status, shared)
        return self

    @property
    def names(self) -> dict[str, str]:
        return {"tablet_id": printable(self.tablet_id),
                "table_name": "" if self.superblock is None else printable(self.superblock.table_name)}

    @property
    def table_id(self) -> str:
        return "" if self.superblock is None else printable(self.superblock.table_id)


def address_of(status: Status, uuid: str | None) -> str | None:
    """Return the address of a member of the replica's Raft configuration, if that has one."""
    found = (peer.address for config in (status.pending_config, status.committed_config) if config is not None
             for peer in config.peers if peer.peer_id == uuid)
    return next(found, None) or None


def _peers(tablet: ReplicatedTablet, status: Status, shared: Shared) -> tuple[Row, ...]:
    rows, member = [], tablet.member
    state = member.raft.state
    for peer in status.peers:
        assert state.leadership is not None
        if not state.leadership.progress[peer.peer_id].resting:     # the core's time is that of its last step
            peer = replace(peer, silent_us=peer.silent_us + shared.member_clock.now_us() - state.now_us)
        failure = tablet.peer_failures.of(peer.peer_id)
        found = lag(peer, member.marks, shared.loop.time(), failure, state.timing.election_timeout_us / 1e6)
        is_over = failure is not None and failure.over and failure.at == found.last_failure_at
        rows.append({
            "address": address_of(status, peer.peer_id), "peer": peer.peer_id,
            "health": peer.health.name, "sending": peer.sending.value,
            "has_index": peer.match_index, "lag_ops": peer.lag_ops, "lag_bytes": found.lag_bytes,
            "lag_seconds": found.lag_s, "silent_seconds": found.silent_s, "in_flight_bytes": peer.in_flight_bytes,
            "last_error": found.last_rejection or found.last_failure,
            "error_at": found.last_failure_at and found.last_failure_at.timestamp(),
            "failing": bool(found.last_rejection or (found.last_failure and not is_over))})
    return tuple(rows)


def stages_of(tablet: ReplicatedTablet) -> dict[str, Durations]:
    """Copy the stages' histograms. Safe from any thread, but a total may be one batch apart from its counts."""
    stages, writer = tablet.stages, tablet.store.log.writer
    return {"queue": stages.queue.copy(), "append": Durations(*writer.durations(of_syncs=False)),
            "sync": Durations(*writer.durations(of_syncs=True)), "replicate": stages.replicate.copy(),
            "apply": stages.apply.copy()}
