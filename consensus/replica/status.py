"""The values in which a replica reports its status. Pure."""
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from consensus.member.failures import PeerFailure
from consensus.member.peer_lag import PeerLag
from consensus.raft.configuration import Config
from consensus.raft.effects import Role
from kudu_storage.common.opid import OpId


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
    election timeout. `failures` has the last failure of each peer, on followers too. `is_removed` says that a peer has
    committed a config without this replica. `stalled_s` is 0 unless a committed operation has waited for the state
    machine for 10 s or more. A stalled leader hands the leadership over. Up to `agreed_index`, the outcomes of this
    replica's operations are known to be the majority's. `scrub` is like a log's `stats()["scrub"]`, or None.
    `lacks_acknowledged` says that the log is still being refilled after a loss, so that the replica cannot lead.
    `set_aside` lists the directories in which repairs have kept its earlier files, as of its start or its last repair.
    `why_not_ready` is None if the replica is ready, as `ready()` defines it.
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
    is_removed: bool = False
    stalled_s: float = 0.0
    agreed_index: int = 0
    scrub: dict[str, Any] | None = field(default=None, hash=False)
    lacks_acknowledged: bool = False
    set_aside: tuple[str, ...] = ()
    why_not_ready: str | None = None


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
