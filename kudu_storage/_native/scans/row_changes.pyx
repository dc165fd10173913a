"""Finds the deltas of one flushed row in its rowset's files and stores in memory.

It is the single-row form of DeltaApplier. The rules for reading a row in docs/internals/tablet.md hold here too.

- A block of a delta file is decoded and checked whole, by DeltaFile, before a row is looked for in it. Its deltas are then
  kept in the block cache, with their bytes, in file order.
- A file is passed over only where its footer's statistics say that none of its deltas could matter.
"""

# Those that matter to a snapshot, being gathered. Zeros at first; row_deltas_free() at last.
cdef struct RowDeltas:
    ByteBuffer entries          # Entry each, in the order of stores and files
    ByteBuffer memory           # Delta each: of stores in memory
    ByteBuffer blocks           # CachedBlock* each: whose bytes the entries point into

cdef Py_ssize_t _leaves_max = DELTA_BLOCKS_HELD_MAX


cdef void row_deltas_free(RowDeltas* found) noexcept nogil:
    cdef CachedBlock** blocks = <CachedBlock**> found.blocks.data
    cdef size_t i
    for i in range(found.blocks.size // sizeof(CachedBlock*)):
        cached_block_release(blocks[i])
    buffer_free(&found.entries)
    buffer_free(&found.memory)
    buffer_free(&found.blocks)


cdef void _add(RowDeltas* found, const Delta* delta, bint redo, const SnapshotInfo* snapshot) noexcept nogil:
    cdef Entry entry
    if snapshot_applied(snapshot, delta.timestamp) == redo:
        entry.delta = delta
        entry.redo = redo
        buffer_append(&found.entries, <const uint8_t*> &entry, sizeof(Entry))


cdef int add_memory_deltas(RowDeltas* found, DeltaMemStore before, DeltaMemStore memory, uint64_t row,
                           const SnapshotInfo* snapshot) except -1:
    """The changes of a rowset's store in memory that are applied. `before`: the store that is being flushed, or None."""
    cdef const Delta* deltas
    cdef size_t i
    cdef uint64_t at = snapshot.all_before
    if before is not None and collect_needed(before, row, row + 1, at, at, &found.memory) \
            or collect_needed(memory, row, row + 1, at, at, &found.memory):
        raise MemoryError()
    deltas = <const Delta*> found.memory.data
    for i in range(found.memory.size // sizeof(Delta)):
        _add(found, &deltas[i], True, snapshot)
    return 0


cdef DeltaFault _apply(const Delta* delta, const LayoutInfo* layout, FoundCell* cells, bint* live) noexcept nogil:
    cdef Cursor change = cursor_of(delta.change, delta.change_bytes)
    cdef ChangeCell cell
    cdef uint8_t type = 0
    cdef int32_t column
    cdef int more
    cdef DeltaFault fault = change_open(&change, &type)
    if type != CHANGE_UPDATE:
        live[0] = type == CHANGE_REINSERT
    while fault == DELTA_FINE:
        more = change_next(&change, &cell)
        if more <= 0:
            return DELTA_FINE if more == 0 else DELTA_BAD_CELL
        column = column_of_id(layout, cell.column_id)
        if column >= 0:
            fault = check_cell(layout, column, cell.data, cell.size)
            cells[column].data, cells[column].size = cell.data, cell.size
            cells[column].state = CELL_NULL if cell.data == NULL else CELL_SET
    return fault


cdef int settle_row(RowDeltas* found, const LayoutInfo* layout, FoundCell* cells, bint* live) except -1:
    """Leads the row from its base cells to the snapshot: fills cells that change, leaves others as they are. `live`:
    is the row?
    """
    cdef Entry* entries = <Entry*> found.entries.data
    cdef size_t i, count = found.entries.size // sizeof(Entry)
    cdef DeltaFault fault
    if found.entries.failed or found.blocks.failed:
        raise MemoryError()
    live[0] = True
    order_entries(entries, count)
    for i in range(count):
        fault = _apply(entries[i].delta, layout, cells, live)
        if fault != DELTA_FINE:
            raise_delta_fault(fault, f"delta of row {entries[i].delta.row} at {entries[i].delta.timestamp}")
    return 0


# -- files -------------------------------------------------------------------------------------------------------------
# A decoded block in the cache: this, the deltas, the bytes that they point to.
cdef struct DeltaBlock:
    size_t count


cdef inline uint64_t _decoded_offset(uint64_t offset) noexcept nogil:
    """Where the cache has what was decoded of the block at `offset`. Not where an UnpackedBlock would be: a superblock from
    elsewhere may name one file as a column's and as one of deltas."""
    return unpacked_offset(offset) | <uint64_t> 1 << 62


cdef inline const Delta* _deltas_of(const CachedBlock* block) noexcept nogil:
    return <const Delta*> (block.data + sizeof(DeltaBlock))


cdef CachedBlock* _keep(CFileReader reader, uint64_t offset, DeltaRun run) except NULL:
    """The deltas of a block of `reader`, as a block of the cache."""
    cdef size_t i, bytes = 0, count = <size_t> run.count
    cdef CachedBlock* block
    cdef Delta* deltas
    cdef uint8_t* out
    for i in range(count):
        bytes += run.deltas[i].change_bytes
    block = cached_block_new(reader.file_id, offset, sizeof(DeltaBlock) + count * sizeof(Delta) + bytes)
    if block == NULL:
        raise MemoryError()
    (<DeltaBlock*> block.data).count = count
    deltas = <Delta*> _deltas_of(block)
    out = <uint8_t*> (deltas + count)
    for i in range(count):
        deltas[i] = run.deltas[i]
        memcpy(out, run.deltas[i].change, run.deltas[i].change_bytes)
        deltas[i].change = out
        out += run.deltas[i].change_bytes
    if reader.cache is not None:
        reader.cache.put(block)
    return block


cdef class DeltaFinder:
    """Finds the deltas of single rows in one delta file. Threads share it under the GIL.

    Args:
        file: the DeltaFile.
    """
    cdef object file                    # kudu_storage.tablet.stores.delta_files.DeltaFile
    cdef CFileReader reader
    cdef bint undo
    cdef bint has_stats
    cdef uint64_t lowest, highest       # timestamps, if the footer tells
    cdef bytes leaf_rows                # u32 each: the row of the first delta in each block; None: not asked for yet

    def __init__(self, file):
        cdef DeltaStats stats = file.stats
        self.file = file
        self.reader = file.reader
        self.undo = file.undo
        self.has_stats = stats is not None
        if self.has_stats:
            self.lowest, self.highest = stats.lowest, stats.highest

    def has_change_since(self, uint64_t row, uint64_t timestamp):
        cdef SnapshotInfo snapshot
        cdef RowDeltas found
        cdef size_t i
        if self.reader is None:
            raise InternalError("a DeltaFinder was used before it was given a file")
        if self.has_stats and self.highest < timestamp:
            return False
        snapshot.all_before = 0 if self.undo else UINT64_MAX        # all of the row's deltas matter to this snapshot
        memset(&found, 0, sizeof(RowDeltas))
        try:
            self.add(row, &snapshot, &found, True)
            if found.entries.failed:
                raise MemoryError()
            for i in range(found.entries.size // sizeof(Entry)):
                if (<Entry*> found.entries.data)[i].delta.timestamp >= timestamp:
                    return True
            return False
        finally:
            row_deltas_free(&found)

    cdef int _load_leaf_rows(self) except -1:
        self.reader.prepare_keys()
        self.leaf_rows = array("I", self.file.leaf_rows()).tobytes()
        return 0

    cdef int add(self, uint64_t row, const SnapshotInfo* snapshot, RowDeltas* found, bint waits) except -1:
        """The row's deltas that matter to the snapshot. If it `waits`, it may block on disk, without the GIL."""
        cdef bytes leaf_rows            # kept: another thread that loads them too replaces the object's own
        cdef const uint32_t* rows
        cdef Py_ssize_t low = 0, high, middle, count
        if self.has_stats and (snapshot_applied(snapshot, self.highest) if self.undo
                               else not snapshot_applied(snapshot, self.lowest)):
            return 0
        if self.leaf_rows is None:
            if not waits:
                raise BlockingIOError()
            self._load_leaf_rows()
        leaf_rows = self.leaf_rows
        rows = <const uint32_t*> PyBytes_AS_STRING(leaf_rows)
        count = high = PyBytes_GET_SIZE(leaf_rows) // <Py_ssize_t> sizeof(uint32_t)
        while low < high:               # blocks below `low` start with a row before this one
            middle = (low + high) >> 1
            if rows[middle] < row:
                low = middle + 1
            else:
                high = middle
        low = max(low - 1, 0)           # the block before may end with deltas of this row
        if low + _leaves_max < count and rows[low + _leaves_max] <= row:       # too many to hold at once
            if not waits:
                raise BlockingIOError()
            for leaf in self.file.needed_leaves(row, row + 1, snapshot.all_before):
                self._add_leaf(leaf, row, snapshot, found, waits)
            return 0
        while low < count and rows[low] <= row:
            self._add_leaf(<uint32_t> low, row, snapshot, found, waits)
            low += 1
        return 0

    cdef int _add_leaf(self, uint32_t leaf, uint64_t row, const SnapshotInfo* snapshot, RowDeltas* found,
                       bint waits) except -1:
        cdef uint64_t offset = _decoded_offset(flat_pointer(&self.reader.values, leaf).offset)
        cdef CachedBlock* block = NULL if self.reader.cache is None else self.reader.cache.find(self.reader.file_id, offset)
        cdef const Delta* deltas
        cdef size_t low = 0, high, middle, count
        if block == NULL:
            if not waits and not thread_has_allowance():
                raise BlockingIOError()
            block = _keep(self.reader, offset, self.file.decode(ColumnCursor(self.reader), leaf))
        deltas = _deltas_of(block)
        count = high = (<const DeltaBlock*> block.data).count
        while low < high:
            middle = (low + high) >> 1
            if deltas[middle].row < row:
                low = middle + 1
            else:
                high = middle
        if low == count or deltas[low].row != row:
            cached_block_release(block)
            return 0
        buffer_append(&found.blocks, <const uint8_t*> &block, sizeof(CachedBlock*))
        if found.blocks.failed:
            cached_block_release(block)
            raise MemoryError()
        while low < count and deltas[low].row == row:
            _add(found, &deltas[low], not self.undo, snapshot)
            low += 1
        return 0
