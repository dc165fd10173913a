"""Measures the memory that a scan holds, by asking malloc for the size of each buffer. Does no I/O.

A block of a file counts only if nothing else refers to it: otherwise it is the block cache's. No other thread may use
the objects meanwhile.
"""

cdef extern from "<malloc.h>" nogil:
    size_t malloc_usable_size(void* buffer)


cdef inline size_t _allocated_size(const void* buffer) noexcept:
    return malloc_usable_size(<void*> buffer)       # 0 for NULL


cdef size_t _cached_bytes(CachedBlock* block) noexcept:
    if block == NULL or kudu_load(&block.references) > 1:
        return 0
    return _allocated_size(block) + _cached_bytes(block.needs)


cdef size_t _cursor_bytes(ColumnCursor cursor) noexcept:
    if cursor is None:
        return 0
    return (_cached_bytes(cursor.block) + _cached_bytes(cursor.dictionary_block) + cursor.decoder.codes.capacity
            + _allocated_size(cursor.decoder.shuffled.scratch) + _allocated_size(cursor.decoder.shuffled.starts)
            + _allocated_size(cursor.decoder.plain.offsets) + cursor.decoder.prefix.value.capacity)


cdef size_t _block_bytes(const BlockBuffers* block) noexcept:
    cdef size_t total = 0
    cdef int32_t i
    for i in range(0 if block == NULL else block.column_count):
        total += (_allocated_size(block.columns[i].validity) + _allocated_size(block.columns[i].values) + _allocated_size(block.columns[i].offsets)
                  + _allocated_size(block.columns[i].data))
    return total


cdef size_t _reader_bytes(RowSetReader reader) except? 0:
    cdef DeltaApplier applier = reader.applier
    cdef size_t total = (_allocated_size(applier.flags) + _allocated_size(applier.counts) + applier.entries.capacity
                         + applier.memory_deltas.capacity + applier.marks.capacity)
    cdef int32_t i
    for i in range(applier.layout.info.column_count):
        total += applier.updates[i].capacity + _cursor_bytes(reader.cursors[i])
    return total


def allocated_bytes(held):
    cdef size_t total = 0
    for one in {id(one): one for one in held}.values():
        if isinstance(one, ColumnBlock):
            total += _block_bytes((<ColumnBlock> one).buffers)
        elif isinstance(one, DeltaRun):
            total += _block_bytes((<DeltaRun> one).owner) + _allocated_size((<DeltaRun> one).deltas)
        elif one is not None:
            total += _reader_bytes(one)
    return total
