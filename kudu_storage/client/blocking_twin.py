"""The synchronous client on which an asyncio client runs its SQL and its transactions, in worker threads.

The two exchange their latest timestamps around each use, so each sees the writes of the other.
"""
import asyncio
import threading
from collections.abc import Callable
from concurrent import futures  # Its ThreadPoolExecutor cannot be imported after the main thread has ended.
from typing import Any

from kudu_storage.client.client import Client
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.table.async_sql import SqlCall


class BlockingTwin:
    """Its workers are its own, because the loop needs its default ones to resolve host names."""

    def __init__(self, cluster: Cluster, connect: Callable[[], Client]) -> None:
        self._cluster, self._connect = cluster, connect
        self._workers = futures.ThreadPoolExecutor(thread_name_prefix="kudu-storage SQL")
        self._calls: set[SqlCall] = set()
        self._connecting = threading.Lock()
        self._client: Client | None = None

    def client(self) -> Client:
        """Call it in a worker thread."""
        with self._connecting:
            if self._client is None:
                self._client = self._connect()
                self._client.cluster.propagation.last_writes = self._cluster.propagation.last_writes
        self._client.run(_observe(self._client.cluster, self._cluster.latest_timestamp))
        return self._client

    async def sql(self, table_of: Callable[[Client], Any] = lambda _: None, **arguments: Any) -> Any:
        """`table_of` returns the only table that the statement knows, if there is one."""
        def run(on_connect: Any) -> Any:
            return (client := self.client())._sql(**arguments, table=table_of(client), on_connect=on_connect)

        self._calls.add(call := SqlCall(run, self._workers))
        try:
            return await call.result()
        finally:
            self._calls.discard(call)
            if self._client is not None:
                self._cluster.observe(self._client.cluster.latest_timestamp)

    async def close(self) -> None:
        """Interrupt the running statements, and close the synchronous client."""
        await asyncio.gather(*(call.stop() for call in self._calls))
        await in_thread(self._workers.shutdown)
        if self._client is not None:
            await in_thread(self._client.close)


async def _observe(cluster: Cluster, timestamp: int) -> None:
    cluster.observe(timestamp)
