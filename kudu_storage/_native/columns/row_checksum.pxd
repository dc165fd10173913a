"""Buffers small cells for the row checksum. Used for column blocks and for MemRowSets."""

cdef enum:
    # Small cells are gathered, because one CRC over many bytes is far cheaper than many over a few.
    GATHER_BYTES = 4096

cdef struct Gather:
    uint32_t crc
    size_t used
    uint8_t[GATHER_BYTES] bytes


cdef inline void flush(Gather* gather) noexcept nogil:
    gather.crc = crc32c_extend(gather.crc, gather.bytes, gather.used)
    gather.used = 0


cdef inline void add(Gather* gather, const uint8_t* data, size_t size) noexcept nogil:
    if size > GATHER_BYTES - gather.used:
        flush(gather)
        if size > GATHER_BYTES:
            gather.crc = crc32c_extend(gather.crc, data, size)
            return
    cdef size_t used = gather.used
    if size == 8:       # a copy of constant size needs no call
        memcpy(gather.bytes + used, data, 8)
    elif size == 4:
        memcpy(gather.bytes + used, data, 4)
    elif size:
        memcpy(gather.bytes + used, data, size)
    gather.used = used + size
