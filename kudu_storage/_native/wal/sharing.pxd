"""What a log's group-commit leader (core.pyx) does differently if other processes append too.

It takes the tail's lock, goes on where the page says, numbers and writes its group, publishes the new tail, and unlocks.
Then it waits for a sync, which one process runs for all.
"""
from libc.stdint cimport int64_t

from kudu_storage._native.wal.groups cimport Group
from kudu_storage._native.wal.state cimport LogCore

# Statuses that are no errno. Nothing was written, and the queue stays as it is.
cdef enum:
    LOCK_IS_BUSY = -(1 << 21)
    APPEND_THREAD_IS_NEEDED = -(1 << 22)       # to recover the log or to adopt its settings, which takes Python

# The leader calls these without the log's mutex. They return 0, -errno, or one of the statuses above.
# Like write_group(). After a success, the group holds references to the batches as they were written.
cdef int64_t write_shared(LogCore* core, Group* group) noexcept nogil
cdef int sync_shared(LogCore* core) noexcept nogil                          # all that the last write_shared() saw
cdef int close_shared_segment(LogCore* core, int64_t sequence) noexcept nogil       # 0: whichever is open
cdef int trim_shared_segment(LogCore* core, int64_t groups) noexcept nogil          # unless a later group was written
cdef void forget_segment(LogCore* core) noexcept nogil
cdef void release_group(Group* group, int first, int end) noexcept nogil

# Brings what readers see up to date with the page. Call with the mutex held.
cdef void follow_page(LogCore* core) noexcept nogil
