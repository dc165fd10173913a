"""The builder of a column file's data blocks. See encode.pyx."""

cdef struct BlockEncoder:
    ValueShape shape
    size_t block_bytes          # when a block is full
    size_t dictionary_bytes     # when the dictionary is; at first the same
    uint64_t cell_count         # nulls included
    uint64_t value_count
    ByteBuffer fixed            # fixed values, or codewords (u32)
    ByteBuffer run_bytes
    RunWriter runs
    ByteBuffer validity_bytes
    RunWriter validity
    PlainWriter plain
    PrefixWriter prefix
    uint8_t[16] first
    uint8_t[16] last            # of an RLE block, whose values are gone when it ends
    # DICT: the dictionary grows over the whole file; once it is full, blocks are plain.
    int mode
    PlainWriter dictionary
    uint32_t* slots             # codeword + 1, or 0
    size_t slot_mask
