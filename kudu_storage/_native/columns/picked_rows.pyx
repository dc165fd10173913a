"""Copies rows of blocks in a given order. Does no I/O."""
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint8_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy

from kudu_storage._native.columns.block cimport (
    KIND_FIXED, BlockBuffers, ColumnBlock, ColumnBuffers, block_append_bytes, block_init_column, block_new,
    block_release,
)

from kudu_storage.errors import InternalError


cdef int copy_picked(const ColumnBuffers* source, const ColumnBuffers* other, const int64_t* picks, BlockBuffers* target,
                     int32_t column) noexcept nogil:
    cdef ColumnBuffers* cells = &target.columns[column]
    cdef const ColumnBuffers* origin
    cdef int64_t out, row
    if block_init_column(target, column, source.kind, source.width,
                         source.validity != NULL or (other != NULL and other.validity != NULL)) < 0:
        return -1
    for out in range(target.row_capacity):
        origin = source if picks[out] >= 0 else other
        row = picks[out] if picks[out] >= 0 else ~picks[out]
        if has_null_at(origin, row):
            cells.validity[out >> 3] &= <uint8_t> ~(1 << (out & 7))
            cells.null_count += 1
        if cells.width == 8:
            memcpy(cells.values + out * 8, origin.values + row * 8, 8)
        elif cells.kind == KIND_FIXED:
            memcpy(cells.values + out * cells.width, origin.values + row * cells.width, cells.width)
        else:
            if block_append_bytes(cells, origin.data + origin.offsets[row],
                                  <size_t> (origin.offsets[row + 1] - origin.offsets[row])) < 0:
                return -1
            cells.offsets[out + 1] = <int32_t> cells.data_bytes
    return 0


def reversed_rows(ColumnBlock block not None):
    return stepped_rows(block, block.buffers.row_count - 1, -1, block.buffers.row_count)


def repeated_row(ColumnBlock block not None, int64_t count):
    if not block.buffers.row_count or not 0 <= count < 1 << 31:
        raise InternalError(f"cannot repeat the first of {len(block)} rows {count} times")
    return stepped_rows(block, 0, 0, count)


cdef ColumnBlock stepped_rows(ColumnBlock block, int64_t first, int64_t step, int64_t count):
    cdef const BlockBuffers* source = block.buffers
    cdef int64_t row
    cdef int32_t column
    cdef int64_t* picks = <int64_t*> malloc((<size_t> count + 1) * sizeof(int64_t))
    cdef BlockBuffers* target
    if picks == NULL:
        raise MemoryError()
    with nogil:
        for row in range(count):
            picks[row] = first + row * step
        target = block_new(source.column_count, count)
        for column in range(source.column_count):
            if target != NULL and copy_picked(&source.columns[column], NULL, picks, target, column) < 0:
                block_release(target)
                target = NULL
        if target != NULL:
            target.row_count = count
        free(picks)
    return ColumnBlock.wrap(target, block.schema)
