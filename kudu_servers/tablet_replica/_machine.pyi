from asyncio import Future
from collections.abc import Sequence

from consensus.member.member import Member
from consensus.raft.messages import Payload, Run
from kudu_servers.tablet_replica._proposer import ProposerBase, Stages
from kudu_servers.tablet_replica.clean_time import CleanTime
from kudu_servers.tablet_replica.machine import Host
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage.local_replica.replicated.log_applier import LogApplier
from kudu_storage.local_replica.replicated.store import ReplicaStore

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
