"""The log lines about a tablet replica's elections, leaders, configs and failed peers. Runs on one loop's thread.

Only changes are logged. A replica that cannot win repeats its pre-election indefinitely without raising its term, so
within one term that line appears at most once in REPEAT_US.
"""
import logging
from typing import Final

from consensus.raft.configuration import Config, members_text
from consensus.raft.effects import Role, RoleChanged
from consensus.raft.election import Mode
from consensus.raft.progress import Health
from consensus.raft.state import State

REPEAT_US: Final = 60_000_000

_log = logging.getLogger(__name__)


class RaftEventLog:
    """Logs the Raft events of one replica. Each `state` is the core's, after the step that caused the event."""

    def __init__(self, tablet_id: str) -> None:
        self._tablet_id = tablet_id
        self._is_leader = False
        self._followed_term = 0                 # the last term whose leader was logged
        self._pre_election_term = 0             # of the last pre-election that was logged
        self._pre_election_us = 0
        self._omitted_count = 0                 # pre-elections since then
        self._failed_peers: set[str] = set()

    def role_changed(self, change: RoleChanged, state: State) -> None:
        was_leader, self._is_leader = self._is_leader, change.role is Role.LEADER
        if was_leader:
            self._failed_peers.clear()
            self._info(f"stepped down as leader in term {change.term}")
        if change.role is Role.LEADER:
            self._info(f"won the election and became leader in term {change.term}")
        elif change.role is Role.PRE_CANDIDATE:
            self._pre_election(change.term + 1, state)
        elif change.role is Role.CANDIDATE:
            self._info(f"starting an election for term {change.term}: {_election_reason(state)}")
        elif change.leader_id is not None and change.term != self._followed_term:
            self._followed_term = change.term
            self._info(f"following leader {_peer_text(change.leader_id, state)} in term {change.term}")

    def config_committed(self, config: Config) -> None:
        self._info(f"committed a new Raft config with the voters {members_text(config)}")

    def health_changed(self, state: State) -> None:
        peers = {} if state.leadership is None else state.leadership.progress
        failed = {name: peer.reported_health for name, peer in peers.items()
                  if peer.reported_health in (Health.FAILED, Health.FAILED_UNRECOVERABLE)}
        for name, health in failed.items():
            if name not in self._failed_peers:
                self._info(f"reporting peer {_peer_text(name, state)} as {health.name}, so that the master can evict "
                           "and re-replicate its replica")
        self._failed_peers = set(failed)

    def _pre_election(self, term: int, state: State) -> None:
        if term == self._pre_election_term and state.now_us < self._pre_election_us + REPEAT_US:
            self._omitted_count += 1
            return
        omitted = f" ({self._omitted_count} earlier attempts were not logged)" if self._omitted_count else ""
        self._pre_election_term, self._pre_election_us, self._omitted_count = term, state.now_us, 0
        self._info(f"starting a pre-election for term {term}: {_pre_election_reason(state)}{omitted}")

    def _info(self, text: str) -> None:
        _log.info("tablet %s: %s", self._tablet_id, text)


def _pre_election_reason(state: State) -> str:
    if state.leader_id is None:
        return "no leader is known"
    leader = _peer_text(state.leader_id, state)
    # Votes are withheld until one election timeout after the last heartbeat, or not at all once the connection is lost.
    if not state.withhold_until_us:
        return f"lost the connection to leader {leader}"
    silent_us = state.now_us - state.withhold_until_us + state.timing.election_timeout_us
    return f"no heartbeat from leader {leader} for {silent_us / 1e6:.1f} s"


def _election_reason(state: State) -> str:
    if state.configs.active.voters == (state.me,):
        return "this replica is the only voter"
    if state.election is not None and state.election.mode is Mode.FORCED:
        return "requested by a master, the leader or an operator"
    return "won the pre-election"


def _peer_text(name: str, state: State) -> str:
    peer = state.configs.active.peer(name)
    return f"{name} ({peer.address})" if peer is not None and peer.address else name
