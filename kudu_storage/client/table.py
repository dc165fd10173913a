"""An open table of the synchronous client: row operations, bulk writes and scans."""
from __future__ import annotations

import datetime
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, NoReturn, Self

from kudu_storage.client.arrow_writes import write_frame
from kudu_storage.client.direct_writes import DirectWrite
from kudu_storage.client.open_table import Column, OpenTable, required_timeout
from kudu_storage.client.operations import BY_KIND, WriteOperation
from kudu_storage.client.refused_rows import outcomes_of
from kudu_storage.client.scanner import Scanner
from kudu_storage.client.tokens import ScanTokenBuilder
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.common.times import Duration
from kudu_storage.query.scannable import Scannable
from kudu_storage.schema.partial_row import Record
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.row_values import Leniency
from kudu_storage.table.key_ranges import RangeArguments
from kudu_storage.table.linearizable import passed_on
from kudu_storage.table.methods import BlockingTable, with_defaults
from kudu_storage.table.missing_columns import Columns
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.row_changes import RowChange
from kudu_storage.table.row_writes import Outcomes, RowRequest, TableBase

if TYPE_CHECKING:
    from kudu_storage.changes import ChangeStream
    from kudu_storage.client.client import Client
    from kudu_storage.client.cluster.tables import TableInfo
    from kudu_storage.client.session import Session
    from kudu_storage.client.settings import ClientSettings
    from kudu_storage.query.source import Source
    from kudu_storage.table.protocols import TableProtocol
    from kudu_storage.table.result import Row


@with_defaults(TableBase, BlockingTable, timeout=30.0)
class Table(OpenTable, BlockingTable[Scanner, WriteOperation], Scannable):
    """An open table, created by Client.table(). Open it again to see later alterations.

    `table["name"]` returns a column, from which predicates are built. A pickled table is opened again by its ID
    where it is loaded, with the same client settings, except a JWT.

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

    def _write_operations(self, operations: RowRequest, timeout: Duration | None) -> Outcomes:
        call = DirectWrite(self.client.cluster.writer, self.info, operations, required_timeout(timeout, "a write"))
        return outcomes_of(self.info, operations, self.client._run_direct(call))

    def _write_arrow(self, data: Any, op: str, timeout: Duration | None, error_limit: int) -> WriteReport:
        return write_frame(self.client, self.info, data, op, timeout_s=required_timeout(timeout, "a write"),
                           error_limit=error_limit)

    def _with_columns(self, columns: Columns, timeout: Duration | None) -> Self:
        client = self.client
        return type(self)(client, client.run(self._add_missing_columns(client.cluster, columns, timeout)))

    def _scan_keys(self, change: RowChange, timeout: Duration | None) -> Scanner:
        return self.scan(change.predicates, change.read.names)._for_change(timeout)

    # -- reading -------------------------------------------------------------------------------------------------------
    def get(self, key: Any, *, at: int | datetime.datetime | None = None, timeout: Duration = 30.0,
            linearizable: bool = False) -> Row | None:
        """Return the row with this primary key, or None.

        Args:
            key: A value, a sequence of values, or a dict by column name.
            at: An earlier hybrid time, or a datetime with a time zone. By default, the tablet's leader returns its
                latest row, which includes this client's writes.
            timeout: The timeout in seconds.
            linearizable: The leader first has a majority confirm that it still leads. The row then includes every write
                that was acknowledged to any client before the call, also during a failover.

        Raises:
            InvalidArgument: The key does not fit the table's key columns, or `linearizable` is combined with `at`.
            KuduNotSupported: With `linearizable`, if the leader is a server of Apache Kudu or of kudu-storage 0.6.
            KuduBadStatus: The table or one of its columns is gone, `at` is outside its history, or the time is over.
        """
        if linearizable:        # A subclass's get_many() may not take the argument.
            return self.get_many([key], at=at, timeout=timeout, linearizable=True)[0]
        return self.get_many([key], at=at, timeout=timeout)[0]

    def get_many(self, keys: Iterable[Any], *, at: int | datetime.datetime | None = None,
                 timeout: Duration = 30.0, linearizable: bool = False) -> list[Row | None]:
        """Like get(), for several keys: return a row or None for each, in the order given.

        All tablets are asked at the same time. Their rows are from one snapshot only if `at` is given.
        """
        return self.client._run_direct(self._lookup(self.client.cluster, keys, at, timeout, linearizable))

    def _get_range(self, arguments: RangeArguments, at: int | datetime.datetime | None, timeout: Duration | None,
                   linearizable: bool) -> list[Row]:
        keys = self._key_ranges.range_of(arguments)
        blocks = self.client.run(self._range_lookup(self.client.cluster, keys, at, timeout, linearizable))
        return self._key_ranges.rows(keys.names, blocks, at is None)

    def contains(self, key: Any, *, at: int | datetime.datetime | None = None, timeout: Duration = 30.0,
                 linearizable: bool = False) -> bool:
        """Return whether a row with this primary key exists. The arguments are those of get()."""
        return self.get(key, at=at, timeout=timeout, **passed_on(linearizable)) is not None

    def scanner(self) -> Scanner:
        """Create a scanner for the table."""
        return Scanner(self)

    def count(self, at: int | datetime.datetime | None = None) -> int:
        """Return the number of rows, now or at an earlier time. No row data is transferred."""
        return (self.scanner() if at is None else self.scanner().set_snapshot(hybrid_time_of(at))).count()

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
        from kudu_storage.client.change_stream import TableChangeStream

        return TableChangeStream(self, since, follow, timeout, poll_interval)

    def scan_token_builder(self) -> ScanTokenBuilder:
        """Create a builder of scan tokens, which split a scan among processes."""
        return ScanTokenBuilder(self)

    def _scan_source(self) -> Source:
        from kudu_storage.client.scan_source import TableSource

        return TableSource(self)

    def __reduce__(self) -> tuple[Any, ...]:
        return _reopened, (self.client.settings, self.name, self.id)

    def __copy__(self) -> Table:
        return type(self)(self.client, self.info)


if TYPE_CHECKING:
    _conforms: type[TableProtocol] = Table


def _reopened(settings: ClientSettings, name: str, table_id: str) -> Table:
    return settings.shared_client().open_table(name, table_id)


__all__ = ["Column", "Table"]
