"""Reads single rows of one flushed rowset by their keys.

- What is found is what a scan of the row would show (RowSetReader): the same files under the same checks, and the rules
  for reading a row in docs/internals/tablet.md.
- No thread waits for the disk with the GIL: where a block is not in memory, it is let go of.
- What a call uses is its own: a finder is taken from `idle` and put back, so that two threads never share one.
- A caller that may not wait gets blocks from the block cache. If its thread has an allowance (set_thread_allowance()), it
  also gets those that the kernel has cached.
"""

# What a cell of base data points into, for as long as it is looked at.
cdef struct CellOwner:
    CachedBlock* unpacked
    BlockBuffers* read


cdef void cell_owner_release(CellOwner* owner) noexcept nogil:
    cached_block_release(owner.unpacked)
    block_release(owner.read)
    owner.unpacked = NULL
    owner.read = NULL


cdef class StoredRows:
    """Reads single rows of one flushed rowset. Threads share it under the GIL, which is released for file reads.

    Without `waits` a method raises BlockingIOError in the place of reading a file.

    Args:
        layout: the columns wanted.
        finder: a KeyFinder of the rowset's keys, which becomes this object's.
        files: by column of the layout: its column file, or None where the rowset lacks it.
        deltas: a DeltaFinder for each UNDO file and each REDO file, these oldest first.
        memory: changes that are not flushed.
        flushing: the older store that is being flushed, or None.
    Raises:
        BadFormat: a file that is not one of its column.
    """
    cdef readonly RowLayout layout
    cdef readonly int64_t row_count
    cdef tuple finder_arguments
    cdef KeyFinder idle                     # a finder that no thread uses just now, or None
    cdef list files                         # by column of the layout: its CFileReader, or None
    cdef list deltas                        # a DeltaFinder for each delta file, REDO files oldest first
    cdef DeltaMemStore memory
    cdef DeltaMemStore flushing             # the one before `memory`, or None

    def __init__(self, RowLayout layout not None, KeyFinder finder not None, files, deltas, DeltaMemStore memory not None,
                 DeltaMemStore flushing=None):
        cdef CFileReader file
        self.layout = layout
        self.row_count = memory.row_count
        self.finder_arguments = finder.index, finder.bloom, finder.min_key, finder.max_key
        self.idle = finder
        self.files = list(files)
        self.deltas = list(deltas)
        self.memory, self.flushing = memory, flushing
        for column, found in zip(layout.schema, self.files, strict=True):
            if found is not None:
                file = found
                check_column_file(file, column, self.row_count)
                file.prepare_rows()

    cdef int64_t find(self, const uint8_t* key, size_t size, uint64_t key_hash, bint waits, bint keeps) except -2:
        """The row of a key, dead or live, or KEY_ABSENT. If it `keeps` its blocks for the next key, call release() soon."""
        cdef KeyFinder finder = self.idle
        cdef int64_t row
        self.idle = None
        if finder is None:
            finder = KeyFinder(*self.finder_arguments)
        finder.was_found = False        # or the bloom filter is skipped, and a block of keys read in vain
        row = finder.find_next(key, size, key_hash, False)
        if row == KEY_WAITS and waits:
            with nogil:
                row = finder.find_next(key, size, key_hash, True)
        elif row == KEY_WAITS and thread_has_allowance():
            row = finder.find_next(key, size, key_hash, True)
        if not keeps:
            finder.release()
        self.idle = finder
        if row == KEY_WAITS:
            raise BlockingIOError()
        return row

    cdef void release(self) noexcept:
        if self.idle is not None:
            self.idle.release()

    def first_row_at_once(self, bytes key not None):
        cdef KeyFinder finder = self.idle
        self.idle = None
        if finder is None:
            finder = KeyFinder(*self.finder_arguments)
        try:
            return finder.first_row_at_once(key)
        except BlockingIOError:
            if not thread_has_allowance():
                raise
            return finder.first_row(key)
        finally:
            finder.release()
            self.idle = finder

    cdef bint settle(self, uint64_t row, const SnapshotInfo* snapshot, RowDeltas* found, FoundCell* cells,
                     bint waits) except -1:
        """Whether the row is live at the snapshot; cells that deltas change are filled, and point into `found`,
        others are unset.
        """
        cdef bint live = True
        cdef DeltaFinder file
        for file in self.deltas:
            file.add(row, snapshot, found, waits)
        if self.memory.last_is_delete(row) >= 0 or (self.flushing is not None and self.flushing.last_is_delete(row) >= 0):
            add_memory_deltas(found, self.flushing, self.memory, row, snapshot)
        if found.entries.size or found.entries.failed:
            try:
                settle_row(found, &self.layout.info, cells, &live)
            except CorruptionError as error:
                error.path = error.path or self.finder_arguments[0].name
                raise
        return live

    cdef bint unpacked_cell(self, int32_t column, uint64_t row, FoundCell* cell, CellOwner* owner) except -1:
        """The cell as it is in the base data, or False if its block is not unpacked. `owner` is to be released once
        the cell was looked at.
        """
        cdef CFileReader file = self.files[column]
        cdef uint64_t offset
        if file is None:
            self._default(column, cell)
            return True
        offset = flat_pointer(&file.positions, <unsigned int> block_of_row(file, row)).offset
        owner.unpacked = unpacked_find(file, offset)
        if owner.unpacked == NULL or row - unpacked_of(owner.unpacked).first_row >= unpacked_of(owner.unpacked).row_count:
            cell_owner_release(owner)
            return False
        unpacked_cell(unpacked_of(owner.unpacked), row - unpacked_of(owner.unpacked).first_row, cell)
        return True

    cdef int prefetch_cell(self, int32_t column, uint64_t row) except -1:
        """Has the kernel read the block of a cell, unless the cache has it."""
        cdef CFileReader file = self.files[column]
        cdef BlockPointer pointer
        if file is not None:
            pointer = flat_pointer(&file.positions, <unsigned int> block_of_row(file, row))
            if needs_file(file, pointer.offset):
                with nogil:
                    file.prefetch(pointer.offset, pointer.size)
        return 0

    cdef int _default(self, int32_t column, FoundCell* cell) except -1:
        """Of a column that was added after the rowset was written."""
        cdef const ColumnLayout* info = &self.layout.info.columns[column]
        if info.has_read_default and (info.width == 0 or info.read_default.size == info.width):
            cell.data, cell.size, cell.state = info.read_default.data, <unsigned int> info.read_default.size, CELL_SET
        elif info.nullable and not info.has_read_default:
            cell.data, cell.size, cell.state = NULL, 0, CELL_NULL
        else:
            raise BadFormat(f"the rowset lacks column {self.layout.schema.columns[column].name!r}, which is not nullable "
                            "and has no valid default")
        return 0

    cdef int read_cell(self, int32_t column, uint64_t row, FoundCell* cell, CellOwner* owner, bint waits) except -1:
        """The same for any cell.

        Through a cursor: from a block that is not unpacked, or will be by this.
        """
        if not waits and not thread_has_allowance():
            raise BlockingIOError()
        cdef CFileReader file = self.files[column]
        cdef int64_t index = block_of_row(file, row)
        cdef BlockPointer pointer = flat_pointer(&file.positions, <unsigned int> index)
        cdef ColumnCursor cursor = ColumnCursor(file)
        cdef ColumnBuffers* read
        if thread_has_allowance():
            owner.unpacked = unpacked_open(cursor, pointer, index)
        else:
            with nogil:
                owner.unpacked = unpacked_open(cursor, pointer, index)
        if owner.unpacked != NULL:
            unpacked_cell(unpacked_of(owner.unpacked), row - unpacked_of(owner.unpacked).first_row, cell)
            return 0
        owner.read = block_new(1, 1)
        if owner.read == NULL or block_init_column(owner.read, 0, KIND_FIXED if file.shape.width else KIND_BINARY,
                                                   file.shape.width, file.shape.nullable) < 0:
            raise MemoryError()
        read = &owner.read.columns[0]
        cursor.read(row, 1, read, 0)                    # the cursor stands on the block: no file is read
        cell.state = CELL_NULL if read.null_count else CELL_SET
        cell.data = read.values if file.shape.width else read.data
        cell.size = file.shape.width if file.shape.width else <unsigned int> read.data_bytes
        return 0
