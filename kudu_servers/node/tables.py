"""A node's clients, and their tables, whose local lookups read the node's own replicas."""
import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from concurrent.futures import Future
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, Final, Self

from kudu_servers.node.following import Following
from kudu_servers.node.home import Home
from kudu_servers.node.local_reads import MISS, LocalReader
from kudu_storage.client import aio
from kudu_storage.client.base_client import BaseClient
from kudu_storage.client.client import Client, Table
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.consistency import Consistency, ReadLevel, read_level
from kudu_storage.client.cluster.direct_calls import DirectCall, complete
from kudu_storage.client.cluster.tables import Binding, TableInfo
from kudu_storage.client.open_table import MAY_BE_OUTDATED
from kudu_storage.client.operations import BY_KIND, WriteOperation
from kudu_storage.client.settings import ClientSettings
from kudu_storage.client.tokens import ScanTokenBuilder
from kudu_storage.common.arguments import values_in
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.times import Duration
from kudu_storage.errors import ClusterError, InvalidArgument, KuduNotFound
from kudu_storage.schema.declarations import position_of_field
from kudu_storage.schema.records import row_by_name
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table import operations
from kudu_storage.table.key_ranges import WantedRange
from kudu_storage.table.methods import At, with_defaults
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.predicates import Predicates, predicates_in
from kudu_storage.table.result import Row
from kudu_storage.table.row_lists import RowList
from kudu_storage.table.row_writes import RowRequest, TableBase
from kudu_storage.tablet.scans.range_reads import Blocks

_LOCAL: Final = ReadLevel.LOCAL
_DEFAULT_S: Final = 30.0


class _Lookups(Following):
    """The local reads of the blocking and the asyncio table."""

    _reader: LocalReader | None = None

    @property
    def _local(self) -> LocalReader:
        if (reader := self._reader) is None or reader.table is not self.info:
            reader = self._reader = LocalReader(self.client, self.client.home.replicas, self._keys,
                                                waits=isinstance(self, Table))
        return reader

    def _is_here(self, level: ReadLevel) -> bool:
        return level is _LOCAL and isinstance(self.client, _NodeClient)     # An unpickled table has no node.

    def _listed(self, keys: Iterable[Any]) -> list[Any]:
        return keys if type(keys) is list else list(values_in(keys, "keys", "get_many([key])", self._keys.names))

    def _renamed(self, where: Predicates) -> Predicates:
        return [one.on(self._present_name(one.column)) for one in predicates_in(where)]

    def _find_here(self, keys: list[Any], timeout: Duration | None) -> list[Row | None] | DirectCall[list[Row | None]]:
        """Return the rows if this process has them, or else the call that gets them."""
        cluster = self.client.cluster
        rows: list[Row | None] = self._local.get_many(cluster, keys)
        return rows if rows is not MISS else self._local.by_rpc(
            cluster, self.client.home.tserver, keys, self._lookup(cluster, keys, None, timeout, _LOCAL))


class NodeTable(_Lookups, Table):
    """A table of a `Node`. It has the methods of the client's `Table`, and the errors of a `Tablet`.

    It follows the alterations that any process makes, and its name if another table is swapped in. A local lookup reads
    the node's own replica. A `timeout` of None means no limit.
    """

    _open: Callable[[], NodeTable]
    _for_sessions: Table | None = None

    @classmethod
    def _deferred(cls, open_table: Callable[[], NodeTable]) -> Self:
        """Return a table that its first use opens, for a process that has yet to fork."""
        table = cls.__new__(cls)
        table._open = open_table
        return table

    @cached_property
    def info(self) -> TableInfo:        # type: ignore[override]
        """The table's metadata, as the masters describe it."""
        return self._bound(self._open().info)

    @cached_property
    def client(self) -> Client:         # type: ignore[override]
        """The node's client in this process."""
        return self._open().client

    @property
    def name(self) -> str:
        """The table's name."""
        return self._current.name

    @property
    def schema(self) -> Schema:
        """The table's schema. It asks the masters."""
        return self._current.schema

    @property
    def version_column(self) -> str | None:
        """The column whose value an upsert must raise in order to replace a row, or None."""
        return self._current.version_column

    @property
    def _current(self) -> TableInfo:
        self.client.run(self._catch_up(self.client.cluster))
        return self.info

    def _fixed(self) -> Table:
        return _Fixed(self.client, self._current)._with_consistency(self.consistency)

    def _repeated[Result](self, call: Callable[[], Result]) -> Result:
        while True:
            info = self.info
            try:
                result = call()
            except MAY_BE_OUTDATED as error:
                if not self._was_outdated(info, error):
                    raise
            else:
                if self.info is info:
                    return result

    def _was_outdated(self, info: TableInfo, error: Exception) -> bool:
        if isinstance(error, ClusterError):
            return bool(self.client.run(self._has_changed_since(self.client.cluster, info)))
        return self.info is not info or self._current is not info

    def _column(self, name: str, error: Callable[[str], Exception]) -> ColumnSchema:
        return self._repeated(partial(super()._column, name, error))

    def _checked_operation(self, kind: RowOp, record: operations.Record, expect: Mapping[str, Any] | None = None
                           ) -> operations.WriteOperation:
        info = self.info
        try:
            return super()._checked_operation(kind, record, expect)
        except InvalidArgument as error:
            if not self._was_outdated(info, error):
                raise
        return super()._checked_operation(kind, record, expect)

    def increment(self, key: Any, amounts: Mapping[str, Any], *, create: bool = False,
                  timeout: Duration | None = _DEFAULT_S) -> dict[str, Any]:
        """Atomically add to columns of one row, and return their new values. See `Tablet.increment()`."""
        for name in amounts if isinstance(amounts, Mapping) else ():
            self._column(name, KeyError)        # which finds a new column
        return super().increment(key, amounts, create=create, timeout=timeout)

    def _new_operation(self, kind: RowOp, record: operations.Record,
                       expect: Mapping[str, Any] | None = None) -> WriteOperation:
        if (fixed := self._for_sessions) is None or fixed.info is not self.info:
            fixed = self._for_sessions = _Fixed(self.client, self.info)
        return BY_KIND[kind](fixed, record, expect)

    def _write_arrow(self, data: Any, op: str, timeout: Duration | None, error_limit: int) -> WriteReport:
        return self._fixed()._write_arrow(data, op, self._seconds(timeout, "a write"), error_limit)

    def _change(self, op: RowOp, where: Predicates, values: Mapping[str, Any] | None, timeout: Duration | None,
                schema: Schema | None = None) -> int:
        return self._fixed()._change(op, self._renamed(where), values, self._seconds(timeout, "a write"))

    def scan_token_builder(self) -> ScanTokenBuilder:
        """Create a builder of scan tokens, which split a scan among processes."""
        return self._fixed().scan_token_builder()

    def get(self, key: Any, *, at: At = None, timeout: Duration | None = 30.0, linearizable: bool = False,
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
        return self._repeated(partial(self._find_once, self._listed(keys), at, timeout, level))

    def _find_once(self, keys: list[Any], at: At, timeout: Duration | None, level: ReadLevel) -> list[Row | None]:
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
        return _reopened, (self.client.settings, self._opened_as, self.id)


class _Fixed(Table):
    """A node's table with the columns of one moment, for frames, statements and sessions."""

    _column = Following._column


@with_defaults(TableBase, timeout=_DEFAULT_S)
class AsyncNodeTable(_Lookups, aio.Table):
    """A `NodeTable` for asyncio. A local lookup never waits for a disk.

    Its `schema`, its `name` and the columns of its predicates are those that its last request has found.
    """

    _asking: Future[bool] | None = None

    async def _repeated[Result](self, call: Callable[[], Awaitable[Result]]) -> Result:
        while True:
            info = self.info
            try:
                result = await call()
            except MAY_BE_OUTDATED as error:
                if isinstance(error, ClusterError):
                    await self._has_changed_since(self.client.cluster, info)
                elif self.info is info:
                    await self._catch_up(self.client.cluster)
                if self.info is info:
                    raise
            else:
                if self.info is info:
                    return result

    def _column(self, name: str, error: Callable[[str], Exception]) -> ColumnSchema:
        try:
            return super()._column(name, error)
        except InvalidArgument:
            if self._asking is None or self._asking.done():     # If the column is new, a later call finds it.
                self._asking = asyncio.run_coroutine_threadsafe(self._has_changed_since(self._cluster, self.info),
                                                                self._loop)
            raise

    def _write_row(self, operation: operations.WriteOperation, timeout: Duration | None) -> Any:
        """A row with the default timeout needs no timer of its own."""
        return super()._write_row(operation, None if timeout is _DEFAULT_S else self._seconds(timeout, "a write"))

    def _write(self, kind: RowOp, record: operations.Record, expect: Mapping[str, Any] | None,
               timeout: Duration | None) -> Awaitable[None]:
        async def write() -> None:
            await self._catch_up(self.client.cluster)
            operation = self._checked_operation(kind, record, expect)
            (request := RowRequest(self._new_batch(operation.schema), operation.schema)).add(operation)
            if isinstance(outcome := (await self._queue.send(request, timeout_s)).get(0), Exception):
                raise outcome

        try:
            return super()._write(kind, record, expect, timeout)
        except InvalidArgument:
            schema = self.schema
            if not (_needs_more_columns(row_by_name(record, schema, kind), schema)
                    or _needs_more_columns(expect, schema)):
                raise
        record, expect = operations.detached(record), operations.detached(expect)
        timeout_s = self._seconds(timeout, "a write")
        return start_task(self._in_turn(write, timeout), self._queue.loop, name="write rows")

    async def _send_list(self, rows: RowList, timeout: Duration | None) -> int:
        info, timeout_s = self.info, self._seconds(timeout, "a write")
        try:
            return await super()._send_list(rows, timeout_s)
        except InvalidArgument:
            if rows.is_encoded or not isinstance(rows.records, list):
                raise
            await self._catch_up(self.client.cluster)
            if self.info is info:
                raise
        return await super()._send_list(RowList(self, rows.kind, rows.records), timeout_s)

    async def _write_arrow(self, data: Any, op: str, timeout: Duration | None, error_limit: int) -> WriteReport:
        await self._catch_up(self.client.cluster)
        return await super()._write_arrow(data, op, timeout, error_limit)

    async def _change(self, op: RowOp, where: Predicates, values: Mapping[str, Any] | None,
                      timeout: Duration | None) -> int:
        await self._catch_up(self.client.cluster)
        return await super()._change(op, self._renamed(where), values, self._seconds(timeout, "a write"))

    async def get(self, key: Any, *, at: At = None, timeout: Duration | None = 30.0, linearizable: bool = False,
                  consistency: Consistency | None = None) -> Row | None:
        """See `NodeTable.get()`."""
        level = read_level(self.consistency, consistency, at, linearizable)
        if self._is_here(level) and (row := self._local.get(key)) is not MISS:
            return row      # type: ignore[no-any-return]
        return (await self._find([key], at, timeout, level))[0]

    async def _find(self, keys: Iterable[Any], at: At, timeout: Duration | None, level: ReadLevel) -> list[Row | None]:
        return await self._repeated(partial(self._find_once, self._listed(keys), at, timeout, level))

    async def _find_once(self, keys: list[Any], at: At, timeout: Duration | None,
                         level: ReadLevel) -> list[Row | None]:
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


def _needs_more_columns(record: object, schema: Schema) -> bool:
    if isinstance(record, Mapping):
        return any(isinstance(name, str) and position_of_field(schema, name) is None for name in record)
    return isinstance(record, tuple | list) and len(record) > len(schema)


def _reopened(settings: ClientSettings[Client], name: str, table_id: str) -> NodeTable:
    client = settings.shared_client()
    try:
        return NodeTable(client, client.open_table(name).info)
    except KuduNotFound:
        return NodeTable(client, client.open_table(name, table_id).info.bound(Binding(name)))
