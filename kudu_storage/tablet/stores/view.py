"""An immutable snapshot of a tablet's stores (Kudu's TabletComponents), which is replaced atomically.

A reader takes the view once and keeps it until it finishes, which also keeps its rowsets' blocks from being deleted. At
any snapshot, a key is live in at most one store.
"""
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from kudu_storage._native.rows import RowLayout
from kudu_storage._native.stores import MemRowSet
from kudu_storage._native.tablet import KeyedStores, RowStore
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.stores.disk_rowset import DiskRowSet


class MemStore(NamedTuple):
    """A MemRowSet, with the id by which COMMITs refer to it."""

    rows: MemRowSet
    id: int

    def stats(self) -> dict[str, int]:
        rows = self.rows
        return {"id": self.id, "keys": rows.row_count, "versions": rows.version_count,
                "memory_bytes": rows.memory_bytes, "content_bytes": rows.content_bytes}


@dataclass(frozen=True, slots=True, eq=False)
class FlushedRowSet:
    """A flushed rowset, for readers and for the write path. `flushing_dms_id` is the id of `disk.flushing`."""

    disk: DiskRowSet
    store: RowStore
    flushing_dms_id: int | None = None

    @property
    def id(self) -> int:
        return self.disk.id


class OutputRowSets(NamedTuple):
    """Rowsets that are written but not yet in the view. Changes to their rows are duplicated to them (applier.pyx)."""

    of_memory: tuple[RowStore, ...] | None = None       # of the older MemRowSet
    of_rowsets: tuple[RowStore, ...] = ()
    inherited: frozenset[int] = frozenset()             # the rowsets that those come from


@dataclass(frozen=True, slots=True)
class View:
    """The stores of a tablet at one moment.

    Attributes:
        memory: One or two MemRowSets, oldest first. The last takes inserts; the one before it is being flushed.
        flushed: The flushed rowsets, by id.
        keyed: All stores, arranged for point reads.
    """

    layout: RowLayout
    schema_version: int
    memory: tuple[MemStore, ...]
    flushed: tuple[FlushedRowSet, ...] = ()
    outputs: OutputRowSets = field(default_factory=OutputRowSets)
    keyed: KeyedStores = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "keyed", KeyedStores(self.memrowsets, self.rowsets, self.layout))

    @property
    def schema(self) -> Schema:
        return self.layout.schema

    @property
    def memrowset_id(self) -> int:
        """The id of the MemRowSet that takes inserts."""
        return self.memory[-1].id

    @property
    def memrowsets(self) -> list[MemRowSet]:
        return [store.rows for store in self.memory]

    @property
    def rowsets(self) -> list[DiskRowSet]:
        return [flushed.disk for flushed in self.flushed]

    @property
    def column_ids(self) -> frozenset[int]:
        """The ids of the schema's columns. Older rowsets may also hold columns that were dropped since."""
        return frozenset(column.id for column in self.schema if column.id is not None)

    def rowset(self, rowset_id: int) -> FlushedRowSet | None:
        return next((flushed for flushed in self.flushed if flushed.id == rowset_id), None)

    def with_rowsets(self, new: tuple[FlushedRowSet, ...], removed: frozenset[int] = frozenset()) -> View:
        """Return a view with the `new` rowsets, which replace any with the same ids, and without the `removed` ones."""
        gone = removed | {flushed.id for flushed in new}
        kept = [flushed for flushed in self.flushed if flushed.id not in gone]
        return replace(self, flushed=tuple(sorted((*kept, *new), key=lambda flushed: flushed.id)))
