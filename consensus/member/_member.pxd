"""Declares the native base of Member. See _member.pyx."""


cdef class MemberBase:
    cdef public object driver
    cdef public object watcher
    cdef readonly LogMarks marks
    cdef public int64_t uncommitted_bytes_max
    cdef public object _reads
    cdef readonly Rounds _rounds
    cdef readonly Timeouts _timeouts
    cdef object _state                  # the core's; read only the fields that are constant between elections
    cdef int64_t _payload_bytes_max
    cdef int64_t _committed_bytes       # the log's size up to the last applied operation, from `marks`

    cdef int admit(self, Call call, list payloads, int64_t size_bytes, timeout) except -1
    cdef int deliver_results(self, int64_t term, int64_t first, list results) except -1
