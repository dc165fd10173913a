from asyncio import Future
from collections.abc import Iterable
from typing import Any, Final

from consensus.member.ports import Outcome
from kudu_storage.common.times import Duration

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
