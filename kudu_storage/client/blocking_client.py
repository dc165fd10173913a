"""What scanners, sessions and SQL need of the synchronous client and of its tables. client.py has the rest."""
import os
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from typing import Any

from kudu_storage._native.base import uninterrupted
from kudu_storage.client.base_client import BaseClient
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.direct_calls import DirectCall
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.open_table import ConnectedTable
from kudu_storage.client.shared_loop import SharedLoop
from kudu_storage.common.process.forks import process_lock
from kudu_storage.common.process.process_end import Finalizer


class BlockingClient(BaseClient):
    """Runs the operations of the core on an event loop of its own."""

    _row_estimates: dict[str, tuple[float, int | None]]     # see scan_source.py

    def _set_up(self, latest_timestamp: int = 0) -> None:
        """Make a loop and a core for this process: the sockets that a fork inherits are its parent's."""
        self._loop = SharedLoop()
        self._cluster = self._loop.run(_called(self._new_cluster))
        self._cluster.observe(latest_timestamp)
        self._finalizer = Finalizer(self, _end, self._loop, self._cluster, os.getpid())
        self._pid = os.getpid()     # last: other threads read it without a lock

    @property
    def cluster(self) -> Cluster:
        """The asynchronous core that does the work, on the client's own event loop. For internal use."""
        if os.getpid() != self._pid:
            with uninterrupted, process_lock():
                if os.getpid() != self._pid:
                    self._set_up(self._cluster.latest_timestamp)
        return self._cluster

    @property
    def is_shut_down(self) -> bool:
        """Whether the exit of the interpreter has closed the client for good. Finalizers may still call it then."""
        return self._loop.is_closed

    def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine on the client's event loop and return its result. For internal use."""
        _ = self.cluster
        return self._loop.run(work)

    def _run_direct[Result](self, call: DirectCall[Result]) -> Result:
        """Like run(), for an operation that usually takes one RPC."""
        _ = self.cluster
        return self._loop.run_direct(call)

    def start[Result](self, work: Coroutine[Any, Any, Result]) -> Future[Result]:
        """Start a coroutine on the client's event loop without waiting for it. For internal use."""
        _ = self.cluster
        return self._loop.start(work)

    def _admin[Result](self, act: Callable[[Deadline], Awaitable[Result]]) -> Result:
        """Run `act` with the timeout for admin operations, and return its result."""
        async def timed() -> Result:
            return await act(self._deadline())

        return self.run(timed())

    def open_table(self, name: str, table_id: str | None = None) -> BlockingOpenTable:
        raise NotImplementedError

    def table_from(self, info: TableInfo) -> BlockingOpenTable:
        raise NotImplementedError

    def list_tables(self, match_substring: str | None = None) -> list[str]:
        """Return the names of all tables, or of those whose names contain `match_substring`."""
        return self.run(self._table_names(match_substring, soft_deleted=False))

    def soft_delete_table(self, table_name: str, reserve_seconds: int | None = None) -> None:
        """Drop a table so that recall_table() can restore it for `reserve_seconds`. With None or 0, it cannot."""
        self._admin(lambda deadline: self.cluster.catalog.delete(table_name, deadline, reserve_s=reserve_seconds or 0))


class BlockingOpenTable(ConnectedTable):
    client: BlockingClient

    def _fixed(self) -> BlockingOpenTable:
        """Return the table as it is now, in an object that does not follow later alterations."""
        return self


async def _called[Result](function: Callable[[], Result]) -> Result:
    return function()


def _end(loop: SharedLoop, cluster: Cluster, pid: int) -> None:
    """Close a client that is garbage collected, which its sessions prevent, or that is open at interpreter exit."""
    if os.getpid() == pid:
        loop.close(cluster.close)
