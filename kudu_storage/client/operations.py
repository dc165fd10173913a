"""Single-row write operations, as in kudu-python. Pure."""
from collections.abc import Mapping
from enum import Enum
from typing import Any, ClassVar, Final

from kudu_storage.client.open_table import ConnectedTable
from kudu_storage.schema.origins import Changes
from kudu_storage.schema.records import Record, prepared, unrecorded_classes
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import PartialRow
from kudu_storage.table.conditions import expectation


class WriteOperation:
    """A write operation on one row, for Session.apply(). Set its columns with `op["name"] = value`."""

    __slots__ = ("_changes", "_unrecorded", "condition", "is_applied", "row", "table")
    op: ClassVar[RowOp]

    def __init__(self, table: ConnectedTable, record: Record = None, expect: Mapping[str, Any] | None = None) -> None:
        self.table = table
        self._unrecorded = unrecorded_classes(record, self.op, table.info.client_schema)
        record = prepared(record, self.op, table.info.client_schema, table.info.id, expect)
        self._changes = record if type(record) is Changes else None
        self.row = PartialRow(table.info.client_schema, record, self.op, table._session_leniency)
        self.is_applied = False
        self.condition = None if expect is None else expectation(table.info.client_schema, expect)

    def __setitem__(self, key: str | int, value: Any) -> None:
        self.row[key] = value
        if isinstance(value, Enum):
            self._unrecorded += unrecorded_classes({key: value}, self.op, self.row.schema)
        self._changes = None

    def __repr__(self) -> str:
        return f"{self.op.name} {self.row!r}"


class Insert(WriteOperation):
    """Inserts a row; fails if the key already exists."""

    op = RowOp.INSERT


class InsertIgnore(WriteOperation):
    """Inserts a row; does nothing if the key already exists."""

    op = RowOp.INSERT_IGNORE


class Upsert(WriteOperation):
    """Inserts a row, or updates it if the key already exists."""

    op = RowOp.UPSERT


class UpsertIgnore(WriteOperation):
    """Upserts a row, leaving the immutable columns of an existing row unchanged."""

    op = RowOp.UPSERT_IGNORE


class Update(WriteOperation):
    """Updates a row; fails if the key does not exist."""

    op = RowOp.UPDATE


class UpdateIgnore(WriteOperation):
    """Updates a row; does nothing if the key does not exist."""

    op = RowOp.UPDATE_IGNORE


class Delete(WriteOperation):
    """Deletes a row; fails if the key does not exist."""

    op = RowOp.DELETE


class DeleteIgnore(WriteOperation):
    """Deletes a row; does nothing if the key does not exist."""

    op = RowOp.DELETE_IGNORE


BY_KIND: Final = {operation.op: operation for operation in WriteOperation.__subclasses__()}
