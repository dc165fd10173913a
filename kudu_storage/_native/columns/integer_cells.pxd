"""Reads a fixed-width cell of one to eight bytes as a C integer. It does not need the GIL."""
from libc.stdint cimport int8_t, int16_t, int32_t, int64_t, uint8_t
from libc.string cimport memcpy

from kudu_storage._native.columns.block cimport ColumnBuffers


cdef inline int64_t integer_cell(const ColumnBuffers* column, int64_t row) noexcept nogil:
    cdef const uint8_t* cell = column.values + row * column.width
    cdef int64_t big
    cdef int32_t normal
    cdef int16_t small
    if column.width == 8:
        memcpy(&big, cell, 8)
        return big
    if column.width == 4:
        memcpy(&normal, cell, 4)
        return normal
    if column.width == 2:
        memcpy(&small, cell, 2)
        return small
    return <int8_t> cell[0]
