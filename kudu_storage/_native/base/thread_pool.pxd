"""A process-wide pool of native threads, for work that does not need the GIL. See thread_pool.pyx.

A Job is part of what it works on, which must live until `run` has it. Whose job it is gives it to the pool once at a time:
`listed` is for it to remember that, and the pool does not touch it.
"""

cdef struct Job:
    void (*run)(Job* job) noexcept nogil    # in a thread of the pool, which does not use the job afterwards
    void* owner                             # for `run`
    bint listed                             # the owner's
    Job* next                               # under the pool's mutex, as at_us
    int64_t at_us                           # monotonic

# The caller may hold a lock of its own: the pool's mutex is taken after it, and `run` is called without. False: the system gives
# no thread, and the job was not taken.
cdef bint pool_run(Job* job) noexcept nogil
# When a thread is free and another one is left for what comes: one such job at a time.
cdef bint pool_run_aside(Job* job) noexcept nogil
# At that time, or when there is a thread again.
cdef void pool_run_at(Job* job, int64_t at_us) noexcept nogil
# Whether another job waits for a thread: for one that could go on later.
cdef bint pool_is_wanted() noexcept nogil
# How many forks led to this process. What was made under a lower number is a parent's, and its locks may be held for ever.
cdef int64_t fork_generation() noexcept nogil
