"""The parts of a row's partition key: key columns encoded, hashed and compared. Header only.

A client's router and a server's check of writes both use it; schema/partition.py says the same slowly.
"""
from libc.stddef cimport size_t
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy

from kudu_storage._native.base.byte_buffer cimport ByteBuffer, buffer_append, buffer_room


cdef inline uint64_t murmur2_64(const uint8_t* data, size_t size, uint64_t seed) noexcept nogil:
    """MurmurHash64A."""
    cdef uint64_t prime = <uint64_t> 0xC6A4A7935BD1E995
    cdef uint64_t h = seed ^ (<uint64_t> size * prime), k
    cdef size_t whole = size & ~(<size_t> 7), i = 0
    while i < whole:
        memcpy(&k, data + i, 8)
        k *= prime
        k ^= k >> 47
        k *= prime
        h ^= k
        h *= prime
        i += 8
    if whole < size:
        k = 0
        memcpy(&k, data + whole, size - whole)
        h ^= k
        h *= prime
    h ^= h >> 47
    h *= prime
    return h ^ (h >> 47)


cdef inline void append_key_cell(ByteBuffer* key, const uint8_t* cell, uint32_t width, uint64_t size,
                                 bint is_last) noexcept nogil:
    """One column of a key. `width`: 0 for byte strings. Want of memory shows in `key.failed`."""
    cdef uint8_t* out = buffer_room(key, 2 * size + 2)
    cdef uint64_t i
    if out == NULL:
        return
    if width:
        for i in range(width):
            out[i] = cell[width - 1 - i]
        out[0] ^= 0x80
        key.size += width
    elif is_last:
        buffer_append(key, cell, size)
    else:
        for i in range(size):
            out[0] = cell[i]
            out += 1
            if cell[i] == 0:
                out[0] = 1
                out += 1
        out[0] = out[1] = 0
        key.size = <size_t> (out + 2 - key.data)


cdef inline int compare_key(const ByteBuffer* key, const uint8_t* bound, size_t size) noexcept nogil:
    cdef size_t common = min(size, key.size)
    cdef int order = memcmp(key.data, bound, common) if common else 0
    if order:
        return order
    return (key.size > size) - (key.size < size)
