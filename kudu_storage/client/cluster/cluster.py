"""The core of a client: its state for a cluster, with the writer and the catalog that work on it."""
from collections.abc import Sequence
from typing import Any, Final

from kudu_storage.client.cluster.access import connection_options
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.catalog import Catalog
from kudu_storage.client.cluster.shared_task import SharedTask
from kudu_storage.client.cluster.state import ClusterState
from kudu_storage.client.cluster.writer import Writer
from kudu_storage.rpc.options import ConnectionOptions

_DISCONNECT_ROUNDS_MAX: Final = 3       # More would be needed only if other threads went on using the client.


class Cluster(ClusterState):
    """The core of a client. Create and use it on one event loop.

    Args:
        masters: The addresses of some or all masters.
        options: The options of all connections; see access.py.
        rpc_timeout_s: The timeout of one RPC to a master.
    """

    def __init__(self, masters: Sequence[Address], options: ConnectionOptions | None = None, *,
                 rpc_timeout_s: float = 10.0) -> None:
        super().__init__(masters, options or connection_options(), rpc_timeout_s)
        self.writer = Writer(self)
        self.catalog = Catalog(self)

    async def disconnect(self, grace_s: float) -> None:
        """Close all connections, and stay usable. RPCs in flight get `grace_s` to finish."""
        await self._abandon_lookups()
        for _ in range(_DISCONNECT_ROUNDS_MAX):
            if (leader := self.masters.known_leader) is not None:
                self.masters.forget(leader)
            self.writer.drop_overdue()
            await self.servers.reconnect(grace_s)
            if not await self._abandon_lookups():       # An operation that has ended meanwhile may have left one.
                return

    async def _abandon_lookups(self) -> bool:
        """End those that have outlived their callers, and would open connections. Returns whether there were any."""
        lookups: list[SharedTask[Any]] = [*self.locations.loads.values(), self.masters.search]
        return True in [await lookup.abandon() for lookup in lookups]

    async def close(self) -> None:
        self.writer.drop_overdue()
        await self.servers.close()
