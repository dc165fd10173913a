"""Runs work right after a native event loop callback, without another loop iteration. See follow_ups.pyx."""

# A callback of `loop` begins in this thread. True: it is the outermost one, and must end with run_follow_ups().
cdef bint begin_callback(loop) except -1
cdef int run_follow_ups(Py_ssize_t callback_count=*) except -1
# Whether this thread is within run_follow_ups().
cdef bint is_following_up() noexcept
cpdef int follow_up(loop, callback) except -1
# For sending a callback's responses. Unlike follow_up(), it may call this one and earlier ones at once.
cdef int follow_up_first(loop, callback) except -1
