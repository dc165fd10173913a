"""What predicates allow in each key column, as the next key that a skip scan must visit. See key_intervals.pyx."""

cdef enum NextKey:
    NEXT_HERE           # nothing can be skipped
    NEXT_AT_TARGET      # no key from this one up to the target, which is greater, can match
    NEXT_NOWHERE        # no key from this one on can match

cdef struct KeyColumn:
    uint32_t width      # 0: a byte string
    size_t count
    Slice* bounds       # the lower and the upper end of each interval; an upper end without data is open

@cython.final
cdef class KeyIntervals:
    """Immutable; shared by threads."""
    cdef list keeps
    cdef KeyColumn* columns
    cdef int32_t column_count
    # `key` is an encoded key, or any prefix of one. The contents of `target` are replaced.
    cdef NextKey next_key(self, const uint8_t* key, size_t size, ByteBuffer* target) noexcept nogil
