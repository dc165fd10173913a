"""An open table of the synchronous client: row operations, bulk writes and scans."""
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, NoReturn, Self

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.client.arrow_writes import write_frame
from kudu_storage.client.cluster.consistency import Consistency, ReadLevel, read_level
from kudu_storage.client.direct_writes import DirectWrite
from kudu_storage.client.open_table import Column, OpenTable, required_timeout
from kudu_storage.client.operations import BY_KIND, WriteOperation
from kudu_storage.client.refused_rows import outcomes_of
from kudu_storage.client.scanner import Scanner
from kudu_storage.client.tokens import ScanTokenBuilder
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.common.times import Duration
from kudu_storage.query.scannable import Scannable
from kudu_storage.schema.records import Record
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.row_values import Leniency
from kudu_storage.table.key_ranges import WantedRange
from kudu_storage.table.methods import At, BlockingTable, with_defaults
from kudu_storage.table.missing_columns import Columns
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.protocols import TableProtocol
from kudu_storage.table.result import Row, object_of
from kudu_storage.table.row_changes import RowChange
from kudu_storage.table.row_writes import Outcomes, RowRequest, TableBase
lazy from kudu_storage.changes import ChangeStream
lazy from kudu_storage.client.change_stream import TableChangeStream
lazy from kudu_storage.client.client import Client
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.client.scan_source import TableSource
lazy from kudu_storage.client.session import Session
lazy from kudu_storage.client.settings import ClientSettings
lazy from kudu_storage.query.source import Source
lazy from kudu_storage.table.predicates import Predicates


@with_defaults(TableBase, BlockingTable, timeout=30.0)
class Table(OpenTable, BlockingTable[Scanner, WriteOperation], Scannable):
    """An open table, created by Client.table(). Open it again to see later alterations.

    `table["name"]` returns a column, from which predicates are built. A pickled table is opened again by its ID
    where it is loaded, with the default consistency and the same client settings, except a JWT.

    A cell above the servers' `--max_cell_size_bytes` fails only its row; the client rejects cells above 32 MiB. With a
    non-unique key, inserts ignore a frame's `auto_incrementing_id`, and the other operations require it.

    Each `timeout` is 30 seconds by default. A failure of the cluster raises ClusterError.
    """

    client: Client

    def __init__(self, client: Client, info: TableInfo) -> None:
        super().__init__(info)
        self.client = client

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

    @cached_property
    def _session_leniency(self) -> Leniency:
        return Leniency.of_sessions(self.client.settings.strict_values)

    def _new_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None) -> WriteOperation:
        return BY_KIND[kind](self, record, expect)

    def _record_enums(self, classes: Sequence[type], timeout: Duration | None = None) -> None:
        client = self.client
        timeout_s = client._admin_timeout_s if timeout is None else required_timeout(timeout, "a write")
        client.run(self._add_enum_records(client.cluster, classes, timeout_s))

    def _write_operations(self, operations: RowRequest, timeout: Duration | None) -> Outcomes:
        timeout_s = required_timeout(timeout, "a write")
        if operations.unrecorded:
            self._record_enums(operations.unrecorded, timeout_s)
        call = DirectWrite(self.client.cluster.writer, self.info, operations, timeout_s)
        return outcomes_of(self.info, operations, self.client._run_direct(call))

    def _write_arrow(self, data: Any, op: str, timeout: Duration | None, error_limit: int) -> WriteReport:
        return write_frame(self.client, self.info, data, op, timeout_s=required_timeout(timeout, "a write"),
                           error_limit=error_limit)

    def _with_columns(self, columns: Columns, timeout: Duration | None) -> Self:
        client = self.client
        info = client.run(self._add_missing_columns(client.cluster, columns, timeout))
        return type(self)(client, info)._with_consistency(self.consistency)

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

        All tablets are asked at the same time. Their rows are from one snapshot only if `at` is given.
        """
        return self._find(keys, at, timeout, read_level(self.consistency, consistency, at, linearizable))

    def get_range(self, lower: Any = None, upper: Any = None, *, after: Any = None, prefix: Any = None,
                  limit: int | None = None, columns: str | Sequence[str] | None = None, at: At = None,
                  timeout: Duration | None = 30.0, linearizable: bool = False,
                  consistency: Consistency | None = None) -> list[Row]:
        """Return the rows of a range of primary keys, in key order, as `Tablet.get_range()` does.

        The last four arguments are those of get(). The rows are from one snapshot, unless the read is local.
        """
        level = read_level(self.consistency, consistency, at, linearizable)
        keys = self._key_ranges.range_of((lower, upper, after, prefix, limit, columns))
        return self._key_ranges.rows(keys.names, self._find_range(keys, at, timeout, level), at is None)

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
        """Create a scanner for the table. `consistency` is as for get(), but a new snapshot always needs a majority."""
        return Scanner(self, self._scan_spec(consistency))

    def scan(self, where: Predicates | None = None, columns: str | Sequence[str] | None = None,
             limit: int | None = None, *, consistency: Consistency | None = None) -> Scanner:
        """Create and configure a scanner in one step: `table.scan(table["v"] > 5, ["host"]).to_dicts()`."""
        return super().scan(where, columns, limit)._set(level=read_level(self.consistency, consistency))

    def count(self, at: At = None, *, consistency: Consistency | None = None) -> int:
        """Return the number of rows, now or at an earlier time. No row data is transferred."""
        scanner = Scanner(self, self._scan_spec(consistency, at))
        return (scanner if at is None else scanner.set_snapshot(hybrid_time_of(at))).count()

    def changes(self, since: str | None = None, *, follow: bool = True, timeout: Duration = 30.0,
                poll_interval: Duration = 0.5) -> ChangeStream:
        """Return the table's change stream: upserted rows, deleted keys, DDL and checkpoints.

        Args:
            since: The checkpoint to continue from. Without one, the stream begins with a snapshot of the table.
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
        return TableSource(self)

    def _frame_source(self) -> Source:
        return TableSource(self, is_local=self.consistency == "local")

    def __reduce__(self) -> tuple[Any, ...]:
        return _reopened, (self.client.settings, self.name, self.id)

    def __copy__(self) -> Table:
        return type(self)(self.client, self.info)._with_consistency(self.consistency)


if TYPE_CHECKING:
    _conforms: type[TableProtocol] = Table


def _reopened(settings: ClientSettings, name: str, table_id: str) -> Table:
    return settings.shared_client().open_table(name, table_id)


__all__ = ["Column", "Table"]
