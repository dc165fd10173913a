"""Data blocks of column files, decoded for random access by point reads and key lookups.

An unpacked block is a CachedBlock of its own beside the one it was made from, so the block cache bounds it:
    UnpackedBlock | values, codewords or offsets | byte strings | validity        pointers lead into the same allocation
A block is unpacked when it is asked for while its body is in the cache, so at the second visit: a caller that reads more than
the cache holds does not pay for rows that it never asks for.
Prefix-encoded blocks, and those too large, are not unpacked: a ColumnCursor finds single rows in them.
"""
from libc.stddef cimport size_t
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t

from kudu_storage._native.cfile.block_cache cimport CachedBlock
from kudu_storage._native.cfile.block cimport Dictionary
from kudu_storage._native.cfile.index cimport BlockPointer, FlatIndex, compare_bytes, flat_at_or_before, flat_key
from kudu_storage._native.cfile.cursor cimport ColumnCursor
from kudu_storage._native.cfile.reader cimport CFileReader
from kudu_storage._native.rows.row_cells cimport FoundCell

cdef struct UnpackedBlock:
    uint64_t first_row
    uint64_t row_count
    uint32_t width              # bytes of a fixed value; 0: byte strings
    const Dictionary* dictionary    # unless NULL, `values` has a u32 codeword for each byte string
    const uint8_t* validity     # bit i: row i is present; NULL: all are
    const uint8_t* values       # fixed values; a null is anything
    const int32_t* offsets      # row_count + 1, of `data`
    const uint8_t* data

# Whether the cache has the body of the block at `offset`, and the dictionary if that needs one: to read it will not
# block, as far as one can know.
cdef bint is_cached(CFileReader reader, uint64_t offset) noexcept nogil
# Whether the cache has the block at `offset` in neither form. This does not count as a use.
cdef bint needs_file(CFileReader reader, uint64_t offset) noexcept nogil
# From the cache alone, with a reference for the caller; NULL: not there.
cdef CachedBlock* unpacked_find(CFileReader reader, uint64_t offset) noexcept nogil
# The block at `pointer`, number `index` of the positional index (-1: unknown), unpacked now where that is worth it: with a
# reference for the caller, or NULL: the cursor stands on the block and reads it. May block on disk.
cdef CachedBlock* unpacked_open(ColumnCursor cursor, BlockPointer pointer, int64_t index) except? NULL nogil
# The data block of a row, which the reader has.
cdef int64_t block_of_row(CFileReader reader, uint64_t row) noexcept nogil
# Row `row` of the block, which has it.
cdef void unpacked_cell(const UnpackedBlock* block, uint64_t row, FoundCell* cell) noexcept nogil
# The row of the block that has the encoded key, or -1. `near`: where it is looked for first; becomes where the key is, or would
# be. Keys that are asked for in order are found in few steps.
cdef int64_t unpacked_row_of_key(const UnpackedBlock* block, const uint8_t* key, size_t size, uint64_t* near) noexcept nogil
# Where the key should be if keys lay evenly.
cdef uint64_t unpacked_guess(const UnpackedBlock* block, const uint8_t* key, size_t size) noexcept nogil


cdef inline uint64_t unpacked_offset(uint64_t offset) noexcept nogil:
    """Where the cache has what was made of the block at `offset`; offsets in files are far below."""
    return offset | <uint64_t> 1 << 63


cdef inline const UnpackedBlock* unpacked_of(const CachedBlock* block) noexcept nogil:
    return <const UnpackedBlock*> block.data


cdef inline int64_t flat_at_or_before_again(const FlatIndex* flat, const uint8_t* key, size_t size,
                                            int64_t last) noexcept nogil:
    """As flat_at_or_before(), for a caller that asks for keys in order; `last`: what it said before, or -1."""
    cdef const uint8_t* other
    cdef size_t other_size
    if last >= 0:
        other = flat_key(flat, <uint32_t> last, &other_size)
        if compare_bytes(other, other_size, key, size) <= 0:
            if last + 1 == flat.count:
                return last
            other = flat_key(flat, <uint32_t> last + 1, &other_size)
            if compare_bytes(other, other_size, key, size) > 0:
                return last
    return flat_at_or_before(flat, key, size)
