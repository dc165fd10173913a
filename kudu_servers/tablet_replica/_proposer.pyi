from asyncio import AbstractEventLoop
from collections.abc import Callable
from typing import final

from consensus.member.member import Member
from consensus.member.ports import Outcome
from consensus.member.rounds import Call
from consensus.raft.messages import Payload
from kudu_servers.tablet_replica.decider import Decider
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage.common.durations import Durations
from kudu_storage.common.hybrid_clock import HybridClock
from kudu_storage.local_replica.replicated import Proposal
from kudu_storage.local_replica.replicated.admission import Admission
from kudu_storage.local_replica.replicated.store import ReplicaStore
from kudu_storage.rpc.services import Later, Request, Trace

@final
class WriteHandler:
    """Handles the Write RPC.

    Args:
        running: returns the running tablet with an id, or raises TabletRefusal.
        check: raises if the caller may not write to the tablet.
    """

    def __init__(self, running: Callable[[str], ReplicatedTablet],
                 check: Callable[[Request, Proposal, ReplicatedTablet], None] | None) -> None: ...
    def write(self, request: Request) -> Later: ...

class ProposerBase:
    """Validates and proposes writes. A subclass provides _hold() for writes that must wait, and _caught_up()."""

    memory_rejections: int                          # writes rejected at the server's memory limit
    backlog_rejections: int                         # and because too many of the tablet's are uncommitted
    is_deciding: bool                               # the decider has writes, so later ones queue behind them
    _has_version_column: bool
    _decider: Decider
    _member: Member
    _in_flight: dict[tuple[bytes, int], Outcome]    # by client and number
    _admission: Admission | None                    # None: writes wait (proposer.L1), or this replica does not lead

    def __init__(self, shared: Shared, store: ReplicaStore, member: Member) -> None: ...
    def write(self, write: Proposal, request: Request) -> None:
        """Propose the write, and respond to the request now or later."""
    def applied(self, index: int) -> None:
        """Record that the operations up to `index` are applied."""
    def _propose(self, proposal: Proposal, outcome: Outcome, timeout_s: float | None = None) -> None:
        """Propose an operation, or raise TabletRefusal."""

def stamp(clock: HybridClock, proposals: list[Proposal], first: int) -> tuple[Payload, int]:
    """Implement replica.ports.Stamp. Each operation gets its own timestamp, which identifies its row versions."""

@final
class Stages:
    """Measures the stages of a tablet's writes. Implements replica.member.BatchWatcher."""

    queue: Durations
    replicate: Durations
    apply: Durations        # the tablet's machine adds to it
    waiting: Trace          # of writes that are not proposed yet

    def __init__(self, tablet_id: str, loop: AbstractEventLoop) -> None: ...
    def proposed(self, batch: int, last: int, calls: list[Call]) -> None: ...
    def logged(self, batch: int) -> None: ...
    def committed(self, index: int, now: float) -> None: ...
    def replaced(self, first: int) -> None:
        """Record that another leader's operations replace those from `first` on."""
