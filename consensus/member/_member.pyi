from asyncio import AbstractEventLoop
from typing import Any

from consensus.member.driver import Driver
from consensus.member.log_marks import LogMarks
from consensus.member.member import BatchWatcher
from consensus.member.reads import Reads
from consensus.member.rounds import Call, Rounds, Timeouts
from consensus.raft.state import State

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
