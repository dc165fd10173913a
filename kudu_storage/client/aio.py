"""The asyncio client for a Kudu cluster.

    async with aio.connect("127.0.0.1:7051") as client:
        table = await client.table("metrics")
        await table.upsert({"host": "a", "at": now, "value": 1.5})
        async for batch in table.scanner().add_predicate(table["host"] == "a"):
            ...

It has the names of the synchronous client where both do the same, and its errors.
"""
import asyncio
import datetime
import functools
from collections.abc import Awaitable, Callable, Generator, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, Final, Self, cast

from kudu_storage._native.base import finalizer
from kudu_storage._native.rows import ColumnBlock
from kudu_storage.client.alterer import TableChanges
from kudu_storage.client.arrow_writes import write_stream
from kudu_storage.client.base_client import BaseClient
from kudu_storage.client.blocking_twin import BlockingTwin
from kudu_storage.client.client import Client as SynchronousClient
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.consistency import Consistency, ReadLevel, read_level
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.direct_calls import complete
from kudu_storage.client.cluster.merged_scan import MergedScan
from kudu_storage.client.cluster.table_scan import TableScan, time_between_writes
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.locations import TabletServerInfo
from kudu_storage.client.open_table import MAY_BE_OUTDATED, ConnectedTable
from kudu_storage.client.partitioning import Partitioning
from kudu_storage.client.scanner import BaseScanner
from kudu_storage.client.tokens import BaseScanToken, BaseScanTokenBuilder, read_token
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.common.pacer import Pacer
from kudu_storage.common.process.event_loop import running_loop
from kudu_storage.common.process.forks import PerProcess
from kudu_storage.common.process.weak_members import WeakMembers
from kudu_storage.common.times import Duration, duration_seconds
from kudu_storage.errors import InvalidArgument, TabletClosed, WrongLoop
from kudu_storage.schema.schema import Schema
from kudu_storage.table.async_methods import AsyncScanReads, AsyncTableMethods, ScanProgress
from kudu_storage.table.atomic_batch import AsyncAtomicBatch as AtomicBatch
from kudu_storage.table.key_ranges import RangeArguments, WantedRange
from kudu_storage.table.methods import At, with_defaults
from kudu_storage.table.missing_columns import Columns
from kudu_storage.table.open_transactions import OPEN_TRANSACTIONS, require_outside_block
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.result import Row, object_of
from kudu_storage.table.row_changes import RowChange
from kudu_storage.table.row_writes import Outcomes, RowRequest
from kudu_storage.table.write_queue import WriteQueue
lazy from kudu_storage.client.change_stream import AsyncChangeStream
lazy from kudu_storage.client.cluster.tablet_calls import expire_rows, statistics
lazy from kudu_storage.client.staging import TableHost
lazy from kudu_storage.schema.frames import unrecorded_in_frame
lazy from kudu_storage.table.async_threads import Threads
lazy from kudu_storage.table.async_transaction import AsyncTransaction
lazy from kudu_storage.table.predicates import Predicates
lazy from kudu_storage.table.transaction import Transaction

_TIMEOUT_S: Final = 30.0
_closing: set[asyncio.Task[None]] = set()


class Client(BaseClient):
    """An asyncio client, for the tasks of one event loop. Use `async with`, or await it and call close().

    On another loop it raises WrongLoop until it is closed and started again. Paused scans stay alive only while the
    loop runs.
    """

    def __init__(self, masters: str | Iterable[str], *, admin_timeout: Duration = 30.0, rpc_timeout: Duration = 10.0,
                 write_timeout: Duration = 30.0, **access: Any) -> None:
        """Create a client without connecting.

        Args:
            masters: The `host:port` addresses of the masters.
            admin_timeout: The timeout for creating, opening, listing and dropping tables, in seconds.
            rpc_timeout: The timeout for one RPC to a master, in seconds.
            write_timeout: The timeout for a single-row write, in seconds.
            **access: `require_authentication`, `encryption_policy`, `jwt`, `trusted_certificates`,
                `sasl_protocol_name` and `tls`, as for the synchronous client. `strict_values` can only be True.
        """
        admin_timeout, rpc_timeout, write_timeout = (
            cast(float, duration_seconds(given) or given) for given in (admin_timeout, rpc_timeout, write_timeout))
        if not access.setdefault("strict_values", True):
            raise InvalidArgument("the asyncio client converts no values", advice="leave strict_values out")
        super().__init__(SynchronousClient, masters, admin_timeout, rpc_timeout, **access)
        self.write_timeout = write_timeout
        """The time limit for writing one row, in seconds."""
        self._cluster: Cluster | None = None
        self._loop: asyncio.AbstractEventLoop | None = None         # that start() ran on
        self.write_queues: WeakMembers[WriteQueue] = WeakMembers()     # of its tables
        self._has_failed = False        # An exception is ending its `async with` block.
        self._twin: BlockingTwin | None = None
        self._new_synchronous: Callable[[], SynchronousClient] = functools.partial(
            SynchronousClient, self.master_addrs, admin_timeout * 1000, rpc_timeout * 1000,
            **{**access, "trusted_certificates": self.settings.trusted_certificates})

    @property
    def cluster(self) -> Cluster:
        """The core that does the work; for internal use. Raises TabletClosed unless started, or WrongLoop."""
        if self._cluster is None:
            raise TabletClosed("the client is closed", advice="async with connect(...)")
        _require_loop(self._loop)
        return self._cluster

    async def start(self) -> Self:
        """Connect to the leader master.

        Raises:
            KuduBadStatus: No leader master could be reached.
            WrongLoop: The client is already running on another event loop.
        """
        if self._cluster is not None:
            _require_loop(self._loop)
        else:
            self._loop = running_loop()
            self._cluster = self._new_cluster()
            try:
                await self._connect()
            except BaseException:
                await self.close()
                raise
        return self

    async def close(self) -> None:
        """Complete the queued writes, then close the connections. Other operations in flight fail.

        Raises:
            WrongLoop: The client was started on another event loop, which is still open.
        """
        if self._cluster is None or self._loop is None or self._loop.is_closed():
            self._cluster, self.write_queues = None, WeakMembers()       # sockets close with their last reference
            self._twin = None
            return
        _require_loop(self._loop)
        await asyncio.gather(*(queue.flush(awaits_streams=not self._has_failed) for queue in self.write_queues))
        cluster, self._cluster = self._cluster, None
        twin, self._twin = self._twin, None
        try:
            if twin is not None:
                await twin.close()
        finally:
            if cluster is not None:
                await cluster.close()

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None,
                        trace: TracebackType | None) -> None:
        self._has_failed = kind is not None
        try:
            await self.close()
        finally:
            self._has_failed = False

    def __await__(self) -> Generator[Any, None, Self]:
        return self.start().__await__()

    async def list_tablet_servers(self) -> list[TabletServerInfo]:
        """Return the tablet servers that are registered with the master."""
        return await self._tablet_servers()

    # -- tables --------------------------------------------------------------------------------------------------------
    async def table(self, name: str, *, consistency: Consistency = "linearizable") -> Table:
        """Open a table by name, with a default for its reads (see `Table.get()`). Raises KuduNotFound."""
        return (await self.open_table(name))._with_consistency(consistency)

    async def open_table(self, name: str, table_id: str | None = None) -> Table:
        """Open a table by `table_id` if that is given, otherwise by name. A rename does not change the ID."""
        return self._table_from(await self.cluster.open_table(name, self._deadline(), table_id=table_id))

    def _table_from(self, info: TableInfo) -> Table:
        return Table(self, info)

    async def table_exists(self, table_name: str) -> bool:
        """Return whether a table of this name exists. Soft-deleted tables count as existing."""
        return await self.cluster.catalog.has_table(table_name, self._deadline())

    async def create_table(self, table_name: str, schema: Schema, partitioning: Partitioning, *,
                           n_replicas: int | None = None, owner: str | None = None,
                           comment: str | None = None, version_column: str | None = None,
                           extra_configs: Mapping[str, str] | None = None) -> Table:
        """Create a table, wait until its tablets have leaders, and return it."""
        await self._create_table(table_name, schema, partitioning, n_replicas, owner, comment, version_column,
                                 extra_configs)
        return await self.table(table_name)

    async def evolve_table(self, table_name: str, schema: Schema, partitioning: Partitioning, *,
                           n_replicas: int | None = None, version_column: str | None = None) -> Table:
        """Open a table for today's schema of a program: create it, or add the columns that it lacks."""
        return self._table_from(await self._evolve_table(table_name, schema, partitioning, n_replicas, version_column))

    def new_table_alterer(self, table: Table) -> TableAlterer:
        """Return a TableAlterer that collects alterations of the table."""
        return TableAlterer(table)

    async def delete_table(self, table_name: str) -> None:
        """Drop a table with all its rows. Raises KuduNotFound if it does not exist."""
        await self.cluster.catalog.delete(table_name, self._deadline())

    async def soft_delete_table(self, table_name: str, reserve_seconds: int | None = None) -> None:
        """Drop a table so that recall_table() can restore it for `reserve_seconds`. With None or 0, it cannot."""
        await self.cluster.catalog.delete(table_name, self._deadline(), reserve_s=reserve_seconds or 0)

    async def recall_table(self, table_id: str, new_table_name: str | None = None) -> None:
        """Restore a soft-deleted table by its ID, optionally under a new name."""
        await self.cluster.catalog.recall(table_id, self._deadline(), new_name=new_table_name)

    async def list_tables(self, match_substring: str | None = "") -> list[str]:
        """Return the names of all tables, or of those whose names contain `match_substring`."""
        return await self._table_names(match_substring, soft_deleted=False)

    async def list_soft_deleted_tables(self, match_substring: str | None = "") -> list[str]:
        """Return the names of all soft-deleted tables, or of those whose names contain `match_substring`."""
        return await self._table_names(match_substring, soft_deleted=True)

    async def deserialize_token_into_scanner(self, serialized_token: bytes) -> Scanner:
        """Return a scanner for a serialized scan token, which may come from any Kudu client."""
        table, spec, tablets = await read_token(self.cluster, serialized_token, self._deadline())
        return Scanner(Table(self, table), spec, tablets)

    # -- SQL -----------------------------------------------------------------------------------------------------------
    async def sql(self, query: str, *, params: object = None, at: int | datetime.datetime | None = None,
                  strings_as_binary: bool = False, writable: bool = False, dry_run: bool = False,
                  check_first: bool = False) -> Any:
        """Run a statement in a worker thread, and return a DuckDB relation that holds its result in memory.

        The arguments and errors are those of the synchronous client. Cancelling the call interrupts the statement, and
        waits until it has stopped.
        """
        return await self._blocking.sql(query=query, params=params, at=at, strings_as_binary=strings_as_binary,
                                        writable=writable, dry_run=dry_run, check_first=check_first)

    @property
    def _blocking(self) -> BlockingTwin:
        cluster = self.cluster
        self._twin = self._twin or BlockingTwin(cluster, self._new_synchronous)
        return self._twin


def _require_loop(own: asyncio.AbstractEventLoop | None) -> None:
    """Sockets and timers of a loop that is not running would never be served, so a call would hang."""
    running = asyncio.events._get_running_loop()
    if running is not own and running is not None:
        state = "has been closed" if own is not None and own.is_closed() else "is not the one that is running here"
        raise WrongLoop(f"this client was started on another event loop, which {state}",
                        advice="one client for each event loop: `async with aio.connect(...)` in each asyncio.run()")


def connect(masters: str | Iterable[str], **settings: Any) -> Client:
    """Return a Client for `async with` or `await`. The settings are the keyword arguments of Client."""
    return Client(masters, **settings)


class Scanner(BaseScanner["Table"], AsyncScanReads):
    """A scan of a table. `async for` yields its rows in batches that any Arrow library can read.

    Each loop, and each method that reads rows, is a scan of its own.
    """

    def _batches[Batch](self, made_of: Callable[[ColumnBlock], Batch], *, counts: bool = False) -> Batches[Batch]:
        cluster, info = self.table.client.cluster, self._info

        async def renewed(has_failed: bool) -> TableScan | None:
            if has_failed:
                await self.table._has_changed_since(cluster, info)
            self._follow()
            return None if self._info is info else new_scan()

        def new_scan() -> TableScan:
            nonlocal info
            self._scan, info = self._new_scan(cluster, counts=counts), self._info
            return self._scan

        return Batches(new_scan(), made_of, ScanProgress() if counts else self._new_progress(), renewed)

    async def count(self) -> int:
        """Return the number of rows of the scan. No row is transferred."""
        return sum([count async for count in self._batches(len, counts=True)])


@with_defaults(AsyncTableMethods, timeout=_TIMEOUT_S)
class Table(ConnectedTable, AsyncTableMethods[Scanner]):
    """An open table, created by Client.table(). Concurrent single-row writes are batched automatically.

    Their `timeout` is the client's `write_timeout` by default. Any other is 30 seconds.
    """

    client: Client

    def __init__(self, client: Client, info: TableInfo) -> None:
        super().__init__(client, info)
        self._connect()

    def _connect(self) -> None:
        """Write through the client's present connections. Raises TabletClosed, WrongLoop."""
        cluster, name, default_s = self.client.cluster, self.info.name, self.client.write_timeout

        async def send(operations: RowRequest, timeout_s: float | None, is_given_up: Callable[[], bool]) -> Outcomes:
            timeout_s = default_s if timeout_s is None else timeout_s
            if operations.unrecorded:
                await self._add_enum_records(cluster, operations.unrecorded, timeout_s)
            return await complete(self._direct_write(cluster, operations, timeout_s, is_given_up))

        self._queue = WriteQueue(self._new_batch, send,
                                 lambda timeout_s: Deadline(timeout_s).expired(f"a write to {name}"))
        self._cluster, self._loop = cluster, asyncio.get_running_loop()
        self.client.write_queues.add(self._queue)

    def _write_queue(self) -> WriteQueue:
        if OPEN_TRANSACTIONS:
            require_outside_block(self.id)
        running = asyncio.events._get_running_loop()
        if running is not None and (running is not self._loop or self.client._cluster not in (self._cluster, None)):
            self._connect()        # the client was started again, or this is the wrong loop
        return self._queue

    async def _write_arrow(self, data: Any, op: str, timeout: Duration | None, error_limit: int) -> WriteReport:
        cluster, timeout_s = self.client.cluster, self._seconds(timeout, "a write")
        if classes := unrecorded_in_frame(data, op, self.info.client_schema):
            await self._add_enum_records(cluster, classes, timeout_s)
        return await write_stream(cluster, self.info, data, op, self._queue, timeout_s=timeout_s,
                                  error_limit=error_limit)

    def _scan_keys(self, change: RowChange, timeout: Duration | None) -> Batches[ColumnBlock]:
        return self.scan(change.predicates, change.read.names)._for_change(timeout)._batches(lambda block: block)

    async def _with_columns(self, columns: Columns, timeout: Duration | None) -> Self:
        return self._as_altered(await self._add_missing_columns(self.client.cluster, columns, timeout))

    def transaction(self, *, timeout: Duration | None = 30.0) -> AsyncTransaction:
        """Return a serializable transaction for `async with`. See the synchronous client, and `AsyncTablet`."""
        transaction = Transaction(self, TableHost(self, self.client._blocking.client), None)
        return AsyncTransaction(self, transaction, self._threads, self._seconds(timeout, "a transaction"))

    @functools.cached_property
    def _threads(self) -> PerProcess[Threads]:
        return PerProcess(Threads)

    def new_table_alterer(self) -> TableAlterer:
        """Return a TableAlterer that collects alterations of the table."""
        return TableAlterer(self)

    async def set_history_seconds(self, history_seconds: int | str, *, timeout: Duration | None = 30.0) -> None:
        """Change the time for which overwritten row versions are kept; -1 means forever."""
        require_outside_block(self.id)
        await self._set_history(self.client.cluster, history_seconds, timeout)

    async def expire_rows(self, *, timeout: Duration | None = 30.0) -> int:
        """Delete the rows that are older than the table's `ttl` now, and return their number."""
        require_outside_block(self.id)
        timeout_s = self._seconds(timeout, "an expiry")
        return await self._repeated(lambda: expire_rows(self.client.cluster, self.info, timeout_s))

    async def stats(self) -> dict[str, Any]:
        """Return the counts of the tablets' leaders, as the synchronous client does."""
        return await self._repeated(lambda: statistics(self.client.cluster, self.info, _TIMEOUT_S))

    async def now(self) -> int:
        """Return a hybrid time after all acknowledged writes and before all later ones."""
        return await self._repeated(lambda: time_between_writes(self.client.cluster, self.info, _TIMEOUT_S))

    async def sql(self, query: str, *, params: object = None, at: At = None, strings_as_binary: bool = False,
                  writable: bool = False, dry_run: bool = False, check_first: bool = False) -> Any:
        """Like `Client.sql()`, but the query knows only this table, and reads it with the table's consistency."""
        if writable:
            require_outside_block(self.id)
        return await self.client._blocking.sql(
            lambda client: client.table_from(self.info)._with_consistency(self.consistency), query=query, params=params,
            at=at, strings_as_binary=strings_as_binary, writable=writable, dry_run=dry_run, check_first=check_first)

    def _repeated[Result](self, call: Callable[[], Awaitable[Result]]) -> Awaitable[Result]:
        """Make a call that does no harm if it is repeated. A node's table repeats it after an alteration."""
        return call()

    async def get(self, key: Any, *, at: At = None, timeout: Duration | None = 30.0, linearizable: bool = False,
                  consistency: Consistency | None = None) -> Row | None:
        """Return the row with this primary key, or None. The arguments are those of the synchronous client."""
        return (await self._find([key], at, timeout, read_level(self.consistency, consistency, at, linearizable)))[0]

    async def get_many(self, keys: Iterable[Any], *, at: At = None, timeout: Duration | None = 30.0,
                       linearizable: bool = False, consistency: Consistency | None = None) -> list[Row | None]:
        """Return a row or None for each key, in the order given."""
        return await self._find(keys, at, timeout, read_level(self.consistency, consistency, at, linearizable))

    async def get_range(self, lower: Any = None, upper: Any = None, *, after: Any = None, prefix: Any = None,
                        limit: int | None = None, columns: str | Sequence[str] | None = None, descending: bool = False,
                        at: At = None, timeout: Duration | None = 30.0, linearizable: bool = False,
                        consistency: Consistency | None = None) -> list[Row]:
        """Return the rows of a range of primary keys, in key order, as the synchronous client does."""
        level = read_level(self.consistency, consistency, at, linearizable)
        arguments = lower, upper, after, prefix, limit, columns, descending
        return await self._repeated(functools.partial(self._read_range, arguments, at, timeout, level))

    async def _read_range(self, arguments: RangeArguments, at: At, timeout: Duration | None,
                          level: ReadLevel) -> list[Row]:
        keys = (ranges := self._keys.ranges).range_of(arguments)
        return ranges.rows(keys.names, await self._find_range(keys, at, timeout, level), at is None)

    async def get_object[Object](self, cls: type[Object], key: Any, *, at: At = None, timeout: Duration | None = 30.0,
                                 linearizable: bool = False, consistency: Consistency | None = None) -> Object | None:
        """Like `get()`, but return the row as an instance of a dataclass, a named tuple or a pydantic model."""
        row = await self.get(key, at=at, timeout=timeout, linearizable=linearizable, consistency=consistency)
        return object_of(cls, row, self._identity, self._write_schema, is_latest=at is None)

    async def contains(self, key: Any, *, at: At = None, timeout: Duration | None = 30.0, linearizable: bool = False,
                       consistency: Consistency | None = None) -> bool:
        """Return whether a row with this primary key exists."""
        row = await self.get(key, at=at, timeout=timeout, linearizable=linearizable, consistency=consistency)
        return row is not None

    async def _find(self, keys: Iterable[Any], at: At, timeout: Duration | None, level: ReadLevel) -> list[Row | None]:
        return await complete(self._lookup(self.client.cluster, keys, at, timeout, level))

    async def _find_range(self, keys: WantedRange, at: At, timeout: Duration | None,
                          level: ReadLevel) -> list[ColumnBlock]:
        return await self._range_lookup(self.client.cluster, keys, at, timeout, level)

    def scanner(self, *, consistency: Consistency | None = None) -> Scanner:
        """Create a scanner for the table. `consistency` is as for get()."""
        return Scanner(self, self._scan_spec(consistency))

    def scan(self, where: Predicates | None = None, columns: str | Sequence[str] | None = None,
             limit: int | None = None, *, consistency: Consistency | None = None) -> Scanner:
        """Create and configure a scanner in one step: `table.scan(table["v"] > 5, ["host"]).to_dicts()`."""
        return super().scan(where, columns, limit)._set(level=read_level(self.consistency, consistency))

    async def count(self, at: At = None, *, consistency: Consistency | None = None) -> int:
        """Return the number of rows, now or at an earlier time."""
        scanner = Scanner(self, self._scan_spec(consistency, at))
        return await (scanner if at is None else scanner.set_snapshot(hybrid_time_of(at))).count()

    def changes(self, since: str | None = None, *, follow: bool = True, timeout: Duration = 30.0,
                poll_interval: Duration = 0.5) -> AsyncChangeStream:
        """Return the table's change stream for `async for`, with the arguments and errors of the synchronous client."""
        return AsyncChangeStream(self, since, follow, timeout, poll_interval)

    def scan_token_builder(self) -> ScanTokenBuilder:
        """Create a builder of scan tokens, which split a scan among tasks or processes."""
        return ScanTokenBuilder(self)


class TableAlterer(TableChanges):
    """Collects alterations of a table, which alter() applies. Created by Client.new_table_alterer()."""

    def __init__(self, table: Table) -> None:
        super().__init__(table)
        self._table = table

    async def alter(self, timeout: Duration | None = None) -> Table:
        """Apply the alterations, and return the table with its new schema. The timeout defaults to the client's."""
        self._require_changes()
        table, client = self._table, self._table.client
        require_outside_block(table.id)
        timeout = client._admin_timeout_s if timeout is None else timeout
        return table._as_altered(await table._alter(client.cluster, self.put, timeout), self._new_name)


class ScanToken(BaseScanToken[Table]):
    """The part of a scan that reads one tablet. It is unpickled as a token of the synchronous client."""

    def into_kudu_scanner(self) -> Scanner:
        """Return a scanner for this token."""
        return Scanner(self._table, self._spec, [self._tablet])


class ScanTokenBuilder(BaseScanTokenBuilder[Table]):
    """Configures a scan and splits it into scan tokens. Created by Table.scan_token_builder()."""

    async def build(self) -> list[ScanToken]:
        """Return one token for each tablet that may hold matching rows."""
        return await self._tokens(ScanToken)


class Batches[Batch]:
    """An iterator over the batches of a scan.

    It is not a generator, because a cancelled generator has ended: a caller that retries after a timeout would mistake
    that for the end of the rows. Here the retry gets the next batch.

    `renewed` takes whether the first batch has failed, and returns another scan if the table was altered meanwhile.
    """

    def __init__(self, scan: TableScan, made_of: Callable[[ColumnBlock], Batch], progress: ScanProgress,
                 renewed: Callable[[bool], Awaitable[TableScan | None]]) -> None:
        self._scan, self._made_of, self._progress = scan, made_of, progress
        self._renewed: Callable[[bool], Awaitable[TableScan | None]] | None = renewed
        self._loop = asyncio.get_running_loop()
        self._is_over = False
        self._pacer = Pacer()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Batch:
        _require_loop(self._loop)
        if self._pacer.is_due():
            await self._pacer.pause()
        block = await (self._scan.next_batch() if self._renewed is None else self._first_batch(self._renewed))
        batch = None if block is None else self._made_of(self._scan.hand_out(block))
        if isinstance(self._scan, MergedScan):
            self._progress.position = self._scan.position()
        if batch is None:
            self._is_over = True
            raise StopAsyncIteration
        return batch

    async def _first_batch(self, renewed: Callable[[bool], Awaitable[TableScan | None]]) -> ColumnBlock | None:
        while True:
            try:
                block = await self._scan.next_batch()
            except MAY_BE_OUTDATED:
                if (scan := await renewed(True)) is None:
                    raise
            else:
                if (scan := await renewed(False)) is None:
                    self._renewed = None
                    return block
            _close(self._loop, self._scan)
            self._scan = scan

    async def aclose(self) -> None:
        """Release the scan on the servers."""
        self._is_over = True
        await self._scan.close()

    @finalizer
    def __del__(self) -> None:
        if not self._is_over and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(_close, self._loop, self._scan)


def _close(loop: asyncio.AbstractEventLoop, scan: TableScan) -> None:
    closing = start_task(scan.close(), loop, name="close a scan")
    _closing.add(closing)               # a loop holds its tasks weakly
    closing.add_done_callback(_closing.discard)


async def gather(operations: Sequence[Awaitable[None]]) -> None:
    """Await several row writes. When all have finished, raise the first error, if any."""
    outcomes = await asyncio.gather(*operations, return_exceptions=True)
    for outcome in outcomes:
        if isinstance(outcome, BaseException):
            raise outcome


__all__ = ["AtomicBatch", "Client", "ScanToken", "ScanTokenBuilder", "Scanner", "Table", "TableAlterer", "connect",
           "gather"]
