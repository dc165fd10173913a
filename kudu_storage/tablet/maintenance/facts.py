"""The tablet statistics from which the maintenance manager chooses operations. Pure.

Times are seconds since 1970, unless a name says otherwise; log bytes count from the operation of an index to the log's
end, as LogSink.bytes_from() tells them.
"""
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

from kudu_storage.errors import InvalidArgument
from kudu_storage.tablet.maintenance.delta_policy import RowSetDeltas
from kudu_storage.tablet.maintenance.rowset_layout import RowSetFacts
from kudu_storage.tablet.maintenance.work_sizes import USUAL_SIZES, WorkSizes


def memrowset_name(memrowset_id: int) -> str:
    """Return a MemRowSet's name in anchors and plans."""
    return f"memrowset {memrowset_id}"


def delta_store_name(rowset_id: int, dms_id: int) -> str:
    """Return a DeltaMemStore's name in anchors and plans."""
    return f"store {rowset_id}/{dms_id}"


class AnchorFacts(NamedTuple):
    """A log anchor and its owner. `since` is when the anchored operation was written, or when the anchor took it."""

    owner: str
    log_index: int
    log_bytes: int
    since: float

    def to_json(self, now: float) -> dict[str, Any]:
        return {"owner": self.owner, "log_index": self.log_index, "log_bytes": self.log_bytes, "since": self.since,
                "held_seconds": max(0.0, now - self.since)}


class StoreInMemory(NamedTuple):
    """A non-empty MemRowSet or DeltaMemStore. Its `anchor` has the store's name."""

    memory_bytes: int
    anchor: AnchorFacts
    rowset_id: int | None = None        # None: a MemRowSet

    @property
    def name(self) -> str:
        return self.anchor.owner


class LogFacts(NamedTuple):
    """A tablet's log. `other_anchors` are those that no flush frees: operations in flight, readers, tablet copies."""

    bytes: int = 0
    collectable_bytes: int = 0          # of segments that are not needed
    collectable_count: int = 0          # those segments
    other_anchors: tuple[AnchorFacts, ...] = ()


class TabletFacts(NamedTuple):
    """The statistics of one tablet at one moment.

    Attributes:
        rowsets: All flushed rowsets that hold rows.
        deltas: The deltas of those and any other rowsets, identified by rowset id, in any order.
        history_mark: The hybrid time below which snapshots are no longer allowed.
        priority, compaction_disabled: From the table's extra configuration.
        column_ids: The ids in the current schema, or None if unknown.
        orphaned_bytes: The size of replaced blocks that no scan reads any more.
        work: What keeps its flushes and compactions within their memory.
    """

    tablet_id: str
    now: float
    stores: tuple[StoreInMemory, ...] = ()
    rowsets: tuple[RowSetFacts, ...] = ()
    deltas: tuple[RowSetDeltas, ...] = ()
    log: LogFacts = LogFacts()
    history_mark: int = 0
    priority: int = 0
    compaction_disabled: bool = False
    column_ids: frozenset[int] | None = None
    orphaned_bytes: int = 0
    work: WorkSizes = USUAL_SIZES

    @property
    def memory_bytes(self) -> int:
        return sum(store.memory_bytes for store in self.stores)

    @property
    def anchors(self) -> tuple[AnchorFacts, ...]:
        """All anchors, lowest index first. The first one determines what the log retains."""
        held = (*(store.anchor for store in self.stores), *self.log.other_anchors)
        return tuple(sorted(held, key=lambda anchor: (anchor.log_index, anchor.owner)))

    def rowset(self, rowset_id: int) -> RowSetFacts | None:
        return next((rowset for rowset in self.rowsets if rowset.id == rowset_id), None)

    def deltas_of(self, rowset_id: int) -> RowSetDeltas | None:
        return next((deltas for deltas in self.deltas if deltas.rowset_id == rowset_id), None)


@dataclass(frozen=True, slots=True)
class MemoryFacts:
    """The memory that in-memory stores use in this process, and their budget.

    Above `pressure_share` of the budget, flushing has priority (Kudu's --memory_pressure_percentage).
    """

    used_bytes: int
    budget_bytes: int
    pressure_share: float = 0.6

    def __post_init__(self) -> None:
        if self.budget_bytes <= 0 or not 0 < self.pressure_share <= 1:
            raise InvalidArgument("the memory budget and the memory pressure threshold must be greater than 0")

    @property
    def used_share(self) -> float:
        return self.used_bytes / self.budget_bytes

    @property
    def is_short(self) -> bool:
        return self.used_share >= self.pressure_share


def bytes_from(segments: Iterable[tuple[int | None, int]], index: int) -> int:
    """Return a log's size from the segment that holds an operation on. `segments` has (last index, bytes), oldest
    first.

    A segment with no known index (it holds none, or is active) counts if an earlier one does, or if no closed segment
    holds the operation.
    """
    total, found, tail = 0, False, 0
    for last_index, size in segments:
        if last_index is None:
            total += size if found else 0
            tail = tail + size
            continue
        tail = 0
        found = found or last_index >= index
        total += size if found else 0
    return total if found else tail
