"""Probes a bloom file for whether a key may be in its rowset. See bloom_reader.pyx."""

# The filter asked last, kept by a caller that asks for keys in order. Zeros at first; its owner releases `block`.
cdef struct HeldBloom:
    CachedBlock* block
    int64_t index

cdef enum BloomResult:
    BLOOM_NO = 0                # the key is certainly not there
    BLOOM_MAYBE = 1
    BLOOM_WAITS = 2             # its filter is not in memory, and the caller would not wait for the disk

cdef class BloomReader:
    cdef readonly CFileReader reader
    # Reads a block if need be, and if `waits`; safe from several threads at once, each with a HeldBloom of its own.
    cdef int ask(self, const uint8_t* key, size_t size, uint64_t key_hash, HeldBloom* held, bint waits) except -1 nogil
    # Writes the positions in [first, end) of the keys that may be in the rowset to `passed`, and returns how many they are.
    cdef int64_t sift(self, const SortedKeys* batch, size_t first, size_t end, BlockRun* run,
                      uint32_t* passed) except -1 nogil
