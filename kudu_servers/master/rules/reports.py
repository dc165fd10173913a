"""What the catalog learns about a tablet from the report of one replica. Pure.

Reports can be late, duplicated or from stale replicas, and a faulty server may report anything.

- Neither the configuration's index nor the term ever decreases. Each is taken from whichever source is newer.
- A term has one leader. A report that names another is ignored.
- A replica is tombstoned only if a configuration newer than its own omits it, or if the leader confirms that the change
  which was to add it was aborted. The request carries the configuration's index, so a replica that was added again in
  the meantime rejects it.
- `kudu master unsafe_rebuild` stores tablets as RUNNING and without members. The first credible report names them.
- A tablet copy that overlaps its replica's eviction brings the very configuration that omits the replica. So does one
  that an operator makes in order to add the replica. It is tombstoned unless it is added within a grace period.
"""
from typing import Final, NamedTuple

from consensus.transport.configs import PEERS_MAX
from kudu_servers.master.rules.entries import TabletState, copy_of
from kudu_storage.common.protos import pb

_RUNNING: Final = 1             # TabletStatePB
_WITHOUT_DATA: Final = (2, 3)   # TabletDataState: deleted, tombstoned
_PEER_BYTES_MAX: Final = 512


class Known(NamedTuple):
    """A summary of a ConsensusStatePB. `leader` is empty if none is known."""

    term: int
    leader: bytes
    config_index: int
    members: tuple[bytes, ...]

    @classmethod
    def of(cls, state: pb.ConsensusStatePB) -> Known:
        config, leader = state.committed_config, str(state.leader_uuid).encode()
        members = tuple([peer.permanent_uuid for peer in config.peers[:PEERS_MAX + 1]])
        return cls(state.current_term, leader if leader in members else b"",
                   config.opid_index if config.HasField("opid_index") else -1, members)


def is_evicted(known: Known, reporter: bytes, report: pb.ReportedTabletPB) -> bool:
    """Whether a configuration newer than the reporter's own leaves it out, so that it can be tombstoned."""
    if reporter in known.members or report.tablet_data_state in _WITHOUT_DATA:
        return False
    return Known.of(report.consensus_state).config_index < known.config_index


def is_stray(known: Known, reporter: bytes, report: pb.ReportedTabletPB) -> bool:
    """Whether the reporter has a running replica although its own configuration leaves it out too."""
    return reporter not in known.members and report.state == _RUNNING and \
        report.consensus_state.HasField("committed_config") and \
        reporter not in Known.of(report.consensus_state).members


def is_being_added(known: Known, reporter: bytes, report: pb.ReportedTabletPB) -> bool:
    """Return whether the reporter is a member only by a pending configuration, which may never be committed."""
    return reporter not in known.members and \
        any(peer.permanent_uuid == reporter for peer in report.consensus_state.pending_config.peers)


def has_no_pending_change(known: Known, leader_state: pb.ConsensusStatePB, term: int) -> bool:
    """Return whether the known leader, in this term or a later one, has the known configuration and no other."""
    return Known.of(leader_state) == known and known.term >= term and not leader_state.HasField("pending_config")


def is_credible(known: Known, reporter: bytes, state: pb.ConsensusStatePB) -> bool:
    """Return whether a replica of this tablet can have the reported consensus state."""
    reported, config = Known.of(state), state.committed_config
    if len(reported.members) > PEERS_MAX or len(set(reported.members) - {b""}) != len(reported.members) or \
            config.ByteSize() > _PEER_BYTES_MAX * len(reported.members) or \
            not any(peer.member_type == peer.VOTER for peer in config.peers):
        return False
    # A term has only one leader.
    if reported.term == known.term and reported.leader and known.leader not in (b"", reported.leader):
        return False
    return reporter in known.members + reported.members


def learned(entry: pb.SysTabletsEntryPB, known: Known, reported: Known,
            report: pb.ReportedTabletPB) -> pb.SysTabletsEntryPB | None:
    """Return the tablet's new entry after a credible report, or None if it does not change."""
    if entry.state == TabletState.PREPARING:    # no server has been asked to create it
        return None
    # Tools that repair a cluster rewrite configurations and keep their index; a new leader's is the one in use.
    is_newer = (reported.config_index, reported.term if reported.leader else 0) > (known.config_index, known.term)
    has_config = is_newer or not known.members      # A rebuilt catalog has tablets without members.
    members = reported.members if has_config else known.members
    has_leader = reported.leader in members \
        and (reported.term > known.term or (reported.term == known.term and not known.leader))
    begins = entry.state == TabletState.CREATING and report.state == _RUNNING and bool(reported.leader)
    if not (has_config or has_leader or begins):
        return None
    entry = copy_of(entry)
    state = entry.consensus_state
    if begins:
        entry.state, entry.state_msg = TabletState.RUNNING, b"Tablet reported with an active leader"
    if has_config:
        state.ClearField("pending_config")
        state.committed_config.CopyFrom(report.consensus_state.committed_config)
        for peer in state.committed_config.peers:
            peer.ClearField("health_report")
    if has_leader:
        state.current_term, state.leader_uuid = reported.term, reported.leader.decode()
    elif known.leader not in members:
        state.ClearField("leader_uuid")
    return entry
