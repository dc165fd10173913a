"""The client and its tables, with a node's defaults: strict values and linearizable lookups."""
from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Any, Final, Literal, Self

from kudu_servers.node.home import Home
from kudu_servers.node.local_reads import MISS, LocalReader
from kudu_storage.background.blocking import in_thread
from kudu_storage.client import aio
from kudu_storage.client.base_client import BaseClient
from kudu_storage.client.client import Client
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.direct_calls import DirectCall, complete
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.open_table import OpenTable
from kudu_storage.client.settings import ClientSettings
from kudu_storage.client.table import Table
from kudu_storage.common.arguments import values_in
from kudu_storage.common.times import Duration
from kudu_storage.errors import InvalidArgument
from kudu_storage.table.methods import At
from kudu_storage.table.result import Row

Consistency = Literal["linearizable", "local"]
LINEARIZABLE, LOCAL = "linearizable", "local"
_TIMEOUT_S: Final = 30.0


def check_consistency(consistency: object) -> None:
    if consistency not in (LINEARIZABLE, LOCAL):
        raise InvalidArgument(f'consistency must be "linearizable" or "local", not {consistency!r:.80}')


class _Lookups(OpenTable):
    """What the blocking and the asyncio table share."""

    consistency = LINEARIZABLE
    """The default of the table's lookups."""

    @cached_property
    def _local(self) -> LocalReader:
        return LocalReader(self.client, self.client.home.replicas, self._keys, waits=isinstance(self, Table))

    def _is_local(self, at: At, linearizable: bool, consistency: str | None) -> bool:
        if consistency is None:
            return self.consistency == LOCAL and at is None and not linearizable
        check_consistency(consistency)
        if at is not None or (linearizable and consistency == LOCAL):
            raise InvalidArgument(f"consistency={consistency!r} cannot be combined with "
                                  f"{'linearizable=True' if at is None else '`at`'}")
        return consistency == LOCAL and isinstance(self.client, _NodeClient)    # An unpickled table has no node.

    def _find(self, keys: Iterable[Any], at: At, timeout: Duration | None, linearizable: bool,
              consistency: str | None) -> list[Row | None] | DirectCall[list[Row | None]]:
        """Return the rows if this process has them, or else the call that gets them."""
        cluster = self.client.cluster
        if not self._is_local(at, linearizable, consistency):
            return self._lookup(cluster, keys, at, timeout, linearizable or at is None)
        keys = list(values_in(keys, "keys", "get_many([key])", self._keys.names))
        rows: list[Row | None] = self._local.get_many(cluster, keys)
        return rows if rows is not MISS else self._local.by_rpc(
            cluster, self.client.home.tserver, keys, self._lookup(cluster, keys, None, timeout, True))


class NodeTable(_Lookups, Table):
    """A table of a `Node`. It is the client's `Table`, but lookups are linearizable."""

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

    def get(self, key: Any, *, at: At = None, timeout: Duration = _TIMEOUT_S, linearizable: bool = False,
            consistency: Consistency | None = None) -> Row | None:
        """Return the row with this primary key, or None.

        Args:
            key: A value, a sequence of values, or a dict by column name.
            at: An earlier hybrid time, or a datetime with a time zone.
            timeout: The timeout in seconds.
            linearizable: True is the same as consistency="linearizable".
            consistency: With "linearizable", the row includes every write that was acknowledged on any node before the
                call. With "local", it comes from this node's replica, which may lag but has the writes of this
                process. That needs no RPC in the process that serves the node. The default is that of `Node.table()`.
        """
        if self._is_local(at, linearizable, consistency) and (row := self._local.get(key)) is not MISS:
            return row      # type: ignore[no-any-return]
        return self.get_many([key], at=at, timeout=timeout, linearizable=linearizable, consistency=consistency)[0]

    def get_many(self, keys: Iterable[Any], *, at: At = None, timeout: Duration = _TIMEOUT_S,
                 linearizable: bool = False, consistency: Consistency | None = None) -> list[Row | None]:
        """Like get(), for several keys: return a row or None for each, in the order given."""
        found = self._find(keys, at, timeout, linearizable, consistency)
        return found if isinstance(found, list) else self.client._run_direct(found)

    def get_range(self, lower: Any = None, upper: Any = None, *, after: Any = None, prefix: Any = None,
                  limit: int | None = None, columns: str | Sequence[str] | None = None, at: At = None,
                  timeout: Duration | None = _TIMEOUT_S, linearizable: bool = False,
                  consistency: Consistency | None = None) -> list[Row]:
        """Return the rows of a range of primary keys, in key order, as `Tablet.get_range()` does.

        `consistency` is as for `get()`, but only the process that serves the node reads a range from its own replicas.
        Without `at`, the rows of different tablets may be from different moments.
        """
        arguments = lower, upper, after, prefix, limit, columns
        if self._is_local(at, linearizable, consistency):
            keys = self._key_ranges.range_of(arguments)
            if (blocks := self._local.get_range(self._local.replicas_for(keys), keys, waits=True)) is not None:
                return self._key_ranges.rows(keys.names, blocks, True)
        return self._get_range(arguments, at, timeout, linearizable or at is None)

    def __reduce__(self) -> tuple[Any, ...]:
        return _reopened, (self.client.settings, self.name, self.id)


class AsyncNodeTable(_Lookups, aio.Table):
    """A table of a `Node` for asyncio, with the defaults of `NodeTable`. A local lookup never waits for a disk."""

    async def get(self, key: Any, *, at: At = None, timeout: Duration | None = _TIMEOUT_S, linearizable: bool = False,
                  consistency: Consistency | None = None) -> Row | None:
        """See `NodeTable.get()`."""
        if self._is_local(at, linearizable, consistency) and (row := self._local.get(key)) is not MISS:
            return row      # type: ignore[no-any-return]
        return (await self.get_many([key], at=at, timeout=timeout, linearizable=linearizable,
                                    consistency=consistency))[0]

    async def get_many(self, keys: Iterable[Any], *, at: At = None, timeout: Duration | None = _TIMEOUT_S,
                       linearizable: bool = False, consistency: Consistency | None = None) -> list[Row | None]:
        """Like get(), for several keys: return a row or None for each, in the order given."""
        found = self._find(keys, at, timeout, linearizable, consistency)
        return found if isinstance(found, list) else await complete(found)

    async def get_range(self, lower: Any = None, upper: Any = None, *, after: Any = None, prefix: Any = None,
                        limit: int | None = None, columns: str | Sequence[str] | None = None, at: At = None,
                        timeout: Duration | None = _TIMEOUT_S, linearizable: bool = False,
                        consistency: Consistency | None = None) -> list[Row]:
        """See `NodeTable.get_range()`. A local range that is long or needs the disk is read in a thread."""
        arguments = lower, upper, after, prefix, limit, columns
        if self._is_local(at, linearizable, consistency):
            keys = self._key_ranges.range_of(arguments)
            tablets = self._local.replicas_for(keys)
            blocks = self._local.get_range(tablets, keys, waits=False)
            if blocks is None and tablets:
                blocks = await in_thread(lambda: self._local.get_range(tablets, keys, waits=True))
            if blocks is not None:
                return self._key_ranges.rows(keys.names, blocks, True)
        return await self._get_range(arguments, at, timeout, linearizable or at is None)


class LocalTable(NodeTable):
    consistency = LOCAL


class AsyncLocalTable(AsyncNodeTable):
    consistency = LOCAL


class _NodeClient(BaseClient):
    """A client that follows the stored membership, and connects at its first use."""

    home: Home

    @property
    def master_addrs(self) -> list[str]:
        return list(map(str, self.home.masters()))

    @property
    def settings(self) -> ClientSettings:
        return replace(self._settings, masters=tuple(self.master_addrs))

    @settings.setter
    def settings(self, settings: ClientSettings) -> None:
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


def _reopened(settings: ClientSettings, name: str, table_id: str) -> NodeTable:
    client = settings.shared_client()
    return NodeTable(client, client.open_table(name, table_id).info)
