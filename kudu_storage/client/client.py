"""The synchronous client for a Kudu cluster, with the API of kudu-python's `kudu.client`.

    client = kudu.connect("127.0.0.1", 7051)
    table = client.table("metrics")
    table.upsert_arrow(frame)
"""
import datetime
import os
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import replace
from typing import Any, Final, Self

from kudu_storage._native.base.uninterrupted import uninterrupted
from kudu_storage.client.alterer import TableAlterer
from kudu_storage.client.base_client import BaseClient
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.consistency import Consistency
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.direct_calls import DirectCall
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.locations import Replica, TokenTablet
from kudu_storage.client.locations import TabletServerInfo as TabletServer
from kudu_storage.client.operations import (
    Delete,
    DeleteIgnore,
    Insert,
    InsertIgnore,
    Update,
    UpdateIgnore,
    Upsert,
    UpsertIgnore,
    WriteOperation,
)
from kudu_storage.client.partitioning import EXCLUSIVE_BOUND, INCLUSIVE_BOUND, Partitioning, RangePartition
from kudu_storage.client.scanner import RowBatch, Scanner
from kudu_storage.client.session import KuduError, Session, dropped_error
from kudu_storage.client.shared_loop import SharedLoop
from kudu_storage.client.table import Column, Table
from kudu_storage.client.time_delta import TimeDelta
from kudu_storage.client.tokens import ScanToken, ScanTokenBuilder, scanner_of
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.errors import KuduBadStatus
from kudu_storage.process.forks import PerProcess, process_lock
from kudu_storage.process.process_end import Finalizer, is_clean_exit
from kudu_storage.process.weak_members import WeakMembers
from kudu_storage.protos import pb
from kudu_storage.rpc.certificate_files import Tls
from kudu_storage.schema.schema import PartialRow, Schema
from kudu_storage.table.predicates import Predicate
lazy from kudu_storage.client.sql_catalog import WritableClusterCatalog
lazy from kudu_storage.query.connection import Database, SqlConnection
lazy from kudu_storage.query.lost_effects import run_alone

ENCRYPTION_OPTIONAL, ENCRYPTION_REQUIRED_REMOTE, ENCRYPTION_REQUIRED = range(3)
FLUSH_AUTO_SYNC, FLUSH_AUTO_BACKGROUND, FLUSH_MANUAL = "sync", "background", "manual"
READ_LATEST, READ_AT_SNAPSHOT, READ_YOUR_WRITES = "latest", "snapshot", "read_your_writes"
LEADER_ONLY, CLOSEST_REPLICA, FIRST_REPLICA = "leader", "closest", "first"
CLIENT_SUPPORTS_DECIMAL: Final = True
CLIENT_SUPPORTS_PANDAS: Final = True
Tablet = TokenTablet


class Client(BaseClient):
    """A synchronous client for a Kudu cluster. It can be shared between threads, as can its tables and sessions.

    A forked child may use it, and its sessions start empty. So may `atexit` functions and signal handlers, but a
    `__del__` method that runs in the middle of a call gets CalledWithin. It works under gevent and freezegun.

    Args:
        addr_or_addrs: The `host:port` addresses of the masters.
        admin_timeout_ms: The timeout for creating, altering and opening tables. The default is 30 seconds.
        rpc_timeout_ms: The timeout for one RPC to a master. The default is 10 seconds.
        sasl_protocol_name: The service name in the servers' Kerberos principal. The default is "kudu".
        require_authentication: Connect only to servers that support strong authentication.
        encryption_policy: Which connections must be encrypted, as one of the `ENCRYPTION_` constants.
        jwt: A JSON Web Token to authenticate with.
        trusted_certificates: The CA certificates (PEM) of the servers to which the JWT may be sent.
        negotiation_timeout_ms: The timeout for opening and negotiating a connection. The default is 10 seconds.
        strict_values: With True, `new_insert()` and its relatives take only what `insert()` takes. With False, they
            also truncate text outside the key, and predicates and bounds take a time without a zone as UTC. That is the
            default after `install_as_kudu()`.
        tls: The certificate with which to authenticate to a cluster that has mutual TLS.
    """

    def __init__(self, addr_or_addrs: str | Iterable[str], admin_timeout_ms: int | float | None = None,
                 rpc_timeout_ms: int | float | None = None, sasl_protocol_name: str | None = None,
                 require_authentication: bool = False, encryption_policy: int = ENCRYPTION_OPTIONAL,
                 jwt: str | None = None, trusted_certificates: Iterable[str | bytes] | None = None, *,
                 negotiation_timeout_ms: float | None = None, strict_values: bool | None = None,
                 tls: Tls | None = None) -> None:
        super().__init__(
            Client, addr_or_addrs, (admin_timeout_ms or 30_000) / 1000, (rpc_timeout_ms or 10_000) / 1000,
            sasl_protocol_name=sasl_protocol_name, require_authentication=require_authentication,
            encryption_policy=encryption_policy, jwt=jwt, trusted_certificates=trusted_certificates,
            strict_values=strict_values, tls=tls)
        if negotiation_timeout_ms is not None:
            self._options = replace(self._options, connect_s=negotiation_timeout_ms / 1000)
        self._sessions: WeakMembers[Session] = WeakMembers()
        self._database = PerProcess(_new_database)      # of sql(), because DuckDB's threads do not survive a fork
        self._row_estimates: dict[str, tuple[float, int | None]] = {}       # see scan_source.py
        self._set_up()
        try:
            self.run(self._connect())
        except BaseException:
            self._finalizer()       # a traceback keeps this object alive, and would keep its sockets open
            raise

    # -- how -----------------------------------------------------------------------------------------------------------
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

    def close(self) -> None:
        """Flush all sessions and close all connections. A client that is used again reconnects.

        Raises KuduBadStatus if an operation failed and no call has said so yet; get_pending_errors() of its session
        tells which. While an exception is being handled, as in a `finally` clause, manual sessions are not flushed,
        and errors of the others are logged.
        """
        self._close(after_exception=sys.exception() is not None and not is_clean_exit(sys.exception()))

    def _close(self, *, after_exception: bool) -> None:
        if self.is_shut_down:
            return
        dropped = dropped_error(self)
        failures: list[KuduBadStatus] = [] if dropped is None or after_exception else [dropped]
        for session in self._sessions:
            try:
                if after_exception:
                    session.abandon()
                else:
                    session.drain()
            except KuduBadStatus as error:
                failures.append(error)
        self.run(self.cluster.disconnect(self._rpc_timeout_s))
        self._loop.release_sockets()
        if failures:
            for other in failures[1:]:
                failures[0].add_note(f"in another session: {other}")
            raise failures[0]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object = None, error: BaseException | None = None, _: object = None) -> None:
        """Close. After an exception manual sessions are not flushed, and errors of the others are logged."""
        self._close(after_exception=kind is not None and not is_clean_exit(error))

    # -- the cluster ---------------------------------------------------------------------------------------------------
    def list_tablet_servers(self) -> list[TabletServer]:
        """Return the tablet servers that are registered with the master."""
        return self.run(self._tablet_servers())

    # -- tables --------------------------------------------------------------------------------------------------------
    def create_table(self, table_name: str, schema: Schema, partitioning: Partitioning, n_replicas: int | None = None,
                     owner: str | None = None, comment: str | None = None, *, version_column: str | None = None,
                     extra_configs: Mapping[str, str] | None = None) -> None:
        """Create a table, and wait until its tablets have leaders.

        If the response is lost, the call succeeds only if the table has changed as requested since the call began, as
        do delete_table() and recall_table(). Two clients that create the same table at that moment may both succeed.

        Args:
            table_name: The name of the table.
            schema: The table's schema, from `schema_of()` or `schema_builder()`.
            partitioning: The table's hash and range partitioning.
            n_replicas: The replication factor. The default is the master's setting.
            owner: The table's owner. The default is the current user.
            comment: A comment on the table.
            version_column: A column whose value an upsert must raise in order to replace a row.
            extra_configs: Extra configuration properties, such as `{"kudu.table.history_max_age_sec": "3600"}`.

        Raises:
            KuduBadStatus: The table already exists, or the master rejected its definition.
        """
        self.run(self._create_table(table_name, schema, partitioning, n_replicas, owner, comment, version_column,
                                    extra_configs))

    def evolve_table(self, table_name: str, schema: Schema, partitioning: Partitioning, *,
                     n_replicas: int | None = None, version_column: str | None = None) -> Table:
        """Open a table for today's schema of a program, as `Tablet.open()` does with `evolve=True`.

        It creates the table, or adds the columns that it lacks. Any number of processes may call it at once.

        Args:
            table_name: The name of the table.
            schema: Today's schema, from `schema_of()` or `schema_builder()`.
            partitioning: The partitioning of a new table.
            n_replicas: The replication factor of a new table. The default is the master's setting.
            version_column: The version column of a new table. An existing one must already have it.

        Raises:
            InvalidArgument: The table cannot come to fit the schema. The message has the column and the steps to take.
        """
        return self.table_from(self.run(self._evolve_table(table_name, schema, partitioning, n_replicas,
                                                           version_column)))

    def delete_table(self, table_name: str) -> None:
        """Drop a table with all its rows. Raises KuduNotFound if it does not exist."""
        self._admin(lambda deadline: self.cluster.catalog.delete(table_name, deadline))

    def soft_delete_table(self, table_name: str, reserve_seconds: int | None = None) -> None:
        """Drop a table so that recall_table() can restore it for `reserve_seconds`. With None or 0, it cannot."""
        self._admin(lambda deadline: self.cluster.catalog.delete(table_name, deadline, reserve_s=reserve_seconds or 0))

    def recall_table(self, table_id: str, new_table_name: str | None = None) -> None:
        """Restore a soft-deleted table by its ID, optionally under a new name."""
        self._admin(lambda deadline: self.cluster.catalog.recall(table_id, deadline, new_name=new_table_name))

    def table(self, table_name: str, *, consistency: Consistency = "linearizable") -> Table:
        """Open a table by name, with a default for its reads (see `Table.get()`). Raises KuduNotFound."""
        return self.open_table(table_name)._with_consistency(consistency)

    def open_table(self, name: str, table_id: str | None = None) -> Table:
        """Open a table by `table_id` if that is given, otherwise by name. A rename does not change the ID."""
        return self.table_from(self._admin(lambda deadline: self.cluster.open_table(name, deadline, table_id=table_id)))

    def table_from(self, info: TableInfo) -> Table:
        """Return the table that a scan token describes, without contacting the masters."""
        return Table(self, info)

    def table_exists(self, table_name: str) -> bool:
        """Return whether a table of this name exists. Soft-deleted tables count as existing."""
        return self._admin(lambda deadline: self.cluster.catalog.has_table(table_name, deadline))

    def list_tables(self, match_substring: str | None = None) -> list[str]:
        """Return the names of all tables, or of those whose names contain `match_substring`."""
        return self.run(self._table_names(match_substring, soft_deleted=False))

    def list_soft_deleted_tables(self, match_substring: str | None = None) -> list[str]:
        """Return the names of all soft-deleted tables, or of those whose names contain `match_substring`."""
        return self.run(self._table_names(match_substring, soft_deleted=True))

    def new_table_alterer(self, table: Table) -> TableAlterer:
        """Return a TableAlterer that collects alterations of the table."""
        return TableAlterer(table)

    def alter_table(self, table: Table, fill: Callable[[pb.AlterTableRequestPB], Sequence[int]]) -> Table:
        """Send an AlterTable request and reopen the table. For internal use by TableAlterer.alter()."""
        self._admin(lambda deadline: self.cluster.catalog.alter(table.info, fill, deadline))
        return self.open_table(table.name, table.id)

    # -- rows ----------------------------------------------------------------------------------------------------------
    def new_session(self, flush_mode: str | int = "manual", timeout_ms: int = 5000, *, atomic: bool = False,
                    **kwargs: Any) -> Session:
        """Create a session, which batches single-row write operations.

        Args:
            flush_mode: "manual", "sync" or "background"; see Session.
            timeout_ms: The timeout for each batch.
            atomic: Whether each flush applies all of its operations or none. They must belong to one tablet.
            **kwargs: `mutation_buffer_sz`, `mutation_buffer_watermark`, `mutation_buffer_flush_interval` and
                `mutation_buffer_max_num`, as for the session's `set_mutation_buffer_` methods.
        """
        session = Session(self, flush_mode, timeout_ms, atomic=atomic)
        self._sessions.add(session)
        for name, setter in (("mutation_buffer_sz", session.set_mutation_buffer_space),
                             ("mutation_buffer_watermark", session.set_mutation_buffer_flush_watermark),
                             ("mutation_buffer_flush_interval", session.set_mutation_buffer_flush_interval),
                             ("mutation_buffer_max_num", session.set_mutation_buffer_max_num)):
            if name in kwargs:
                setter(kwargs[name])
        return session

    def deserialize_token_into_scanner(self, serialized_token: bytes) -> Scanner:
        """Return a scanner for a serialized scan token, which may come from any Kudu client."""
        return scanner_of(self, serialized_token)

    # -- SQL -----------------------------------------------------------------------------------------------------------
    def sql(self, query: str, *, params: object = None, at: int | datetime.datetime | None = None,
            strings_as_binary: bool = False, writable: bool = False, dry_run: bool = False,
            check_first: bool = False) -> Any:
        """Return a lazy DuckDB relation for a query on the cluster's tables, which are read at one snapshot.

        Args:
            query: The query, in DuckDB's dialect.
            params: The values of its placeholders, as a list or a dict.
            at: A hybrid time, or a datetime with a time zone. By default, each run reads the current rows.
            strings_as_binary: Read STRING and VARCHAR columns as BLOB, so that they need not be UTF-8.
            writable: Allow INSERT, UPSERT, UPDATE, DELETE, and CREATE, ALTER and DROP TABLE. Such a statement runs at
                once and is not atomic. Its relation has one row, with a `row_count` or, for DDL, a `summary`.
            dry_run: Compute, check and count the rows of each write, but write none. DDL for Kudu is refused.
            check_first: Check all rows of a statement before the first is written. They are kept in a temporary file
                meanwhile, or in memory for an encrypted tablet. Each 256 sets of executemany() count as a statement.

        Raises:
            duckdb.Error: The query is invalid. The relation's methods raise it if a scan fails.
            ReadOnly: The statement would write to a table, and `writable` is not set.
            RowErrors: Some rows of a write were rejected. All others are written, unless they were checked first.
            Unsupported: The statement would have no effect, as a temporary table would. Use duckdb() for those.
            MissingExtra: duckdb is not installed.
        """
        return self._sql(query, params, at, strings_as_binary, writable=writable, dry_run=dry_run,
                         check_first=check_first)

    def _sql(self, query: str, params: object, at: int | datetime.datetime | None, strings_as_binary: bool,
             **options: Any) -> Any:
        timestamp = None if at is None else hybrid_time_of(at)
        database = self._database.get()
        return run_alone(database, WritableClusterCatalog(self), query, params, timestamp, strings_as_binary, **options)

    def duckdb(self, *, at: int | datetime.datetime | None = None, strings_as_binary: bool = False,
               writable: bool = False, dry_run: bool = False, check_first: bool = False) -> SqlConnection:
        """Return a connection to a new DuckDB database in memory, in which the cluster's tables are known by name.

        Each query sees the tables that exist then, and reads them at one snapshot: a new one, or that of `at`.
        The arguments are as for sql().

        Raises:
            MissingExtra: duckdb is not installed.
        """
        timestamp = None if at is None else hybrid_time_of(at)
        return SqlConnection(Database(), WritableClusterCatalog(self), timestamp, strings_as_binary, writable=writable,
                             dry_run=dry_run, check_first=check_first)


async def _called[Result](function: Callable[[], Result]) -> Result:
    return function()


def _new_database() -> Database:
    return Database()


def _end(loop: SharedLoop, cluster: Cluster, pid: int) -> None:
    """Close a client that is garbage collected, which its sessions prevent, or that is open at interpreter exit."""
    if os.getpid() == pid:
        loop.close(cluster.close)


__all__ = [
    "CLIENT_SUPPORTS_DECIMAL", "CLIENT_SUPPORTS_PANDAS", "CLOSEST_REPLICA", "ENCRYPTION_OPTIONAL",
    "ENCRYPTION_REQUIRED", "ENCRYPTION_REQUIRED_REMOTE", "EXCLUSIVE_BOUND", "FIRST_REPLICA", "FLUSH_AUTO_BACKGROUND",
    "FLUSH_AUTO_SYNC", "FLUSH_MANUAL", "INCLUSIVE_BOUND", "LEADER_ONLY", "READ_AT_SNAPSHOT", "READ_LATEST",
    "READ_YOUR_WRITES", "Client", "Column", "Delete", "DeleteIgnore", "Insert", "InsertIgnore", "KuduError",
    "PartialRow", "Partitioning", "Predicate", "RangePartition", "Replica", "RowBatch", "ScanToken", "ScanTokenBuilder",
    "Scanner", "Session", "Table", "TableAlterer", "Tablet", "TabletServer", "TimeDelta", "Update", "UpdateIgnore",
    "Upsert", "UpsertIgnore", "WriteOperation",
]
