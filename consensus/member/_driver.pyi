from asyncio import AbstractEventLoop, Future, TimerHandle
from collections import deque
from typing import Any, final

from consensus.member.ports import Callers, Clock, Log, Random, Stamp, StateMachine
from consensus.member.rounds import Call
from consensus.raft.core import Raft
from consensus.raft.messages import Payload
from consensus.transport.fast_path_wire import FastPathEntry, FastPathWire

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
    _log: Log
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
