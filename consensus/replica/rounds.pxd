"""Which caller waits for which operation, and until when. See rounds.pyx."""
cimport cython
from libc.stdint cimport int64_t


@cython.final
cdef class Failure:
    cdef readonly object error


cdef class Call:
    cdef readonly object future         # a ports.Outcome
    cdef readonly Py_ssize_t count
    cdef readonly bint many
    cdef bint each                      # an exception stands in the place of its result, and not of all
    cdef list _results                  # of those applied so far, when a batch is applied in pieces; else None
    cdef readonly set expiring          # where Timeouts has this call until it has its outcome

    cdef Py_ssize_t _left(self) except -1
    cdef int _take(self, list results) except -1
    cdef int _settle(self, result) except -1


cdef Call new_call(outcome, Py_ssize_t count, bint many)


@cython.final
cdef class Rounds:
    cdef readonly object _waiting       # a deque

    cpdef appended(self, int64_t term, int64_t first, int64_t last, list calls)
    cpdef applied(self, int64_t term, int64_t first, list results)
    cdef int _replace_head(self, int64_t term, int64_t first, int64_t last) except -1


@cython.final
cdef class Timeouts:
    cdef object _loop
    cdef object _time
    cdef readonly dict _waiting         # sets of calls, by the tick at which they expire
    cdef readonly object _timer
    cdef double _armed_tick             # ticks are whole numbers, which a long timeout takes beyond 64 bits

    cpdef add(self, Call call, double timeout_s)
    cdef int _arm(self, double tick) except -1
