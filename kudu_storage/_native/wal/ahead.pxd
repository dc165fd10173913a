"""Preallocates a log's next segment under a temporary name, and discards it when the log is idle.

    AHEAD_NONE -ahead_want-> AHEAD_WANTED -ahead_make-> AHEAD_BUSY -> AHEAD_READY -ahead_take-> AHEAD_NONE
                             ahead_drop: from any of these to AHEAD_NONE
The thread that sets AHEAD_BUSY works without the mutex, and is the only one to touch the file. Failures are no failures of the log.
"""
from libc.stdint cimport int64_t

from kudu_storage._native.wal.state cimport LogCore

# The group-commit leader calls it after each group, with the mutex held: have the next segment made if the log is busy. It is busy if it has rolled
# before and its segment is allocated whole and a quarter full. Not for segments that are no larger than what an idle log may hold.
cdef void ahead_want(LogCore* core) noexcept nogil
# Make it in this thread, if it is wanted. `gives_way`: go on later when another log wants this thread, and after a burst of zeros.
# Call with the mutex held; it is free while the disk is at work.
cdef void ahead_make(LogCore* core, bint gives_way) noexcept nogil
# It is not wanted any more. A thread that is at work with it removes it. Call with the mutex held; it may be free meanwhile.
cdef void ahead_drop(LogCore* core) noexcept nogil
# For a roll: the descriptor of the segment, which has its name now. -1: there is none, or it could not get its name.
cdef int ahead_take(LogCore* core, int64_t sequence, int64_t* allocated, int64_t* zeroed) noexcept nogil
# Make it now, in this thread, busy or not. Whether there is one that a roll may take.
cdef bint ahead_prepare(LogCore* core) noexcept nogil
# Look in a while whether the log was idle since now, and then give up what it holds ahead of need. Call with the mutex held.
cdef void watch_idle(LogCore* core) noexcept nogil
