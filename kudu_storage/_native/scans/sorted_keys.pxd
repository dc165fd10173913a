"""A batch of encoded keys in ascending order, with their hashes for bloom filters."""
from libc.stddef cimport size_t
from libc.stdint cimport uint8_t, uint64_t

from kudu_storage._native.stores cimport compare_bytes
from kudu_storage._native.encoding.cursor cimport Slice

cdef struct SortedKeys:
    const Slice* keys
    const uint64_t* hashes      # city_hash64 of each
    size_t count


cdef inline size_t keys_end(const SortedKeys* batch, size_t first, size_t end, const uint8_t* bound, size_t size,
                            bint inclusive) noexcept nogil:
    """Return the end of the keys in [first, end) that are below `bound`, or equal to it if `inclusive`.

    The search gallops, so its time depends on how far the result is from `first`.
    """
    cdef size_t step = 1, middle
    while first < end:
        middle = min(first + step - 1, (first + end) >> 1)
        if compare_bytes(batch.keys[middle].data, batch.keys[middle].size, bound, size) < <int> inclusive:
            first, step = middle + 1, 2 * step
        else:
            end = middle
    return first
