"""Delta flushes and compactions, expressed as changes to the superblock. They write blocks but record nothing.

Each function reads rowsets, writes new blocks into a transaction, and returns the RowSetEdit or SuperblockChange that
TabletMetadata.commit makes durable with it. The caller holds the locks that docs/internals/tablet.md requires, and
swaps the view afterwards. Python handles batches, never rows; memory use is a batch or two for each input, and
with scratch space it does not depend on the length of a row's history.

Inputs are only read. After an error, dropping the transaction leaves everything as it was.

May block on disk. May not touch: the log, the superblock's file.
"""
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from kudu_storage._native.rows import RowLayout, Snapshot
from kudu_storage._native.stores import BlockCache, CFileReader, DeltaMemStore, DeltaMerge, DeltaStats, FileDeltas
from kudu_storage._native.tablet import BaseRows, ColumnFold, MissedDeltas, RowSetMerge, RowSetSource
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFormat, InvalidArgument
from kudu_storage.fs.blocks import BlockTransaction
from kudu_storage.fs.blocks.manager import BlockOpener
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.cfile.block_source import BlockSource, open_column_file
from kudu_storage.tablet.maintenance import cancellation
from kudu_storage.tablet.maintenance.delta_policy import DeltaFileFacts
from kudu_storage.tablet.maintenance.rowset_writer import (
    STATS_KEY,
    TARGET_ROWSET_BYTES,
    DeltaWriter,
    WrittenDeltas,
    WrittenRowSet,
    column_writer,
    finish_files,
    write_missed,
    write_rows,
)
from kudu_storage.tablet.maintenance.scratch import Scratch
from kudu_storage.tablet.maintenance.work_sizes import USUAL_SIZES, WorkSizes
from kudu_storage.tablet.stores.metadata import RowSetEdit, SuperblockChange


# -- inputs ------------------------------------------------------------------------------------------------------------
class RowSetFiles:
    """The files of one recorded rowset, opened on first use. Not thread-safe."""

    def __init__(self, blocks: BlockOpener, message: pb.RowSetDataPB, *, cache: BlockCache | None = None) -> None:
        self.message = message
        self._blocks = blocks
        self._cache = cache
        self._open: dict[int, CFileReader] = {}

    @property
    def id(self) -> int:
        return int(self.message.id)

    def file(self, block_id: int) -> CFileReader:
        """Return the column file or delta file in a block. Raises the errors of opening blocks and column files."""
        if block_id not in self._open:
            block = self._blocks.open_block(block_id)
            self._open[block_id] = open_column_file(BlockSource.of(block), cache=self._cache)
        return self._open[block_id]

    def column(self, column_id: int | None) -> CFileReader | None:
        """Return a column's file, or None if the rowset was written before the column was added."""
        for column in self.message.columns:
            if column.column_id == column_id:
                return self.file(column.block.id)
        return None

    @property
    def row_count(self) -> int:
        """The number of rows, including deleted ones. Raises BadFormat for a rowset without columns."""
        if not self.message.columns:
            raise BadFormat(f"rowset {self.id} has no column")
        return self.file(self.message.columns[0].block.id).num_values

    @property
    def undo_ids(self) -> tuple[int, ...]:
        """UNDO files, newest first."""
        return tuple(delta.block.id for delta in self.message.undo_deltas)

    @property
    def redo_ids(self) -> tuple[int, ...]:
        """REDO files, oldest first."""
        return tuple(delta.block.id for delta in self.message.redo_deltas)

    def deltas(self, block_ids: Iterable[int], *, undo: bool) -> DeltaMerge:
        """Merge some delta files into one ordered sequence."""
        return DeltaMerge([FileDeltas(self.file(block_id), self.row_count, undo=undo) for block_id in block_ids],
                          undo=undo)

    def facts(self, block_id: int) -> DeltaFileFacts:
        """Return a delta file's statistics for the policies. Raises BadFormat if it has none."""
        reader = self.file(block_id)
        if STATS_KEY not in reader.metadata:
            raise BadFormat("a delta file has no delta statistics", path=reader.name)
        stats = DeltaStats.from_pb(pb.DeltaStatsPB.FromString(reader.metadata[STATS_KEY]))
        with self._blocks.open_block(block_id) as block:
            size = block.length
        return DeltaFileFacts(block_id, size, stats.min_timestamp, stats.max_timestamp, stats.delete_count,
                              stats.reinsert_count, stats.update_counts)

    def may_reinsert(self, block_id: int) -> bool:
        """Return whether a delta file may have a REINSERT."""
        return STATS_KEY not in self.file(block_id).metadata or self.facts(block_id).reinsert_count > 0

    def close(self) -> None:
        """Release the blocks."""
        self._open.clear()


# -- deltas ------------------------------------------------------------------------------------------------------------
def flush_delta_store(store: DeltaMemStore, dms_id: int, transaction: BlockTransaction) -> tuple[RowSetEdit,
                                                                                                 WrittenDeltas | None]:
    """Write a DeltaMemStore that accepts no more changes as one REDO file.

    Returns the rowset's edit and the file. An empty store yields no file, but its id still becomes durable. Raises
    NoSpace, DirectoryFailed or DiskError.
    """
    writer = DeltaWriter(transaction, undo=False)
    row: int | None = 0
    while row is not None:
        row = store.write_to(writer.cells, row)
        writer.flush()
        cancellation.check()
    file = writer.finish()
    if file is None:
        return RowSetEdit(durable_dms_id=dms_id), None
    return RowSetEdit(add_redos=(file.block_id,), durable_dms_id=dms_id,
                      live_rows=file.stats.reinsert_count - file.stats.delete_count), file


def compact_redos(rowset: RowSetFiles, block_ids: Sequence[int], transaction: BlockTransaction) -> RowSetEdit:
    """Minor delta compaction: merge adjacent REDO files into one. Raises the errors of reading and writing."""
    writer = DeltaWriter(transaction, undo=False)
    merge = rowset.deltas(block_ids, undo=False)
    more = True
    while more:
        more = merge.copy_to(writer.cells)
        writer.flush()
        cancellation.check()
    file = writer.finish()
    return RowSetEdit(remove_redos=tuple(block_ids), add_redos=() if file is None else (file.block_id,))


def compact_columns(rowset: RowSetFiles, layout: RowLayout, column_ids: Iterable[int], transaction: BlockTransaction, *,
                    history_mark: int = 0, sizes: WorkSizes = USUAL_SIZES,
                    scratch: Scratch | None = None) -> RowSetEdit:
    """Major delta compaction: fold some columns' REDOs into new base data and UNDOs. The rest becomes one REDO file.

    Raises InvalidArgument for key columns or ids that the layout lacks, and the errors of reading and writing.
    """
    wanted = set(column_ids)
    columns = [column for column in layout.schema if column.id in wanted]
    if not columns or len(columns) != len(wanted) or any(column.is_key for column in columns):
        raise InvalidArgument(f"cannot run a major delta compaction on columns {sorted(wanted)}")
    folded = RowLayout(Schema(tuple(columns)))
    base = BaseRows(folded, [rowset.column(column.id) for column in columns], rowset.row_count)
    fold = ColumnFold(base, layout, rowset.deltas(rowset.redo_ids, undo=False), history_mark=history_mark,
                      scratch=scratch, has_reinserts=any(map(rowset.may_reinsert, rowset.redo_ids)))
    files = [column_writer(transaction, column, only_key=False, sizes=sizes) for column in columns]
    undo, redo = DeltaWriter(transaction, undo=True), DeltaWriter(transaction, undo=False)
    while (block := fold.next(undo.cells, redo.cells)) is not None:
        for i, (_, writer) in enumerate(files):
            writer.append_block(block, i)
        undo.flush()
        redo.flush()
        cancellation.check()
    column_blocks = {column.id: written.id for column, (written, _) in zip(columns, files, strict=True)
                     if column.id is not None}
    finish_files(files)
    new_undo, new_redo = undo.finish(), redo.finish()
    return RowSetEdit(
        column_blocks=column_blocks,
        remove_redos=rowset.redo_ids, add_redos=() if new_redo is None else (new_redo.block_id,),
        add_undo=None if new_undo is None else new_undo.block_id)


# -- rowsets -----------------------------------------------------------------------------------------------------------
class MergeInput(NamedTuple):
    """An input rowset of a merge. `memory` is its DeltaMemStore, if it has one, which may still receive changes."""

    files: RowSetFiles
    memory: DeltaMemStore | None = None


class RowSetCompaction:
    """A merge compaction in two phases: first the rows at the snapshot, then the changes that arrived meanwhile.

    Args:
        snapshot: A snapshot that includes every change in the inputs' files.
        history_mark: The ancient history mark. Later snapshots are preserved; earlier rows and UNDOs are dropped.
    """

    def __init__(self, inputs: Sequence[MergeInput], layout: RowLayout, snapshot: Snapshot, *,
                 history_mark: int = 0, scratch: Scratch | None = None) -> None:
        if not inputs:
            raise InvalidArgument("a rowset compaction needs at least one rowset")
        self._inputs = tuple(inputs)
        self._layout = layout
        self._merge = RowSetMerge([self._source(given) for given in inputs], layout, snapshot,
                                  history_mark=history_mark, scratch=scratch)
        self.rowsets: list[WrittenRowSet] = []

    def _source(self, given: MergeInput) -> RowSetSource:
        files = given.files
        base = BaseRows(self._layout, [files.column(column.id) for column in self._layout.schema], files.row_count)
        return RowSetSource(base, files.deltas(files.undo_ids, undo=True), files.deltas(files.redo_ids, undo=False),
                            given.memory)

    def write(self, transaction: BlockTransaction, take_rowset_id: Callable[[], int], *,
              target_bytes: int = TARGET_ROWSET_BYTES, sizes: WorkSizes = USUAL_SIZES) -> list[WrittenRowSet]:
        """Write the rows at the snapshot as new rowsets. There are none if all rows were deleted before the history
        mark.
        """
        self.rowsets = write_rows(self._merge, self._layout.schema, transaction, take_rowset_id,
                                  target_bytes=target_bytes, sizes=sizes)
        return self.rowsets

    def write_missed(self, until: Snapshot, transaction: BlockTransaction) -> None:
        """Write as REDO files the changes in the inputs' DeltaMemStores between the snapshot and `until`.

        From just before `until` on, changes are duplicated to the new rowsets.
        """
        write_missed(MissedDeltas(self._merge, until), self.rowsets, transaction)

    def place_of(self, input_index: int, row: int) -> tuple[int, int] | None:
        """Map an input row to (output rowset index, row), or None if it was dropped or became part of another row's
        history.
        """
        place = self._merge.sources[input_index].place_of(row)
        if place is None:
            return None
        for index, rowset in enumerate(self.rowsets):
            if place < rowset.row_count:
                return index, place
            place -= rowset.row_count
        return None

    def change(self) -> SuperblockChange:
        """Return the change that replaces the inputs with the new rowsets."""
        return SuperblockChange(add=tuple(rowset.message for rowset in self.rowsets),
                                remove=tuple(given.files.id for given in self._inputs))


# -- history -----------------------------------------------------------------------------------------------------------
def drop_undos(files: Iterable[DeltaFileFacts]) -> RowSetEdit:
    """UNDO delta GC: remove entire UNDO files, as chosen by delta_policy.ancient_undos."""
    return RowSetEdit(remove_undos=tuple(file.block_id for file in files))


def drop_rowsets(rowset_ids: Iterable[int]) -> SuperblockChange:
    """Deleted rowset GC: remove entire rowsets, as chosen by delta_policy.is_dead_and_ancient."""
    return SuperblockChange(remove=tuple(rowset_ids))
