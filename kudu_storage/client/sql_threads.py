"""SQL for the asyncio client. DuckDB blocks, so statements run in worker threads, on a synchronous client.

- The two clients exchange their latest timestamps around each statement, so each sees the writes of the other. For
  that, the asyncio client also looks for new ranges after a statement that may have written.
- A cancelled call ends only when its statement has stopped, so nothing more is sent afterwards.
"""
import asyncio
import contextlib
import threading
from collections.abc import Callable, Mapping
from concurrent import futures  # Its ThreadPoolExecutor cannot be imported after the main thread has ended.
from typing import Any, Final

from kudu_storage.client.client import Client
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.errors import TabletClosed
lazy from kudu_storage.table.sql.connection import SqlConnection

# Interrupts repeat, because a query that begins clears them.
_INTERRUPT_INTERVAL_S: Final = 0.05


class _Call:
    """One call of sql(). Its worker calls begin(), and the event loop stop()."""

    future: asyncio.Future[Any]
    _connection: SqlConnection | None = None
    _is_stopped = False

    def begin(self, connection: SqlConnection) -> None:
        self._connection = connection
        if self._is_stopped:
            raise TabletClosed("the statement was stopped before it began")

    async def stop(self) -> None:
        self._is_stopped = True
        while self._connection is not None and not self.future.done():
            self._connection.interrupt()
            with contextlib.suppress(asyncio.CancelledError):  # The call ends only once its statement has stopped.
                await asyncio.wait([self.future], timeout=_INTERRUPT_INTERVAL_S)


class SqlThreads:
    """The workers of one client. They are its own, because the loop needs its default ones to resolve host names."""

    def __init__(self, cluster: Cluster, connect: Callable[[], Client]) -> None:
        self._cluster, self._connect = cluster, connect
        self._workers = futures.ThreadPoolExecutor(thread_name_prefix="kudu-storage SQL")
        self._calls: set[_Call] = set()
        self._connecting = threading.Lock()
        self._client: Client | None = None

    async def sql(self, **arguments: Any) -> Any:
        call = _Call()
        call.future = in_thread(self._run, call, arguments, executor=self._workers)
        self._calls.add(call)
        try:
            await asyncio.wait([call.future])
            return call.future.result()
        except asyncio.CancelledError as cancelled:
            await call.stop()
            if not call.future.cancel():
                cancelled.add_note(str(call.future.exception() or "the statement had already finished"))
            raise
        finally:
            self._calls.discard(call)
            if self._client is not None:
                # The asyncio client must see the statement's writes.
                self._cluster.observe(self._client.cluster.latest_timestamp)

    async def close(self) -> None:
        """Interrupt the running statements, and close the synchronous client."""
        await asyncio.gather(*(call.stop() for call in self._calls))
        await in_thread(self._workers.shutdown)
        if self._client is not None:
            await in_thread(self._client.close)

    def _run(self, call: _Call, arguments: Mapping[str, Any]) -> Any:
        with self._connecting:
            client = self._client = self._client or self._connect()
        # The statement must see the asyncio client's writes.
        client.run(_observe(client.cluster, self._cluster.latest_timestamp))
        relation = client._sql(**arguments, on_connect=call.begin)
        return None if relation is None else relation.materialize()


async def _observe(cluster: Cluster, timestamp: int) -> None:
    cluster.observe(timestamp)
