"""The first eight bytes of an encoded key as a number, which orders keys as memcmp does unless it is equal."""
from libc.stddef cimport size_t
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy

cdef extern from * nogil:
    uint64_t swap_bytes "__builtin_bswap64"(uint64_t value) noexcept


cdef inline uint64_t key_prefix(const uint8_t* key, size_t size) noexcept nogil:
    """A key that is shorter than eight bytes is padded with zeros."""
    cdef uint64_t prefix = 0
    cdef size_t i
    if size >= 8:
        memcpy(&prefix, key, 8)
        return swap_bytes(prefix)
    for i in range(size):
        prefix |= <uint64_t> key[i] << (56 - 8 * i)
    return prefix
