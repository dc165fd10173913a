from collections.abc import Iterator, Sequence
from typing import Any

from kudu_storage._native.wal.writer import Append, LogWriter
from kudu_storage.schema.schema import Schema

class RowBatch:
    """Operations of one write request.

    Args:
        schema: the tablet's columns without ids.
        cell_bytes_max: a longer cell is refused here. The default is the client's, far above what servers take.
    """

    conditions: dict[int, Any] | None
    def __init__(self, schema: Schema, *, cell_bytes_max: int = ...) -> None: ...
    @property
    def cell_bytes_max(self) -> int: ...
    def empty_copy(self) -> RowBatch:
        """A new batch for the same columns, without the cost of describing them again."""
    @property
    def client_schema(self) -> Schema: ...
    @property
    def count(self) -> int: ...
    @property
    def size_bytes(self) -> int: ...
    def __len__(self) -> int: ...
    def add(self, op: int, cells: Sequence[object]) -> None:
        """One operation. `cells`: a value, None for NULL or UNSET, by column; as many as wanted, the rest is unset.

        Raises InvalidArgument naming the column; then nothing was added.
        """
    def add_plain(self, op: int, record: object, following: Iterator[object], schema: Schema, kinds: list[int],
                  count_max: int, size_bytes_max: int) -> tuple[object, ...]:
        """Add an operation for a record and for those that follow it, and append `op` to `kinds` for each.

        This stops at a record for which plain_cells() has no cells, when the batch has reached one of the limits, or
        after 16 KiB. Returns the record at which it stopped, or nothing if it has added all. Raises as add().
        """
    def encoded(self) -> tuple[int, bytes, bytes]:
        """Return the number of operations, and the two byte strings of their RowOperationsPB."""
    def restored(self, count: int, rows: bytes, indirect_data: bytes) -> RowBatch:
        """Return a new batch with what encoded() gave for a batch of the same columns."""
    def unfit_rows(self, cell_bytes_max: int, key_bytes_max: int, required_column: int = -1) -> list[int]:
        """Return the positions of the operations that have a larger cell, that may insert a longer encoded key, or in
        which the required column is unset or NULL. Raises BadFormat.
        """
    def replicate(self, tablet_id: bytes, schema: bytes, term: int, index: int, timestamp: int) -> bytes:
        """A kudu.consensus.ReplicateMsg with all operations. `schema`: the client's SchemaPB, serialised."""
    def append_to(self, log: LogWriter, tablet_id: bytes, schema: bytes, term: int, index: int,
                  timestamp: int, after: Append | None = None) -> Append | None:
        """Queue what replicate() would give as a batch of the log, encoded in the log's own memory: copied once.

        None: `index` is not the log's next one, or not any more. Raises as LogWriter.append_many(), and NoSpace if
        `after` was lost for want of space: nothing may stand behind its gap.
        """
    def truncate(self, mark: tuple[int, int, int]) -> None:
        """Take back what was added since mark()."""
    def mark(self) -> tuple[int, int, int]: ...

def plain_cells(record: object, schema: Schema) -> Sequence[Any] | None:
    """Return the values of a tuple or a dict in column order, for RowBatch.add().

    Returns None for a record that needs a WriteOperation: another type, a tuple that is too long, a dict with a NaN or
    with a key that names no column, or a record without its whole primary key.
    """

UNSET: object
