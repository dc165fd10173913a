"""A process-wide pool of native threads. Declared in thread_pool.pxd. It opens no file and never takes the GIL.

- A thread exists only once a job needed it, and there are at most THREADS_MAX.
- What is due goes first, then jobs in the order in which they were given, then those aside.
- The mutex is held for list operations only.
- In the child of a fork there is no thread and no job: they were the parent's.
"""

cdef enum:
    THREADS_MAX = 4

cdef struct Line:
    Job* first
    Job* last

cdef struct Pool:
    pthread_mutex_t mutex
    pthread_cond_t ready
    Line line
    int count                       # of that line
    Line aside
    bint is_aside                   # a thread has one of those
    Job* due                        # the earliest first
    int threads
    int idle
    int64_t fork_generation

cdef Pool POOL
memset(&POOL, 0, sizeof(Pool))
_init_locks()


cdef void _init_locks() noexcept nogil:
    cdef pthread_condattr_t attributes
    pthread_mutex_init(&POOL.mutex, NULL)
    pthread_condattr_init(&attributes)
    pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC)
    pthread_cond_init(&POOL.ready, &attributes)


cdef void _after_fork() noexcept nogil:
    cdef int64_t generation = POOL.fork_generation + 1
    memset(&POOL, 0, sizeof(Pool))
    POOL.fork_generation = generation
    _init_locks()


pthread_atfork(NULL, NULL, _after_fork)


cdef int64_t fork_generation() noexcept nogil:
    return POOL.fork_generation


# -- jobs in lines: call with the mutex held ---------------------------------------------------------------------------
cdef inline void _put_last(Line* line, Job* job) noexcept nogil:
    job.next = NULL
    if line.last == NULL:
        line.first = job
    else:
        line.last.next = job
    line.last = job


cdef inline Job* _take_first(Line* line) noexcept nogil:
    cdef Job* job = line.first
    line.first = job.next
    if line.first == NULL:
        line.last = NULL
    return job


cdef void _add_thread() noexcept nogil:
    """If there may be one more."""
    cdef pthread_t thread
    cdef sigset_t everything, before
    if POOL.threads >= THREADS_MAX:
        return
    # Signals are for the threads that Python knows.
    sigfillset(&everything)
    pthread_sigmask(SIG_SETMASK, &everything, &before)
    if pthread_create(&thread, NULL, _pool_thread, NULL) == 0:
        pthread_detach(thread)
        POOL.threads += 1
    pthread_sigmask(SIG_SETMASK, &before, NULL)


cdef void _call_thread() noexcept nogil:
    """One more thing is to be done."""
    if POOL.idle and POOL.count <= POOL.idle:
        pthread_cond_signal(&POOL.ready)
    else:
        _add_thread()


# -- giving jobs -------------------------------------------------------------------------------------------------------
cdef bint pool_run(Job* job) noexcept nogil:
    cdef bint taken
    pthread_mutex_lock(&POOL.mutex)
    _put_last(&POOL.line, job)
    POOL.count += 1
    _call_thread()
    taken = POOL.threads > 0
    if not taken:
        # Without a thread no job was ever left in the line: this one is alone in it.
        POOL.line.first = POOL.line.last = NULL
        POOL.count = 0
    pthread_mutex_unlock(&POOL.mutex)
    return taken


cdef bint pool_run_aside(Job* job) noexcept nogil:
    cdef bint taken
    pthread_mutex_lock(&POOL.mutex)
    _put_last(&POOL.aside, job)
    if POOL.idle > POOL.count:
        pthread_cond_signal(&POOL.ready)
    else:
        _add_thread()
    taken = POOL.threads > 0
    if not taken:
        POOL.aside.first = POOL.aside.last = NULL
    pthread_mutex_unlock(&POOL.mutex)
    return taken


cdef void pool_run_at(Job* job, int64_t at_us) noexcept nogil:
    cdef Job** place = &POOL.due
    pthread_mutex_lock(&POOL.mutex)
    job.at_us = at_us
    while place[0] != NULL and place[0].at_us <= at_us:
        place = &place[0].next
    job.next = place[0]
    place[0] = job
    if POOL.due == job:
        _call_thread()              # a thread has to wait until then
    pthread_mutex_unlock(&POOL.mutex)


cdef bint pool_is_wanted() noexcept nogil:
    cdef bint wanted
    pthread_mutex_lock(&POOL.mutex)
    wanted = POOL.count > POOL.idle or (POOL.due != NULL and POOL.idle == 0 and POOL.due.at_us <= monotonic_us())
    pthread_mutex_unlock(&POOL.mutex)
    return wanted


# -- doing them --------------------------------------------------------------------------------------------------------
cdef inline bint _may_go_aside() noexcept nogil:
    """Call with the mutex held."""
    return POOL.aside.first != NULL and not POOL.is_aside and (POOL.idle > 0 or POOL.threads < THREADS_MAX)


cdef Job* _next_job(bint* is_aside) noexcept nogil:
    """Waits for it."""
    cdef Job* job = NULL
    cdef timespec until
    is_aside[0] = False
    pthread_mutex_lock(&POOL.mutex)
    while job == NULL:
        if POOL.due != NULL and POOL.due.at_us <= monotonic_us():
            job = POOL.due
            POOL.due = job.next
        elif POOL.line.first != NULL:
            job = _take_first(&POOL.line)
            POOL.count -= 1
        elif _may_go_aside():
            job = _take_first(&POOL.aside)
            POOL.is_aside = is_aside[0] = True
        else:
            POOL.idle += 1
            if POOL.due != NULL:
                until = timespec_of(POOL.due.at_us)
                pthread_cond_timedwait(&POOL.ready, &POOL.mutex, &until)
            else:
                pthread_cond_wait(&POOL.ready, &POOL.mutex)
            POOL.idle -= 1
    pthread_mutex_unlock(&POOL.mutex)
    return job


cdef void* _pool_thread(void* nothing) noexcept nogil:
    cdef Job* job
    cdef bint is_aside
    while True:
        job = _next_job(&is_aside)
        job.run(job)
        if is_aside:
            pthread_mutex_lock(&POOL.mutex)
            POOL.is_aside = False
            pthread_mutex_unlock(&POOL.mutex)
    return NULL


def pool_threads():
    """(threads of the pool, of those idle)."""
    cdef int threads, idle
    pthread_mutex_lock(&POOL.mutex)
    threads, idle = POOL.threads, POOL.idle
    pthread_mutex_unlock(&POOL.mutex)
    return threads, idle
