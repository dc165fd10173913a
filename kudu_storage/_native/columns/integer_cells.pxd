"""Reads a fixed-width cell of one to eight bytes as a C integer. It does not need the GIL."""


cdef inline int64_t integer_cell(const ColumnBuffers* column, int64_t row) noexcept nogil:
    return read_integer(column.values + row * column.width, column.width)
