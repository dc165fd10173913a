"""Block bloom filters, as clients send them in predicates. Source: util/block_bloom_filter.h, util/hash_util.h.

    filter      u32 seed | buckets          a power of two of them
    bucket      8 words of 32 bits; a value that was put in has set one bit in each

The hash is FastHash of the cell's bytes, folded to 32 bits.
"""

cdef enum:
    BLOOM_SEED_BYTES = 4
    BLOOM_BUCKET_BYTES = 32


cdef inline uint64_t _mixed(uint64_t word) noexcept nogil:
    word = (word ^ (word >> 23)) * 0x2127599bf4325c37ULL
    return word ^ (word >> 47)


cdef inline uint32_t _fast_hash(const uint8_t* cell, size_t size, uint32_t seed) noexcept nogil:
    cdef uint64_t factor = 0x880355f21e6d1965ULL, state, word
    cdef uint32_t empty = 0x7dca7eeeU       # stands for a cell without bytes
    cdef size_t i
    if size == 0:
        cell, size = <const uint8_t*> &empty, 4
    state = seed ^ (size * factor)
    while size >= 8:
        memcpy(&word, cell, 8)
        state = (state ^ _mixed(word)) * factor
        cell += 8
        size -= 8
    if size:
        word = 0
        for i in range(size):
            word |= <uint64_t> cell[i] << (8 * i)
        state = (state ^ _mixed(word)) * factor
    state = _mixed(state)
    return <uint32_t> (state - (state >> 32))


cdef inline bint bloom_may_hold(const uint8_t* bloom, size_t bloom_bytes, const uint8_t* cell, size_t size) noexcept nogil:
    cdef uint32_t[8] factors = [0x47b6137bU, 0x44974d91U, 0x8824ad5bU, 0xa2b7289dU, 0x705495c7U, 0x2df1424bU,
                                0x9efc4947U, 0x5c6bfb31U]
    cdef uint32_t[8] words
    cdef uint32_t seed, hashed, found = 1
    cdef size_t bucket, i
    memcpy(&seed, bloom, BLOOM_SEED_BYTES)
    hashed = _fast_hash(cell, size, seed)
    bucket = ((hashed * 0x7850f11ec6d14889ULL + 0x6773610597ca4c63ULL) >> 32) & ((bloom_bytes >> 5) - 1)
    memcpy(words, bloom + BLOOM_SEED_BYTES + bucket * BLOOM_BUCKET_BYTES, BLOOM_BUCKET_BYTES)
    for i in range(8):
        found &= words[i] >> (<uint32_t> (factors[i] * hashed) >> 27)
    return found
