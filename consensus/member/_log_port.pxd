"""Declares the native base of ReplicaLog for the driver. See _log_port.pyx."""
cimport cython
from libc.stdint cimport int64_t

from kudu_storage._native.wal.writer cimport LogWriter


# The raft.messages.Payload of an update in which every operation is new.
@cython.final
cdef class Entries:
    cdef int64_t first
    cdef bytes entries


cdef class ReplicaLogBase:
    cdef readonly object log
    cdef public object events
    cdef readonly LogWriter _writer
    cdef readonly object _loop, _marks
    cdef readonly list _pending
    cdef public object _commit_timer
    cdef public int _fd
    cdef object time
    cdef list commits               # COMMITs that did not fit into the log's queue
    cdef list capacity_waiters      # futures that wait for capacity in that queue
    cdef bint is_settling
    cdef bint writes_here
    cdef bint is_unwritten          # a call of write_short() will follow
    cdef double slow_until_s        # the loop does not write before this time
    # Returns a request's field `ops`, made of complete cached batches from `first` to at most *last, and sets *last to
    # where they end. Returns None if batches must be split or read from disk, or if they end before `at_least`.
    cdef bytes cached_ops(self, int64_t first, int64_t at_least, int64_t* last, int64_t* size_bytes)
    cpdef object write_short(self)
    cpdef object _wait_for(self, pending)
