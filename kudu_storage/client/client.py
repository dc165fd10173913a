"""The synchronous client for a Kudu cluster and its tables, with the API of kudu-python's `kudu.client`.

    client = kudu.connect("127.0.0.1", 7051)
    table = client.table("metrics")
    table.upsert_arrow(frame)
"""
import datetime
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NoReturn, Self, cast

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.client.alterer import TableChanges
from kudu_storage.client.arrow_writes import write_frame
from kudu_storage.client.blocking_client import BlockingClient, BlockingOpenTable
from kudu_storage.client.cluster.consistency import Consistency, ReadLevel, read_level
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.locations import Replica, TokenTablet
from kudu_storage.client.locations import TabletServerInfo as TabletServer
from kudu_storage.client.open_table import Column
from kudu_storage.client.operations import (
    BY_KIND,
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
from kudu_storage.client.session import KuduError, Session, dropped_error, sessions_of
from kudu_storage.client.table import _reopened
from kudu_storage.client.time_delta import TimeDelta
from kudu_storage.client.tokens import ScanToken, ScanTokenBuilder, scanner_of
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.common.process.forks import PerProcess
from kudu_storage.common.process.process_end import is_clean_exit
from kudu_storage.common.times import Duration
from kudu_storage.errors import KuduBadStatus
from kudu_storage.rpc.certificate_files import Tls
from kudu_storage.schema.records import Record
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import PartialRow, Schema
from kudu_storage.table.key_ranges import RangeArguments, WantedRange
from kudu_storage.table.methods import At, BlockingTable, with_defaults
from kudu_storage.table.missing_columns import Columns
from kudu_storage.table.open_transactions import require_no_transaction
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.result import Row, object_of
from kudu_storage.table.row_changes import RowChange
from kudu_storage.table.row_writes import Outcomes, RowRequest, TableBase
from kudu_storage.table.sql.scannable import Scannable
lazy from kudu_storage.client.change_stream import TableChangeStream
lazy from kudu_storage.client.cluster.table_scan import time_between_writes
lazy from kudu_storage.client.cluster.tablet_calls import expire_rows, statistics
lazy from kudu_storage.client.dry_run import destination_of
lazy from kudu_storage.client.scan_source import TableSource
lazy from kudu_storage.client.sql_ddl import run_ddl
lazy from kudu_storage.client.staging import TableHost
lazy from kudu_storage.schema.frames import unrecorded_in_frame
lazy from kudu_storage.table.changes.iterator import ChangeStream
lazy from kudu_storage.table.enum_records import require_recordable
lazy from kudu_storage.table.predicates import Predicates
lazy from kudu_storage.table.sql.connection import Database, SqlConnection
lazy from kudu_storage.table.sql.ddl import DdlResult, Listing, Statement
lazy from kudu_storage.table.sql.lost_effects import run_alone
lazy from kudu_storage.table.sql.source import Source, Target
lazy from kudu_storage.table.transaction import Transaction

ENCRYPTION_OPTIONAL, ENCRYPTION_REQUIRED_REMOTE, ENCRYPTION_REQUIRED = range(3)
FLUSH_AUTO_SYNC, FLUSH_AUTO_BACKGROUND, FLUSH_MANUAL = "sync", "background", "manual"
READ_LATEST, READ_AT_SNAPSHOT, READ_YOUR_WRITES = "latest", "snapshot", "read_your_writes"
LEADER_ONLY, CLOSEST_REPLICA, FIRST_REPLICA = "leader", "closest", "first"
CLIENT_SUPPORTS_DECIMAL: Final = True
CLIENT_SUPPORTS_PANDAS: Final = True
Tablet = TokenTablet
_TIMEOUT_S: Final = 30.0


class Client(BlockingClient):
    """A synchronous client for a Kudu cluster. It can be shared between threads, as can its tables and sessions.

    A forked child may use it, and its sessions start empty. So may `atexit` functions and signal handlers, but a
    `__del__` method that runs in the middle of a call gets CalledWithin. It works under gevent.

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
        self._database = PerProcess(_new_database)      # of sql(), because DuckDB's threads do not survive a fork
        self._row_estimates = {}
        self._set_up()
        try:
            self.run(self._connect())
        except BaseException:
            self._finalizer()       # a traceback keeps this object alive, and would keep its sockets open
            raise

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
        for session in sessions_of(self):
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

    def list_soft_deleted_tables(self, match_substring: str | None = None) -> list[str]:
        """Return the names of all soft-deleted tables, or of those whose names contain `match_substring`."""
        return self.run(self._table_names(match_substring, soft_deleted=True))

    def new_table_alterer(self, table: Table) -> TableAlterer:
        """Return a TableAlterer that collects alterations of the table."""
        return TableAlterer(table)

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
             table: Table | None = None, **options: Any) -> Any:
        timestamp = None if at is None else hybrid_time_of(at)
        database = self._database.get()
        return run_alone(database, _SqlCatalog(self, table), query, params, timestamp, strings_as_binary, **options)

    def duckdb(self, *, at: int | datetime.datetime | None = None, strings_as_binary: bool = False,
               writable: bool = False, dry_run: bool = False, check_first: bool = False) -> SqlConnection:
        """Return a connection to a new DuckDB database in memory, in which the cluster's tables are known by name.

        Each query sees the tables that exist then, and reads them at one snapshot: a new one, or that of `at`.
        The arguments are as for sql().

        Raises:
            MissingExtra: duckdb is not installed.
        """
        timestamp = None if at is None else hybrid_time_of(at)
        return SqlConnection(Database(), _SqlCatalog(self), timestamp, strings_as_binary, writable=writable,
                             dry_run=dry_run, check_first=check_first)


@with_defaults(TableBase, BlockingTable, timeout=_TIMEOUT_S)
class Table(BlockingOpenTable, BlockingTable[Scanner, WriteOperation], Scannable):
    """An open table, created by Client.table(). Open it again to see later alterations.

    Once another table has its name, as after a restored one was swapped in, its reads and writes raise KuduNotFound.
    Servers of Apache Kudu cannot tell it that.

    `table["name"]` returns a column, from which predicates are built. A pickled table is opened again by its ID
    where it is loaded, with the default consistency and the same client settings, except a JWT.

    A cell above the servers' `--max_cell_size_bytes` fails only its row; the client rejects cells above 32 MiB. With a
    non-unique key, inserts ignore a frame's `auto_incrementing_id`, and the other operations require it.

    Each `timeout` is 30 seconds by default. A failure of the cluster raises ClusterError.
    """

    client: Client

    @property
    def parent(self) -> Client:
        """The client that opened the table."""
        return self.client

    def rename(self) -> NoReturn:
        """Raise NotImplementedError, as kudu-python does. Use Client.new_table_alterer() instead."""
        raise NotImplementedError("client.new_table_alterer(table).rename(name).alter()")

    def drop(self) -> NoReturn:
        """Raise NotImplementedError, as kudu-python does. Use Client.delete_table() instead."""
        raise NotImplementedError("client.delete_table(name)")

    # -- writing -------------------------------------------------------------------------------------------------------
    def new_session(self, flush_mode: str = "manual") -> Session:
        """Create a session of the table's client. Client.new_session() has further settings."""
        return self.client.new_session(flush_mode)

    def _new_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None) -> WriteOperation:
        return BY_KIND[kind](self, record, expect)

    def transaction(self, *, timeout: Duration | None = 30.0) -> Transaction:
        """Return a serializable transaction for a `with` block, as `Tablet.transaction()` does.

        Its rows must be in one tablet, whose other writers wait during the block. They go on three seconds after this
        process has died. A transaction that they or a new leader have overtaken raises TransactionAborted.
        Apache Kudu has no such transactions.

        Args:
            timeout: Seconds to wait for other writers and for a leader. Each later request has 30 seconds.
        """
        return Transaction(self, TableHost(self, lambda: self.client), self._seconds(timeout, "a transaction"))

    def _record_enums(self, classes: Sequence[type], timeout: Duration | None = None) -> None:
        require_recordable(self.id, self.info.schema, classes)
        client = self.client
        timeout_s = client._admin_timeout_s if timeout is None else self._seconds(timeout, "a write")
        client.run(self._add_enum_records(client.cluster, classes, timeout_s))

    def _write_operations(self, operations: RowRequest, timeout: Duration | None) -> Outcomes:
        require_no_transaction(self.info.id)
        timeout_s = self._seconds(timeout, "a write")
        if operations.unrecorded:
            self._record_enums(operations.unrecorded, timeout_s)
        return self.client._run_direct(self._direct_write(self.client.cluster, operations, timeout_s))

    def _write_arrow(self, data: Any, op: str, timeout: Duration | None, error_limit: int) -> WriteReport:
        require_no_transaction(self.id)
        if classes := unrecorded_in_frame(data, op, self.info.client_schema):
            self._record_enums(classes, timeout)
        return write_frame(self.client, self.info, data, op, timeout_s=self._seconds(timeout, "a write"),
                           error_limit=error_limit)

    def _with_columns(self, columns: Columns, timeout: Duration | None) -> Self:
        require_no_transaction(self.id)
        return self._as_altered(self.client.run(self._add_missing_columns(self.client.cluster, columns, timeout)))

    def new_table_alterer(self) -> TableAlterer:
        """Return a TableAlterer that collects alterations of the table."""
        return TableAlterer(self)

    def set_history_seconds(self, history_seconds: int | str, *, timeout: Duration | None = 30.0) -> None:
        """Change the time for which overwritten row versions are kept; -1 means forever."""
        require_no_transaction(self.id)
        self.client.run(self._set_history(self.client.cluster, history_seconds, timeout))

    def expire_rows(self, *, timeout: Duration | None = 30.0) -> int:
        """Delete the rows that are older than the table's `ttl` now, and return their number. See `set_ttl()`."""
        require_no_transaction(self.id)
        timeout_s = self._seconds(timeout, "an expiry")
        return self._repeated(lambda: self.client.run(expire_rows(self.client.cluster, self.info, timeout_s)))

    def stats(self) -> dict[str, Any]:
        """Return the counts of the tablets' leaders under "tablets", and their sums. Apache Kudu has none."""
        return self._repeated(lambda: self.client.run(statistics(self.client.cluster, self.info, _TIMEOUT_S)))

    def _repeated[Result](self, call: Callable[[], Result]) -> Result:
        """Make a call that does no harm if it is repeated. A node's table repeats it after an alteration."""
        return call()

    def _scan_keys(self, change: RowChange, timeout: Duration | None) -> Scanner:
        return self.scan(change.predicates, change.read.names)._for_change(timeout)

    # -- reading -------------------------------------------------------------------------------------------------------
    def get(self, key: Any, *, at: At = None, timeout: Duration = 30.0, linearizable: bool = False,
            consistency: Consistency | None = None) -> Row | None:
        """Return the row with this primary key, or None.

        Args:
            key: A value, a sequence of values, or a dict by column name.
            at: An earlier hybrid time, or a datetime with a time zone.
            timeout: The timeout in seconds.
            linearizable: Refuse a leader that cannot have a majority confirm it, rather than take the master's word.
            consistency: With "linearizable", the row includes every write that was acknowledged to any client before
                the call, which needs a majority. With "local", one replica suffices, and the row may lack the writes of
                other clients. The default is the table's.

        Raises:
            InvalidArgument: The key does not fit the table's key columns, or the arguments contradict each other.
            KuduNotSupported: With `linearizable`, if the leader is a server of Apache Kudu or of kudu-storage 0.6.
            KuduBadStatus: The table or one of its columns is gone, `at` is outside its history, or the time is over.
        """
        return self._find([key], at, timeout, read_level(self.consistency, consistency, at, linearizable))[0]

    def get_many(self, keys: Iterable[Any], *, at: At = None, timeout: Duration = 30.0, linearizable: bool = False,
                 consistency: Consistency | None = None) -> list[Row | None]:
        """Like get(), for several keys: return a row or None for each, in the order given.

        All tablets are asked at the same time. Their rows are from one snapshot, unless the read is local.
        """
        return self._find(keys, at, timeout, read_level(self.consistency, consistency, at, linearizable))

    def get_range(self, lower: Any = None, upper: Any = None, *, after: Any = None, prefix: Any = None,
                  limit: int | None = None, columns: str | Sequence[str] | None = None, descending: bool = False,
                  at: At = None, timeout: Duration | None = 30.0, linearizable: bool = False,
                  consistency: Consistency | None = None) -> list[Row]:
        """Return the rows of a range of primary keys, in key order, as `Tablet.get_range()` does.

        The last four arguments are those of get(). The rows are from one snapshot, unless the read is local.
        """
        level = read_level(self.consistency, consistency, at, linearizable)
        arguments = lower, upper, after, prefix, limit, columns, descending
        return self._repeated(partial(self._read_range, arguments, at, timeout, level))

    def _read_range(self, arguments: RangeArguments, at: At, timeout: Duration | None, level: ReadLevel) -> list[Row]:
        keys = (ranges := self._keys.ranges).range_of(arguments)
        return ranges.rows(keys.names, self._find_range(keys, at, timeout, level), at is None)

    def get_object[Object](self, cls: type[Object], key: Any, *, at: At = None, timeout: Duration | None = 30.0,
                           linearizable: bool = False, consistency: Consistency | None = None) -> Object | None:
        """Like `get()`, but return the row as an instance of a dataclass, a named tuple or a pydantic model."""
        (row,) = self._find([key], at, timeout, read_level(self.consistency, consistency, at, linearizable))
        return object_of(cls, row, self._identity, self._write_schema, is_latest=at is None)

    def contains(self, key: Any, *, at: At = None, timeout: Duration = 30.0, linearizable: bool = False,
                 consistency: Consistency | None = None) -> bool:
        """Return whether a row with this primary key exists. The arguments are those of get()."""
        return self.get(key, at=at, timeout=timeout, linearizable=linearizable, consistency=consistency) is not None

    def _find(self, keys: Iterable[Any], at: At, timeout: Duration | None, level: ReadLevel) -> list[Row | None]:
        return self.client._run_direct(self._lookup(self.client.cluster, keys, at, timeout, level))

    def _find_range(self, keys: WantedRange, at: At, timeout: Duration | None, level: ReadLevel) -> list[ColumnBlock]:
        return self.client.run(self._range_lookup(self.client.cluster, keys, at, timeout, level))

    def scanner(self, *, consistency: Consistency | None = None) -> Scanner:
        """Create a scanner for the table. `consistency` is as for get()."""
        return Scanner(self, self._scan_spec(consistency))

    def scan(self, where: Predicates | None = None, columns: str | Sequence[str] | None = None,
             limit: int | None = None, *, consistency: Consistency | None = None) -> Scanner:
        """Create and configure a scanner in one step: `table.scan(table["v"] > 5, ["host"]).to_dicts()`."""
        return super().scan(where, columns, limit)._set(level=read_level(self.consistency, consistency))

    def count(self, at: At = None, *, consistency: Consistency | None = None) -> int:
        """Return the number of rows, now or at an earlier time. No row data is transferred."""
        scanner = Scanner(self, self._scan_spec(consistency, at))
        return (scanner if at is None else scanner.set_snapshot(hybrid_time_of(at))).count()

    def now(self) -> int:
        """Return a hybrid time after all acknowledged writes and before all later ones, for `at` and `set_diff()`."""
        return self._repeated(lambda: self.client.run(time_between_writes(self.client.cluster, self.info, _TIMEOUT_S)))

    def sql(self, query: str, *, params: object = None, at: At = None, strings_as_binary: bool = False,
            writable: bool = False, dry_run: bool = False, check_first: bool = False) -> Any:
        """Like `Client.sql()`, but the query knows only this table, and reads it with the table's consistency."""
        return self.client._sql(query, params, at, strings_as_binary, self, writable=writable, dry_run=dry_run,
                                check_first=check_first)

    def changes(self, since: str | None = None, *, follow: bool = True, timeout: Duration = 30.0,
                poll_interval: Duration = 0.5) -> ChangeStream:
        """Return the table's change stream: upserted rows, deleted keys, DDL and checkpoints.

        Args:
            since: The checkpoint to continue from. Without one, the stream begins with a snapshot of the table.
                With "now", it has the changes after this call.
            follow: Whether to wait for further changes. Otherwise the stream ends once it has caught up.
            timeout: The timeout for each batch and each lookup, in seconds. It does not limit the wait for changes.
            poll_interval: How often servers that cannot wake the stream are scanned, in seconds.

        Raises:
            InvalidCheckpoint: `since` is corrupt or belongs to another table.
            CheckpointExpired: While iterating, if `since` is older than the table's history.
            KuduBadStatus: While iterating. It is KuduNotFound if the table was dropped.
        """
        return TableChangeStream(self, since, follow, timeout, poll_interval)

    def scan_token_builder(self) -> ScanTokenBuilder:
        """Create a builder of scan tokens, which split a scan among processes."""
        return ScanTokenBuilder(self)

    def _scan_source(self) -> Source:
        return TableSource(self._fixed(), is_local=self.consistency == "local")

    def __reduce__(self) -> tuple[Any, ...]:
        return _reopened, (self.client.settings, self._opened_as, self.id)

    def __copy__(self) -> Table:
        return type(self)(self.client, self.info)._with_consistency(self.consistency)


class TableAlterer(TableChanges):
    """Collects alterations of a table, which alter() applies. Created by Client.new_table_alterer()."""

    def __init__(self, table: Table) -> None:
        super().__init__(table)
        self._table = table

    def alter(self, timeout: Duration | None = None) -> Table:
        """Apply the alterations, and return the table with its new schema. The timeout defaults to the client's.

        If the response is lost, the call may raise even though the table was altered. Open the table again then.
        """
        self._require_changes()
        table, client = self._table, self._table.client
        require_no_transaction(table.id)
        timeout = client._admin_timeout_s if timeout is None else timeout
        return table._as_altered(client.run(table._alter(client.cluster, self.put, timeout)), self._new_name)


class _SqlCatalog:
    """A cluster's tables, or only `table`, as the sources and targets of SQL statements. Implements WritableCatalog."""

    def __init__(self, client: Client, table: Table | None = None) -> None:
        self._client, self._table = client, table

    def names(self) -> Sequence[str]:
        return self._client.list_tables() if self._table is None else [self._table._opened_as]

    def open(self, name: str) -> Source:
        return self._opened(name)._scan_source()

    def _opened(self, name: str) -> Table:
        return Table(self._client, self._client.table(name).info.unbound) if self._table is None else self._table

    def open_for_writing(self, name: str) -> Target:
        client, table = self._client, cast("Table", self._opened(name)._fixed())
        return Target(table, _TIMEOUT_S, TableSource(table), partial(table.apply_arrow, on_error="collect"),
                      lambda op: client.run(destination_of(client.cluster, table.info, op, _TIMEOUT_S)))

    def run_ddl(self, statement: Statement, time_zone: str, query_schema: Any = None) -> DdlResult | Listing:
        return run_ddl(self._client, statement, time_zone, query_schema)


def _new_database() -> Database:
    return Database()


__all__ = [
    "CLIENT_SUPPORTS_DECIMAL", "CLIENT_SUPPORTS_PANDAS", "CLOSEST_REPLICA", "ENCRYPTION_OPTIONAL",
    "ENCRYPTION_REQUIRED", "ENCRYPTION_REQUIRED_REMOTE", "EXCLUSIVE_BOUND", "FIRST_REPLICA", "FLUSH_AUTO_BACKGROUND",
    "FLUSH_AUTO_SYNC", "FLUSH_MANUAL", "INCLUSIVE_BOUND", "LEADER_ONLY", "READ_AT_SNAPSHOT", "READ_LATEST",
    "READ_YOUR_WRITES", "Client", "Column", "Delete", "DeleteIgnore", "Insert", "InsertIgnore", "KuduError",
    "PartialRow", "Partitioning", "Predicate", "RangePartition", "Replica", "RowBatch", "ScanToken", "ScanTokenBuilder",
    "Scanner", "Session", "Table", "TableAlterer", "Tablet", "TabletServer", "TimeDelta", "Update", "UpdateIgnore",
    "Upsert", "UpsertIgnore", "WriteOperation",
]
