"""Copies rows of blocks in a given order. See picked_rows.pyx."""
from libc.stdint cimport int32_t, int64_t

from kudu_storage._native.columns.block cimport BlockBuffers, ColumnBuffers

# Initializes a column of `target` and fills its `row_capacity` cells: 0, or -1 when memory is short. A pick at or above
# zero is a row of `source`. A negative one is row ~pick of `other`, which has the same type, or is NULL if none is.
cdef int copy_picked(const ColumnBuffers* source, const ColumnBuffers* other, const int64_t* picks, BlockBuffers* target,
                     int32_t column) noexcept nogil


cdef inline bint has_null_at(const ColumnBuffers* column, int64_t row) noexcept nogil:
    return column.validity != NULL and not (column.validity[row >> 3] >> (row & 7)) & 1
