from asyncio import AbstractEventLoop, Future
from collections.abc import Callable, Sequence
from typing import final

from consensus.member._native import Call
from consensus.member.member import Member
from consensus.member.ports import Outcome
from consensus.raft.messages import Payload, Run
from kudu_servers.tablet_replica.clean_time import CleanTime
from kudu_servers.tablet_replica.decider import Decider
from kudu_servers.tablet_replica.machine import Host
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage._native.base import Durations, HybridClock
from kudu_storage.rpc.services import Later, Request, Trace
from kudu_storage.tablet.replica.replicated import Proposal
from kudu_storage.tablet.replica.replicated.admission import Admission
from kudu_storage.tablet.replica.replicated.log_applier import LogApplier
from kudu_storage.tablet.replica.replicated.store import ReplicaStore

# -- _clean_time.pyx ---------------------------------------------------------------------------------------------------
class CleanTimeBase:
    """Advances the clean time. A subclass provides _wake(), which is called when `time` advances while readers wait."""

    time: int
    _waiting: dict[Future[bool], Callable[[], bool]]     # and whether each is due

    def __init__(self, time: int) -> None: ...

# -- _machine.pyx ------------------------------------------------------------------------------------------------------
class MachineBase:
    """Applies committed batches. A subclass provides the hooks that _machine.pyx lists."""

    applied: int
    clean: CleanTime
    stages: Stages
    _committed: int
    _shared: Shared
    _applier: LogApplier
    _report_at_bytes: int
    _in_pool: bool
    _closed: bool
    _idle: Future[None] | None

    def __init__(self, shared: Shared, store: ReplicaStore, host: Host, clean: CleanTime, stages: Stages) -> None: ...
    def report_to(self, member: Member, proposer: ProposerBase) -> None:
        """Notify `member` and `proposer` of each applied batch. Call this before the member starts."""
    def begin(self, runs: Sequence[Run], payload: Payload | None) -> None: ...
    def commit(self, index: int) -> None: ...
    def safe_time(self, timestamp: int) -> None: ...
    def _apply_next(self) -> None: ...

# -- _proposer.pyx -----------------------------------------------------------------------------------------------------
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
    _admission: Admission | None                    # None: writes wait, or this replica does not lead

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
