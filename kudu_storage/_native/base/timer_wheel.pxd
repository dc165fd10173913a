"""Declares the timer wheel. See the stub."""


@cython.final
cdef class TimerWheel:
    cdef object loop, time, on_expired
    cdef readonly object timer
    cdef double ticks_per_s
    cdef dict by_tick               # the keys of each tick, as a dict to keep their order; none is empty
    cdef int64_t armed_tick

    cpdef int64_t add(self, key, double deadline) except -1
    cpdef object discard(self, key, tick)
    cdef int arm(self, int64_t tick) except -1
