"""SQL for asyncio. DuckDB blocks, so a statement runs in a worker thread.

A cancelled call ends only when its statement has stopped, so nothing more is written afterwards.
"""
import asyncio
import contextlib
from collections.abc import Callable
from concurrent import futures
from typing import Any, Final

from kudu_storage.common.background.blocking import in_thread
from kudu_storage.errors import TabletClosed

# Interrupts repeat, because a query that begins clears them.
_INTERRUPT_INTERVAL_S: Final = 0.05


class SqlCall:
    """One call of sql(). `run` takes `on_connect`, and returns a lazy relation or None."""

    _connection: Any = None     # the statement's SqlConnection
    _is_stopped = False

    def __init__(self, run: Callable[..., Any], workers: futures.Executor) -> None:
        self._future: asyncio.Future[Any] = in_thread(self._run, run, executor=workers)

    async def result(self) -> Any:
        """Return a relation that holds its rows in memory, or None."""
        try:
            await asyncio.wait([self._future])
            return self._future.result()
        except asyncio.CancelledError as cancelled:
            await self.stop()
            if not self._future.cancel():
                cancelled.add_note(str(self._future.exception() or "the statement had already finished"))
            raise

    async def stop(self) -> None:
        self._is_stopped = True
        while self._connection is not None and not self._future.done():
            self._connection.interrupt()
            with contextlib.suppress(asyncio.CancelledError):  # The call ends only once its statement has stopped.
                await asyncio.wait([self._future], timeout=_INTERRUPT_INTERVAL_S)

    def _run(self, run: Callable[..., Any]) -> Any:
        return None if (relation := run(on_connect=self._begin)) is None else relation.materialize()

    def _begin(self, connection: Any) -> None:
        self._connection = connection
        if self._is_stopped:
            raise TabletClosed("the statement was stopped before it began")
