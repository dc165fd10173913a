"""Sorts encoded keys, with a radix sort of the first eight bytes in which they differ.

Only keys that agree in those bytes too are compared, so a batch of integer keys is sorted without any comparison.
"""

cdef enum:
    RADIX_KEYS_MIN = 64         # Fewer keys are compared, which is faster than clearing the counters.

cdef struct RankedKey:
    uint64_t rank
    const Slice* key


cdef int _by_ranked_key(const void* one, const void* other) noexcept nogil:
    cdef const RankedKey* a = <const RankedKey*> one
    cdef const RankedKey* b = <const RankedKey*> other
    if a.rank != b.rank:
        return -1 if a.rank < b.rank else 1
    return compare_bytes(a.key.data, a.key.size, b.key.data, b.key.size)


cdef size_t _shared_bytes(const Slice* keys, size_t count) noexcept nogil:
    """Return the length of the prefix that all keys have in common."""
    cdef size_t i, same, shared = keys[0].size
    for i in range(1, count):
        same = 0
        while same < min(shared, keys[i].size) and keys[i].data[same] == keys[0].data[same]:
            same += 1
        shared = same
        if shared == 0:
            break
    return shared


cdef RankedKey* _sort_by_rank(RankedKey* keys, RankedKey* spare, size_t count) noexcept nogil:
    """Sort by each byte of the rank, lowest first. Returns whichever of the two arrays holds the result."""
    cdef uint32_t[8][256] starts
    cdef uint32_t start
    cdef size_t i, byte
    cdef uint8_t digit
    memset(starts, 0, sizeof(starts))
    for i in range(count):
        for byte in range(8):
            starts[byte][<uint8_t> (keys[i].rank >> 8 * byte)] += 1
    for byte in range(8):
        if starts[byte][<uint8_t> (keys[0].rank >> 8 * byte)] == count:
            continue
        start = 0
        for i in range(256):
            starts[byte][i], start = start, start + starts[byte][i]
        for i in range(count):
            digit = <uint8_t> (keys[i].rank >> 8 * byte)
            spare[starts[byte][digit]] = keys[i]
            starts[byte][digit] += 1
        keys, spare = spare, keys
    return keys


cdef void _sort_ties(RankedKey* keys, size_t count) noexcept nogil:
    cdef size_t first = 0, end
    for end in range(1, count + 1):
        if end == count or keys[end].rank != keys[first].rank:
            if end - first > 1:
                qsort(keys + first, end - first, sizeof(RankedKey), _by_ranked_key)
            first = end


cdef int order_keys(const Slice* keys, size_t count, uint32_t* order) noexcept nogil:
    """Fills `order` with the positions of the keys in ascending order. Returns 0, or -1 if there is no memory."""
    cdef RankedKey* memory
    cdef RankedKey* ranked
    cdef size_t i, shared
    if count == 0:
        return 0
    memory = ranked = <RankedKey*> malloc(2 * count * sizeof(RankedKey))
    if memory == NULL:
        return -1
    shared = _shared_bytes(keys, count)
    for i in range(count):
        ranked[i].rank, ranked[i].key = key_prefix(keys[i].data + shared, keys[i].size - shared), &keys[i]
    if count < RADIX_KEYS_MIN:
        qsort(ranked, count, sizeof(RankedKey), _by_ranked_key)
    else:
        ranked = _sort_by_rank(ranked, memory + count, count)
        _sort_ties(ranked, count)
    for i in range(count):
        order[i] = <uint32_t> (ranked[i].key - keys)
    free(memory)
    return 0
