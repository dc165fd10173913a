"""The column file reader: header, footer, indexes and verified blocks. See reader.pyx; cursor.pxd decodes the rows.

A CFileReader is immutable after prepare_*() and shared by threads.
"""

cdef enum:                      # kinds for CFileReader.fail(), which takes -errno too
    FAIL_CHECKSUM = 1
    FAIL_FORMAT = 2
    FAIL_TRUNCATED = 3
    FAIL_LIMIT = 4
    FAIL_MEMORY = 5

# The state of a caller that passes over small blocks in file order, again and again. It starts as zeros.
cdef struct BlockRun:
    ByteBuffer stored           # adjacent blocks that were read in one call
    uint64_t file_id
    uint64_t offset
    uint32_t reads              # counts those calls
    CachedBlock* held           # the last block, if it came from the cache

cdef void run_release(BlockRun* run) noexcept nogil

cdef class CFileReader:
    cdef int fd
    cdef AesKey key             # of the file that is open as fd
    cdef int64_t base           # where the file starts in fd
    cdef uint64_t length
    cdef uint64_t file_id       # its name in the block cache
    cdef BlockCache cache       # None: every block is read again
    cdef object owner           # keeps fd open
    cdef readonly object name   # path for messages
    cdef readonly object type   # common.types.ColumnType
    cdef readonly dict metadata # footer pairs: str -> bytes
    cdef ValueShape shape
    cdef int codec
    cdef int version            # of the format: 1 or 2
    cdef bint checksums
    cdef uint64_t row_count
    cdef bint has_positions, has_values, has_dictionary
    cdef BlockPointer positions_root, values_root, dictionary_pointer
    # Loaded on demand under the GIL, then never changed:
    cdef bint positions_ready, values_ready
    cdef FlatIndex positions    # data blocks in row order
    cdef ByteBuffer first_rows  # u32 each, one for each entry of `positions`
    cdef FlatIndex values
    # What a cursor needs before it runs without the GIL. Both may block on disk.
    cpdef int prepare_rows(self) except -1
    cpdef int prepare_keys(self) except -1
    # The block's body, verified and decompressed, with a reference for the caller.
    cdef CachedBlock* fetch(self, BlockPointer pointer) except NULL nogil
    # Also says (unless NULL) that it was not in the cache.
    cdef CachedBlock* fetch_with_source(self, BlockPointer pointer, bint* from_disk) except NULL nogil
    # The block's verified body, valid until the next call with `run`. A miss also reads the blocks up to offset `until`.
    cdef int fetch_in_run(self, BlockPointer pointer, uint64_t until, BlockRun* run, Slice* body) except -1 nogil
    # A block for dictionary_of(), with a reference for the caller. The file must be dictionary-encoded.
    cdef CachedBlock* fetch_dictionary(self) except NULL nogil
    # Has the kernel read these bytes of the file in the background.
    cdef void prefetch(self, uint64_t offset, uint64_t size) noexcept nogil
    cdef int fail(self, int kind, uint64_t offset, const char* why) except -1 with gil
    cdef bytes _raw(self, uint64_t offset, uint64_t size)
    cdef int _read_header(self) except -1
    cdef int _read_footer(self) except -1
    cdef int _parse_footer(self, bytes footer) except -1
    cdef int _check_footer(self, int encoding, uint64_t features, uint64_t at) except -1
    cdef uint64_t _blocks_end(self) noexcept
    cdef int _walk(self, BlockPointer pointer, FlatIndex* flat, int depth, uint64_t* budget) except -1 nogil
    cdef int _rows_from_index(self, FlatIndex* flat, ByteBuffer* rows) except -1
    cdef int _rows_from_blocks(self, FlatIndex* flat, ByteBuffer* rows) except -1


cdef inline uint64_t dictionary_offset(uint64_t offset) noexcept nogil:
    """Where the cache has the opened dictionary of the block at `offset`; offsets in files are far below."""
    return offset | <uint64_t> 1 << 62


cdef inline const Dictionary* dictionary_of(const CachedBlock* block) noexcept nogil:
    return <const Dictionary*> block.data
