"""The base class of all tables, with the writes of single rows. Pure."""
from collections.abc import Hashable, Mapping, Sequence, Sized
from typing import Any, NoReturn, Protocol, Self

from kudu_storage._native.rows import UNSET, RowBatch
from kudu_storage.common.times import Duration
from kudu_storage.errors import InvalidArgument, KuduStorageError, WaitTimeout, WrongType
from kudu_storage.schema.origins import Changes
from kudu_storage.schema.records import is_object
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import INCREMENT, increment_record
from kudu_storage.table.operations import Record, WriteOperation
lazy from kudu_storage.table.predicates import Predicates

# By position: the error of each operation that has failed, and the sums of each increment.
Outcomes = dict[int, KuduStorageError | dict[str, Any]]


class RowRequest:
    """The operations of one write request, which were created with one schema."""

    __slots__ = ("batch", "changes", "conditions", "is_atomic", "kinds", "members", "schema", "unrecorded")

    def __init__(self, batch: RowBatch, schema: Schema, *, is_atomic: bool = False) -> None:
        self.batch, self.schema, self.is_atomic = batch, schema, is_atomic
        self.kinds: list[int] = []
        self.conditions: dict[int, Any] = {}            # see Conditions
        self.changes: dict[int, Changes] = {}           # of objects that were read, by position
        self.members: list[WriteOperation] = []         # only if it is atomic, for a tablet's transaction
        self.unrecorded: tuple[type, ...] = ()          # see enum_records.py

    def add(self, operation: WriteOperation) -> None:
        """Raises InvalidArgument if a value does not fit, in which case nothing is added."""
        self.batch.add(operation.kind, operation.values)
        if operation._condition is not None:
            self.conditions[len(self.kinds)] = operation._condition
        if operation._changes is not None:
            self.changes[len(self.kinds)] = operation._changes
        if operation._unrecorded:
            self.unrecorded = tuple(dict.fromkeys(self.unrecorded + operation._unrecorded))
        if self.is_atomic:
            self.members.append(operation)
        self.kinds.append(operation.kind)

    def confirm(self, outcomes: Outcomes) -> None:
        """Tell the objects whose changes were written."""
        for position, changes in () if self.is_atomic and outcomes else self.changes.items():
            if position not in outcomes:
                changes.confirm()


class AnyOperation(Protocol):
    _unrecorded: tuple[type, ...]


class NewOperations[Operation: AnyOperation]:
    """The methods that create operations for a session."""

    def _new_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None) -> Operation:
        raise NotImplementedError

    def _record_enums(self, classes: Sequence[type], timeout: Duration | None = None) -> None:
        raise NotImplementedError

    def _storing(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None) -> Operation:
        if (operation := self._new_operation(kind, record, expect))._unrecorded:
            self._record_enums(operation._unrecorded)
            operation._unrecorded = ()
        return operation

    def new_insert(self, record: Record = None) -> Operation:
        """Return an INSERT operation for a session's `apply()`. It fails if the key exists.

        Args:
            record: The row's values, as a dict or in column order. They can also be set with `op["name"] = value`.
        """
        return self._storing(RowOp.INSERT, record)

    def new_insert_ignore(self, record: Record = None) -> Operation:
        """Return an INSERT_IGNORE operation, which does nothing if the key exists."""
        return self._storing(RowOp.INSERT_IGNORE, record)

    def new_upsert(self, record: Record = None) -> Operation:
        """Return an UPSERT operation, which inserts the row or updates the existing one."""
        return self._storing(RowOp.UPSERT, record)

    def new_upsert_ignore(self, record: Record = None) -> Operation:
        """Return an UPSERT_IGNORE operation: an upsert that leaves immutable columns of an existing row unchanged."""
        return self._storing(RowOp.UPSERT_IGNORE, record)

    def new_update(self, record: Record = None, *, expect: Mapping[str, Any] | None = None) -> Operation:
        """Return an UPDATE operation, which fails if the key does not exist.

        Args:
            record: The row's key and its new values.
            expect: Values by column name. Unless the stored row has them, the operation fails, and its error has the
                row's values as `current`.
        """
        return self._storing(RowOp.UPDATE, record, expect)

    def new_update_ignore(self, record: Record = None) -> Operation:
        """Return an UPDATE_IGNORE operation, which does nothing if the key does not exist."""
        return self._storing(RowOp.UPDATE_IGNORE, record)

    def new_delete(self, record: Record = None, *, expect: Mapping[str, Any] | None = None) -> Operation:
        """Return a DELETE operation, which fails if the key does not exist. `expect` is as for `new_update()`."""
        return self._new_operation(RowOp.DELETE, record, expect)

    def new_delete_ignore(self, record: Record = None) -> Operation:
        """Return a DELETE_IGNORE operation, which does nothing if the key does not exist."""
        return self._new_operation(RowOp.DELETE_IGNORE, record)


class ConfigurableScanner(Protocol):
    def add_predicate(self, predicate: Predicates, /) -> Self: ...
    def set_projected_column_names(self, names: Sequence[str], /) -> Self: ...
    def set_limit(self, limit: int, /) -> Self: ...


class TableBase[AnyScanner: ConfigurableScanner, Done, Sums]:
    """What every table has. The writes of a blocking table wait, and those for asyncio return an awaitable."""

    _is_read_only = False
    _takes_plain_rows = False       # whether a row's values need no checks but those of plain_cells() and RowBatch

    def _refusal(self, what: str) -> KuduStorageError:
        """Return the error of a read-only table."""
        raise NotImplementedError

    def __getitem__(self, column: str | int) -> Any:
        raise NotImplementedError

    def scanner(self) -> AnyScanner:
        raise NotImplementedError

    def scan(self, where: Predicates | None = None, columns: str | Sequence[str] | None = None,
             limit: int | None = None) -> AnyScanner:
        """Create and configure a scanner in one step: `table.scan(table["v"] > 5, ["host"]).to_dicts()`."""
        scanner = self.scanner()
        if where is not None:
            scanner.add_predicate(where)
        if columns is not None:
            scanner.set_projected_column_names(columns)
        return scanner if limit is None else scanner.set_limit(limit)

    def __contains__(self, item: object) -> NoReturn:
        raise WrongType("a table does not support `in`, which could mean a row or a column",
                        advice="table.contains(key), or `name in table.schema.names`")

    # -- checking and encoding a row, which never waits ----------------------------------------------------------------
    @property
    def _identity(self) -> Hashable:
        """A value that is equal for all objects that stand for this table, and differs for a copy of it."""
        raise NotImplementedError

    @property
    def _write_schema(self) -> Schema:
        raise NotImplementedError

    def _checked_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None
                           ) -> WriteOperation:
        raise NotImplementedError

    def _new_batch(self, schema: Schema) -> RowBatch:
        raise NotImplementedError

    def _timeout_error(self, text: str) -> Exception:
        return WaitTimeout(text)

    # -- writing a row -------------------------------------------------------------------------------------------------
    def _write_row(self, operation: WriteOperation, timeout: Duration | None) -> Any:
        raise NotImplementedError

    def _write(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None, timeout: Duration | None) -> Done:
        operation = self._checked_operation(kind, record, expect)
        if operation._changes is not None and operation._is_needless:
            return self._write_needless(operation, timeout)
        done: Done = self._write_row(operation, timeout)
        return done

    def _write_needless(self, operation: WriteOperation, timeout: Duration | None) -> Done:
        """Treat the update of an unchanged object as a RowList does."""
        raise NotImplementedError

    def insert(self, record: Record, *, timeout: Duration | None = None) -> Done:
        """Insert one row. When the write has completed, the row is durable and readable.

        Args:
            record: A dict, a dataclass, a named tuple or a pydantic model, or the values in column order.
            timeout: Seconds to wait for the write. By default a tablet has no limit, and a cluster's table has 30.

        Raises:
            RowExists: The key exists.
            TimeoutError: The write may still be applied, but only once.
        """
        return self._write(RowOp.INSERT, record, None, timeout)

    def upsert(self, record: Record, *, timeout: Duration | None = None) -> Done:
        """Insert one row, or update it if the key exists. Otherwise like `insert()`."""
        return self._write(RowOp.UPSERT, record, None, timeout)

    def update(self, record: Record, *, expect: Mapping[str, Any] | None = None,
               timeout: Duration | None = None) -> Done:
        """Set the given columns of the row that has the record's key. Otherwise like `insert()`.

        Of an object that was read from this row, only the fields that have changed since are written. Of another
        pydantic model, those that were given or assigned are.

        Raises:
            RowNotFound: The key does not exist.
            ConditionFailed: The row lacks the values that `expect` gives by column name.
        """
        return self._write(RowOp.UPDATE, record, expect, timeout)

    def delete(self, record: Any, *, expect: Mapping[str, Any] | None = None, timeout: Duration | None = None) -> Done:
        """Delete one row, given its key as for `get()`. Otherwise like `update()`."""
        return self._write(RowOp.DELETE, key_as_record(record), expect, timeout)

    def insert_ignore(self, record: Record, *, timeout: Duration | None = None) -> Done:
        """Insert one row unless its key exists."""
        return self._write(RowOp.INSERT_IGNORE, record, None, timeout)

    def upsert_ignore(self, record: Record, *, timeout: Duration | None = None) -> Done:
        """Upsert one row, but leave the immutable columns of an existing row unchanged."""
        return self._write(RowOp.UPSERT_IGNORE, record, None, timeout)

    def update_ignore(self, record: Record, *, timeout: Duration | None = None) -> Done:
        """Update one row if its key exists."""
        return self._write(RowOp.UPDATE_IGNORE, record, None, timeout)

    def delete_ignore(self, record: Any, *, timeout: Duration | None = None) -> Done:
        """Delete one row if its key exists."""
        return self._write(RowOp.DELETE_IGNORE, key_as_record(record), None, timeout)

    def increment(self, key: Any, amounts: Mapping[str, Any], *, create: bool = False,
                  timeout: Duration | None = None) -> Sums:
        """Atomically add to columns of one row. The result has their new values by name. NULL counts as 0.

        Reading a row takes longer with each change until a flush or compaction. Consecutive increments avoid that
        read unless another write comes between them, so give a very hot counter a tablet of its own.

        Args:
            key: The primary key, as for `get()`.
            amounts: What to add to integer, decimal or floating-point columns, by name. An amount may be negative.
            create: Insert a missing row with the columns' defaults, and add to those.
            timeout: As for `insert()`.

        Raises:
            InvalidArgument: The key or an amount does not fit the table.
            RowNotFound: The key does not exist, and `create` is not set.
            RowInvalid: A sum does not fit its column, or a new row would lack a required value. Nothing changed.
        """
        if self._is_read_only:
            raise self._refusal("increment()")
        operation = self._checked_operation(RowOp.UPSERT if create else RowOp.UPDATE,
                                            increment_record(self._write_schema, key, amounts))
        operation._condition = INCREMENT
        sums: Sums = self._write_row(operation, timeout)
        return sums


def with_its_key(operation: WriteOperation) -> WriteOperation:
    """Return a tablet's operation. If it lacks its key, raise InvalidArgument, as a cluster's table does."""
    for column, value in zip(operation.schema.columns, operation.values, strict=True):
        if not column.is_key:
            break
        if value is UNSET and not column.auto_incrementing:
            raise InvalidArgument(f"the row does not set every primary key column: {operation!r}",
                                  advice=", ".join(operation.schema.primary_keys()))
    return operation


def key_as_record(key: Any) -> Any:
    """Return the bare value of a single key column as a record, and any other form of a key as it is."""
    is_value = isinstance(key, int | str | bytes | bytearray) or not (
        key is None or isinstance(key, Sized) or is_object(key))
    return (key,) if is_value else key
