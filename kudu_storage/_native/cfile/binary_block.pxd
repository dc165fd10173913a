"""Blocks of byte strings: plain (values, then their offsets) and prefix (each value by what it shares). See
binary_block.pyx."""

# -- plain -------------------------------------------------------------------------------------------------------------
# An open plain block. `data` belongs to the caller; `offsets` is its own and kept from block to block.
cdef struct PlainBlock:
    const uint8_t* data         # start of the block; value i is data[offsets[i] .. offsets[i + 1]]
    uint32_t ordinal
    uint32_t count
    uint32_t* offsets           # count + 1, never going down, all inside the block
    size_t capacity
    const char* why

cdef struct PlainWriter:
    ByteBuffer data             # the header's place, then values
    ByteBuffer offsets          # u32 each
    uint32_t count
    size_t size_estimate        # as Kudu counts: header, values, offsets as group varints

# -- prefix ------------------------------------------------------------------------------------------------------------
# An open prefix block, read forward value by value; `value` is its own.
cdef struct PrefixBlock:
    const uint8_t* data
    const uint8_t* entries
    const uint8_t* entries_end
    const uint8_t* pos          # next entry
    uint32_t ordinal
    uint32_t count
    uint32_t interval
    uint32_t restart_count
    uint32_t next               # index of the entry at pos
    ByteBuffer value            # the entry before pos
    const char* why

cdef enum:
    PREFIX_RESTART_INTERVAL = 16

cdef struct PrefixWriter:
    ByteBuffer data             # entries
    ByteBuffer restarts         # u32 each, relative to the entries
    ByteBuffer last
    ByteBuffer first
    uint32_t count
    uint32_t since_restart
