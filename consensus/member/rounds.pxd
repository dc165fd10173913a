"""Declares the proposals in flight and their timeouts. See rounds.pyx."""


@cython.final
cdef class Failure:
    cdef readonly object error


cdef class Call:
    cdef readonly object future         # a ports.Outcome
    cdef readonly Py_ssize_t count
    cdef readonly bint many
    cdef bint each                      # an exception replaces only its own result, not the entire list
    cdef list _results                  # of those applied so far, when a batch is applied in pieces; else None
    cdef TimerWheel _wheel              # holds this call at `_tick` until it completes; None without a timeout
    cdef object _tick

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
    cdef object _time
    cdef readonly TimerWheel _wheel

    cpdef add(self, Call call, double timeout_s)
