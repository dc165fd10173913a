"""Writes rowsets as the blocks of one transaction: base column files, key index, bloom filter, UNDO and REDO files.

A MemRowSet flush and a merge compaction differ only in the source of their rows (RowFeed, MissedFeed). The output
counts once the transaction is committed and a superblock lists it; kudu_storage.tablet.stores.metadata does both.

- Rows enter a rowset in key order. It is finished after the first batch that exceeds its target size.
- A new rowset gets its id when it is begun, not when it is recorded.
- After any error the transaction must be dropped, and none of its rowsets counts.
- A finished file holds no memory, and deltas go to their file while a batch is still being made.

Python handles batches, never rows. May block on disk. Not thread-safe. May not touch: the log, the superblock.
"""
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Protocol

from kudu_storage._native.rows import ColumnBlock, RowLayout, Snapshot
from kudu_storage._native.stores import BloomWriter, CFileWriter, DeltaCells, DeltaStats, DrainedCells, MemRowSet
from kudu_storage._native.tablet import FlushScan, StoreSink, append_rows, key_at
from kudu_storage.common.limits import KIB
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.blocks import BlockTransaction, WritableBlock
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.tablet.maintenance import cancellation
from kudu_storage.tablet.maintenance.scratch import Scratch
from kudu_storage.tablet.maintenance.work_sizes import USUAL_SIZES, WorkSizes
from kudu_storage.tablet.stores import pruning

ROWSET: Final = "kudu.tablet.RowSetDataPB"
STATS_KEY: Final = "deltafilestats"
TARGET_ROWSET_BYTES: Final = 32 << 20       # as Kudu's budgeted_compaction_target_rowset_size


class RowFeed(Protocol):
    """A source of rows: a FlushScan or a RowSetMerge."""

    def next(self, undo: DeltaCells, redo: DeltaCells, *, first_row: int,
             rows_max: int = 4096) -> tuple[ColumnBlock, ColumnBlock, int] | None:
        """Return the next rows' cells, encoded keys and live count, and append their deltas."""


class MissedFeed(Protocol):
    """A source of the changes that arrived while the rows were written: MissedChanges or MissedDeltas."""

    def next(self, redo: DeltaCells, row_count: int) -> int:
        """Append the changes of the next rowset, which has `row_count` rows."""


@dataclass(frozen=True, slots=True)
class WrittenDeltas:
    """A delta file that was written to a block. `stats` are those of its footer."""

    block_id: int
    file_bytes: int
    stats: DeltaStats = field(repr=False, compare=False)


@dataclass(slots=True)
class WrittenRowSet:
    """A rowset that was written to blocks. REDO files may be added to `message`, its RowSetDataPB, until it is
    recorded.
    """

    message: "pb.RowSetDataPB"
    row_count: int
    file_bytes: int
    undo: WrittenDeltas | None = None
    redos: list[WrittenDeltas] = field(default_factory=list)

    @property
    def id(self) -> int:
        return int(self.message.id)

    def add_redo(self, file: WrittenDeltas) -> None:
        """Add a REDO file whose changes are later than those of the existing ones."""
        self.message.redo_deltas.add().block.id = file.block_id
        self.message.live_row_count -= file.stats.delete_count - file.stats.reinsert_count
        self.redos.append(file)
        self.file_bytes += file.file_bytes


# -- delta files -------------------------------------------------------------------------------------------------------
class _LazyDeltaFile:
    """A delta file that is created for its first cells."""

    def __init__(self, transaction: BlockTransaction) -> None:
        self._transaction = transaction
        self.opened: tuple[WritableBlock, CFileWriter] | None = None

    def append(self, cells: ColumnBlock) -> None:
        if self.opened is None:
            block = self._transaction.create_block()
            self.opened = block, CFileWriter.for_deltas(StoreSink(block))
        self.opened[1].append_block(cells)

    def drain(self, cells: ColumnBlock) -> None:
        self.append(cells)
        cancellation.check()


class DeltaWriter:
    """Writes one delta file, which is created only when there is a first delta."""

    def __init__(self, transaction: BlockTransaction, *, undo: bool) -> None:
        self._file = _LazyDeltaFile(transaction)
        self.cells = DrainedCells(undo=undo)
        self.cells.drain_to(self._file.drain)

    def flush(self) -> None:
        """Write what `cells` holds."""
        if len(self.cells):
            self._file.append(self.cells.take())

    @property
    def size_bytes(self) -> int:
        """The approximate number of bytes written so far."""
        return 0 if self._file.opened is None else self._file.opened[1].size_bytes

    def finish(self) -> WrittenDeltas | None:
        """Finish the file. Returns None if no delta was added."""
        self.flush()
        if self._file.opened is None:
            return None
        block, writer = self._file.opened
        message = pb.DeltaStatsPB()
        self.cells.stats.to_pb(message)
        writer.add_metadata(STATS_KEY, message.SerializeToString())
        return WrittenDeltas(block.id, finish_files([(block, writer)]), self.cells.stats)


def finish_files(files: list[tuple[WritableBlock, CFileWriter]]) -> int:
    """Finish files and remove them from the list, each before the next needs memory. Returns their total size."""
    size_bytes = 0
    while files:
        block, writer = files.pop(0)
        size_bytes += writer.finish()
        block.finish()
    return size_bytes


# -- base data ---------------------------------------------------------------------------------------------------------
# Kudu has 256 KiB, but an insert must fetch and verify a block of keys for each false positive of a bloom filter.
_KEY_BLOCK_BYTES: Final = 32 * KIB
# Kudu's filters have 4 KiB. To find one of those in the cache costs a large write as much as to probe it.
_BLOOM_BYTES: Final = 16 * KIB


def column_writer(transaction: BlockTransaction, column: ColumnSchema, *, only_key: bool,
                  sizes: WorkSizes) -> tuple[WritableBlock, CFileWriter]:
    """Start a column's file in a new block. `only_key` means that it is the entire key."""
    block, chosen_bytes = transaction.create_block(), max(0, column.cfile_block_size)
    return block, CFileWriter(
        StoreSink(block), column.type, nullable=column.nullable, encoding=column.encoding,
        compression=column.compression, value_index=only_key, key_metadata=only_key,
        block_bytes=chosen_bytes or (_KEY_BLOCK_BYTES if only_key else sizes.block_bytes),
        dictionary_bytes=0 if chosen_bytes else sizes.dictionary_bytes,     # With 0, it gets the size of a block.
        zone_rows=pruning.ZONE_ROWS)


class RowSetWriter:
    """Writes one rowset. `schema` is the tablet's, with column ids. `undo` and `redo` may have deltas already."""

    def __init__(self, transaction: BlockTransaction, schema: Schema, rowset_id: int, undo: DeltaWriter,
                 redo: DeltaWriter, sizes: WorkSizes) -> None:
        self._message = pb.RowSetDataPB(id=rowset_id, last_durable_dms_id=-1)
        self._columns: list[tuple[WritableBlock, CFileWriter]] = []
        for column in schema:
            block, writer = column_writer(transaction, column, sizes=sizes,
                                          only_key=column.is_key and schema.key_column_count == 1)
            stored = self._message.columns.add(column_id=column.id)
            stored.block.id = block.id
            self._columns.append((block, writer))
        block = transaction.create_block()
        self._message.bloom_block.id, self._key_blocks = block.id, [block]
        self._bloom = BloomWriter(StoreSink(block), block_bytes=_BLOOM_BYTES)
        self._keys: CFileWriter | None = None
        if schema.key_column_count > 1:
            block = transaction.create_block()
            self._message.adhoc_index_block.id = block.id
            self._keys = CFileWriter.for_key_index(StoreSink(block))
            self._key_blocks.append(block)
        self.undo, self.redo = undo, redo
        self.row_count = 0
        self._live = 0
        self._max_key = b""

    def append(self, rows: ColumnBlock, keys: ColumnBlock, live: int) -> None:
        """Append rows with their encoded keys. Their deltas are in `undo.cells` and `redo.cells`."""
        append_rows([writer for _, writer in self._columns], rows, self._bloom, keys)
        if self._keys is not None:
            self._keys.append_block(keys)
        if not self.row_count:
            self._message.min_encoded_key = key_at(keys, 0)
        self._max_key = key_at(keys, len(keys) - 1)
        self.row_count += len(rows)
        self._live += live
        self.undo.flush()
        self.redo.flush()

    @property
    def size_bytes(self) -> int:
        """The bytes of base data and deltas written so far, excluding unfinished blocks."""
        return sum(writer.size_bytes for _, writer in self._columns) + self.undo.size_bytes + self.redo.size_bytes

    def finish(self) -> WrittenRowSet:
        """Finish all files."""
        if not self.row_count:
            raise InvalidArgument("a rowset must have at least one row")
        size = finish_files(self._columns) + self._bloom.finish()
        if self._keys is not None:
            size += self._keys.finish()
        for block in self._key_blocks:
            block.finish()
        self._message.max_encoded_key = self._max_key
        self._message.live_row_count = self._live
        undo, redo = self.undo.finish(), self.redo.finish()
        if undo is not None:
            self._message.undo_deltas.add().block.id = undo.block_id
            size += undo.file_bytes
        if redo is not None:        # its DELETEs are not among the live rows
            self._message.redo_deltas.add().block.id = redo.block_id
            size += redo.file_bytes
        return WrittenRowSet(self._message, self.row_count, size, undo, [redo] if redo is not None else [])


# -- runs of rows ------------------------------------------------------------------------------------------------------
def write_rows(feed: RowFeed, schema: Schema, transaction: BlockTransaction, take_rowset_id: Callable[[], int], *,
               target_bytes: int = TARGET_ROWSET_BYTES, sizes: WorkSizes = USUAL_SIZES) -> list[WrittenRowSet]:
    """Write all rows of `feed` as rowsets of about `target_bytes` each. If no row is left, there are none.

    Args:
        take_rowset_id: TabletMetadata.take_rowset_id.

    Raises NoSpace, DirectoryFailed or DiskError, and what `feed` raises.
    """
    written: list[WrittenRowSet] = []
    writer: RowSetWriter | None = None
    while True:
        if writer is None:      # the deltas of the first batch come before it is known whether there is a rowset
            undo, redo = DeltaWriter(transaction, undo=True), DeltaWriter(transaction, undo=False)
        batch = feed.next(undo.cells, redo.cells, first_row=0 if writer is None else writer.row_count,
                          rows_max=sizes.batch_rows)
        if batch is None:
            break
        if writer is None:
            writer = RowSetWriter(transaction, schema, take_rowset_id(), undo, redo, sizes)
        writer.append(*batch)
        cancellation.check()
        if writer.size_bytes >= min(target_bytes, sizes.rowset_bytes_max):
            written.append(writer.finish())
            writer = None
    if writer is not None:
        written.append(writer.finish())
    return written


def flush_mem_rowset(rows: MemRowSet, layout: RowLayout, snapshot: Snapshot, transaction: BlockTransaction,
                     take_rowset_id: Callable[[], int], *, history_mark: int = 0,
                     target_bytes: int = TARGET_ROWSET_BYTES, sizes: WorkSizes = USUAL_SIZES,
                     scratch: Scratch | None = None) -> list[WrittenRowSet]:
    """Write a MemRowSet at a snapshot as rowsets. It must accept no more inserts, and the snapshot must include them
    all.

    Raises as `write_rows` does.
    """
    scan = FlushScan(rows, layout, snapshot, history_mark=history_mark, scratch=scratch)
    return write_rows(scan, layout.schema, transaction, take_rowset_id, target_bytes=target_bytes, sizes=sizes)


def write_missed(feed: MissedFeed, rowsets: list[WrittenRowSet], transaction: BlockTransaction) -> None:
    """Write the changes made while `rowsets` were written, as one REDO file for each affected rowset. Raises as
    `write_rows`.
    """
    for rowset in rowsets:
        writer = DeltaWriter(transaction, undo=False)
        feed.next(writer.cells, rowset.row_count)
        file = writer.finish()
        if file is not None:
            rowset.add_redo(file)
