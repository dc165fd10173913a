"""The context manager that `RaftReplica.leadership()` returns. Runs in the replica's event loop."""
import asyncio
import contextlib
from types import TracebackType

from kudu_storage.background.tasks import start_task
from kudu_storage.errors import NotLeader, ReplicaError
lazy from consensus.replica.calls import ReplicaCalls


class Leadership:
    """Cancels the block when its term of leadership ends, in the way in which `asyncio.timeout()` does."""

    def __init__(self, replica: ReplicaCalls) -> None:
        self._replica = replica
        self._error: ReplicaError | None = None     # why the block was cancelled

    async def __aenter__(self) -> int:
        replica = self._replica
        while True:
            await replica._until(lambda: replica.is_leader)
            term = replica._core.term
            with contextlib.suppress(NotLeader):
                await replica.read_barrier(None)
                if self._leads_in(term):
                    break
        task = asyncio.current_task()
        assert task is not None
        self._task, self._cancel_count = task, task.cancelling()
        self._watch = start_task(self._cancel_at_end_of(term))
        return term

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None,
                        trace: TracebackType | None) -> None:
        self._watch.cancel()
        ending, self._error = self._error, None
        if ending is not None and self._task.uncancel() <= self._cancel_count and kind is asyncio.CancelledError:
            raise ending from None

    def _leads_in(self, term: int) -> bool:
        return self._replica.is_leader and self._replica._core.term == term

    async def _cancel_at_end_of(self, term: int) -> None:
        try:
            await self._replica._until(lambda: not self._leads_in(term))
            self._error = self._replica._require_member().not_leader()
        except ReplicaError as error:
            self._error = error
        self._task.cancel()
