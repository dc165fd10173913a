"""An open table, as far as the synchronous and the asyncio client share it."""
import contextlib
import datetime
from collections.abc import Callable, Coroutine, Hashable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, Final, Self

from kudu_storage._native.rows import ColumnBlock, RowBatch
from kudu_storage.client.base_client import BaseClient
from kudu_storage.client.cluster.consistency import Consistency, ReadLevel, read_level
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.lookups import Lookup, TableKeys
from kudu_storage.client.cluster.range_lookups import range_spec, read_whole
from kudu_storage.client.cluster.tables import Binding, TableInfo
from kudu_storage.client.cluster.tablet_scan import ScanSpec
from kudu_storage.client.direct_writes import DirectWrite
from kudu_storage.common.arguments import bounded, seconds, values_in
from kudu_storage.common.hybrid_time import TIMESTAMP_MAX, hybrid_time_of
from kudu_storage.common.protos import pb
from kudu_storage.common.times import Duration
from kudu_storage.errors import InvalidArgument, KuduNotAuthorized, KuduNotFound, KuduTimedOut
from kudu_storage.schema.cell_text import type_name
from kudu_storage.schema.declarations import position_of_field
from kudu_storage.schema.origins import Changes
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.records import prepared, unrecorded_classes
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.row_values import UNSET, Leniency, cell_value
from kudu_storage.schema.schema import ColumnSchema, PartialRow, Schema
from kudu_storage.table import predicates
from kudu_storage.table.history import checked_history_seconds
from kudu_storage.table.key_ranges import WantedRange
from kudu_storage.table.missing_columns import Columns, missing_columns
from kudu_storage.table.operations import Record, WriteOperation
from kudu_storage.table.row_writes import RowRequest
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.schema.object_rows import is_recorded
lazy from kudu_storage.table.enum_records import enum_records, recording_advice

# The errors of a call that has had no effect, and that an alteration of its table may have caused.
MAY_BE_OUTDATED: Final = InvalidArgument, KuduNotFound


class Column(predicates.Column):
    """A column of a table, for predicates: `table["id"] >= 1`."""

    def __init__(self, table: OpenTable, spec: ColumnSchema) -> None:
        super().__init__(spec)
        self.parent = table
        """The table that has this column."""

    def _cell(self, value: Any) -> bytes:
        if isinstance(value, str) and self.spec.type.name == "BINARY":
            with contextlib.suppress(UnicodeEncodeError):
                value = value.encode()
        return cell_of(self.spec, cell_value(self.spec, value, self.parent._bound_leniency))

    def __repr__(self) -> str:
        return f"Column({self.name}, parent={self.parent.info.name}, type={type_name(self.spec)})"


def _snapshot_time(at: int | datetime.datetime | None) -> int | None:
    return None if at is None else bounded(hybrid_time_of(at), "a snapshot time", 0, TIMESTAMP_MAX)


class OpenTable:
    """A table's metadata at the time it was opened."""

    consistency: Consistency = "linearizable"
    """The default of the table's lookups and scans."""

    _form: TableKeys | None = None

    def __init__(self, info: TableInfo) -> None:
        self.info = info

    @property
    def name(self) -> str:
        """The table's name."""
        return self.info.name

    @property
    def id(self) -> str:
        """The table's ID, which does not change when the table is renamed."""
        return self.info.id

    @property
    def schema(self) -> Schema:
        """The table's schema."""
        return self.info.schema

    @property
    def num_columns(self) -> int:
        """The number of columns."""
        return len(self.info.schema)

    @property
    def num_replicas(self) -> int:
        """The table's replication factor."""
        return self.info.num_replicas

    @property
    def owner(self) -> str:
        """The table's owner."""
        return self.info.owner

    @property
    def comment(self) -> str:
        """The table's comment."""
        return self.info.comment

    @property
    def version_column(self) -> str | None:
        """The column whose value an upsert must raise in order to replace a row, or None."""
        return self.info.version_column

    @cached_property
    def _bound_leniency(self) -> Leniency:
        return Leniency.of_bounds(True)

    @property
    def _identity(self) -> Hashable:
        return self.info.id

    @property
    def _write_schema(self) -> Schema:
        return self.info.client_schema

    def _checked_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None
                           ) -> WriteOperation:
        unrecorded = unrecorded_classes(record, kind, self.info.client_schema)
        record = prepared(record, kind, self.info.client_schema, self.info.id, expect)
        row = PartialRow(self.info.client_schema, record, kind, Leniency.NONE)
        if UNSET in row.values[:self.info.given_key_count]:
            raise InvalidArgument(f"the row does not set every primary key column: {row!r}",
                                  advice=", ".join(self.info.schema.primary_keys()))
        operation = WriteOperation(kind, row.schema, tuple(row.values), expect)
        operation._unrecorded = unrecorded
        if type(record) is Changes:
            operation._changes = record
        return operation

    def _timeout_error(self, text: str) -> Exception:
        return KuduTimedOut(f"Timed out: {text}", status="Timed out", code=14)

    def _new_batch(self, schema: Schema) -> RowBatch:
        info = self.info
        return info.empty_batch.empty_copy() if schema is info.client_schema else RowBatch(schema)

    def _direct_write(self, cluster: Cluster, operations: RowRequest, timeout_s: float,
                      is_given_up: Callable[[], bool] | None = None) -> DirectWrite:
        return DirectWrite(cluster.writer, self.info, operations, timeout_s, is_given_up)

    @property
    def _keys(self) -> TableKeys:
        if (form := self._form) is None or form.table is not self.info:
            form = self._form = TableKeys(self.info)
        return form

    # -- what a node's table does differently --------------------------------------------------------------------------
    def _seconds(self, timeout: Duration | None, what: str) -> float:
        """A cluster that is down would be retried forever, so its calls refuse None."""
        if (timeout_s := seconds(timeout)) is None:
            raise InvalidArgument(f"{what} needs a timeout", advice="a number of seconds")
        return timeout_s

    def _column(self, name: str, error: Callable[[str], Exception]) -> ColumnSchema:
        """`error` makes what kudu-python raises for an unknown column."""
        if (position := position_of_field(schema := self.info.schema, name)) is None:
            raise error(name)
        return schema.columns[position]

    def _limit(self, limit: int) -> int:
        if limit <= 0:
            raise ValueError("Limit must be positive.")
        return int(limit)

    def _present_name(self, name: str) -> str:
        """Return the name that a column has now."""
        return name

    async def _has_changed_since(self, cluster: Cluster, info: TableInfo) -> bool:
        """After one of MAY_BE_OUTDATED, return whether the table has followed an alteration, so that a retry helps."""
        return False

    def _take_comments(self, altered: TableInfo) -> None:
        """This object keeps its columns, and takes their new comments."""
        comments = {column.id: column.comment for column in altered.schema}
        self.info = replace(self.info, schema=Schema(tuple(
            replace(column, comment=comments.get(column.id, column.comment)) for column in self.info.schema)))

    def _with_consistency(self, consistency: Consistency) -> Self:
        read_level(consistency, consistency)        # which checks it
        self.consistency = consistency
        return self

    def _scan_spec(self, consistency: Consistency | None, at: object = None) -> ScanSpec:
        return ScanSpec(self.info.client_schema, level=read_level(self.consistency, consistency, at))

    def _lookup(self, cluster: Cluster, keys: Iterable[Any], at: int | datetime.datetime | None,
                timeout: Duration | None, level: ReadLevel) -> Lookup:
        """Check the arguments of get_many() on the caller's thread, and return the work for the event loop."""
        form = self._keys
        wanted = form.wanted(keys if type(keys) is list else values_in(keys, "keys", "get_many([key])", form.names))
        return Lookup(cluster, form, wanted, _snapshot_time(at), self._seconds(timeout, "a lookup"), level)

    def _range_lookup(self, cluster: Cluster, keys: WantedRange, at: int | datetime.datetime | None,
                      timeout: Duration | None, level: ReadLevel) -> Coroutine[Any, Any, list[ColumnBlock]]:
        """Like _lookup(), for get_range()."""
        info = self.info
        return read_whole(cluster, info, range_spec(info, keys), _snapshot_time(at), self._seconds(timeout, "a lookup"),
                          level)

    async def _add_missing_columns(self, cluster: Cluster, columns: Columns, timeout: Duration | None) -> TableInfo:
        deadline = Deadline(self._seconds(timeout, "an alteration"))
        return await cluster.catalog.alter_as_needed(self.info, lambda found: missing_columns(found, columns), deadline)

    async def _add_enum_records(self, cluster: Cluster, classes: Sequence[type], timeout_s: float) -> None:
        """Record the members of the classes' enums."""
        if all(is_recorded(cls, self.info.schema) for cls in classes):
            return
        deadline = Deadline(timeout_s)
        try:
            altered = await cluster.catalog.alter_as_needed(self.info, partial(enum_records, classes=classes), deadline)
        except KuduNotAuthorized as error:
            current = await cluster.open_table(self.info.name, deadline, table_id=self.id)
            error.advice = f"to record the enum members of {classes[0].__name__}, have a user who may alter " \
                           f"the table write one, or {recording_advice(current.schema, classes)}"
            raise
        self._take_comments(altered)

    def __len__(self) -> int:
        """Return the number of columns, as kudu-python does."""
        return self.num_columns

    def __getitem__(self, key: str | int) -> Column:
        return Column(self, self.info.schema.columns[key] if isinstance(key, int) else self._column(key, KeyError))

    def __repr__(self) -> str:
        return f"<Table {self.info.name!r} of {len(self.info.schema)} columns>"


class ConnectedTable(OpenTable):
    """A table that a client has opened, unlike those that commands and DDL alter."""

    client: BaseClient

    def __init__(self, client: Any, info: TableInfo) -> None:
        self.client = client
        super().__init__(self._bound(info))

    def _bound(self, info: TableInfo, name: str | None = None) -> TableInfo:
        return info if info.binding is not None and name is None else info.bound(Binding(name or info.name))

    @property
    def _opened_as(self) -> str:
        assert self.info.binding is not None
        return self.info.binding.name

    def _as_altered(self, info: TableInfo, new_name: str | None = None) -> Self:
        """Return the table to use after an alteration through this object."""
        return type(self)(self.client, info)._with_consistency(self.consistency)

    async def _alter(self, cluster: Cluster, fill: Callable[[pb.AlterTableRequestPB], Sequence[int]],
                     timeout: Duration | None) -> TableInfo:
        info, deadline = self.info, Deadline(self._seconds(timeout, "an alteration"))
        await cluster.catalog.alter(info, fill, deadline)
        return await cluster.open_table(info.name, deadline, table_id=info.id)

    async def _set_history(self, cluster: Cluster, history_seconds: int | str, timeout: Duration | None) -> None:
        def fill(request: pb.AlterTableRequestPB) -> Sequence[int]:
            request.new_extra_configs["kudu.table.history_max_age_sec"] = str(checked)
            return ()

        checked = checked_history_seconds(history_seconds)
        await self._alter(cluster, fill, timeout)

    @cached_property
    def _bound_leniency(self) -> Leniency:
        return Leniency.of_bounds(self.client.settings.strict_values)

    @cached_property
    def _session_leniency(self) -> Leniency:
        return Leniency.of_sessions(self.client.settings.strict_values)
