"""Declares the native base of CleanTime. See _clean_time.pyx."""
from libc.stdint cimport int64_t


cdef class CleanTimeBase:
    cdef readonly object time
    cdef readonly dict _waiting
    cdef list unapplied         # (commit index, safe time)

    cdef int safe_behind(self, int64_t index, timestamp) except -1
    cdef int applied(self, int64_t index, timestamp) except -1
