"""The object that a table's `transaction()` returns. A `Staging` does its work, here or by requests."""
import functools
import threading
import warnings
import weakref
from collections.abc import Hashable, Mapping, Sequence
from typing import Any, Final, NoReturn, Protocol

from kudu_storage._native.base import GuardedBlock, StepLock
from kudu_storage._native.rows import may_have_members
from kudu_storage.common.arguments import bounded
from kudu_storage.common.background.threads import start_thread
from kudu_storage.errors import CalledWithin, InvalidArgument, TabletClosed, TransactionAborted, WrongType
from kudu_storage.schema.origins import Changes, Source
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import (
    INCREMENT,
    Condition,
    column_position,
    expectation,
    increment_record,
    key_record,
    projected_names,
)
from kudu_storage.table.key_ranges import KeyRanges, WantedRange
from kudu_storage.table.open_transactions import OPEN_TRANSACTIONS, AsyncBlock, require_no_transaction
from kudu_storage.table.operations import Record, WriteOperation, schema_of
from kudu_storage.table.predicates import Column, Predicate, Predicates, predicates_in
from kudu_storage.table.result import Row, ScanResult, object_of
lazy from kudu_storage.table.enum_records import refusal_in_transaction

# Looking up an enum's member for each row is slow.
_INSERT: Final = RowOp.INSERT
_UPSERT: Final = RowOp.UPSERT


class Staging(Protocol):
    """Carries out one transaction. Any thread may close it."""

    def begin(self, timeout: float | None) -> Schema: ...
    def stage(self, kind: int, values: Sequence[Any], condition: Condition | None) -> dict[str, Any] | None: ...
    def get(self, key: Any) -> Row | None: ...
    def scan(self, keys: WantedRange, predicates: Sequence[Predicate]) -> ScanResult: ...
    def commit(self) -> None: ...
    def close(self) -> None: ...


class TransactionHost(Protocol):
    """What a transaction uses of its table. Only the staging waits."""

    tablet_id: str      # A cluster's table has its own ID here.

    @property
    def identity(self) -> Hashable: ...
    @property
    def closed(self) -> bool: ...
    def key_ranges(self, schema: Schema) -> KeyRanges: ...
    def new_staging(self) -> Staging: ...


class _Columns(Protocol):
    def __getitem__(self, column: str | int, /) -> Column: ...


class Transaction(GuardedBlock):
    """Reads and writes of one tablet that take effect together at the end of a `with` block, or not at all.

    Use a table's `transaction()`. A write that is rejected raises its `RowError` or `InvalidArgument` at once, and
    aborts the transaction. If that error is caught, later calls and the end of the block raise `TransactionAborted`.
    """

    _schema: Schema
    _staging: Staging | None = None
    _reference: weakref.ref[Transaction] | None = None      # its key in OPEN_TRANSACTIONS
    _block: AsyncBlock | None = None        # It holds the transaction in place of a thread.
    _is_used = False
    _aborted_by: str | None = None

    def __init__(self, table: _Columns, backend: TransactionHost, timeout: float | None) -> None:
        self._table = table
        self._backend = backend
        self._timeout = timeout
        self._lock = StepLock("a transaction's method")
        self._changes: list[Changes] = []       # to confirm after the commit

    # -- reading -------------------------------------------------------------------------------------------------------
    def __getitem__(self, column: str | int) -> Column:
        """Return a column for building predicates."""
        return self._table[column]

    def get(self, key: Any) -> Row | None:
        """Return the row with this primary key as the transaction's writes leave it, or None."""
        with self._lock:
            return self._open().get(key)

    def get_object[T](self, cls: type[T], key: Any) -> T | None:
        """Like `get()`, but return the row as an instance of a dataclass, a named tuple or a pydantic model."""
        return object_of(cls, self.get(key), self._backend.identity, self._schema)

    def get_range(self, lower: Any = None, upper: Any = None, *, after: Any = None, prefix: Any = None,
                  limit: int | None = None, columns: str | Sequence[str] | None = None,
                  descending: bool = False) -> list[Row]:
        """Like `Tablet.get_range()`, but return the rows as the transaction's writes leave them."""
        with self._lock:
            staging, ranges = self._open(), self._backend.key_ranges(self._schema)
            keys = ranges.range_of((lower, upper, after, prefix, limit, columns, descending))
            return ranges.rows(keys.names, staging.scan(keys, ()).blocks, True)

    def scan(self, where: Predicates | None = None, columns: str | Sequence[str] | None = None,
             limit: int | None = None) -> ScanResult:
        """Return the matching rows as the transaction's writes leave them, in memory and in primary key order."""
        with self._lock:
            staging, schema = self._open(), self._schema
            predicates = [] if where is None else list(predicates_in(where))
            predicates = [one.on(schema.names[column_position(schema, one.column)]) for one in predicates]
            result = staging.scan(WantedRange(b"", None, None if limit is None else bounded(limit, "a limit of rows"),
                                              None if columns is None else tuple(projected_names(schema, columns))),
                                  predicates)
        result._source = Source.of(self._backend.identity, schema, True)
        return result

    # -- writing -------------------------------------------------------------------------------------------------------
    def insert(self, record: Record) -> None:
        """Insert a row: a dict by column name, or a sequence of values in column order. Raises RowExists."""
        self._write(_INSERT, record)

    def upsert(self, record: Record) -> None:
        """Insert a row, or update the existing one."""
        self._write(_UPSERT, record)

    def update(self, record: Record, *, expect: Mapping[str, Any] | None = None) -> None:
        """Update a row. Raises RowNotFound, or ConditionFailed unless it has the values in `expect`."""
        self._write(RowOp.UPDATE, record, expect)

    def delete(self, key: Any, *, expect: Mapping[str, Any] | None = None) -> None:
        """Delete the row with this primary key. Raises as `update()`."""
        self._write(RowOp.DELETE, lambda schema: key_record(schema, key), expect)

    def increment(self, key: Any, amounts: Mapping[str, Any], *, create: bool = False) -> dict[str, Any]:
        """Add to columns of a row and return their new values, as `Tablet.increment()` does."""
        return self._write(_UPSERT if create else RowOp.UPDATE, lambda schema: increment_record(schema, key, amounts),
                           None, INCREMENT) or {}

    def apply(self, operation: WriteOperation) -> None:
        """Add any operation from the tablet's `new_insert_ignore()`, `new_update()` and similar methods."""
        schema_of(operation)
        self._write(RowOp(operation.kind), operation._changes or operation._cells(), operation._expected())

    def _write(self, kind: RowOp, record: Any, expect: Mapping[str, Any] | None = None,
               condition: Condition | None = None) -> dict[str, Any] | None:
        """`record` may be a function of the schema, so that its errors abort the transaction too."""
        with self._lock:
            staging = self._open()
            try:
                if type(record) is not tuple or may_have_members(record):
                    schema = self._schema
                    given = record(schema) if callable(record) else record
                    record = (operation := WriteOperation(kind, schema, given, expect, self._backend.identity)).values
                    if (changes := operation._changes) is not None:
                        if operation._is_needless and staging.get(operation._key()):
                            return None
                        self._changes.append(changes)
                    if operation._unrecorded:
                        raise refusal_in_transaction(schema, operation._unrecorded)
                return staging.stage(kind, record, condition if expect is None else expectation(self._schema, expect))
            except BaseException as error:
                self._abort(type(error).__name__)
                raise

    # -- the block -----------------------------------------------------------------------------------------------------
    def _require_unused(self) -> None:
        if self._is_used:
            raise InvalidArgument("a transaction can be used for only one with block", advice="a new transaction()")
        self._is_used = True

    def _begin(self) -> None:
        require_no_transaction(tablet_id := self._backend.tablet_id)
        staging = self._backend.new_staging()
        self._reference = weakref.ref(self, functools.partial(_abort_dropped, staging))
        self._staging = staging
        OPEN_TRANSACTIONS[self._reference] = self._block or threading.current_thread(), tablet_id
        self._schema = staging.begin(self._timeout)

    def _commit(self) -> None:
        with self._lock:
            self._open().commit()
            self._release()     # under the lock, so that no other thread adds to a batch that is logged
        for changes in self._changes:
            changes.confirm()

    def _abort(self, cause: str) -> None:
        self._aborted_by = cause
        self._release()

    def _release(self) -> None:
        if (reference := self._reference) is not None:
            OPEN_TRANSACTIONS.pop(reference, None)
            self._reference = None
        if (staging := self._staging) is not None:
            staging.close()
            self._staging = None

    def _open(self) -> Staging:
        staging = self._staging
        if staging is not None and self._reference in OPEN_TRANSACTIONS:
            return staging
        if self._backend.closed:
            raise TabletClosed("the tablet is closed", advice="Tablet.open()")
        if self._aborted_by is not None:
            raise TransactionAborted(f"the transaction was aborted by {self._aborted_by}", intact="nothing was written")
        if staging is not None:
            raise TabletClosed("the transaction began before a fork, and belongs to the parent process")
        raise InvalidArgument("a transaction can be used only inside its with block",
                              advice="with tablet.transaction() as t:")

    def __reduce__(self) -> NoReturn:
        raise WrongType("a transaction cannot be pickled or copied")

    def __repr__(self) -> str:
        return f"<Transaction on {self._backend.tablet_id}, {'not open' if self._staging is None else 'open'}>"


def _abort_dropped(staging: Staging, reference: weakref.ref[Transaction]) -> None:
    """Let other writers continue after a transaction was garbage collected inside its block."""
    if OPEN_TRANSACTIONS.pop(reference, None) is None:
        return
    try:
        staging.close()
    except CalledWithin:        # The collector has interrupted this thread inside the tablet.
        start_thread(staging.close)
    warnings.warn("a transaction was garbage collected before the end of its with block, and wrote nothing",
                  ResourceWarning, stacklevel=1)
