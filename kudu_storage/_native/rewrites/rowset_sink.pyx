"""Connects rows to the files of an output rowset: writes bytes to the block store and keys to the bloom filter.

A StoreSink gathers as BlockSink does and hands what it gathered to a WritableBlock (kudu_storage.fs.blocks), so that small
files share a container and all writes go through the store's disk. Syncs nothing: the store's commit does. One thread.
"""


cdef class StoreSink(BlockSink):
    """A BlockSink that writes to a block of a block store.

    Args:
        block: a WritableBlock, which the sink's owner commits or aborts.
    """
    cdef readonly object block
    cdef object error

    def __init__(self, block not None):
        if self.block is not None:
            raise InvalidArgument("the sink was initialized twice")
        self.block = block
        self.name = f"block {block.id:016d}"

    cdef int flush(self) noexcept nogil:
        if self.failed or self.pending.size == 0:
            return self.failed
        with gil:
            return self._hand_over()

    cdef int _hand_over(self) noexcept:
        try:
            self.block.append(PyMemoryView_FromMemory(<char*> self.pending.data, <Py_ssize_t> self.pending.size, PyBUF_READ))
        except BaseException as error:      # raised again by raise_failure() on the way out of the native code
            self.error = error
            self.failed = -EIO
            return self.failed
        self.written += <int64_t> self.pending.size
        self.pending.size = 0
        return 0

    cdef int raise_failure(self) except -1:
        if self.error is not None:
            raise self.error
        return BlockSink.raise_failure(self)


def append_rows(list writers not None, ColumnBlock rows not None, BloomWriter bloom not None, ColumnBlock keys not None):
    """A batch into its column files, one for each column, and its encoded keys, ascending, into the bloom filter.

    In one call, so that the GIL is asked for once: the tablet's writers may have to wait for it each time.
    """
    cdef const ColumnBuffers* column = &keys.buffers.columns[0]
    cdef CFileWriter writer
    cdef Py_ssize_t i, count = len(writers)
    cdef void** raw
    if keys.buffers.column_count != 1 or column.kind != KIND_BINARY or column.null_count:
        raise InvalidArgument("keys must be the cells of one binary column without NULLs")
    if count != rows.buffers.column_count:
        raise InvalidArgument(f"got {count} column files for {rows.buffers.column_count} columns")
    raw = <void**> malloc((count + 1) * sizeof(void*))
    if raw == NULL:
        raise MemoryError()
    try:
        for i in range(count):
            writer = writers[i]             # a CFileWriter, which the list keeps
            raw[i] = <void*> writer
        with nogil:
            for i in range(count):
                (<CFileWriter> raw[i]).append(&rows.buffers.columns[i], 0, rows.buffers.row_count)
            for i in range(keys.buffers.row_count):
                bloom.add_key(column.data + column.offsets[i], <size_t> (column.offsets[i + 1] - column.offsets[i]))
    finally:
        free(raw)


def key_at(ColumnBlock keys not None, int64_t row):
    """One key of such a block."""
    cdef const ColumnBuffers* column = &keys.buffers.columns[0]
    if keys.buffers.column_count != 1 or column.kind != KIND_BINARY or not 0 <= row < keys.buffers.row_count:
        raise InvalidArgument(f"key {row} is out of range for a block of {keys.buffers.row_count} rows")
    return (<const uint8_t*> column.data + column.offsets[row])[:column.offsets[row + 1] - column.offsets[row]]
