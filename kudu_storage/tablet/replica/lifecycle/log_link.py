"""Ties an open tablet's superblocks to its log, so that replay can tell an older one (superblock_age.py)."""
import contextlib
from collections.abc import Iterator

from kudu_storage._native.base import Disk
from kudu_storage.common.protos import pb
from kudu_storage.tablet.bootstrap.log.generation import Generation, generation_file
from kudu_storage.tablet.stores.rows import TabletRows
from kudu_storage.tablet.stores.view import View


class TabletLogLink:
    """Implements metadata.LogLink. `superblock` is the one on which bootstrap has succeeded. Raises DiskError."""

    def __init__(self, rows: TabletRows, superblock: pb.TabletSuperBlockPB, log_directory: str, disk: Disk) -> None:
        self._rows, self._disk = rows, disk
        self._file = generation_file(log_directory)
        logged, own = Generation.of_file(self._file), Generation.of_superblock(superblock)
        if logged.number > own.number or logged.is_after(superblock):
            self._file.write(own.number, disk, details=own.stores)      # The log had all that this superblock lacks.
        elif own.number and logged != own:
            self.note_durable(superblock)

    def needed_from(self, superblock: pb.TabletSuperBlockPB) -> int:
        end = self._rows.applied_index + 1      # First, so that the view's stores have all operations below it.
        return min([end, *filter(None, _first_unflushed_indexes(self._rows.view, superblock))])

    def note_durable(self, superblock: pb.TabletSuperBlockPB) -> None:
        generation = Generation.of_superblock(superblock)
        with contextlib.suppress(OSError):      # An earlier generation is harmless.
            self._file.write(generation.number, self._disk, sync=False, details=generation.stores)


def _first_unflushed_indexes(view: View, superblock: pb.TabletSuperBlockPB) -> Iterator[int | None]:
    """Yield the lowest index in each store of the view that the superblock does not record as flushed."""
    durable = {rowset.id: rowset.last_durable_dms_id for rowset in superblock.rowsets}
    for memory in view.memory:
        if memory.id > superblock.last_durable_mrs_id:
            yield memory.rows.min_log_index
    for flushed in view.flushed:
        for changes, dms_id in ((flushed.disk.flushing, flushed.flushing_dms_id),
                                (flushed.disk.memory, flushed.store.dms_id)):
            if changes is not None and dms_id is not None and dms_id > durable.get(flushed.id, dms_id):
                yield changes.min_log_index
    for store in (*(view.outputs.of_memory or ()), *view.outputs.of_rowsets):
        yield store.memory.min_log_index
