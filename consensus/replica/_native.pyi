from asyncio import AbstractEventLoop, Future
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, Final, NamedTuple

from consensus.member._native import Applicable
from consensus.member.ports import Outcome
from consensus.raft.messages import Payload, Run
from consensus.replica.state_machine import ApplyLog, StateMachine
from kudu_storage.common.times import Duration

# -- _state_machine.pyx ------------------------------------------------------------------------------------------------
THIS_CALLBACK: Final[object]
TIME_SLICE_S: Final[float]

def is_request(payload: bytes) -> bool:
    """Return whether the payload has the header of a client's request (client_wire.py)."""

class ApplierBase:
    """Applies committed batches. A subclass provides the hooks that the module's docstring lists."""

    machine: StateMachine
    applied: int
    committed: int
    commits_until: int
    inside: object
    is_in_doubt: bool
    watched_index: int
    _stops_at_doubt: bool
    _log: ApplyLog
    _loop: AbstractEventLoop
    _on_failed: Callable[[BaseException], None]
    _requests: RequestTable
    _batches: list[Applicable]
    _is_waiting: bool
    _busy: bool
    _closed: bool
    _held: bool
    _idle: Future[None] | None

    def __init__(self, machine: StateMachine, log: ApplyLog, loop: AbstractEventLoop, applied: int, commits_until: int,
                 on_applied: Callable[[int, int, list[Any]], None],
                 on_failed: Callable[[BaseException], None]) -> None: ...
    def begin(self, runs: Sequence[Run], payload: Payload | None) -> None: ...
    def safe_time(self, timestamp: int) -> None: ...
    def commit(self, index: int) -> None:
        """Allow the operations up to `index` to be applied."""
    def _resume(self) -> None:
        """Continue in the loop's next iteration, if more operations are committed."""
    def _become_idle(self) -> None: ...
    def _apply_until(self, until_s: float, results: list[Any]) -> Coroutine[Any, Any, Any] | None:
        """Add results until the batch ends, the time is over, or apply() returns a coroutine, which is returned."""
    def _respond(self, key: RequestKey, index: int, result: object) -> bytes:
        """Keep the outcome of a client's request for its retries, and return the response."""
    def _deliver(self, results: list[Any]) -> int:
        """Count the next operations as applied, and pass their results on."""

# -- request_table.pyx -------------------------------------------------------------------------------------------------
class Limits(NamedTuple):
    session_count: int
    request_count: int

RequestKey = tuple[bytes, int]

class RequestTable:
    """The sessions of one replica's clients, least recently used first."""

    def __init__(self, limits: Limits = ..., outcome_bytes_max: int = ...) -> None: ...
    def __len__(self) -> int: ...
    def admit(self, request: bytes, index: int) -> RequestKey | bytes: ...
    def remember(self, key: RequestKey, outcome: bytes) -> None: ...
    def encode(self) -> bytes: ...
    def restore(self, data: bytes) -> None: ...
    def check(self) -> None: ...

# -- _calls.pyx --------------------------------------------------------------------------------------------------------
TIMEOUT_S: Final[float]

class ReplicaBase:
    """The submit methods of a replica. A subclass sets the attributes and provides _require_member()."""

    def submit(self, payload: bytes, timeout: Duration | None = 10.0) -> Future[Any]:
        """Propose an operation like `propose()`, but return a future immediately.

        Errors that are known at once, such as `NotLeader` and `ProposalsFull`, are raised; all others arrive through
        the future. Cancelling the future does not withdraw the proposal. Call this in the replica's event loop.
        `apply()` may call it, but must not wait for the future.
        """
    def submit_many(self, payloads: Iterable[bytes], timeout: Duration | None = 10.0) -> Future[list[Any]]:
        """Propose a batch like `propose_many()`, but return a future immediately. See `submit()`."""
    def submit_for(self, outcome: Outcome, payload: bytes, timeout: Duration | None = 10.0) -> None:
        """Like `submit()`, but deliver the result to `outcome`, such as a `kudu_storage.rpc.Request`.

        The result is delivered in the callback that applied the operation, so a server can respond to many RPCs with
        one write.
        """
    def submit_each_for(self, outcome: Outcome, payloads: list[bytes], timeout: Duration | None = 10.0) -> None:
        """Like `submit_for()` for several operations, such as those of a `kudu_storage.rpc.Requests`.

        `outcome` receives a list with the result or exception of each operation, or one exception for all of them.
        """
    def _submit_requests(self, outcome: Outcome, requests: list[bytes], timeout: Duration | None) -> None: ...
    def _reject_reentry(self) -> None:
        """Raise WithinStateMachine if the caller is the state machine itself, which would deadlock."""
    def _applied(self, term: int, first: int, results: list[Any]) -> None: ...
