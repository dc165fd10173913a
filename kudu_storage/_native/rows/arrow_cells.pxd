"""Cells of Arrow arrays as cells of row operations, without the GIL.

 C1  A row is put whole or not at all.
 C2  Offsets and views are trusted to lie within their buffers, as the C data interface promises; it carries no sizes.
     An index into a dictionary is compared with the dictionary's length.
"""
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t

from kudu_storage._native.columns.arrow_abi cimport ArrowArray
from kudu_storage._native.columns.arrow_numbers cimport Conversion, Fault
from kudu_storage._native.rows.request cimport RowBatch

cdef enum Source:
    SOURCE_NONE = 0             # not in the stream
    SOURCE_SIGNED
    SOURCE_UNSIGNED
    SOURCE_BIT
    SOURCE_FLOAT
    SOURCE_DOUBLE
    SOURCE_BYTES32              # offsets of 32 bits
    SOURCE_BYTES64
    SOURCE_VIEW
    SOURCE_UUID                 # 16 bytes, which become their canonical text
    SOURCE_FIXED                # bytes of a fixed size
    SOURCE_DECIMAL              # 16 bytes into any width, the scale the same
    SOURCE_CONVERTED            # numbers of another type
    SOURCE_NULL

cdef struct Plan:
    Source source
    int64_t child               # in the stream's struct
    uint32_t source_width
    int64_t multiply
    int64_t divide
    uint64_t[2] digits_limit    # decimals: absolute values are below it, low half first; 0 0: no limit
    Conversion conversion       # SOURCE_CONVERTED
    uint32_t index_width        # bytes of an index into a dictionary; 0: there is none
    bint index_signed
    bint checks_readable        # bytes must be UTF-8, and a time must be from `least` to `greatest`
    int64_t least
    int64_t greatest
    # of the array in hand
    const uint8_t* validity
    int64_t offset
    const uint8_t* values       # those of the dictionary, where there is one
    const uint8_t* data
    const void** buffers
    const uint8_t* indices
    const uint8_t* word_validity        # of the dictionary's values
    int64_t word_offset
    int64_t word_count

# Rows of one array being put.
cdef struct Rows:
    Plan* plans
    int32_t column_count
    int32_t op
    int64_t next                # row of the array
    int64_t end
    int32_t fault_column

# Where the column's cells of an array are. False: the array is shorter than `length`, or lacks buffers.
cdef bint point_at(Plan* plan, const ArrowArray* parent, int64_t length) noexcept nogil
# Rows until the batch holds about bytes_max or the array ends. After a fault `next` is the row, `fault_column` the column.
cdef Fault put_rows(Rows* rows, RowBatch batch, size_t bytes_max) noexcept nogil
# Where in `values` the cell of a row is; -1: NULL, or an index outside of its dictionary.
cdef int64_t value_position(const Plan* plan, int64_t row) noexcept nogil
