"""Compares the rows of two blocks cell by cell. Pure; runs without the GIL.

Cells are compared as they are stored: 0.0 and -0.0 differ, and a NaN equals one with the same bits.
"""


cdef inline bint _is_present(const ColumnBuffers* column, int64_t row) noexcept nogil:
    return column.validity == NULL or (column.validity[row >> 3] >> (row & 7)) & 1


cdef inline bint _same_cell(const ColumnBuffers* left, int64_t left_row, const ColumnBuffers* right,
                            int64_t right_row) noexcept nogil:
    cdef size_t size
    if not _is_present(left, left_row) or not _is_present(right, right_row):
        return _is_present(left, left_row) == _is_present(right, right_row)
    if left.kind == KIND_FIXED:
        return memcmp(left.values + left_row * left.width, right.values + right_row * left.width, left.width) == 0
    size = <size_t> (left.offsets[left_row + 1] - left.offsets[left_row])
    if size != <size_t> (right.offsets[right_row + 1] - right.offsets[right_row]):
        return False
    return size == 0 or memcmp(left.data + left.offsets[left_row], right.data + right.offsets[right_row], size) == 0


cdef int64_t _same_cells(const ColumnBuffers* left, int64_t left_row, const ColumnBuffers* right, int64_t right_row,
                         int64_t count) noexcept nogil:
    """How many of `count` rows have the same cell in this column, up to the first that has not."""
    cdef int64_t row
    if left.kind == KIND_FIXED and left.validity == NULL and right.validity == NULL \
            and memcmp(left.values + left_row * left.width, right.values + right_row * left.width,
                       <size_t> count * left.width) == 0:
        return count
    for row in range(count):
        if not _same_cell(left, left_row + row, right, right_row + row):
            return row
    return count


def equal_rows(ColumnBlock left not None, int64_t left_row, ColumnBlock right not None, int64_t right_row):
    cdef BlockBuffers* a = left.buffers
    cdef BlockBuffers* b = right.buffers
    cdef int64_t count
    cdef int32_t i
    if not 0 <= left_row <= a.row_count or not 0 <= right_row <= b.row_count:
        raise InternalError(f"rows {left_row} and {right_row} are out of range for blocks of {a.row_count} and "
                            f"{b.row_count}")
    if a.column_count != b.column_count:
        raise InternalError("cannot compare blocks that have different columns")
    for i in range(a.column_count):
        if a.columns[i].kind != b.columns[i].kind or a.columns[i].width != b.columns[i].width:
            raise InternalError("cannot compare blocks that have different columns")
    count = min(a.row_count - left_row, b.row_count - right_row)
    with nogil:
        for i in range(a.column_count):
            if count == 0:
                break
            count = _same_cells(&a.columns[i], left_row, &b.columns[i], right_row, count)
    return count
