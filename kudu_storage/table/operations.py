"""Single row operations as values, as new_insert() and similar methods return them."""
import contextlib
import copy
import datetime
from collections.abc import Hashable, Mapping, Sequence
from enum import Enum
from functools import lru_cache
from typing import Any, Final, Literal

from kudu_storage._native.rows import UNSET, may_have_members
from kudu_storage.common.arguments import bounded
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.origins import Changes
from kudu_storage.schema.plain_values import check_nan, pandas_row
from kudu_storage.schema.records import Record as Record
from kudu_storage.schema.records import prepared, row_by_name, unrecorded_classes
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import Condition, column_position, expectation, values_of
from kudu_storage.table.result import Row

KINDS: Final = {
    "insert": RowOp.INSERT, "upsert": RowOp.UPSERT, "update": RowOp.UPDATE, "delete": RowOp.DELETE,
    "insert_ignore": RowOp.INSERT_IGNORE, "upsert_ignore": RowOp.UPSERT_IGNORE, "update_ignore": RowOp.UPDATE_IGNORE,
    "delete_ignore": RowOp.DELETE_IGNORE,
}
_IMMUTABLE: Final = (int, str, float, bytes, datetime.date, Row)
FlushMode = Literal["sync", "background", "manual"]     # when a session sends its operations


class WriteOperation:
    """An operation on one row: set its columns with `op["name"] = value` or by position, then session.apply(op)."""

    __slots__ = ("_changes", "_condition", "_schema", "_unrecorded", "kind", "values")

    def __init__(self, kind: RowOp, schema: Schema, record: Record = None,
                 expect: Mapping[str, Any] | None = None, _table: Hashable = None) -> None:
        self.kind = int(kind)
        self._changes: Changes | None = None        # of an object that was read
        self._schema = schema
        self._unrecorded = unrecorded_classes(record, kind, schema) if may_have_members(record) else ()
        self._condition: Condition | None = None if expect is None else expectation(schema, expect)
        if type(record) is tuple and len(record) == len(schema.columns):       # the usual case needs no further check
            self.values: list[Any] = list(record)
            return
        if isinstance(record, dict) and type(record) is not Changes:
            values = self.values = [UNSET] * len(schema.columns)
            for name, value in record.items():
                if type(value) is float and value != value:
                    check_nan(schema, name, value)
                if (position := schema.find(name)) is None:
                    position = column_position(schema, name) if isinstance(name, str) else self._position(name)
                values[position] = value
            return
        if record is not None and type(record) is not tuple:
            if _table is not None and type(record := prepared(record, kind, schema, _table, expect)) is Changes:
                self._changes = record
            record = (type(record) is not list and pandas_row(record, schema)) or row_by_name(record, schema, kind)
        if record is None or isinstance(record, Mapping):
            self.values = [UNSET] * len(schema)
            for name, value in (record or {}).items():
                self.values[self._position(name)] = value
            return
        if isinstance(record, str | bytes) or not isinstance(record, Sequence):
            raise InvalidArgument(f"{record!r} is not a valid record",
                                  advice="a dict, a dataclass, a pydantic model, or the values in column order")
        if len(record) > len(schema):
            raise InvalidArgument(f"the record has {len(record)} values for {len(schema)} columns")
        self.values = [*record, *[UNSET] * (len(schema) - len(record))]

    @property
    def schema(self) -> Schema:
        """The table's schema at the time the operation was created."""
        return self._schema

    def __setitem__(self, column: str | int, value: Any) -> None:
        position = self._position(column)
        if isinstance(value, Enum):
            self._unrecorded += unrecorded_classes({position: value}, RowOp(self.kind), self._schema)
        self.values[position], self._changes = value, None

    def __getitem__(self, column: str | int) -> Any:
        value = self.values[self._position(column)]
        return None if value is UNSET else value

    def _position(self, column: str | int) -> int:
        if isinstance(column, str):
            position = self._schema.find(column)
            if position is None:
                raise InvalidArgument(f"no column named {column!r}", advice=f"one of {', '.join(self._schema.names)}")
            return position
        return bounded(column, "a column's position", 0, len(self.values) - 1)

    def __repr__(self) -> str:
        expecting = "" if self._condition is None else f" expecting {self._expected()}"
        return f"<{RowOp(self.kind).name} {self._cells()}{expecting}>"

    def __reduce__(self) -> tuple[object, ...]:
        expected = () if self._condition is None else (self._expected(),)
        return _operation, (self.kind, self._schema, self._cells(), *expected)

    @property
    def _is_needless(self) -> bool:
        """Whether it is the update of an object that is unchanged since it was read."""
        return self._changes is not None and self._changes.is_needless

    def _key(self) -> tuple[Any, ...]:
        return tuple(self.values[:self._schema.key_column_count])

    def _expected(self) -> dict[str, Any] | None:
        return None if self._condition is None else values_of(self._schema, self._condition.expected)

    def _cells(self) -> dict[str, Any]:
        return {n: v for n, v in zip(self._schema.names, self.values, strict=True) if v is not UNSET}


def schema_of(operation: object) -> Schema:
    """Return the tablet's schema at the time the operation was created. Raises WrongType if it is not an operation."""
    if not isinstance(operation, WriteOperation):
        raise WrongType(f"{operation!r:.80} is not a write operation",
                        advice="an operation from new_insert(), new_upsert(), new_update() or new_delete()")
    return operation._schema


def detached(argument: Any) -> Any:
    """Copy an argument of a write that is encoded later, since the caller may use a record, buffer or list again."""
    if argument is None or argument is UNSET or isinstance(argument, _IMMUTABLE):
        return argument
    if isinstance(argument, memoryview):
        return argument.tobytes()
    if isinstance(argument, WriteOperation):
        operation = copy.copy(argument)
        operation.values, operation._changes = list(map(detached, argument.values)), argument._changes
        return operation
    with contextlib.suppress(TypeError, RecursionError):
        with contextlib.suppress(TypeError):        # It is a view, or contains one.
            return copy.deepcopy(argument)
        if isinstance(argument, Mapping):
            return dict(zip(argument, map(detached, argument.values()), strict=True))
        return type(argument)(map(detached, argument)) if type(argument) in (list, tuple) else copy.copy(argument)
    return argument


def _operation(kind: int, schema: Schema, cells: dict[str, Any],
               expect: dict[str, Any] | None = None) -> WriteOperation:
    """Recreate an operation when it is unpickled or copied."""
    return WriteOperation(RowOp(kind), _shared(schema), frozendict(cells), expect)     # Its NaNs were checked.


@lru_cache(maxsize=16)
def _shared(schema: Schema) -> Schema:
    """Return one shared object for equal schemas, because a session batches operations by schema object."""
    return schema
