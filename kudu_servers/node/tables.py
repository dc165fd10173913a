"""A node's clients, and their tables, whose local lookups read the node's own replicas."""
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import cached_property
from typing import Any, Final, Self

from kudu_servers.node.home import Home
from kudu_servers.node.local_reads import MISS, LocalReader
from kudu_storage.client import aio
from kudu_storage.client.base_client import BaseClient
from kudu_storage.client.client import Client, Table
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.consistency import Consistency, ReadLevel, read_level
from kudu_storage.client.cluster.direct_calls import DirectCall, complete
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.open_table import OpenTable
from kudu_storage.client.settings import ClientSettings
from kudu_storage.common.arguments import values_in
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.times import Duration
from kudu_storage.table.key_ranges import WantedRange
from kudu_storage.table.methods import At
from kudu_storage.table.result import Row
from kudu_storage.tablet.scans.range_reads import Blocks

_LOCAL: Final = ReadLevel.LOCAL


class _Lookups(OpenTable):
    """What the blocking and the asyncio table share."""

    client: Any     # The node's, or a plain client if the table was unpickled.

    @cached_property
    def _local(self) -> LocalReader:
        return LocalReader(self.client, self.client.home.replicas, self._keys, waits=isinstance(self, Table))

    def _is_here(self, level: ReadLevel) -> bool:
        return level is _LOCAL and isinstance(self.client, _NodeClient)     # An unpickled table has no node.

    def _find_here(self, keys: Iterable[Any],
                   timeout: Duration | None) -> list[Row | None] | DirectCall[list[Row | None]]:
        """Return the rows if this process has them, or else the call that gets them."""
        cluster, keys = self.client.cluster, list(values_in(keys, "keys", "get_many([key])", self._keys.names))
        rows: list[Row | None] = self._local.get_many(cluster, keys)
        return rows if rows is not MISS else self._local.by_rpc(
            cluster, self.client.home.tserver, keys, self._lookup(cluster, keys, None, timeout, _LOCAL))


class NodeTable(_Lookups, Table):
    """A table of a `Node`. It is the client's `Table`, but a local lookup reads the node's own replica."""

    _open: Callable[[], NodeTable]

    @classmethod
    def _deferred(cls, open_table: Callable[[], NodeTable]) -> Self:
        """Return a table that its first use opens, for a process that has yet to fork."""
        table = cls.__new__(cls)
        table._open = open_table
        return table

    @cached_property
    def info(self) -> TableInfo:        # type: ignore[override]
        """The table's metadata, as the masters describe it."""
        return self._open().info

    @cached_property
    def client(self) -> Client:         # type: ignore[override]
        """The node's client in this process."""
        return self._open().client

    def get(self, key: Any, *, at: At = None, timeout: Duration = 30.0, linearizable: bool = False,
            consistency: Consistency | None = None) -> Row | None:
        """Return the row with this primary key, or None. The arguments are those of the client's `Table.get()`.

        With consistency="local", the row comes from this node's replica, which may lag but has the writes of this
        process. That needs no RPC in the process that serves the node.
        """
        level = read_level(self.consistency, consistency, at, linearizable)
        if self._is_here(level) and (row := self._local.get(key)) is not MISS:
            return row      # type: ignore[no-any-return]
        return self._find([key], at, timeout, level)[0]

    def _find(self, keys: Iterable[Any], at: At, timeout: Duration | None, level: ReadLevel) -> list[Row | None]:
        if not self._is_here(level):
            return super()._find(keys, at, timeout, level)
        found = self._find_here(keys, timeout)
        return found if isinstance(found, list) else self.client._run_direct(found)

    def _find_range(self, keys: WantedRange, at: At, timeout: Duration | None, level: ReadLevel) -> Blocks:
        if self._is_here(level) and (
                blocks := self._local.get_range(self._local.replicas_for(keys), keys, waits=True)) is not None:
            return blocks
        return super()._find_range(keys, at, timeout, level)

    def __reduce__(self) -> tuple[Any, ...]:
        return _reopened, (self.client.settings, self.name, self.id)


class AsyncNodeTable(_Lookups, aio.Table):
    """A table of a `Node` for asyncio, with the defaults of `NodeTable`. A local lookup never waits for a disk."""

    async def get(self, key: Any, *, at: At = None, timeout: Duration | None = 30.0, linearizable: bool = False,
                  consistency: Consistency | None = None) -> Row | None:
        """See `NodeTable.get()`."""
        level = read_level(self.consistency, consistency, at, linearizable)
        if self._is_here(level) and (row := self._local.get(key)) is not MISS:
            return row      # type: ignore[no-any-return]
        return (await self._find([key], at, timeout, level))[0]

    async def _find(self, keys: Iterable[Any], at: At, timeout: Duration | None, level: ReadLevel) -> list[Row | None]:
        if not self._is_here(level):
            return await super()._find(keys, at, timeout, level)
        found = self._find_here(keys, timeout)
        return found if isinstance(found, list) else await complete(found)

    async def _find_range(self, keys: WantedRange, at: At, timeout: Duration | None, level: ReadLevel) -> Blocks:
        """A local range that is long or needs the disk is read in a thread."""
        if self._is_here(level):
            tablets = self._local.replicas_for(keys)
            blocks = self._local.get_range(tablets, keys, waits=False)
            if blocks is None and tablets:
                blocks = await in_thread(lambda: self._local.get_range(tablets, keys, waits=True))
            if blocks is not None:
                return blocks
        return await super()._find_range(keys, at, timeout, level)


class _NodeClient(BaseClient):
    """A client that follows the stored membership, and connects at its first use."""

    home: Home

    @property
    def master_addrs(self) -> list[str]:
        return list(map(str, self.home.masters()))

    @property
    def settings(self) -> ClientSettings[BaseClient]:
        return replace(self._settings, masters=tuple(self.master_addrs))

    @settings.setter
    def settings(self, settings: ClientSettings[BaseClient]) -> None:
        self._settings = settings

    def _new_cluster(self) -> Cluster:
        cluster = super()._new_cluster()
        cluster.masters.current, cluster.propagation.last_writes = self.home.masters, self.home.replicas.last_writes
        return cluster

    async def _connect(self) -> None:
        pass


class NodeClient(_NodeClient, Client):
    def __init__(self, home: Home) -> None:
        self.home = home
        super().__init__(self.master_addrs, tls=home.settings.tls, strict_values=True)

    def _set_up(self, latest_timestamp: int = 0) -> None:
        self.home.join()        # A forked child may use nothing but an inherited table.
        super()._set_up(latest_timestamp)

    def table_from(self, info: TableInfo) -> NodeTable:
        return NodeTable(self, info)


class AsyncNodeClient(_NodeClient, aio.Client):
    def __init__(self, home: Home) -> None:
        self.home = home
        super().__init__(self.master_addrs, tls=home.settings.tls)
        self._new_synchronous = lambda: NodeClient(home)

    def _table_from(self, info: TableInfo) -> AsyncNodeTable:
        return AsyncNodeTable(self, info)


def _reopened(settings: ClientSettings[Client], name: str, table_id: str) -> NodeTable:
    client = settings.shared_client()
    return NodeTable(client, client.open_table(name, table_id).info)
