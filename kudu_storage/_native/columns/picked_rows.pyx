"""Copies rows of blocks in a given order. Does no I/O."""


cdef inline bint has_null_at(const ColumnBuffers* column, int64_t row) noexcept nogil:
    return column.validity != NULL and not (column.validity[row >> 3] >> (row & 7)) & 1


cdef int copy_picked(const ColumnBuffers* source, const ColumnBuffers* other, const int64_t* picks, BlockBuffers* target,
                     int32_t column) noexcept nogil:
    """Initializes a column of `target` and fills its `row_capacity` cells: 0, or -1 when memory is short. A pick at
    or above zero is a row of `source`. A negative one is row ~pick of `other`, which has the same type, or is NULL
    if none is.
    """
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
    return stepped_rows(block, block.buffers.row_count - 1, -1, block.buffers.row_count, None, block.schema)


def repeated_row(ColumnBlock block not None, int64_t count):
    if not block.buffers.row_count or not 0 <= count < 1 << 31:
        raise InternalError(f"cannot repeat the first of {len(block)} rows {count} times")
    return stepped_rows(block, 0, 0, count, None, block.schema)


def extended_rows(ColumnBlock block not None, int64_t first, int64_t count, ColumnBlock row not None, schema):
    if not 0 <= first <= block.buffers.row_count or not 0 <= count <= block.buffers.row_count - first or len(row) != 1:
        raise InternalError(f"cannot extend {count} of {len(block)} rows from row {first} by {len(row)} rows")
    if [column.type for column in schema] != [column.type for column in (*block.schema, *row.schema)]:
        raise InternalError("the schema of extended rows must have the columns of both blocks")
    return stepped_rows(block, first, 1, count, row, schema)


def rows_except(ColumnBlock block not None, list keys not None, excluded):
    cdef int64_t row, count = 0
    cdef int32_t column
    cdef ColumnBlock kept
    cdef int64_t* picks = <int64_t*> malloc((<size_t> block.buffers.row_count + 1) * sizeof(int64_t))
    if picks == NULL:
        raise MemoryError()
    try:
        if len(keys) != block.buffers.row_count:
            raise InternalError(f"got {len(keys)} keys for {len(block)} rows")
        for row in range(block.buffers.row_count):
            picks[count] = row
            count += keys[row] not in excluded
        if count == block.buffers.row_count:
            return block
        kept = ColumnBlock.blank()
        kept.buffers, kept.schema = block_new(block.buffers.column_count, count), block.schema
        if kept.buffers == NULL:
            raise MemoryError()
        for column in range(block.buffers.column_count):
            if copy_picked(&block.buffers.columns[column], NULL, picks, kept.buffers, column) < 0:
                raise MemoryError()
        kept.buffers.row_count = count
        return kept
    finally:
        free(picks)


cdef ColumnBlock stepped_rows(ColumnBlock block, int64_t first, int64_t step, int64_t count, ColumnBlock suffix, schema):
    """Each row is followed by the first one of `suffix`, unless that is None."""
    cdef const BlockBuffers* source = block.buffers
    cdef const BlockBuffers* repeated = NULL
    cdef int64_t* picks = <int64_t*> malloc((<size_t> count + 1) * sizeof(int64_t))
    cdef BlockBuffers* target
    if picks == NULL:
        raise MemoryError()
    if suffix is not None:
        repeated = suffix.buffers
    with nogil:
        target = block_new(source.column_count + (repeated.column_count if repeated != NULL else 0), count)
        if target != NULL:
            if copy_stepped(source, first, step, picks, target, 0) < 0 \
                    or (repeated != NULL and copy_stepped(repeated, 0, 0, picks, target, source.column_count) < 0):
                block_release(target)
                target = NULL
            else:
                target.row_count = count
        free(picks)
    return ColumnBlock.wrap(target, schema)


cdef int copy_stepped(const BlockBuffers* source, int64_t first, int64_t step, int64_t* picks, BlockBuffers* target,
                      int32_t first_column) noexcept nogil:
    cdef int64_t row
    cdef int32_t column
    for row in range(target.row_capacity):
        picks[row] = first + row * step
    for column in range(source.column_count):
        if copy_picked(&source.columns[column], NULL, picks, target, first_column + column) < 0:
            return -1
    return 0
