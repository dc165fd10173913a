"""Combines the readable cells of a tablet's rowsets with the readable writes of its log, and stores the rows.

- A row is kept only if it is known to be live and all its cells are known. The keys of the others are reported.
- Corrupt rowsets are replaced, and so is each row with an unflushed write. Afterwards no readable COMMIT of the log
  names an unflushed store, so the log can stay or go.
- Across a gap in the log, the rows are as if the missing writes had not been made, unless those were flushed.
- The new rows have no history.
"""
import contextlib
import itertools
from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from kudu_storage._native.rows import ColumnBlock, KeyEncoder, RowLayout, Snapshot
from kudu_storage._native.stores import BlockCache, DeltaCells, encode_change
from kudu_storage._native.tablet import as_inserted
from kudu_storage.common.hybrid_time import now
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.fs.blocks import BlockManager, BlockTransaction
from kudu_storage.fs.superblock import Superblock
from kudu_storage.recovery.repair.salvage.corrupt_rowset import CorruptRowSet, key_values
from kudu_storage.recovery.repair.salvage.log_writes import LogWrites
from kudu_storage.recovery.repair.salvage.rows import DEAD, UNKNOWN, Row, Write
from kudu_storage.tablet.bootstrap.rowsets_on_disk import newest_flushed
from kudu_storage.tablet.maintenance.compaction import flush_delta_store
from kudu_storage.tablet.maintenance.rowset_writer import write_rows
from kudu_storage.tablet.stores.disk_rowset import DiskRowSet
from kudu_storage.tablet.stores.metadata import SuperblockChange, apply_change
from kudu_storage.tablet.stores.superblock_extras import extras_of, store_history
from kudu_storage.wal.fill.plan import FillPlan
from kudu_storage.wal.fill.runs import UNLIMITED

_CACHE_BYTES: Final = 64 * MIB
_BATCH_ROWS: Final = 256
_RANGES_MAX: Final = 20     # in the statement of a loss
_END: Final = b"\xff" * (64 << 10)      # above all encoded keys

type Values = tuple[Any, ...]


@dataclass(slots=True, order=True)
class _Lost:
    """At most `count` rows whose encoded keys lie between two, inclusively."""

    first: bytes
    last: bytes
    count: float


class Salvage:
    """`corrupt` has the ids of the rowsets with a bad block.

    Args:
        keeps_log: Whether the log stays, so that opening applies the operations that have no COMMIT.
        is_outdated: Whether there has been a later superblock. One without rowsets then stands for all that it had.
    """

    def __init__(self, superblock: Superblock, corrupt: Collection[int], log: FillPlan, *, keeps_log: bool,
                 is_outdated: bool) -> None:
        self._superblock, self._log = superblock, log
        self._has_rowsets = bool(superblock.rowsets) or not is_outdated
        self._corrupt = [rowset for rowset in superblock.message.rowsets if rowset.id in corrupt]
        self._layout = RowLayout(superblock.schema)
        self._keeps_log, self._is_outdated = keeps_log, is_outdated
        self._immutable = {column.id for column in superblock.schema if column.immutable and not column.is_key}

    @cached_property
    def _writes(self) -> LogWrites:
        return LogWrites(self._log, self._superblock, self._is_corrupt, include_pending=not self._keeps_log,
                         is_outdated=self._is_outdated)

    def _is_corrupt(self, key: bytes) -> bool:
        return not self._has_rowsets or any(
            one.min_encoded_key <= key <= (one.max_encoded_key or _END) for one in self._corrupt)

    def losses(self, blocks: BlockManager) -> list[str]:
        """Read all that stored() reads, and name the rows that it gives up."""
        for rows in self._rowsets(blocks):
            deque(rows, maxlen=0)
        name = f"tablet {self._superblock.tablet_id}"
        lost = _merged(one for one in (*self._lost, *self._unread) if one.count > 0)
        if rest := lost[_RANGES_MAX:]:
            lost[_RANGES_MAX:] = [_Lost(rest[0].first, rest[-1].last, sum(one.count for one in rest))]
        return [f"the rows of {name} that the log does not determine" if one.count == float("inf") else
                f"at most {one.count} rows of {name}, with keys from {self._text(one.first)} to {self._text(one.last)}"
                for one in lost] + [f"the writes of operation {index} of {name}" for index in self._writes.unusable]

    def _text(self, key: bytes) -> str:
        if key in (b"", _END):
            return "the last" if key else "the first"
        values = key_values(self._superblock.schema, key)
        return repr(values if values[1:] else values[0])

    def stored(self, blocks: BlockManager, transaction: BlockTransaction) -> pb.TabletSuperBlockPB:
        """Write the rows, and return the superblock that has them."""
        writes, message = self._writes, self._superblock.message
        ids = itertools.count(max(writes.rowset_id + 1, extras_of(message).next_rowset_id,
                                  *(rowset.id + 1 for rowset in message.rowsets)))
        written = [one.message for rows in self._rowsets(blocks) for one in write_rows(
            _Inserted(rows, self._layout, self._timestamp), self._layout.schema, transaction, ids.__next__)]
        edits = {one.id: flush_delta_store(one.memory, max(writes.delta_store_ids[one.id], one.last_durable_dms_id + 1),
                                           transaction)[0] for one in self._intact if one.memory.change_count}
        changed = apply_change(message, SuperblockChange(
            tuple(written), tuple(rowset.id for rowset in self._corrupt), edits,
            max(writes.memrowset_id, message.last_durable_mrs_id + 1), auto_counter=writes.auto_counter))
        del changed.orphaned_blocks[len(message.orphaned_blocks):]      # Opening would delete them.
        store_history(changed, max(now(), self._timestamp + 1), ())
        return changed

    def _rowsets(self, blocks: BlockManager) -> Iterator[Iterator[Values]]:
        """Yield the rows of each new rowset in key order. Each must be read to its end before the next."""
        schema, cache = self._superblock.schema, BlockCache(_CACHE_BYTES)
        self._intact = [DiskRowSet.open(rowset, blocks, schema, cache=cache)
                        for rowset in self._superblock.message.rowsets if rowset not in self._corrupt]
        self._timestamp = max(self._writes.timestamp, newest_flushed(self._intact), 1)
        self._lost: list[_Lost] = []
        self._unread = [] if self._has_rowsets else [_Lost(b"", _END, float("inf"))]        # Their keys are unknown.
        # The rows of corrupt rowsets that the log has writes to, by key and by whether their files show them as live.
        self._waiting: defaultdict[bytes, dict[bool | None, Row]] = defaultdict(dict)
        for rowset in self._corrupt:
            yield self._remains(rowset, blocks)
        self._unread = _merged(self._unread)
        yield self._logged()

    def _remains(self, message: pb.RowSetDataPB, blocks: BlockManager) -> Iterator[Values]:
        history = self._log.readable
        first = max((last + 1 for _, last in history.gaps(0, history.last)), default=0) if history else 0
        logged_since = min((min(one.timestamps()) for one in history.between(first, UNLIMITED)), default=UNLIMITED)
        with contextlib.ExitStack() as files:
            rowset = CorruptRowSet(message, self._layout.schema, blocks, logged_since, files)
            previous, end, encoder = message.min_encoded_key, message.max_encoded_key or _END, KeyEncoder(self._layout)
            if rowset.row_count is None:
                self._unread.append(_Lost(previous, end, message.live_row_count if message.HasField("live_row_count")
                                          else float("inf")))
                return
            unread_count, follows_loss = 0, False
            for values, row in rowset.rows():
                if values is None:
                    unread_count += row.is_live is not False
                    continue
                key = encoder.encode(values)
                if unread_count:
                    self._unread.append(_Lost(previous, key, unread_count))
                previous, unread_count = key, 0
                if (writes := self._writes.by_key.get(key)) is not None:
                    # A log that has once lost its end may be behind a readable row.
                    needs_log = rowset.needs_log or not (row.is_live is False or self._is_complete(row))
                    rows = self._waiting[key]       # Of two that may be live, neither is known to be the one.
                    rows[row.is_live] = self._applied(_flushed(writes) if needs_log else (),
                                                      UNKNOWN if row.is_live is None and None in rows else row)
                elif row.is_live is False:
                    continue
                elif (complete := self._complete(key, row, follows_loss)) is not None:
                    follows_loss = False
                    yield complete
                else:
                    follows_loss = True
            if unread_count:
                self._unread.append(_Lost(previous, end, unread_count))

    def _logged(self) -> Iterator[Values]:
        finders, follows_loss = [(rowset, rowset.finder()) for rowset in self._intact], False
        for key, writes in sorted(self._writes.by_key.items()):
            live = [(rowset, position, block) for rowset, finder in finders
                    if (position := finder.find_row(key)) is not None
                    for block in rowset.scan(self._layout, Snapshot.everything(), first=position, end=position + 1)]
            flushed = _flushed(writes)
            if live and len(flushed) == len(writes):
                continue
            if live:
                values = max(live, key=lambda one: one[0].id)[2].to_tuples()[0]
                row = Row(True, {column.id: value for column, value in zip(self._layout.schema, values, strict=True)})
                for rowset, position, _ in live:
                    rowset.memory.add(position, self._timestamp, encode_change("DELETE", {}))
            else:
                row = self._flushed_row(key, flushed)
            row = self._applied(writes[len(flushed):], row)
            if row.is_live is not False:
                complete = self._complete(key, row, follows_loss)
                follows_loss = complete is None
                yield from [] if complete is None else [complete]

    def _flushed_row(self, key: bytes, flushed: list[Write]) -> Row:
        """Return what the corrupt rowsets have of a key, as far as their pages and the flushed writes tell."""
        unread = next((one for one in self._unread if one.first <= key <= one.last), None)
        if True in (rows := self._waiting.get(key, {})) or unread is None:      # All but one of them are deleted.
            return rows.get(True) or rows.get(None) or rows.get(False, DEAD)
        row = self._applied(flushed, UNKNOWN)
        unread.count -= bool(row.is_live)       # It is one of them, and is now accounted for by its key.
        return row

    def _applied(self, writes: Iterable[Write], row: Row) -> Row:
        for write in writes:
            row = write.applied_to(row, self._immutable)
        return row

    def _is_complete(self, row: Row) -> bool:
        return bool(row.is_live) and len(row.cells) == len(self._layout.schema)

    def _complete(self, key: bytes, row: Row, follows_loss: bool) -> Values | None:
        """Return the values of a row, or else record its loss."""
        if self._is_complete(row):
            return tuple(row.cells[column.id] for column in self._layout.schema)
        before = self._lost.pop() if follows_loss else _Lost(key, key, 0)
        self._lost.append(_Lost(before.first, key, before.count + 1))
        return None


def _flushed(writes: list[Write]) -> list[Write]:
    """Return the writes before the first that the rowsets lack."""
    return list(itertools.takewhile(lambda write: write.is_flushed, writes))


def _merged(ranges: Iterable[_Lost]) -> list[_Lost]:
    merged: list[_Lost] = []
    for one in sorted(ranges):
        if merged and one.first <= merged[-1].last:
            merged[-1] = _Lost(merged[-1].first, max(merged[-1].last, one.last), merged[-1].count + one.count)
        else:
            merged.append(one)
    return merged


class _Inserted:
    """A RowFeed of rows that were all inserted at one time."""

    def __init__(self, rows: Iterable[Values], layout: RowLayout, timestamp: int) -> None:
        self._batches = itertools.batched(rows, _BATCH_ROWS, strict=False)
        self._layout, self._timestamp = layout, timestamp

    def next(self, undo: DeltaCells, redo: DeltaCells, *, first_row: int,
             rows_max: int = 0) -> tuple[ColumnBlock, ColumnBlock, int] | None:
        if (batch := next(self._batches, None)) is None:
            return None
        rows = ColumnBlock.from_tuples(self._layout.schema, batch)
        return rows, as_inserted(rows, self._layout, self._timestamp, undo, first_row=first_row), len(rows)
