"""A flushed rowset (Kudu's DiskRowSet): opened from a superblock's entry, scanned at a snapshot, and probed for keys.

- Files are immutable, and stay readable for this object's lifetime, even after their blocks are deleted.
- A file is opened on first use and then kept open, so a column that is never read costs nothing.
- What is read must agree with the rowset's other files: the row count, the column's type and the key bounds.

Thread-safe, but each scan and finder belongs to one thread. Calls block on the disk. May not touch: the log.
"""
import _thread
from collections.abc import Iterator, Sequence
from typing import Any

from kudu_storage._native.rows import ColumnBlock, ColumnTests, RowLayout, Snapshot
from kudu_storage._native.stores import (
    ZONE_MAP_KEY,
    BlockCache,
    CFileReader,
    ChangedRows,
    DeltaApplier,
    DeltaMemStore,
    DeltaRun,
)
from kudu_storage._native.tablet import BloomReader, CandidateRows, DeltaFinder, KeyFinder, RowSetReader, StoredRows
from kudu_storage.common.limits import MIB
from kudu_storage.errors import BadFormat, CorruptionError, KuduStorageError
from kudu_storage.fs.block_references import rowset_blocks
from kudu_storage.fs.blocks.block_ids import NO_BLOCK, block_name
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.cfile.block_source import BlockSource, open_column_file
from kudu_storage.tablet.stores import pruning
from kudu_storage.tablet.stores.delta_files import DeltaFile, batch_end, is_between
from kudu_storage.tablet.stores.skip_scan import KeyConditions
lazy from kudu_storage.fs.blocks.manager import BlockOpener

BATCH_ROWS = 8192
# A batch grows from few rows to as many as hold so many bytes of byte strings: cells may be 64 MiB, a column's 2 GiB.
_FEW_ROWS = 16
_BATCH_BYTES = MIB
_MIN_KEY, _MAX_KEY = "min_key", "max_key"
# Stands for a batch of which no row was left, in scans whose caller has a time budget.
PULSE = ColumnBlock.from_tuples(Schema(()), ())
# What each store of a scan holds between two batches, so that its memory can be measured. No key may refer to the dict:
# such a cycle would keep rowsets, and the space of their deleted blocks, until the garbage collector runs.
type Holdings = dict[object, Sequence[ColumnBlock | DeltaRun | RowSetReader | None]]


class DiskRowSet:
    """A flushed rowset. Create it with `open`.

    Attributes:
        id: The rowset's id, unique in its tablet.
        message: Its kudu.tablet.RowSetDataPB, which must not be modified.
        row_count: The rows in its files, including deleted ones.
        min_key, max_key: The first and last encoded key, or b"" for a rowset without rows.
        undo_files, redo_files: Its delta files in the superblock's order (REDO files oldest first).
        memory: The DeltaMemStore with its unflushed changes.
        flushing: An older DeltaMemStore that is being written as a REDO file and accepts no more changes, or None.
    """

    def __init__(self, message: Any, blocks: BlockOpener, schema: Schema, cache: BlockCache | None,
                 before: DiskRowSet | None = None, memory: DeltaMemStore | None = None,
                 flushing: DeltaMemStore | None = None) -> None:
        self.message = message
        self.id: int = message.id
        self.last_durable_dms_id: int = message.last_durable_dms_id
        self._blocks = blocks
        self._schema = schema
        self._cache = cache
        self._lock = _thread.RLock()         # a signal handler may read, too
        self._column_blocks: dict[int, int] = {c.column_id: c.block.id for c in message.columns}
        # Open files by block id: those of the rowset before this one serve on.
        self._files: dict[int, CFileReader] = {} if before is None else dict(before._files)
        self._bloom: BloomReader | None = None
        self._index = self._open_index(schema)
        self.row_count = self._index.num_values
        self.min_key, self.max_key = self._key_bounds()
        self.undo_files = tuple(self._open_delta(d.block.id, undo=True) for d in message.undo_deltas)
        self.redo_files = tuple(self._open_delta(d.block.id, undo=False) for d in message.redo_deltas)
        self.memory = DeltaMemStore(self.row_count) if memory is None else memory
        self.flushing = flushing
        self._stored_rows: StoredRows | None = None     # for the layout that was asked for last
        self._finders: list[DeltaFinder] | None = None
        self._forget_unnamed()

    @classmethod
    def open(cls, message: Any, blocks: BlockOpener, schema: Schema, *, cache: BlockCache | None = None) -> DiskRowSet:
        """Open the rowset that a kudu.tablet.RowSetDataPB describes.

        Args:
            schema: The tablet's schema, for its key columns.
            cache: The block cache. With None, each block is read again.

        Raises:
            NoSuchBlock, DirectoryFailed, DiskError, CorruptionError, Unsupported.
        """
        return cls(message, blocks, schema, cache)

    def successor(self, message: Any, *, memory: DeltaMemStore | None = None, flushing: DeltaMemStore | None = None,
                  schema: Schema | None = None, blocks: BlockOpener | None = None) -> DiskRowSet:
        """Return the same rows under a new superblock entry, during or after a flush or compaction of the deltas.

        Files in both entries stay open and are shared. This object is unchanged, for the scans that hold it.

        Args:
            memory: The new object's DeltaMemStore. Defaults to this one's.
            flushing: A store that accepts no more changes and is not yet in the message's files.
            blocks: What opens the message's blocks, if that changes.
        """
        return DiskRowSet(message, blocks or self._blocks, schema or self._schema, self._cache, self,
                          self.memory if memory is None else memory, flushing)

    # -- files ---------------------------------------------------------------------------------------------------------
    def _open(self, block_id: int, what: str) -> CFileReader:
        with self._lock:
            reader = self._files.get(block_id)
            if reader is None:
                reader = self._files[block_id] = self._open_anew(block_id, what)
            return reader

    def _open_anew(self, block_id: int, what: str) -> CFileReader:
        block = self._blocks.open_block(block_id)
        name = f"{block.path}: block {block_name(block_id)} ({what} of rowset {self.id})"
        try:
            return open_column_file(BlockSource.of(block, name), cache=self._cache)
        except KuduStorageError as error:
            error.path = error.path or name
            raise

    def _forget_unnamed(self) -> None:
        named = {reference.block_id for reference in rowset_blocks(self.message)}
        self._files = {block_id: reader for block_id, reader in self._files.items() if block_id in named}

    def _open_index(self, schema: Schema) -> CFileReader:
        """Open the key index: the ad hoc index of a composite key, or else the key column's file."""
        if self.message.HasField("adhoc_index_block") and self.message.adhoc_index_block.id != NO_BLOCK:
            return self._open(self.message.adhoc_index_block.id, "key index")
        keys = schema.key_columns
        if len(keys) != 1 or keys[0].id not in self._column_blocks:
            raise BadFormat(f"rowset {self.id} has no key index", advice="another replica of the tablet")
        reader = self.column(keys[0].id)
        assert reader is not None
        return reader

    def _key_bounds(self) -> tuple[bytes, bytes]:
        bounds = self._index.metadata.get(_MIN_KEY), self._index.metadata.get(_MAX_KEY)
        if bounds[0] is None or bounds[1] is None:
            if self.row_count:
                raise BadFormat("the rowset's key index does not record its first and last keys", path=self._index.name)
            return b"", b""
        if bounds[0] > bounds[1]:
            raise BadFormat("the first key of a rowset is greater than its last key", path=self._index.name)
        return bounds[0], bounds[1]

    def _open_delta(self, block_id: int, *, undo: bool) -> DeltaFile:
        return DeltaFile(self._open(block_id, "UNDO deltas" if undo else "REDO deltas"), undo=undo,
                         row_count=self.row_count)

    def column(self, column_id: int | None) -> CFileReader | None:
        """Return a column's file, or None if the rowset was written before the column was added."""
        if column_id is None or column_id not in self._column_blocks:
            return None
        return self._open(self._column_blocks[column_id], f"column {column_id}")

    @property
    def index(self) -> CFileReader:
        """The file whose value index finds keys."""
        return self._index

    def bloom(self) -> BloomReader | None:
        """The bloom filter, or None where the rowset has none."""
        if not self.message.HasField("bloom_block") or self.message.bloom_block.id == NO_BLOCK:
            return None
        if self._bloom is None:
            self._bloom = BloomReader(self._open(self.message.bloom_block.id, "bloom filter"))
        return self._bloom

    def data_bytes(self, column_ids: Sequence[int | None] | None = None) -> int:
        """Return the size of these columns' files. With None, it covers all columns and the REDO deltas."""
        block_ids = [block_id for column_id, block_id in self._column_blocks.items()
                     if column_ids is None or column_id in column_ids]
        if column_ids is None:
            block_ids += [delta.block.id for delta in self.message.redo_deltas]
        total = 0
        for block_id in block_ids:
            with self._blocks.open_block(block_id) as block:
                total += block.length
        return total

    # -- keys ----------------------------------------------------------------------------------------------------------
    def finder(self, *, with_bloom: bool = True) -> KeyFinder:
        """Return an object for key lookups, to be used by one thread."""
        return KeyFinder(self._index, self.bloom() if with_bloom else None, self.min_key, self.max_key)

    def find_row(self, key: bytes) -> int | None:
        """Return the row index of an encoded key, deleted or live, or None. For many lookups, use finder()."""
        return self.finder().find_row(key)

    def row_range(self, lower: bytes | None, upper: bytes | None) -> tuple[int, int]:
        """Return the range of rows whose encoded keys are in [lower, upper). None leaves a bound open."""
        first, end = 0, self.row_count
        if not end:
            return 0, 0
        finder = self.finder(with_bloom=False) if lower is not None or upper is not None else None
        if finder is not None and lower is not None and lower > self.min_key:
            first = finder.first_row(lower)
        if finder is not None and upper is not None and upper <= self.max_key:
            end = finder.first_row(upper)
        return first, max(first, end)

    def stored_rows(self, layout: RowLayout, *, waits: bool = True) -> StoredRows:
        """Return an object for point reads of these columns. Raises the errors of reading.

        Without `waits`, it raises BlockingIOError if it would have to open files.
        """
        rows = self._stored_rows
        if rows is None or rows.layout is not layout:
            if not waits:
                raise BlockingIOError
            rows = self._stored_rows = StoredRows(layout, self.finder(), [self.column(c.id) for c in layout.schema],
                                                  self._delta_finders(), self.memory, self.flushing)
        return rows

    def _delta_finders(self) -> list[DeltaFinder]:
        if self._finders is None:
            self._finders = [DeltaFinder(file) for file in (*self.undo_files, *self.redo_files)]
        return self._finders

    # -- rows ----------------------------------------------------------------------------------------------------------
    def scan(self, layout: RowLayout, snapshot: Snapshot, *, first: int = 0, end: int | None = None,
             batch_rows: int = BATCH_ROWS, since: Snapshot | None = None, deleted_column: str | None = None,
             tests: ColumnTests | None = None, kept: int | None = None) -> Iterator[ColumnBlock]:
        """Yield rows [first, end) at the snapshot, in key order, as non-empty blocks of the layout's columns.

        Args:
            layout: The columns to read, by id. Those that the rowset lacks get their read default, or NULL.
            since, deleted_column: The parameters of a diff scan; see DeltaApplier.
            tests: Predicates on the layout's columns. Only matching rows are returned, and columns are read only while
                some rows remain.
            kept: The number of leading columns to return (by default all). The rest are only for predicates.

        Raises:
            CorruptionError, DiskError: The error names the corrupt or unreadable file.
        """
        return self.batches(layout, snapshot, [(first, self.row_count if end is None else end)], batch_rows=batch_rows,
                            since=since, deleted_column=deleted_column, tests=tests, kept=kept)

    def batches(self, layout: RowLayout, snapshot: Snapshot, ranges: Sequence[tuple[int, int]], *,
                batch_rows: int = BATCH_ROWS, since: Snapshot | None = None, deleted_column: str | None = None,
                tests: ColumnTests | None = None, kept: int | None = None,
                pulses: bool = False, holdings: Holdings | None = None, prunes: bool = True,
                keys: KeyConditions | None = None) -> Iterator[ColumnBlock]:
        """Like scan(), for several row ranges in sequence. With `pulses`, a batch without rows yields PULSE.

        `holdings` has an entry for this rowset from the first batch until the last has been consumed. With `prunes`,
        rows that zone maps rule out are not read. Where key columns have none, a skip scan uses `keys`, which must
        follow from the tests.
        """
        pruner = self._pruner(layout, snapshot, tests, keys, ranges) if prunes and tests is not None else None
        candidates, ahead = (None, {}) if pruner is None else (pruner.candidates, pruner.decoded)
        if pruner is not None and len(ranges) == 1:     # before any other file is opened
            [(first, end)] = ranges
            first, stop = pruner.next_batch(first, end, 1)
            if first == stop == end:
                yield from [PULSE] if pulses else []
                return
            ranges = [(first, end)]
        applier = DeltaApplier(layout, snapshot, since=since, deleted_column=deleted_column)
        undos = [f.window(ahead.get(f)) for f in self.undo_files if f.matters(snapshot, since)]
        redos = [f.window(ahead.get(f)) for f in self.redo_files if f.matters(snapshot, since)]
        windows = undos + redos
        reader = RowSetReader(applier, [self.column(c.id) for c in layout.schema], self.row_count, tests, kept)
        has_strings = any(c.type.is_binary for c in layout.schema)
        step = min(batch_rows, _FEW_ROWS) if has_strings else batch_rows
        undo_runs: list[DeltaRun] = []
        redo_runs: list[DeltaRun] = []
        for first, end in ranges:
            at = first
            while at < end:
                at, stop = (at, min(end, at + step)) if pruner is None else pruner.next_batch(at, end, step)
                if not (count := stop - at):
                    yield from [PULSE] if pulses else []
                    continue
                try:
                    if windows:
                        count = batch_end(windows, at, at + count) - at
                        undo_runs = [run for w in undos for run in w.needed_runs(at, at + count, snapshot, since)]
                        redo_runs = [run for w in redos for run in w.needed_runs(at, at + count, snapshot, since)]
                    block = reader.read(at, count, undo_runs, redo_runs,
                                        self.memory if self.memory.change_count else None, self.flushing, candidates)
                except (CorruptionError, MemoryError) as error:
                    if count > _FEW_ROWS and layout.schema:     # cells of another size than before, or corruption
                        step = _FEW_ROWS
                        continue
                    if isinstance(error, CorruptionError):
                        error.path = error.path or f"rowset {self.id}"
                    raise
                at += count
                if has_strings or windows or step < batch_rows:
                    step = _next_step(count, reader.read_bytes, batch_rows)
                if holdings is not None:
                    holdings[self] = (reader, block, *undo_runs, *redo_runs,
                                      *[run for runs in ahead.values() for run in runs.values()])
                if block is not None:
                    yield block
                elif pulses:
                    yield PULSE
        if holdings is not None:
            holdings.pop(self, None)

    def _pruner(self, layout: RowLayout, snapshot: Snapshot, tests: ColumnTests, keys: KeyConditions | None,
                ranges: Sequence[tuple[int, int]]) -> pruning.RowPruner | None:
        """Return what skips the rows in these ranges that cannot pass the tests, or None if all may."""
        first, end = min(ranges, default=(0, 0))[0], max([end for _, end in ranges], default=0)
        if first >= end:
            return None
        candidates = CandidateRows(layout, tests, self.row_count, first, end, pruning.ZONE_ROWS)
        tested = {position: layout.schema.columns[position].id for position in tests.columns()}
        key_ids, lacks_map = {column.id for column in self._schema.key_columns}, False
        for position, column_id in tested.items():
            file = self.column(column_id)
            candidates.add_column(position, file)
            lacks_map |= column_id in key_ids and file is not None and ZONE_MAP_KEY not in file.metadata
        if lacks_map and keys is not None and self._index.has_value_index and (wanted := keys.intervals(end - first)):
            candidates.add_keys(self._index, wanted)
        if not candidates.excludes_some:
            return None
        mutable = {position: column_id for position, column_id in tested.items() if column_id not in key_ids}
        return pruning.RowPruner(candidates, snapshot, mutable, self.undo_files + self.redo_files,
                                 self._memory_stores())

    @property
    def cache_capacity_bytes(self) -> int:
        """The capacity of the block cache through which it reads."""
        return 0 if self._cache is None else self._cache.stats()["capacity_bytes"]

    # -- history -------------------------------------------------------------------------------------------------------
    @property
    def max_timestamp(self) -> int | None:
        """The highest timestamp in the footers of its delta files, or None if it has no deltas."""
        return max((f.stats.max_timestamp for f in (*self.undo_files, *self.redo_files) if f.stats is not None),
                   default=None)

    def may_differ(self, since: Snapshot, snapshot: Snapshot) -> bool:
        """Return whether a row may have been inserted or changed between the two snapshots. Reads no file."""
        return (any(is_between(f.stats, since, snapshot) for f in (*self.undo_files, *self.redo_files))
                or any(is_between(store, since, snapshot) for store in self._memory_stores()))

    def changed_ranges(self, first: int, end: int, since: Snapshot, snapshot: Snapshot) -> list[tuple[int, int]]:
        """Return ranges that cover the rows of [first, end) which were inserted or changed between the two snapshots.

        Raises CorruptionError, DiskError.
        """
        changed = ChangedRows(first, end, since, snapshot)
        for file in (*self.undo_files, *self.redo_files):
            for run in file.runs_between(since, snapshot, first, end):
                changed.add_run(run)
        for store in self._memory_stores():
            if is_between(store, since, snapshot):
                changed.add_memory(store)
        return changed.ranges()

    def _memory_stores(self) -> list[DeltaMemStore]:
        return [self.memory] if self.flushing is None else [self.flushing, self.memory]

    def has_change_since(self, row: int, timestamp: int) -> bool:
        """Whether its files show that the row was inserted or changed at this timestamp or later."""
        return any(finder.has_change_since(row, timestamp) for finder in self._delta_finders())

    def history_is_complete(self) -> bool:
        """Return whether the UNDO files reach back to before each row's insert, which history GC ends.

        Each incarnation of a row has an UNDO DELETE at its insert, and each but the last has a REINSERT.
        """
        stats = [f.stats for f in self.undo_files]
        return sum(s.delete_count - s.reinsert_count for s in stats if s is not None) >= self.row_count

    def history_mark(self) -> int | None:
        """Return a timestamp from which the rowset's history is certainly complete, or None if it all is or that is
        unknown.

        History GC removes all of a rowset's files that lie below its mark, so the remaining ones end at or above it.
        """
        span = self.oldest_undo()
        return None if span is None or self.history_is_complete() else span[1]

    def oldest_undo(self) -> tuple[int, int] | None:
        """Return the lowest timestamp in the UNDO files and the highest in the oldest of them, or None if there are
        none.
        """
        stats = [f.stats for f in self.undo_files if f.stats is not None]
        return (min(s.min_timestamp for s in stats), min(s.max_timestamp for s in stats)) if stats else None

    def __repr__(self) -> str:
        return f"<DiskRowSet {self.id}: {self.row_count} rows, {len(self._column_blocks)} columns>"


def _next_step(rows: int, read_bytes: int, batch_rows: int) -> int:
    """Return the next batch's row count, given that the last had `rows` rows and `read_bytes` of binary cells."""
    wanted = rows * _BATCH_BYTES // read_bytes if read_bytes else batch_rows
    return max(1, min(batch_rows, 8 * max(rows, _FEW_ROWS), wanted))
