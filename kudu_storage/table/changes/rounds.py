"""The rules of a change stream: which events a round has, and what it reads of each tablet. Pure.

A round takes the consumer from its snapshot to a later one. The caller picks the later timestamp, *then* looks the
table up, calls begin(), passes the rows of its scans to add_rows(), and calls finish(). After a failure it begins
again.

- Each checkpoint describes what the consumer holds when it is yielded.
- Before a round's first event comes a checkpoint that also names the round's end and its new tablets. From then on the
  round is repeated with that end, also after a restart. A diff scan up to a later time would omit a row that was
  inserted and deleted in between, which the consumer may already have.
- Kudu gives DDL no timestamp, so tablets and columns are compared by ID, and IDs are never reused. A tablet that the
  consumer lacks is read in full. A tablet that is gone drops its range, whose other tablets are then read in full.
- Applying a round again, or after a part of it, has the same result as applying it once.
- A diff scan does not show that a tablet has lost operations. So before a round reads a tablet, the caller compares it
  with its applied point and passes a new one, which is in each checkpoint from before the round's first event.
- A catalog that was restored or rebuilt may lack tablets that were not dropped. So before a round, the caller also asks
  why tablets are gone.
"""
import time
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from kudu_storage._native.rows import BlockFilter, ColumnBlock
from kudu_storage.common.hybrid_time import from_micros, to_datetime
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.errors import CheckpointExpired, HistoryDiverged, InvalidCheckpoint
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.schema.schema import Schema, with_deleted_column
from kudu_storage.table.changes.checkpoints import Bounds, Position, checkpoint_of, position_of
from kudu_storage.table.changes.events import Deleted, Event, RangeAdded, RangeDropped, SchemaChanged, Upserted
from kudu_storage.table.result import ScanResult

WHY_DIVERGED: Final = "as after a physical restore or an unsafe repair"


@dataclass(frozen=True, slots=True)
class Layout:
    """A table at one moment: its name, its schema and partitioning, and the range of each tablet by ID."""

    table_name: str
    partitions: PartitionSchema
    tablets: Mapping[str, Bounds]

    @property
    def schema(self) -> Schema:
        return self.partitions.schema


@dataclass(frozen=True, slots=True)
class Round:
    """What to read at the snapshot `until`: all rows of the tablets `in_full`, and the changes `since` of `by_diff`."""

    layout: Layout
    since: int
    until: int
    in_full: tuple[str, ...]
    by_diff: tuple[str, ...]


class Rounds:
    """The state of one stream.

    Attributes:
        events: What the consumer has yet to take.
        position: The position of the last checkpoint, and the current round's end.
        is_pinned: Whether the consumer may have events of the current round, which must then keep its end.
        start: For `since="now"`, the end of the first round, which has no events. Otherwise 0.
        has_ended: Whether a stream that does not follow the table has caught up.

    Raises:
        InvalidCheckpoint: `since` is corrupt or belongs to another table.
    """

    def __init__(self, table_id: str, table_name: str, since: str | None, *, follow: bool,
                 now: Callable[[], int] = lambda: from_micros(time.time_ns() // 1000)) -> None:
        self.start = now() if since == "now" else 0
        self.position = position = Position(table_id) if since is None or self.start else position_of(since)
        if position.table_id != table_id:
            raise InvalidCheckpoint(
                f"the checkpoint belongs to table {position.table_name!r} with ID {position.table_id}, but this is "
                f"table {table_name!r} with ID {table_id}",
                advice="that table, or since=None to begin with a snapshot if it was dropped and created again")
        self.events: deque[Event] = deque()
        self.is_pinned = self._is_resumed = bool(position.until)
        self.has_ended = False
        self.follows = follow
        self._schema = position.schema      # as last announced to the consumer
        # A consumer that stopped within a round may have applied any schema change, so it gets the schema again.
        self._table_name = None if self._is_resumed else position.table_name

    @property
    def column_id_max(self) -> int:
        """The highest column ID that the stream has seen."""
        return max(self.position.column_id_max, self.position.new_column_id_max,
                   -1 if self._schema is None else newest_column_id(self._schema))

    def is_current(self, layout: Layout) -> bool:
        """Return whether the table has the name, schema and tablets of the last checkpoint."""
        position = self.position
        return layout.tablets == position.tablets and self._is_announced(layout)

    def _is_announced(self, layout: Layout) -> bool:
        return layout.table_name == self._table_name and layout.schema == self._schema

    def end_of(self, until: int) -> int:
        """Return the time at which a round ends that is begun with `until`. A pinned round keeps its end."""
        return self.position.until if self.is_pinned else max(min(until, self.start or until), self.position.timestamp)

    def tablets_to_read(self, layout: Layout) -> list[str]:
        """Return the IDs of the tablets that the next round reads."""
        position = self.position
        return [one for one in layout.tablets
                if not self.is_pinned or one in position.tablets or one in position.new_tablets]

    def begin(self, until: int, layout: Layout, applied: Mapping[str, AppliedPoint] | None = None) -> Round:
        """Begin a round, or begin it again, and queue its DDL events. `applied` has its tablets' new points."""
        self.position = position = replace(self.position, applied=applied or {})
        if self.start:
            self._schema, self._table_name = layout.schema, layout.table_name
            return Round(layout, 0, self.end_of(until), (), ())
        if not self.is_pinned:
            new = {one: bounds for one, bounds in layout.tablets.items() if one not in position.tablets}
            self.position = position = replace(position, until=self.end_of(until), new_tablets=new,
                                               new_column_id_max=newest_column_id(layout.schema))
        known = {**position.tablets, **position.new_tablets}
        is_all_dropped = self._has_revived_column(layout.schema)
        dropped = {bounds for one, bounds in known.items() if is_all_dropped or one not in layout.tablets}
        read = {one: bounds for one, bounds in layout.tablets.items() if one in known}
        by_diff = {one: bounds for one, bounds in read.items() if one in position.tablets and bounds not in dropped}
        if not self._is_announced(layout):
            self._queue(SchemaChanged(layout.schema, self._schema, layout.table_name))
            self._schema, self._table_name = layout.schema, layout.table_name
        for bounds in sorted(dropped):
            self._queue(RangeDropped(bounds, layout.partitions))
        for bounds in sorted(set(read.values()) - set(by_diff.values())):
            self._queue(RangeAdded(bounds, layout.partitions))
        return Round(replace(layout, tablets=read), position.timestamp, position.until,
                     tuple(one for one in read if one not in by_diff), tuple(by_diff))

    def _has_revived_column(self, schema: Schema) -> bool:
        """Return whether a column is back that the consumer has dropped, because a deposed master did not know it."""
        held = {column.id for column in self.position.schema or ()}
        return any(column.id not in held and (column.id or 0) <= self.position.column_id_max for column in schema)

    def add_rows(self, block: ColumnBlock) -> None:
        """Queue rows of the round's schema, or of its diff_schema()."""
        schema = self._schema
        assert schema is not None
        if len(block.schema) > len(schema):
            keys = _chosen(block, Schema(schema.key_columns), is_deleted=True)
            if len(keys):
                self._queue(Deleted(ScanResult(keys.schema, [keys])))
            block = _chosen(block, schema, is_deleted=False)
        if len(block):
            self._queue(Upserted(ScanResult(schema, [block])))

    def finish(self, round_: Round) -> None:
        """Queue the checkpoint that ends a round."""
        layout = round_.layout
        self.position = Position(self.position.table_id, layout.table_name, layout.schema, self.column_id_max,
                                 round_.until, layout.tablets, applied=self.position.applied)
        self.events.append(checkpoint_of(self.position))
        self.has_ended = not self.follows and not self._is_resumed and not self.start
        self.is_pinned, self._is_resumed, self.start = False, False, 0

    def expired(self, why: str) -> CheckpointExpired:
        """Return the error for a round whose oldest timestamp is below the ancient history mark."""
        position = self.position
        what = ("the stream's first snapshot took longer than the table's history is kept" if position.schema is None
                else f"the checkpoint of {to_datetime(position.timestamp):%Y-%m-%d %H:%M:%S} UTC is older than the "
                     "table's history, so some changes since then are no longer known")
        return CheckpointExpired(f"{what} ({why})", advice="since=None to begin again with a snapshot, and a longer "
                                                           "history")

    def diverged(self, tablet_id: str) -> HistoryDiverged:
        """Return the error for a tablet that contradicts its applied point."""
        return HistoryDiverged(f"tablet {tablet_id} has lost writes that the change stream has already reported, "
                               f"{WHY_DIVERGED}", intact="the consumer may hold the only copy of those writes",
                               advice="since=None to begin again with a snapshot")

    def lost(self, tablet_id: str) -> HistoryDiverged:
        """Return the error for a tablet that is gone although it was not dropped."""
        return HistoryDiverged(f"the master has no record of tablet {tablet_id}, which the change stream has read, "
                               f"{WHY_DIVERGED}", intact="the consumer may hold the only copy of its rows",
                               advice="since=None to begin again with a snapshot")

    def _queue(self, event: Event) -> None:
        if not self.is_pinned and self.position.schema is not None:
            self.events.append(checkpoint_of(self.position))        # A repeated round must have the same end.
        self.is_pinned = True
        self.events.append(event)


def newest_column_id(schema: Schema) -> int:
    return max(column.id or 0 for column in schema)


def diff_schema(schema: Schema) -> Schema:
    """Return the columns of a diff scan: those of `schema`, and IS_DELETED under a name that none of them has."""
    name = "is_deleted"
    while schema.find(name) is not None:
        name += "_"
    return with_deleted_column(schema, name)


def _chosen(block: ColumnBlock, columns: Schema, *, is_deleted: bool) -> ColumnBlock:
    """Return the leading `columns` of a diff scan's deleted or live rows."""
    test = (len(block.schema) - 1, "eq", (bytes([is_deleted]),))
    return BlockFilter(block.schema, columns, [test]).apply(block)
