"""Applies one row's REDO deltas in order, producing its latest cells and the UNDO deltas that reverse them.

The table in docs/internals/tablet.md (Flush of a MemRowSet) says what becomes what. Used by flushes, merge and major compactions.
"""

cdef enum:
    # Deltas that were read from files are released after so many bytes, even in the middle of a row.
    PASSED_BYTES_MAX = 256 << 10
    DELTA_OVERHEAD_BYTES = 40       # what a decoded delta takes besides its change list

cdef enum HistoryFault:
    HISTORY_FINE = 0
    HISTORY_DEAD_CHANGED = 1        # an UPDATE or DELETE of a dead row
    HISTORY_LIVE_REINSERTED = 2

# A change list in `changes`.
cdef struct Undo:
    uint64_t timestamp
    size_t start
    size_t end

cdef class RowHistory:
    cdef readonly RowLayout layout
    cdef uint64_t mark              # UNDOs with a timestamp below are ancient: not written
    # The row as far as it was led: by column of the layout. A cell's bytes belong to the caller that set it.
    cdef const uint8_t** cells      # NULL: NULL
    cdef uint32_t* sizes
    cdef bint dead
    cdef uint64_t deleted_at        # where dead
    cdef ByteBuffer changes         # the UNDOs' change lists, oldest first
    cdef ByteBuffer undos           # what they are, oldest first: Undo
    # Those two hold only the newest UNDOs of a long history. The older ones are on disk, in chunks.
    cdef object scratch             # a tablet.maintenance.scratch.Scratch, or None
    cdef size_t chunk_bytes
    cdef list spilled               # what `scratch` calls the chunks, oldest first
    cdef size_t spilled_count       # of those, how many belong to the row in hand
    cdef uint8_t* kept              # the cells' bytes after keep_cells()

    # Start a row: its cells are then to be set with begin_cell() for every column.
    cdef void begin(self) noexcept nogil
    cdef void begin_cell(self, int32_t column, const uint8_t* data, uint32_t size) noexcept nogil
    cdef void inserted(self, uint64_t timestamp) noexcept nogil
    # An UPDATE or REINSERT is opened, its cells are set, then it is closed.
    cdef HistoryFault open_update(self, uint64_t timestamp) noexcept nogil
    cdef HistoryFault open_reinsert(self, uint64_t timestamp) noexcept nogil
    cdef void set_cell(self, int32_t column, const uint8_t* data, uint32_t size) noexcept nogil
    cdef void close(self) noexcept nogil
    cdef HistoryFault deleted(self, uint64_t timestamp) noexcept nogil
    # The row died before the mark: no snapshot shows it any more.
    cdef bint is_ancient(self) noexcept nogil
    # Copy the cells, so that the caller may free what they point into. 0, or -1: no memory.
    cdef int keep_cells(self) noexcept nogil
    # Move the UNDOs in memory to the disk. None may be open.
    cdef int spill(self) except -1 with gil
    # Replace the UNDOs in memory by the newest chunk on disk, of which there must be one.
    cdef int unspill(self) except -1 with gil
    # Write what is left behind for row `row`. 0, or -1: no memory. May block on disk.
    cdef int write(self, uint32_t row, DeltaCells undo, DeltaCells redo) except -2 nogil


# Call it between two REDOs. May block on disk.
cdef inline int spill_if_full(RowHistory history) except -1 nogil:
    return history.spill() if history.changes.size + history.undos.size >= history.chunk_bytes else 0
