"""A flattened interval tree that finds the key ranges, possibly overlapping, that contain a key.

Ranges lie by first key. `reach` says which of those up to a place goes furthest, so that a walk downwards from the last one
that starts at or below a key ends as soon as none that is left reaches so far.
"""
from libc.stddef cimport size_t
from libc.stdint cimport uint8_t

from kudu_storage._native.stores cimport compare_bytes

cdef struct KeyRange:
    const uint8_t* low          # first key; the maker of the ranges keeps the bytes
    const uint8_t* high         # last key
    size_t low_bytes
    size_t high_bytes
    Py_ssize_t reach


cdef inline void ranges_link(KeyRange* ranges, Py_ssize_t count) noexcept nogil:
    """Set `reach` of ranges that are in order."""
    cdef const KeyRange* furthest
    cdef Py_ssize_t i
    for i in range(count):
        ranges[i].reach = i
        if i:
            furthest = &ranges[ranges[i - 1].reach]
            if compare_bytes(furthest.high, furthest.high_bytes, ranges[i].high, ranges[i].high_bytes) > 0:
                ranges[i].reach = ranges[i - 1].reach


cdef inline Py_ssize_t ranges_end(const KeyRange* ranges, Py_ssize_t count, const uint8_t* key, size_t size) noexcept nogil:
    """The first range whose keys all lie above the key."""
    cdef Py_ssize_t low = 0, high = count, middle
    while low < high:
        middle = (low + high) >> 1
        if compare_bytes(ranges[middle].low, ranges[middle].low_bytes, key, size) <= 0:
            low = middle + 1
        else:
            high = middle
    return low


cdef inline bint ranges_reach(const KeyRange* ranges, Py_ssize_t at, const uint8_t* key, size_t size) noexcept nogil:
    """False: neither this range nor any before it reaches up to the key."""
    cdef const KeyRange* furthest = &ranges[ranges[at].reach]
    return compare_bytes(furthest.high, furthest.high_bytes, key, size) >= 0
