"""Opens flushed rowsets for a writable tablet, each with a DeltaMemStore and a record of which rows are live.

Does blocking I/O. May not touch: the log, the superblock's file.
"""
from collections.abc import Iterator
from typing import Any

from kudu_storage._native.rows import RowLayout, Snapshot
from kudu_storage._native.stores import BlockCache, DeltaApplier, DeltaMemStore
from kudu_storage._native.tablet import LiveRows, RowStore
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.stores.delta_files import batch_end
from kudu_storage.tablet.stores.disk_rowset import BATCH_ROWS, DiskRowSet
from kudu_storage.tablet.stores.view import FlushedRowSet


def has_deaths(rowset: DiskRowSet) -> bool:
    """Whether its REDO files may have deleted a row."""
    return any(file.stats is None or file.stats.delete_count for file in rowset.redo_files)


def live_parts(rowset: DiskRowSet) -> Iterator[tuple[int, bytes]]:
    """Yield (first row, a byte for each row) in chunks; 1 means live in the files' latest state. Raises the errors of
    reading.
    """
    latest, first = Snapshot.everything(), 0
    applier = DeltaApplier(RowLayout(Schema(())), latest)
    redos = [file.window() for file in rowset.redo_files]
    while first < rowset.row_count:
        end = batch_end(redos, first, min(first + BATCH_ROWS, rowset.row_count))
        applier.prepare(first, end - first, [], [run for w in redos for run in w.needed_runs(first, end, latest)])
        yield first, applier.selection()
        first = end


def note_deaths(rowset: DiskRowSet, live: LiveRows) -> None:
    """Mark the rows that are deleted in the latest state of the rowset's files. Raises the errors of reading."""
    if has_deaths(rowset):
        for first, part in live_parts(rowset):
            live.note_dead(first, part)


def store_to_replay(disk: DiskRowSet, *, with_bloom: bool) -> RowStore:
    """Prepare a rowset to receive the changes that a log's COMMITs assign to it.

    The COMMITs identify the rowset, so it needs no bloom filter, and nothing is read to find its live rows.
    """
    return RowStore(disk.id, 0, disk.finder(with_bloom=with_bloom), disk.memory, LiveRows(disk.row_count),
                    disk.max_timestamp or 0, disk)


def with_store(disk: DiskRowSet, dms_id: int) -> FlushedRowSet:
    """Give a rowset that is not in use yet a DeltaMemStore."""
    live = LiveRows(disk.row_count)
    note_deaths(disk, live)
    live.note_deletes(disk.memory)
    return FlushedRowSet(disk, RowStore(disk.id, dms_id, disk.finder(), disk.memory, live, disk.max_timestamp or 0,
                                        disk))


def open_flushed(message: Any, blocks: BlockManager, schema: Schema, cache: BlockCache, dms_id: int) -> FlushedRowSet:
    """Open a rowset whose blocks are durable. Raises as DiskRowSet.open."""
    return with_store(DiskRowSet.open(message, blocks, schema, cache=cache), dms_id)


def with_new_memory(flushed: FlushedRowSet, dms_id: int) -> FlushedRowSet:
    """Return the rowset with a new, empty DeltaMemStore for further changes. The previous one is to be flushed."""
    memory = DeltaMemStore(flushed.disk.row_count)
    disk = flushed.disk.successor(flushed.disk.message, memory=memory, flushing=flushed.disk.memory)
    return FlushedRowSet(disk, _store_of(disk, dms_id, flushed.store), flushed.store.dms_id)


def with_files(flushed: FlushedRowSet, message: Any, *, flushed_memory: bool = False) -> FlushedRowSet:
    """Return the rowset with the files of a new superblock entry. `flushed_memory` means that they include the flushing
    store.
    """
    disk = flushed.disk.successor(message, flushing=None if flushed_memory else flushed.disk.flushing)
    return FlushedRowSet(disk, _store_of(disk, flushed.store.dms_id, flushed.store),
                         None if flushed_memory else flushed.flushing_dms_id)


def _store_of(successor: DiskRowSet, dms_id: int, before: RowStore) -> RowStore:
    """Return a RowStore for a rowset's successor. The old one refers to the old rowset, and would pin its files."""
    return RowStore(successor.id, dms_id, before.finder, successor.memory, before.live, before.newest, successor)
