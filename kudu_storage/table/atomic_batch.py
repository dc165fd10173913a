"""Batches of row operations of which all or none are applied. Pure."""
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Self

from kudu_storage.common.limits import MIB, WRITE_ROWS_MAX
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.table.operations import Record, detached
from kudu_storage.table.row_writes import RowRequest, TableBase, key_as_record

BATCH_BYTES: Final = 16 * MIB
TOO_LARGE: Final = f"it exceeds one request ({BATCH_BYTES // MIB} MiB or {WRITE_ROWS_MAX} operations)"


def not_atomic(why: str) -> InvalidArgument:
    """Return the error for an atomic batch that cannot be one request to one tablet."""
    return InvalidArgument(f"nothing of the atomic batch was written, because {why}")


class _Batch[Done]:
    _BLOCK: str

    def __init__(self, table: TableBase[Any, Any, Any], write: Callable[[RowRequest], Done]) -> None:
        self._table, self._write = table, write
        self._operations: RowRequest | None = None
        self._given_count = 0       # including the operations that were rejected
        self._is_open = self._was_entered = False

    def insert(self, record: Record) -> None:
        """Add an insert, which fails if the key already exists."""
        self._add(RowOp.INSERT, record)

    def upsert(self, record: Record) -> None:
        """Add an upsert."""
        self._add(RowOp.UPSERT, record)

    def update(self, record: Record, *, expect: Mapping[str, Any] | None = None) -> None:
        """Add an update, which fails if the row is absent or lacks the expected values."""
        self._add(RowOp.UPDATE, record, expect)

    def delete(self, record: Any, *, expect: Mapping[str, Any] | None = None) -> None:
        """Add a delete by key, which fails if the row is absent or lacks the expected values."""
        self._add(RowOp.DELETE, key_as_record(record), expect)

    def _add(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None) -> None:
        if not self._is_open:
            raise InvalidArgument(f"an atomic batch takes operations only within its `{self._BLOCK}` block")
        self._given_count += 1
        operation, operations = self._table._checked_operation(kind, record, expect), self._operations
        if operation._is_needless:
            self._given_count -= 1
            return
        if operations is None:
            operations = self._operations = RowRequest(self._table._new_batch(operation.schema), operation.schema,
                                                       is_atomic=True)
        if operations.batch.size_bytes >= BATCH_BYTES or operations.batch.count >= WRITE_ROWS_MAX:
            raise not_atomic(TOO_LARGE)
        if not operations.schema.equals(operation.schema):
            raise not_atomic("its operations use different schemas of the table")
        operations.add(operation)
        operation.values = list(map(detached, operation.values))        # A tablet encodes them again at the end.

    def _begin(self) -> Self:
        if self._was_entered:
            raise InvalidArgument("an atomic batch can be used only once", advice="table.atomic_batch() again")
        self._is_open = self._was_entered = True
        return self

    def _end(self, has_failed: bool) -> Done | None:
        self._is_open = False
        if has_failed or not self._given_count:
            return None
        if self._operations is None or len(self._operations.members) != self._given_count:
            raise not_atomic("one of its operations was rejected when it was added")
        return self._write(self._operations)


class AtomicBatch(_Batch[object]):
    """Operations on one tablet, of which all or none are applied. A table's `atomic_batch()` creates it.

    The end of its `with` block writes them, and raises the error of the first row that fails. An exception in the block
    discards them.
    """

    _BLOCK = "with"

    def __enter__(self) -> Self:
        return self._begin()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._end(kind is not None)


class AsyncAtomicBatch(_Batch[Awaitable[object]]):
    """An `AtomicBatch` for `async with`."""

    _BLOCK = "async with"

    async def __aenter__(self) -> Self:
        return self._begin()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if (written := self._end(kind is not None)) is not None:
            await written
