from asyncio import AbstractEventLoop, Future, TimerHandle
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple, final

from consensus.member.driver import Driver
from consensus.member.log_port import Events
from consensus.member.member import BatchWatcher
from consensus.member.ports import Callers, Clock, Outcome, Random, Stamp, StateMachine
from consensus.member.ports import Log as LogPort
from consensus.member.reads import Reads
from consensus.raft.core import Raft
from consensus.raft.messages import LogEnd, Payload, Run
from consensus.raft.state import State
from consensus.transport._native import FastPathEntry, FastPathWire
from kudu_storage._native.base import HybridClock, TimerWheel
from kudu_storage._native.wal import Append, LogWriter, Operation
from kudu_storage.errors import KuduStorageError
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log_batches import NativeRun

# -- _log_port.pyx -----------------------------------------------------------------------------------------------------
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

    log: BaseLog
    events: Events
    _writer: LogWriter
    _loop: AbstractEventLoop
    _marks: LogMarks
    _pending: list[Pending]
    _commit_timer: TimerHandle | None
    _fd: int
    def __init__(self, log: BaseLog, loop: AbstractEventLoop, marks: LogMarks) -> None: ...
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

# -- _driver.pyx -------------------------------------------------------------------------------------------------------
@final
class Proposals:
    """Proposals that the core has not seen yet. The batch grows until it is stepped."""

    payloads: list[Any]
    calls: list[Call]
    size_bytes: int

class DriverBase(FastPathEntry):
    """The per-batch part of a Driver. Driver.__init__ sets and documents the fields."""

    raft: Raft
    failure: BaseException | None
    unstepped_bytes: int
    _loop: AbstractEventLoop
    _clock: Clock
    _random: Random
    _log: LogPort
    _machine: StateMachine
    _callers: Callers
    _stamp: Stamp
    _inputs: deque[Any]
    _proposals: Proposals | None
    _unappended: list[Call] | None
    _blocked: Future[Any] | None
    _running: bool
    _timer: TimerHandle | None
    _awaited: dict[str, list[tuple[int, int]]]
    _now_us: int
    _ahead: set[str]
    _response_timeout_us: int
    _watches_responses: bool
    def propose(self, payloads: list[Any], size_bytes: int, call: Call) -> None:
        """Add operations to the next batch. A batch collects proposals until the loop's follow-ups run or, while an
        earlier batch is in flight, until those of the next iteration do."""
    def durable(self, batch: int) -> None:
        """Take the log's report that `batch` is durable."""
    def _take_batch(self, batch: Proposals) -> tuple[Payload, int, int]:
        """Close the batch for the fast path or the core. Returns its payload and its first and last timestamps."""
    def _use_fast_path(self, wire: FastPathWire) -> None: ...
    def _schedule(self, at_us: int) -> None: ...
    def _on_timer(self) -> None: ...
    def _await_response(self, peer: str, seq: int) -> None: ...
    def _silent_peers(self) -> list[str]: ...
    def _responded(self, peer: str, seq: int) -> None: ...

# -- log_marks.pyx -----------------------------------------------------------------------------------------------------
MARKS_MAX: Final[int]

@final
class LogMarks:
    """Samples of the log's index and size over time."""

    @property
    def count(self) -> int: ...
    @property
    def total_bytes(self) -> int: ...
    def note(self, last: int, size_bytes: int, now: float) -> None:
        """Record an appended batch that ends at the index `last`."""
    def cut(self, after: int) -> None:
        """Drop the marks of the truncated operations above `after`."""
    def forget_before(self, index: int) -> None:
        """Drop the marks that only queries below `index` would need."""
    def total_at(self, index: int) -> int:
        """Return the size of the complete batches up to `index`."""
    def behind(self, index: int, now: float) -> tuple[int, float]:
        """Return the size in bytes of the operations after `index`, and the age in seconds of the first of them."""

# -- rounds.pyx --------------------------------------------------------------------------------------------------------
TICKS_PER_S: Final[int]

@final
class Failure:
    """Wraps an exception, such as one from apply(), that is delivered instead of a result."""

    def __init__(self, error: BaseException) -> None: ...
    @property
    def error(self) -> BaseException: ...

@final
class Unconfirmed:
    """Stands for a result that `future` will have. Its call goes on waiting, while later calls get theirs."""

    def __init__(self, future: Future[Failure]) -> None: ...
    @property
    def future(self) -> Future[Failure]: ...

class Call:
    """One call of propose() or propose_many(), for `count` consecutive operations.

    With `many`, its result is the list of their results, or the first failure.
    """

    def __init__(self, future: Outcome, count: int, many: bool) -> None: ...
    @property
    def future(self) -> Outcome: ...
    @property
    def count(self) -> int: ...
    def settle(self, result: Any) -> None:
        """Deliver the result, or the exception that a Failure wraps."""
    def fail(self, error: KuduStorageError) -> None: ...

def fail_calls(calls: Iterable[Call], error: KuduStorageError) -> None: ...

@final
class Rounds:
    """This replica's proposed batches that were appended to its log and have no outcome yet."""

    def __len__(self) -> int: ...
    def appended(self, term: int, first: int, last: int, calls: list[Call]) -> None:
        """Record an appended batch. `calls` is kept and must not change."""
    def applied(self, term: int, first: int, results: list[Any]) -> None:
        """Complete the calls that are decided now that the operations from `first` on, all of `term`, are applied."""
    def fail_all(self, why: str) -> None:
        """Fail all waiting calls with a Timeout: their outcome will stay unknown."""

@final
class Timeouts:
    """Fails each proposal that has no outcome by its deadline."""

    @property
    def _wheel(self) -> TimerWheel: ...
    def __init__(self, loop: AbstractEventLoop) -> None: ...
    def add(self, call: Call, timeout_s: float) -> None:
        """Fail `call` unless it completes within `timeout_s`."""
    def close(self) -> None:
        """Drop all deadlines without failing their calls. The object may be used again."""

# -- _member.pyx -------------------------------------------------------------------------------------------------------
class MemberBase:
    """The per-batch part of a Member. A subclass sets `driver`, `port` and `_reads`, and provides not_leader()."""

    driver: Driver
    watcher: BatchWatcher | None
    marks: LogMarks
    uncommitted_bytes_max: int
    _reads: Reads
    _rounds: Rounds
    _timeouts: Timeouts

    def __init__(self, loop: AbstractEventLoop, state: State, payload_bytes_max: int,
                 uncommitted_bytes_max: int) -> None: ...
    @property
    def is_leader(self) -> bool: ...
    def propose(self, call: Call, payloads: list[Any], size_bytes: int, timeout: float | None) -> None:
        """Replicate operations at consecutive indexes. Raises NotLeader, InvalidArgument or ProposalsFull; all other
        outcomes are delivered through `call`."""
    def limit_payloads(self, payload_bytes_max: int) -> None:
        """Change the size of the largest proposal."""
    def applied(self, term: int, first: int, results: list[Any]) -> None:
        """Deliver the state machine's results for the operations from `first` on, which all belong to `term`."""
    def appended(self, batch: int, term: int, first: int, last: int, token: object) -> None: ...
    def logged(self, batch: int) -> None: ...
    def committed(self) -> None: ...

# -- clock.pyx ---------------------------------------------------------------------------------------------------------
class LoopClock:
    timestamp: Callable[[], int]
    reading: Callable[[], int]
    is_plausible: Callable[[int], bool]
    observe: Callable[[int], None]

    def __init__(self, loop: AbstractEventLoop, hybrid: HybridClock | None = None) -> None: ...
    def now_us(self) -> int: ...

def elapsed_us() -> int: ...

class SystemRandom:
    draw: Callable[[], float]
