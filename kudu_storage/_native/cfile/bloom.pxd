"""The hash and the bit arithmetic of Kudu's bloom filters. See bloom.pyx."""

cdef uint64_t city_hash64(const uint8_t* data, size_t size) noexcept nogil

# A filter in memory that the caller owns.
cdef struct BloomBits:
    const uint8_t* bits
    uint64_t bit_count
    uint32_t hash_count

# Opens a bloom block's body: 0, or -1: not one.
cdef int bloom_open(BloomBits* bloom, const uint8_t* body, size_t size) noexcept nogil
cdef bint bloom_may_contain(const BloomBits* bloom, uint64_t key_hash) noexcept nogil
# Writes the positions in [first, end) of the hashes that the filter may contain to `passed`, and returns how many they are.
cdef size_t bloom_sift(const BloomBits* bloom, const uint64_t* hashes, size_t first, size_t end,
                       uint32_t* passed) noexcept nogil
cdef void bloom_add(uint8_t* bits, uint64_t bit_count, uint32_t hash_count, uint64_t key_hash) noexcept nogil
