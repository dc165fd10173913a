"""Reads a fixed-width cell of one to eight bytes as a C integer. It does not need the GIL."""
from libc.stdint cimport int64_t

from kudu_storage._native.columns.block cimport ColumnBuffers
from kudu_storage._native.columns.integer_bytes cimport read_integer


cdef inline int64_t integer_cell(const ColumnBuffers* column, int64_t row) noexcept nogil:
    return read_integer(column.values + row * column.width, column.width)
