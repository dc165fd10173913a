"""The encoding of a delta, which is one change to a flushed row, in delta files and in memory.

    cell of a delta file    mvarint row ordinal | mvarint timestamp | row change list
    row change list         u8 type (1 UPDATE, 2 DELETE, 3 REINSERT) | for UPDATE and REINSERT repeated:
                            varint column id | varint size + 1, 0 = NULL | the cell as it lies in memory
    mvarint                 sqlite4's: 1 to 9 bytes whose memcmp order is the numbers' order

Order of a file: REDO by row, then timestamp ascending; UNDO by row, then timestamp descending. Equal (row, timestamp) keep
the order in which they are to be applied. Source: tablet/deltafile.h, common/row_changelist.h, tablet/delta_key.h.
"""

cdef enum:
    CHANGE_UPDATE = 1
    CHANGE_DELETE = 2
    CHANGE_REINSERT = 3
    MVARINT_BYTES_MAX = 9
    VARINT32_BYTES_MAX = 5

cdef enum DeltaFault:
    DELTA_FINE = 0
    DELTA_BAD_KEY = 1               # row or timestamp cut off, or a row above 2**32 - 1
    DELTA_BAD_TYPE = 2              # no change list, or one of a type that does not exist
    DELTA_BAD_CELL = 3              # a column id or size cut off or out of range, a cell cut off
    DELTA_DELETE_WITH_CELLS = 4
    DELTA_EMPTY_UPDATE = 5
    DELTA_DISORDER = 6
    DELTA_ROW_OUTSIDE = 7           # a row that its rowset does not have
    DELTA_WRONG_WIDTH = 8           # a cell that its column's type cannot have
    DELTA_NULL_FORBIDDEN = 9

cdef struct Delta:
    uint64_t timestamp
    uint32_t row
    uint32_t change_bytes
    const uint8_t* change           # a row change list

cdef struct ChangeCell:
    uint32_t column_id
    uint32_t size
    const uint8_t* data             # NULL: the cell becomes NULL

# -- reading: all of it bounds-checked ---------------------------------------------------------------------------------
cdef bint read_mvarint(Cursor* cursor, uint64_t* value) noexcept nogil
# Reads the type of a change list and leaves the cursor at its first cell.
cdef DeltaFault change_open(Cursor* change, uint8_t* type) noexcept nogil
# 1: `cell` is the next one; 0: the end; -1: DELTA_BAD_CELL.
cdef int change_next(Cursor* change, ChangeCell* cell) noexcept nogil
# Takes apart one cell of a delta file and checks its change list to the end.
cdef DeltaFault delta_parse(const uint8_t* data, size_t size, Delta* delta) noexcept nogil
# Cells of a delta file into `deltas`, checked: in file order, and of rows below row_limit (-1: any). The bytes are not
# copied. At a fault decoded[0] is the number of the cell.
cdef DeltaFault delta_parse_all(const ColumnBuffers* column, int64_t cell_count, int64_t row_limit, bint undo,
                                Delta* deltas, Py_ssize_t* decoded) noexcept nogil

# -- writing -----------------------------------------------------------------------------------------------------------
cdef size_t put_mvarint(uint8_t* out, uint64_t value) noexcept nogil        # at most MVARINT_BYTES_MAX bytes
cdef size_t put_varint32(uint8_t* out, uint32_t value) noexcept nogil       # at most VARINT32_BYTES_MAX bytes

cdef void change_start(ByteBuffer* buffer, uint8_t type) noexcept nogil
cdef void change_put(ByteBuffer* buffer, uint32_t column_id, const uint8_t* data, uint32_t size) noexcept nogil
# The UPDATE that a decoded row operation means: its set columns without keys and immutable ones. False: it sets none.
cdef bint change_of_row(ByteBuffer* buffer, const LayoutInfo* layout, const DecodedRow* row) noexcept nogil

# Whether a cell of a change fits its column.
cdef DeltaFault check_cell(const LayoutInfo* layout, int column, const void* data, size_t size) noexcept nogil

cdef struct ColumnCount:
    uint32_t column_id
    int64_t updates

cdef class DeltaStats:
    """The statistics in a delta file's footer. One thread writes them."""
    cdef readonly int64_t delete_count
    cdef readonly int64_t reinsert_count
    cdef readonly int64_t delta_count
    cdef uint64_t lowest
    cdef uint64_t highest
    cdef ColumnCount* columns       # by ascending id
    cdef size_t column_count
    cdef size_t column_capacity
    cdef int add(self, uint64_t timestamp, const uint8_t* change, size_t size) noexcept nogil       # 0, or -1: no memory

cdef class DeltaRun:
    """Deltas of one file, or of consecutive cells of one, parsed and checked; in file order. Immutable, any thread."""
    cdef Delta* deltas
    cdef readonly Py_ssize_t count
    cdef readonly bint undo
    cdef readonly DeltaStats stats
    cdef BlockBuffers* owner        # whose bytes the deltas point into
    cdef Py_ssize_t first_at(self, uint64_t row) noexcept nogil     # of the first delta of that row or a later one

cdef class DeltaCells:
    """The cells of a delta file that is being written, in file order. Not thread-safe."""
    cdef readonly bint undo
    cdef readonly DeltaStats stats
    cdef ByteBuffer bytes
    cdef ByteBuffer ends            # int32 end of each cell, 0 first
    cdef readonly int64_t count     # cells since the last take()
    # 0, or -1: memory is short, or more than 2 GiB since the last take().
    cdef int append(self, uint32_t row, uint64_t timestamp, const uint8_t* change, size_t size) noexcept nogil

# Raises the error that stands for `fault`.
cdef int raise_delta_fault(DeltaFault fault, object where) except -1
