"""Node: replicated tables inside the user's program."""
import asyncio
import contextlib
import datetime
import math
import os
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from functools import cache
from typing import Any, Final, Self

lazy import prometheus_client

from kudu_servers.node.adoption import adopt_tablet, check_not_a_tablet
from kudu_servers.node.group import Group
from kudu_servers.node.home import Home
from kudu_servers.node.settings import MEMORY_BYTES, Settings
from kudu_servers.node.status import NodeStatus
from kudu_servers.node.tables import AsyncNodeClient, AsyncNodeTable, NodeClient, NodeTable
from kudu_storage.client import aio
from kudu_storage.client.alterer import TableChanges
from kudu_storage.client.base_client import BaseClient
from kudu_storage.client.client import Client
from kudu_storage.client.cluster.consistency import Consistency, read_level
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.open_table import OpenTable
from kudu_storage.client.partitioning import Partitioning
from kudu_storage.common.arguments import directory, seconds
from kudu_storage.common.background.blocking import to_the_end
from kudu_storage.common.hybrid_time import hybrid_time_of, to_micros
from kudu_storage.common.process.forks import process_lock
from kudu_storage.common.times import Duration
from kudu_storage.errors import InvalidArgument, KuduNotFound
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.files.kinds import ADOPTION
from kudu_storage.fs.files.layout import INSTANCE
from kudu_storage.fs.files.presence import exists
from kudu_storage.rpc.certificate_files import Tls
from kudu_storage.schema.comparison import check_version_column, wanted_schema
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import TTL, Ttl
from kudu_storage.tablet.backends.options import DEFAULT
lazy from kudu_servers.node.metrics import NodeCollector
lazy from kudu_storage.client.backup.all_tables import back_up_all, restore_all
lazy from kudu_storage.client.backup.backing_up import Backup
lazy from kudu_storage.client.backup.encryption import Keys

_CHANGE_S: Final = 600.0
_ATTEMPT_S_MIN, _ATTEMPT_S_MAX = 1.0, 20.0
_PATH_RULE: Final = "a node's path must be that of a directory"


class Node:
    """One machine's part of a group that replicates tables. Use `Node.open()`. It is thread-safe.

        with Node.open("data", me="a", peers={"a": "h1:7050", "b": "h2:7050", "c": "h3:7050"}, tls=tls) as node:
            people = node.table("people", create=schema_of(Person, "id"))
            people.upsert(Person(1, "Ada"))

    Any number of processes may open one directory. One of them runs a master and a tablet server on a thread of its
    own, and another takes over when it ends. The servers log to `consensus.*` and `kudu_servers.*`. They leave the
    garbage collector's settings to the program, so about 100 KB of each deleted replica waits for a full collection.
    """

    def __init__(self, home: Home) -> None:
        self._home = home
        self._client: NodeClient | None = None
        self._async_clients: dict[asyncio.AbstractEventLoop, AsyncNodeClient] = {}

    @classmethod
    def open(cls, path: str | os.PathLike[str], *, me: str | None = None, peers: Mapping[str, str] | None = None,
             tls: Tls | None = None, insecure: bool = False, listen: str | None = None,
             memory_limit: int | str = MEMORY_BYTES, web_port: int | None = None,
             flags: Mapping[str, Any] | None = None) -> Self:
        """Start a node, without waiting for the others. Under `gunicorn --preload`, it starts in the workers.

        With only `path`, as in a script, it takes the arguments that a program has last given, except `insecure`. To
        return to the defaults, give any other argument, such as `me`.

        Args:
            path: The node's directory. If it is missing or empty, the node founds or joins its group.
            me: This node's name in `peers`. By default it is the stored name, or "local".
            peers: The `host:port` addresses of the nodes by name. A node also uses the next port. A new group consists
                of exactly these nodes; later they only help to find it, and give this node's own address. Without
                `peers`, a new node is a group by itself, on free ports of the loopback.
            tls: The certificate files for mutual TLS. Clients without a certificate are refused.
            insecure: Without `tls`, listen beyond the loopback, and admit other users than this one and root.
            listen: The host, or `host:port`, to listen on, if that is not the node's address, as in a container.
            memory_limit: The bytes for unflushed rows, caches and scans together, such as "2GiB".
            web_port: Serve the tablet server's pages and metrics on this port of the loopback, and the master's on the
                next. It needs the extra `pages`.
            flags: Further flags of the two servers, such as `{"max_cell_size_bytes": 1 << 20}`.

        Raises:
            InvalidArgument: An argument is wrong, or the directory belongs to another node or holds something else.
            ConnectionLost: The node cannot listen on its ports.
            DirectoryLocked: The node is a group by itself, and already runs from a copy of the directory.
            DiskError, CorruptionError: The directory cannot be used.
        """
        return cls._open(path, check_not_a_tablet, me=me, peers=peers, tls=tls, insecure=insecure, listen=listen,
                         memory_limit=memory_limit, web_port=web_port, flags=flags)

    @classmethod
    def from_tablet(cls, path: str | os.PathLike[str], *, table_name: str | None = None, **arguments: Any) -> Self:
        """Turn a stopped `Tablet`'s directory into a group's first node, without copying its rows, and start it.

        All machines may always call it. A node that was converted before only starts. One with an empty directory
        and other `peers` refills itself, or waits to be added, but founds no group.

        Args:
            path: The tablet's directory.
            table_name: A new name for the table.
            **arguments: Those of `open()`. The group has only this node until others are added, whatever `peers` says.

        Raises:
            NotFound: The directory is empty, and there are no other `peers`.
            Unsupported: The tablet uses a feature that a group lacks. Nothing was changed.
        """
        def prepare(directory: str) -> None:
            if len(arguments.get("peers") or ()) < 2 or exists(os.path.join(directory, INSTANCE)) \
                    or exists(ADOPTION.path(directory)):
                adopt_tablet(directory, table_name=table_name)
            check_not_a_tablet(directory)

        return cls._open(path, prepare, **arguments, may_found=False)

    @classmethod
    def _open(cls, path: str | os.PathLike[str], prepare: Callable[[str], None], **arguments: Any) -> Self:
        return cls(Home(os.path.abspath(directory(path, _PATH_RULE)), Settings(**arguments), prepare))

    @property
    def name(self) -> str:
        """This node's name."""
        return self._home.record().name

    @property
    def address(self) -> str:
        """This node's address, for the `peers` of others."""
        return self._home.record().address

    @property
    def masters(self) -> str:
        """The comma-separated addresses of the group's masters, for commands, Spark and other clients."""
        return ",".join(map(str, self._home.masters()))

    def __repr__(self) -> str:
        return f"<Node in {self._home.directory}>"

    # -- tables --------------------------------------------------------------------------------------------------------
    @property
    def client(self) -> Client:
        """The group's client, for SQL, sessions, and listing, altering and dropping tables."""
        self._home.join()
        with process_lock():
            self._client = self._client or NodeClient(self._home)
            return self._client

    def table(self, name: str, *, create: Schema | None = None, partitioning: Partitioning | None = None,
              version_column: str | None = None, ttl: tuple[str, Duration] | None = DEFAULT, evolve: bool = False,
              consistency: Consistency = "linearizable", timeout: Duration | None = None) -> NodeTable:
        """Open a table, once a majority of the nodes runs. Each node has a replica of it.

        Args:
            name: The table's name.
            create: A schema with which to create the table if it does not exist. If it does, it must have these
                columns, or fit the class as in `Tablet.open()`. Any number of processes may pass it at once.
            partitioning: How a new table is split into tablets. By default it has one.
            version_column: A column whose value an upsert must raise in order to replace a row.
            ttl: A time column and an age, after which rows expire, as in `Tablet.open()`. The table stores it.
            evolve: Treat `create` as today's schema, and add the columns that the table lacks, as in `Tablet.open()`.
            consistency: The default of the table's lookups and scans; see `NodeTable.get()`.
            timeout: Seconds to wait for the group. None means no limit, with a warning every 30 seconds.

        Raises:
            KuduNotFound: The table does not exist, and `create` is not given.
            InvalidArgument: The table differs from `create` or `version_column`.
            Timeout: The group was not available in time. The message says why.
        """
        wanted = _Wanted(name, wanted_schema(create), partitioning, version_column, ttl, evolve, consistency)

        @cache
        def opened() -> NodeTable:
            client = self.client
            return NodeTable(client, self._run(lambda group: wanted.open(client, group, seconds(timeout))))

        return (NodeTable._deferred(opened) if self._home.awaits_fork else opened())._with_consistency(consistency)

    async def async_client(self) -> aio.Client:
        """Return the group's asyncio client for the running event loop."""
        self._home.join()
        loop = asyncio.get_running_loop()
        with process_lock():
            self._async_clients = {one: client for one, client in self._async_clients.items() if not one.is_closed()}
            client = self._async_clients[loop] = self._async_clients.get(loop) or AsyncNodeClient(self._home)
        return await client.start()

    async def async_table(self, name: str, *, create: Schema | None = None, partitioning: Partitioning | None = None,
                          version_column: str | None = None, ttl: tuple[str, Duration] | None = DEFAULT,
                          evolve: bool = False, consistency: Consistency = "linearizable",
                          timeout: Duration | None = None) -> AsyncNodeTable:
        """Like `table()`, for the tasks of the running event loop."""
        wanted = _Wanted(name, wanted_schema(create), partitioning, version_column, ttl, evolve, consistency)
        client = await self.async_client()
        info = await self._with_group(lambda group: wanted.open(client, group, seconds(timeout)))
        return AsyncNodeTable(client, info)._with_consistency(consistency)

    # -- backups -------------------------------------------------------------------------------------------------------
    def backup(self, directory: str | os.PathLike[str], *, full: bool = False, key: bytes | None = None,
               allow_plaintext: bool = False) -> dict[str, Backup]:
        """Back up all tables at one snapshot while they are in use, and return their backups by name.

        The arguments and errors are those of `kudu_storage.backup.backup_table()`. `directory` may be a URL.
        """
        return back_up_all(self.client, directory, Keys(provider_of(key)), full=full, allow_plaintext=allow_plaintext)

    def restore(self, directory: str | os.PathLike[str], *, at: datetime.datetime | int | None = None,
                tables: Collection[str] | None = None, replace: bool = False, key: bytes | None = None) -> list[str]:
        """Restore the tables of a `backup()`, and return their names. Running programs follow them.

        All are complete before the first gets its name; then they get their names one after the other. Other tables
        stay as they are.

        Args:
            directory: The directory or URL of the backups.
            at: Restore the last backup at or before this time. The default is the newest.
            tables: Restore only these.
            replace: Swap them in for the tables of their names, which stay soft-deleted for a week.
            key: The key that the backups were encrypted with.

        Raises:
            InvalidArgument: A table exists, and `replace` is not set. Nothing was changed.
            NotFound: There is no backup, or it lacks a table that the one before has, and `tables` is not given.
        """
        return restore_all(self.client, directory, Keys(provider_of(key)), tables=tables, replace=replace,
                           at_ms=None if at is None else to_micros(hybrid_time_of(at)) // 1000)

    # -- the group -----------------------------------------------------------------------------------------------------
    def ready(self, timeout: Duration | None = None) -> None:
        """Wait until this node has caught up, and is a voter of all tables.

        It does not wait for a node that is down. Before you stop another one, check `status().failures_survived`.

        Args:
            timeout: Seconds to wait. None means no limit, with a warning every 30 seconds.

        Raises:
            Timeout: The node was not ready in time. It keeps running, and the message says why.
        """
        self._run(lambda group: group.until_ready(seconds(timeout)))

    async def async_ready(self, timeout: Duration | None = None) -> None:
        """Like `ready()`, for asyncio."""
        await self._with_group(lambda group: group.until_ready(seconds(timeout)))

    def status(self) -> NodeStatus:
        """Ask all nodes, and return the state of the group. A node that is silent for two seconds counts as down."""
        return self._run(Group.status)

    async def async_status(self) -> NodeStatus:
        """Like `status()`, for asyncio."""
        return await self._with_group(Group.status)

    def register_metrics(self, registry: Any = None) -> None:
        """Add the figures of `status()` to a registry of `prometheus_client`, by default to its global one."""
        (prometheus_client.REGISTRY if registry is None else registry).register(NodeCollector(self.status))

    def add(self, name: str, address: str, *, timeout: Duration | None = _CHANGE_S) -> None:
        """Add a node to the group, and wait until it is ready. Nothing changes if it is a member already.

        Args:
            name: The new node's name.
            address: Its address. It must be running, with a member of this group among its `peers`.
            timeout: Seconds to wait. None means no limit.

        Raises:
            InvalidArgument: The node does not run, has another name, or belongs to another group.
            Timeout: The node was not ready in time. Once it is a member, it goes on catching up.
        """
        self._run(lambda group: group.add(name, address, seconds(timeout)))

    def remove(self, name: str, *, timeout: Duration | None = _CHANGE_S) -> None:
        """Remove a node from the group, and wait until no table counts on it. It may be down, or be this one.

        Args:
            name: The node's name or address.
            timeout: Seconds to wait. None means no limit.

        Raises:
            InvalidArgument: There is no such member, or the others would have no majority.
            Timeout: The node was not removed in time.
        """
        self._run(lambda group: group.remove(name, seconds(timeout)))

    def _run[T](self, work: Callable[[Group], Awaitable[T]]) -> T:
        return self.client.run(self._with_group(work))

    async def _with_group[T](self, work: Callable[[Group], Awaitable[T]]) -> T:
        self._home.join()
        async with Group(self._home.directory, self._home.settings, self._home.join) as group:
            return await work(group)

    # -- closing -------------------------------------------------------------------------------------------------------
    def close(self) -> None:
        """Flush the client's sessions, and stop the servers if this process runs them, as the program's end does."""
        try:
            if self._client is not None and not self._home.is_closed:
                self._client.close()
        finally:
            self._home.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            if (client := self._async_clients.pop(asyncio.get_running_loop(), None)) is not None:
                await client.close()
        finally:
            await to_the_end(self.close)


@dataclass(frozen=True)
class _Wanted:
    """The arguments of Node.table()."""

    name: str
    schema: Schema | None
    partitioning: Partitioning | None
    version_column: str | None
    ttl: tuple[str, Duration] | None
    evolves: bool
    consistency: Consistency

    def __post_init__(self) -> None:
        read_level(self.consistency, self.consistency)      # which checks it
        if self.schema is None and (self.partitioning is not None or self.evolves):
            raise InvalidArgument("partitioning and evolve need create")
        if self.ttl is not DEFAULT and (ttl := Ttl.of(self.ttl)) is not None and self.schema is not None:
            ttl.column_in(self.schema)

    async def open(self, client: BaseClient, group: Group, timeout_s: float | None) -> TableInfo:
        deadline = Deadline(math.inf if timeout_s is None else timeout_s)
        async for survey in group.surveys(f"opening table {self.name!r}", timeout_s):
            if survey.leader is not None:
                with contextlib.suppress(TimeoutError):     # A creation that has begun goes on.
                    async with asyncio.timeout(min(max(deadline.left_s, _ATTEMPT_S_MIN), _ATTEMPT_S_MAX)):
                        info = await self._with_ttl(client, await self._open_or_create(client))
                        # This waits for the tablets of a new table, and spares local lookups the masters.
                        await client.cluster.locations.map_of(info, client._deadline())
                        return info
        raise AssertionError("the surveys end only by an error")

    async def _with_ttl(self, client: BaseClient, info: TableInfo) -> TableInfo:
        if self.ttl is DEFAULT:
            return info
        ttl = (ttl := Ttl.of(self.ttl)) and ttl.named_in(info.schema)
        if ttl == Ttl.of_property(info.extra_configs.get(TTL, "")):
            return info
        await client.cluster.catalog.alter(info, TableChanges(OpenTable(info)).set_ttl(ttl).put, client._deadline())
        return await client.cluster.open_table(self.name, client._deadline(), table_id=info.id)

    async def _open_or_create(self, client: BaseClient) -> TableInfo:
        if self.schema is not None:
            return await client._evolve_table(self.name, self.schema, self.partitioning or _one_tablet(), None,
                                              self.version_column, evolves=self.evolves)
        try:
            info = await client.cluster.open_table(self.name, client._deadline())
        except KuduNotFound as error:
            error.advice = "create=schema, to create it"
            raise
        check_version_column(info.version_column, self.version_column, None)
        return info


def _one_tablet() -> Partitioning:
    return Partitioning().set_range_partition_columns([])
