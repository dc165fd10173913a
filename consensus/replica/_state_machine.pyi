from asyncio import AbstractEventLoop, Future
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final

from consensus.member._log_port import Applicable
from consensus.raft.messages import Payload, Run
from consensus.replica.request_table import RequestKey, RequestTable
from consensus.replica.state_machine import ApplyLog, StateMachine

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
