"""Declares LogMarks, the samples from which replication lag is measured. See log_marks.pyx."""

cdef struct Mark:
    int64_t last            # index of a batch's last operation
    int64_t total_bytes     # up to it
    double appended_s


@cython.final
cdef class LogMarks:
    cdef Mark* _marks       # owned; in the order of their indexes
    cdef Py_ssize_t _count
    cdef Py_ssize_t _capacity
    cdef readonly int64_t total_bytes

    cpdef note(self, int64_t last, int64_t size_bytes, double now)
    cpdef int64_t total_at(self, int64_t index) noexcept
    cdef Py_ssize_t _count_up_to(self, int64_t index) noexcept
    cdef int _grow(self) except -1
