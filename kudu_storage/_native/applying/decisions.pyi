from collections.abc import Callable, Mapping, Sequence
from typing import Any, final

from kudu_storage._native.applying.commit_writer import FailedRow
from kudu_storage._native.rows.layout import Projection
from kudu_storage._native.rows.request import RowBatch
from kudu_storage.schema.schema import ColumnSchema

@final
class PendingRow: ...

@final
class Decision:
    """The outcome of one write, or of one transaction so far.

    Args:
        read: CellReader.read() at a snapshot.
        pending: The rows that writes after that snapshot have changed, by encoded key.
        limits: The tablet's RowLimits.
        rejects_oversized: Rows above the limits are failures too, instead of being left to the applier.
    """

    is_sparse: bool
    """Set it before resolve() to decide only the operations that have a condition (D4)."""

    def __init__(self, projection: Projection, read: Callable[[bytes, int], list[Any] | None],
                 pending: dict[bytes, PendingRow], limits: Any, version_column_id: int | None,
                 is_atomic: bool, rejects_oversized: bool = False) -> None: ...
    @property
    def rows(self) -> bytes:
        """The plain operations to log with the write's indirect data. An aborted write has none."""
    @property
    def is_aborted(self) -> bool: ...
    @property
    def stale_count(self) -> int: ...
    @property
    def failures(self) -> list[FailedRow]:
        """The rejected rows that have a condition or lack a version. Of an atomic write, all rejected rows."""
    @property
    def values(self) -> dict[int, tuple[tuple[int, bytes | None], ...]]:
        """By row number, the current cells of a failed condition, or the sums of an increment."""
    @property
    def changed(self) -> dict[bytes, PendingRow]: ...
    def resolve(self, rows: bytes | memoryview, indirect_data: bytes | memoryview, conditions: Mapping[int, Any] | None,
                auto_counter: int) -> None:
        """Decide an entire write. Raises BadFormat, and the errors of `read`."""
    def stage(self, batch: RowBatch, op: int, cells: Sequence[Any] | RowBatch, condition: Any) -> int:
        """Add an operation to the batch, decide it as row number 0, and return the batch's size in bytes.

        `cells` may be a batch with just that operation. After an error or a failure, the batch must not be logged.
        """
    def cells_of(self, key: bytes) -> list[bytes | None] | None:
        """Return the cells of a row that stage() has changed, or None if it is deleted."""
    def withdraw(self) -> None:
        """Remove the changed rows from `pending`, except those that a later write has changed again."""

def is_number(column: ColumnSchema) -> bool:
    """Return whether the column's type can be incremented."""

def cell_value(column: ColumnSchema, cell: bytes | None) -> Any:
    """Return a raw cell as the value that a scan gives. Raises BadFormat."""
