"""Sorts encoded keys. See key_order.pyx."""
from libc.stddef cimport size_t
from libc.stdint cimport uint32_t

from kudu_storage._native.encoding.cursor cimport Slice

# Fills `order` with the positions of the keys in ascending order. Returns 0, or -1 if there is no memory.
cdef int order_keys(const Slice* keys, size_t count, uint32_t* order) noexcept nogil
