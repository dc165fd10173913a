"""The metadata of an open table, shared by the synchronous and the asyncio client."""
from __future__ import annotations

import datetime
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Any

from kudu_storage._native.rows.request import RowBatch
from kudu_storage.client.cluster.lookups import Lookup, TableKeys
from kudu_storage.common.arguments import bounded, seconds, values_in
from kudu_storage.common.hybrid_time import TIMESTAMP_MAX, hybrid_time_of
from kudu_storage.common.listing import unlisted
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.cell_text import type_name
from kudu_storage.schema.partial_row import PartialRow
from kudu_storage.schema.plain_values import plain_value
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.row_values import UNSET, cell_value
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table import predicates
from kudu_storage.table.operations import Record, WriteOperation
from kudu_storage.table.predicates import Predicate, PredicateKind
from kudu_storage.table.row_writes import RowEncoding

if TYPE_CHECKING:
    from kudu_storage.client.cluster.cluster import Cluster
    from kudu_storage.client.cluster.tables import TableInfo


class Column(predicates.Column):
    """A column of a table, for predicates: `table["id"] >= 1`."""

    def __init__(self, table: OpenTable, spec: ColumnSchema) -> None:
        super().__init__(spec)
        self.parent = table
        """The table that has this column."""

    def _compare(self, kind: PredicateKind, value: Any) -> Predicate:
        if plain_value(value) is None:
            raise TypeError(f"column {self.name!r} cannot be compared with None; use is_null() or is_not_null()")
        if isinstance(value, str) and self.spec.type.name == "BINARY":
            value = value.encode()
        found = cell_value(self.spec, value)
        _require_unchanged(self.spec, value, found, "the predicate would compare with")
        return Predicate(self.name, kind, (cell_of(self.spec, found),), self.spec)

    def __repr__(self) -> str:
        return f"Column({self.name}, parent={self.parent.name}, type={type_name(self.spec)})"


class ExactRow(PartialRow):
    """A row that rejects the values that kudu-python truncates, as a tablet does."""

    __slots__ = ()

    def set_loc(self, i: int, value: Any) -> None:
        super().set_loc(i, value)
        if (found := self.values[i]) is not value and found is not None:
            _require_unchanged(self.schema.columns[i], value, found, "the row would have")


def required_timeout(timeout: float | None, what: str) -> float:
    """A cluster that is down would be retried forever, so its calls refuse None."""
    if (timeout_s := seconds(timeout)) is None:
        raise InvalidArgument(f"{what} needs a timeout", advice="a number of seconds")
    return timeout_s


def _require_unchanged(column: ColumnSchema, value: Any, found: Any, effect: str) -> None:
    if _is_changed(column, value, found):
        raise InvalidArgument(f"column {column.name!r} ({type_name(column)}) cannot hold {value!r:.80}: {effect} "
                              f"{found!r:.80} instead", advice="a value that the column can hold")


def _is_changed(column: ColumnSchema, value: Any, found: Any) -> bool:
    """Whether `found`, the result of cell_value(), is another value, as 1 is for 1.5."""
    kind, value = column.type.name, plain_value(value)
    if kind == "VARCHAR":
        return bool(found != cell_value(replace(column, length=0), value))
    if kind == "DATE":
        return isinstance(value, datetime.datetime) and value.time() != datetime.time()
    return kind in ("INT8", "INT16", "INT32", "INT64", "BOOL") and bool(found != value)


@unlisted("client", "info")
class OpenTable(RowEncoding):
    """A table's metadata at the time it was opened."""

    _row_class = PartialRow     # Programs for the asyncio client may rely on its truncation of values.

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

    @property
    def _write_schema(self) -> Schema:
        return self.info.client_schema

    def _checked_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None
                           ) -> WriteOperation:
        return self._operation_on(self._row_class(self.info.client_schema, record), kind, expect)

    def _checked_increment(self, record: Record) -> WriteOperation:
        """Its key is truncated as a session's is, so that it finds the row that a session wrote with that key."""
        return self._operation_on(PartialRow(self.info.client_schema, record), RowOp.UPDATE, None)

    def _operation_on(self, row: PartialRow, kind: RowOp, expect: Mapping[str, Any] | None) -> WriteOperation:
        if UNSET in row.values[:self.info.given_key_count]:
            raise InvalidArgument(f"the row does not set every primary key column: {row!r}",
                                  advice=", ".join(self.info.schema.primary_keys()))
        return WriteOperation(kind, row.schema, tuple(row.values), expect)

    def _new_batch(self, schema: Schema) -> RowBatch:
        return self.info.empty_batch.empty_copy()

    @cached_property
    def _keys(self) -> TableKeys:
        return TableKeys(self.info)

    def _lookup(self, cluster: Cluster, keys: Iterable[Any], at: int | datetime.datetime | None,
                timeout: float | None) -> Lookup:
        """Check the arguments of get_many() on the caller's thread, and return the work for the event loop."""
        form = self._keys
        wanted = form.wanted(keys if type(keys) is list else values_in(keys, "keys", "get_many([key])", form.names))
        snapshot = None if at is None else bounded(hybrid_time_of(at), "a snapshot time", 0, TIMESTAMP_MAX)
        return Lookup(cluster, form, wanted, snapshot, required_timeout(timeout, "a lookup"))

    def __len__(self) -> int:
        """Return the number of columns, as kudu-python does."""
        return self.num_columns

    def __getitem__(self, key: str | int) -> Column:
        if isinstance(key, int):
            return Column(self, self.info.schema.columns[key])
        position = self.info.schema.find(key)
        if position is None:
            raise KeyError(key)
        return Column(self, self.info.schema.columns[position])

    def __repr__(self) -> str:
        return f"<Table {self.name!r} of {self.num_columns} columns>"
