"""Turns a row's REDO deltas into base cells and UNDO deltas. Declared in row_history.pxd.

- Cells of the row and UNDOs written so far always lead back, newest UNDO first, to each state since begin().
- A row that is dead keeps the cells it died with.
- UNDOs are made oldest first and written newest first. With scratch space, at most a chunk of them is in memory.
"""

cdef enum:
    IDLE_BYTES_MAX = 256 << 10      # of buffers between two rows: a merge has a history for each input


cdef void _open(RowHistory self, uint64_t timestamp, uint8_t type) noexcept nogil:
    cdef Undo undo
    undo.timestamp = timestamp
    undo.start = self.changes.size
    undo.end = 0
    buffer_append(&self.undos, <const uint8_t*> &undo, sizeof(Undo))
    change_start(&self.changes, type)


cdef void _close(RowHistory self, bint keep_empty) noexcept nogil:
    """Drops an UPDATE of nothing: all its columns were dropped from the schema since; and what is ancient."""
    cdef Undo* undo
    if self.undos.failed or self.changes.failed:
        return
    undo = <Undo*> (self.undos.data + self.undos.size) - 1
    undo.end = self.changes.size
    if undo.timestamp < self.mark or (undo.end - undo.start == 1 and not keep_empty):
        self.changes.size = undo.start
        self.undos.size -= sizeof(Undo)


cdef class RowHistory:

    def __cinit__(self, RowLayout layout not None, uint64_t mark, scratch=None):
        cdef size_t columns = <size_t> layout.info.column_count + 1
        self.layout = layout
        self.mark = mark
        self.scratch, self.spilled = scratch, []
        self.chunk_bytes = SIZE_MAX if scratch is None else <size_t> max(1, scratch.chunk_bytes)
        self.cells = <const uint8_t**> calloc(columns, sizeof(uint8_t*))
        self.sizes = <uint32_t*> calloc(columns, sizeof(uint32_t))
        if self.cells == NULL or self.sizes == NULL:
            raise MemoryError()

    def __dealloc__(self):
        free(self.cells)
        free(self.sizes)
        free(self.kept)
        buffer_free(&self.changes)
        buffer_free(&self.undos)

    cdef void begin(self) noexcept nogil:
        self.dead = False
        self.changes.size = 0
        self.undos.size = 0
        self.spilled_count = 0
        if self.changes.capacity + self.undos.capacity > IDLE_BYTES_MAX:
            buffer_free(&self.changes)
            buffer_free(&self.undos)

    cdef void begin_cell(self, int32_t column, const uint8_t* data, uint32_t size) noexcept nogil:
        self.cells[column] = data
        self.sizes[column] = size

    cdef void inserted(self, uint64_t timestamp) noexcept nogil:
        _open(self, timestamp, CHANGE_DELETE)
        _close(self, True)

    cdef HistoryFault open_update(self, uint64_t timestamp) noexcept nogil:
        if self.dead:
            return HISTORY_DEAD_CHANGED
        _open(self, timestamp, CHANGE_UPDATE)
        return HISTORY_FINE

    cdef HistoryFault open_reinsert(self, uint64_t timestamp) noexcept nogil:
        """The old row goes into a REINSERT at the time it died; back there, it was dead until `timestamp`."""
        cdef int32_t i
        if not self.dead:
            return HISTORY_LIVE_REINSERTED
        self.dead = False
        _open(self, self.deleted_at, CHANGE_REINSERT)
        for i in range(self.layout.info.key_count, self.layout.info.column_count):
            change_put(&self.changes, <uint32_t> self.layout.info.columns[i].id, self.cells[i], self.sizes[i])
        _close(self, True)
        _open(self, timestamp, CHANGE_DELETE)
        _close(self, True)
        return HISTORY_FINE

    cdef void set_cell(self, int32_t column, const uint8_t* data, uint32_t size) noexcept nogil:
        """Of an open UPDATE; key columns never change."""
        change_put(&self.changes, <uint32_t> self.layout.info.columns[column].id, self.cells[column],
                   self.sizes[column])
        self.cells[column] = data
        self.sizes[column] = size

    cdef void close(self) noexcept nogil:
        _close(self, False)

    cdef HistoryFault deleted(self, uint64_t timestamp) noexcept nogil:
        if self.dead:
            return HISTORY_DEAD_CHANGED
        self.dead = True
        self.deleted_at = timestamp
        return HISTORY_FINE

    cdef bint is_ancient(self) noexcept nogil:
        return self.dead and self.deleted_at < self.mark

    cdef int keep_cells(self) noexcept nogil:
        cdef size_t size = 1
        cdef int32_t i
        cdef uint8_t* kept
        for i in range(self.layout.info.column_count):
            size += 0 if self.cells[i] == NULL else self.sizes[i]
        kept = <uint8_t*> malloc(size)
        if kept == NULL:
            return -1
        size = 0
        for i in range(self.layout.info.column_count):
            if self.cells[i] != NULL:
                self.cells[i] = <const uint8_t*> memcpy(kept + size, self.cells[i], self.sizes[i])
                size += self.sizes[i]
        free(self.kept)
        self.kept = kept
        return 0

    cdef int spill(self) except -1 with gil:
        if self.changes.failed or self.undos.failed:
            raise MemoryError()
        chunk = self.scratch.put([self.undos.data[:self.undos.size], self.changes.data[:self.changes.size]])
        self.spilled[self.spilled_count:] = [chunk]
        self.spilled_count += 1
        self.changes.size = self.undos.size = 0
        return 0

    cdef int unspill(self) except -1 with gil:
        cdef bytes undos, changes
        self.spilled_count -= 1
        undos, changes = self.scratch.take(self.spilled[self.spilled_count])
        self.changes.size = self.undos.size = 0
        if buffer_append(&self.undos, undos, len(undos)) or buffer_append(&self.changes, changes, len(changes)):
            raise MemoryError()
        return 0

    cdef int write(self, uint32_t row, DeltaCells undo, DeltaCells redo) except -2 nogil:
        cdef const Undo* undos = <const Undo*> self.undos.data
        cdef size_t i = self.undos.size // sizeof(Undo)
        cdef uint8_t delete = CHANGE_DELETE
        if self.changes.failed or self.undos.failed:
            return -1
        while i or self.spilled_count:
            if i == 0:
                self.unspill()
                undos, i = <const Undo*> self.undos.data, self.undos.size // sizeof(Undo)
            i -= 1
            if undo.append(row, undos[i].timestamp, self.changes.data + undos[i].start,
                           undos[i].end - undos[i].start) < 0:
                return -1
            drain_if_full(undo)
        if self.dead:
            return redo.append(row, self.deleted_at, &delete, 1)
        return 0
