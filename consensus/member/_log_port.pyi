from asyncio import AbstractEventLoop, Future, TimerHandle
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, final

from consensus.member.log_marks import LogMarks
from consensus.member.log_port import Events
from consensus.raft.messages import LogEnd, Payload, Run
from kudu_storage._native.wal.operations import Operation
from kudu_storage._native.wal.writer import Append, LogWriter
from kudu_storage.wal.log import Log
from kudu_storage.wal.log_batches import NativeRun

REQUEST_BYTES_MAX: Final[int]
COMMITS_S: Final[float]
SLOW_WRITE_S: Final[float]
SLOW_DISK_S: Final[float]

class Applicable(NamedTuple):
    """Operations to apply, and their runs, from which COMMITs are made."""

    operations: list[Operation]
    runs: list[NativeRun]

class Pending(NamedTuple):
    """An append or truncation that is not yet reported as durable. `token` is None for a truncation."""

    batch: int
    first: int
    token: Append | None

@final
class Proposed:
    """The raft.messages.Payload of proposals, and the timestamp that these operations get."""

    @property
    def payloads(self) -> list[bytes]: ...
    @property
    def timestamp(self) -> int: ...
    def __new__(cls, payloads: list[bytes], timestamp: int) -> Proposed: ...
    def write_to[Place](self, log: LogEnd[Place], runs: Sequence[Run]) -> Place: ...

def opaque(payloads: list[bytes], timestamp: int) -> tuple[Proposed, int]:
    """Implement ports.Stamp for a user's state machine: the operations of a batch share one timestamp."""

def applicable_in(part: Any, first: int, last: int) -> Applicable | None:
    """Return the operations from `first` to `last` that the cached batch `part` contains."""

class ReplicaLogBase:
    """The per-batch part of a ReplicaLog. Its creator sets `events` before the first append."""

    log: Log
    events: Events
    _writer: LogWriter
    _loop: AbstractEventLoop
    _marks: LogMarks
    _pending: list[Pending]
    _commit_timer: TimerHandle | None
    _fd: int
    def __init__(self, log: Log, loop: AbstractEventLoop, marks: LogMarks) -> None: ...
    def append(self, batch: int, runs: Sequence[Run], payload: Payload | None, timestamp: int) -> Future[None] | None:
        """Append a batch. If the log's queue is full, append nothing and return a future that says when to retry."""
    def append_payloads(self, run: Run, payloads: list[bytes], timestamp: int) -> Append: ...
    def append_entries(self, first: int, entries: bytes) -> Append: ...
    def append_in_place(self, first: int, encode: Callable[[LogWriter], Append | None]) -> Append:
        """Append operations from `first` on, which `encode` writes directly into the log's memory. `encode` returns
        None if they would not follow the last operation."""
    def append_commits(self, runs: list[NativeRun]) -> None:
        """Append COMMITs for applied operations. No caller waits for them, so they are written with the next batch."""
    def commits_queued(self) -> None:
        """Make sure that the queued COMMITs are written soon, even if no operation follows."""
    def write_short(self) -> None: ...
    def applicable(self, first: int, last: int) -> Applicable | None:
        """Return one batch of operations for the state machine, or None if it is not in the log cache."""
    def _wait_for(self, pending: Pending) -> None: ...
    def _on_event(self) -> None: ...
    def _wake_capacity_waiters(self) -> None: ...
