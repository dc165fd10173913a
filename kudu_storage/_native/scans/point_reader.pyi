from collections.abc import Iterable, Sequence
from typing import Any

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.memrowset.memrowset import MemRowSet
from kudu_storage._native.rows.key_encoder import KeyEncoder
from kudu_storage._native.rows.layout import Projection, RowLayout
from kudu_storage._native.rows.mvcc import Snapshot
from kudu_storage._native.scans.point_rows import StoredRows
from kudu_storage.schema.schema import Schema

class KeyedStores:
    def __init__(self, memory: Iterable[MemRowSet], rowsets: Iterable[Any], layout: RowLayout) -> None: ...
    @property
    def layout(self) -> RowLayout: ...

class PointReader:
    """Reads single rows by key: a value, a sequence of values, or a mapping by column name. Threads may share it.

    All raise InvalidArgument and LimitExceeded for keys that cannot be, CorruptionError's kinds and DiskError.
    """

    def __init__(self, layout: RowLayout, row_type: type[tuple[Any, ...]], *, waits: bool = True) -> None: ...
    @property
    def layout(self) -> RowLayout: ...
    @property
    def keys(self) -> KeyEncoder: ...
    def get(self, stores: KeyedStores, snapshot: Snapshot, key: object) -> Any:
        """The row, or None."""
    def get_many(self, stores: KeyedStores, snapshot: Snapshot, keys: Iterable[object]) -> list[Any]:
        """A row or None for each key."""
    def contains(self, stores: KeyedStores, snapshot: Snapshot, key: object) -> bool: ...

class RowComparer(PointReader):
    """Compares the columns at `positions` of a writer's schema. Its methods raise BadFormat, or as a CellReader."""

    def __init__(self, projection: Projection, positions: Iterable[int], *, waits: bool) -> None: ...
    def doubtful(self, stores: KeyedStores, snapshot: Snapshot, rows: bytes, indirect_data: bytes,
                 pending: dict[bytes, Any]) -> dict[int, tuple[tuple[int, bytes | None], ...]]:
        """Return the operations' cells by number, except where the stored row has their bytes and is not `pending`."""

class BlockReader(PointReader):
    """Gives rows as a block of the named columns. Without `waits` it raises BlockingIOError where it needs a file."""

    def __init__(self, layout: RowLayout, names: Sequence[str], *, waits: bool) -> None: ...
    @property
    def schema(self) -> Schema: ...
    def find(self, stores: KeyedStores, snapshot: Snapshot, keys: list[bytes],
             first: int = 0) -> tuple[ColumnBlock, int]:
        """Look up some encoded keys from index `first` on. Returns their rows, and the index of the next key."""
    def read(self, rows: StoredRows, snapshot: Snapshot, first: int, end: int, limit: int) -> ColumnBlock:
        """Return the first `limit` live rows of [first, end) from the cache. With `waits`, it unpacks blocks.

        Raises BlockingIOError where a scan does better: a block is not cached, or the rows are large or mostly deleted.
        """

class CellReader(PointReader):
    """Reads raw cells, for one thread at a time. Without `waits` it raises BlockingIOError where it needs a file."""

    def __init__(self, layout: RowLayout) -> None: ...
    def read(self, stores: KeyedStores, snapshot: Snapshot, waits: bool, key: bytes, column: int) -> list[Any] | None:
        """Return None if no row has the encoded key. Otherwise the list has the cell of `column`, unless that is -1,
        and Ellipsis for all other columns.
        """
