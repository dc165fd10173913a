"""Reads a range of keys in the process that has the rows: as a ShortRange if that can, and else by a TabletScan.

Every error comes from the TabletScan. A ShortRange opens all files of a rowset, and one that the read does not need
must not fail it.

Does blocking I/O, unless told not to wait.
"""
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from kudu_storage._native.rows import BlockFilter, ColumnBlock, RowLayout, Snapshot
from kudu_storage._native.tablet import BlockReader
from kudu_storage.errors import KuduStorageError
from kudu_storage.table.key_ranges import WantedRange
from kudu_storage.table.keyed_columns import with_key
from kudu_storage.table.predicates import Predicate
from kudu_storage.tablet.scans.descending_scan import DescendingScan
from kudu_storage.tablet.scans.scan_plan import ScanPlan
from kudu_storage.tablet.scans.short_range import ShortRange, short_range
from kudu_storage.tablet.scans.tablet_scan import TabletScan
from kudu_storage.tablet.stores.schema_caches import schema_cache
from kudu_storage.tablet.stores.view import View

type Blocks = list[ColumnBlock]
_READERS_MAX: Final = 256       # that are kept: making one takes longer than reading a short range


class _Reader:
    """Reads short ranges of one projection. Threads may share it."""

    def __init__(self, layout: RowLayout, names: tuple[str, ...] | None, is_ordered: bool, waits: bool) -> None:
        table = layout.schema
        self.schema = table if names is None else table.project(names)
        read = with_key(table, self.schema.names) if is_ordered else self.schema.names
        self._reader, self._waits = BlockReader(layout, read, waits=waits), waits
        self._columns = RowLayout(self._reader.schema)
        self._key_places = [read.index(name) for name in table.primary_keys()] if is_ordered else None
        self._without_keys = BlockFilter(self._reader.schema, self.schema, ()) if len(read) > len(self.schema) else None

    def read(self, view: View, snapshot: Snapshot, keys: ShortRange) -> Blocks | None:
        """Return the rows, or None if they need a TabletScan."""
        try:
            if self._key_places is None:
                return keys.read(view, snapshot, self._reader, self._columns, waits=self._waits)
            blocks = keys.read_ordered(view, snapshot, self._reader, self._columns, self._key_places, waits=self._waits)
        except (BlockingIOError, KuduStorageError):     # The TabletScan raises any error that matters.
            return None
        return blocks if self._without_keys is None else list(map(self._without_keys.apply, blocks))


_reader = schema_cache(_READERS_MAX)(_Reader)


class ShortScan:
    """Stands in for the TabletScan of a range that may be short, and plans one only if it turns out to be needed."""

    def __init__(self, view: View, snapshot: Snapshot, keys: ShortRange, names: Sequence[str] | None, is_ordered: bool,
                 threads: int) -> None:
        self._view, self._snapshot, self._keys = view, snapshot, keys
        self._names, self._is_ordered, self._threads = names, is_ordered, threads
        self._reader = _reader(view.layout, None if names is None else tuple(names), is_ordered, True)
        self.schema = self._reader.schema

    def __iter__(self) -> Iterator[ColumnBlock]:
        view, keys = self._view, self._keys
        blocks = self._reader.read(view, self._snapshot, keys)
        yield from blocks if blocks is not None else TabletScan(
            view.rowsets, view.memrowsets, view.schema, self._snapshot, columns=self._names, ordered=self._is_ordered,
            threads=self._threads, limit=keys.limit, lower=keys.lower, upper=keys.upper)


def read_short_range(view: View, snapshot: Snapshot, keys: WantedRange, *, waits: bool = True) -> Blocks | None:
    """Return the rows of get_range() if they are few and their blocks are cached, and otherwise None.

    Without `waits`, it opens no file and unpacks no block.
    """
    short = None if keys.is_descending else short_range(keys.lower or None, keys.upper, keys.limit)
    return None if short is None else _reader(view.layout, keys.names, True, waits).read(view, snapshot, short)


def read_range(view: View, snapshot: Snapshot, keys: WantedRange,
               predicates: Sequence[Predicate] = ()) -> Iterable[ColumnBlock]:
    """Return the rows of get_range(). Iterating may raise the errors of reading."""
    if keys.is_descending:
        return () if keys.is_empty else DescendingScan(ScanPlan(
            view.rowsets, view.memrowsets, view.schema, snapshot, columns=keys.names, predicates=predicates,
            lower=keys.lower or None, upper=keys.upper), limit=keys.limit)
    blocks = None if predicates else read_short_range(view, snapshot, keys)
    return blocks if blocks is not None else TabletScan(
        view.rowsets, view.memrowsets, view.schema, snapshot, columns=keys.names, ordered=True, limit=keys.limit,
        predicates=predicates, lower=keys.lower or None, upper=keys.upper)
