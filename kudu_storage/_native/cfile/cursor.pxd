"""A position in one column file: look up by row or key, decode runs of rows into column buffers.

Each column of a scan has a ColumnCursor of its own, which one thread uses at a time.
"""

cdef struct RowRange:
    uint64_t first
    uint64_t end                # one past the last row

cdef class ColumnCursor:
    cdef readonly CFileReader reader
    cdef BlockDecoder decoder
    cdef CachedBlock* block     # the open one, or NULL
    cdef BlockPointer pointer   # where it lies
    cdef CachedBlock* dictionary_block      # while the open block has codewords, else NULL
    cdef const Dictionary* dictionary       # in it
    cdef uint64_t block_first   # rows block_first .. block_end are in it
    cdef uint64_t block_end
    cdef int64_t block_index    # in the reader's `positions`; -1 unknown
    cdef uint64_t advised_to    # bytes of the file that the kernel was told to read ahead
    # Rows first .. first + count into rows at .. of `out` (see decoder_read): the whole work of a scan's column. By row
    # number needs a positional index, or reader.prepare_rows() called before (it reads a file without one from end to
    # end).
    cdef int read(self, uint64_t first, uint64_t count, ColumnBuffers* out, int64_t at) except -1 nogil
    cdef int read_ranges(self, const RowRange* ranges, int64_t range_count, ColumnBuffers* out,
                         int64_t at) except -1 nogil
    # As many rows from `first` on, up to `count`, as are stored as codewords; 0: the block of `first` is not.
    cdef int64_t read_codes(self, uint64_t first, uint64_t count, uint32_t* codes, uint8_t* validity, int64_t at,
                            int64_t* null_count) except -1 nogil
    # The first row whose encoded key is >= `key` (row count: none), and whether it is equal. Needs prepare_keys().
    cdef int seek_key(self, const uint8_t* key, size_t size, uint64_t* row, bint* exact) except -1 nogil
    # For files that are walked by their value index (deltas, key indexes), without prepare_rows(): opens its block
    # `index` of reader.values.count and returns its number of rows; block_first is the first of them, and read() then
    # serves them.
    cdef int64_t open_leaf(self, uint32_t index) except -1 nogil
    cdef int open_row(self, uint64_t row) except -1 nogil       # opens the block that holds `row`
    cdef int open_block(self, BlockPointer pointer, int64_t index) except -1 nogil
    # Frees the open block and all buffers. The cursor remains usable.
    cdef void release(self) noexcept nogil
    cdef int _refuse(self) except -1 nogil
    cdef void _read_ahead(self, int64_t index) noexcept nogil
    cdef int _lower_bound(self, const uint8_t* key, size_t size, uint64_t* row, bint* exact) except -1 nogil
    cdef int _compare(self, uint64_t row, const uint8_t* key, size_t size, int* order) except -1 nogil
    cdef BlockBuffers* _new_block(self, int64_t rows) except NULL
    cdef object _wrap(self, BlockBuffers* block, object column)
    cdef int _check_rows(self, first, count) except -1
