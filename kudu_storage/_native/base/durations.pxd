
cdef enum:
    BOUNDS_COUNT = 21


@cython.final
cdef class Durations:
    cdef int64_t buckets[BOUNDS_COUNT + 1]
    cdef readonly double total_s

    cpdef void add(self, double seconds) noexcept
