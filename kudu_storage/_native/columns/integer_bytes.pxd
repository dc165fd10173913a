"""Reads a signed integer of 1, 2, 4 or 8 bytes from memory that need not be aligned."""
from libc.stddef cimport size_t
from libc.stdint cimport int8_t, int16_t, int32_t, int64_t, uint8_t
from libc.string cimport memcpy


cdef inline int64_t read_integer(const uint8_t* cell, size_t width) noexcept nogil:
    cdef int64_t big
    cdef int32_t normal
    cdef int16_t small
    if width == 8:
        memcpy(&big, cell, 8)
        return big
    if width == 4:
        memcpy(&normal, cell, 4)
        return normal
    if width == 2:
        memcpy(&small, cell, 2)
        return small
    return <int8_t> cell[0]
