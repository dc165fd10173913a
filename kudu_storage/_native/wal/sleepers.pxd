"""The threads that wait for their appends while another one is the group-commit leader. Call these with the mutex held.

A broadcast would wake all of them after each group, and they would sleep again for the mutex and then for the GIL. Here only
those that are settled wake up, without the mutex. Each wakes two more before it takes the GIL, so that the leader makes one
system call and a busy interpreter delays no wake-up.
"""

cdef extern from * nogil:
    """
    #include <linux/futex.h>
    #include <sys/syscall.h>
    #include <unistd.h>
    #define kudu_sleep_while_zero(word, until) \
        syscall(SYS_futex, word, FUTEX_WAIT_BITSET_PRIVATE, 0, until, NULL, FUTEX_BITSET_MATCH_ANY)
    #define kudu_wake_one(word) syscall(SYS_futex, word, FUTEX_WAKE_PRIVATE, 1)
    """
    long kudu_sleep_while_zero(uint32_t* word, const timespec* until)
    long kudu_wake_one(uint32_t* word)


cdef inline void _wake(Sleeper* sleeper) noexcept nogil:
    """The sleeper may be gone once the word is set. The system call uses only its address."""
    cdef uint32_t* word = &sleeper.is_woken
    store_release(word, 1)
    kudu_wake_one(word)


cdef inline bint _unlist(LogCore* core, Sleeper* sleeper) noexcept nogil:
    cdef Sleeper** place = &core.sleepers
    while place[0] != NULL:
        if place[0] == sleeper:
            place[0] = sleeper.next
            return True
        place = &place[0].next
    return False


cdef inline void sleep_until(LogCore* core, Sleeper* sleeper, int64_t until_us) noexcept nogil:
    """Release the mutex, and return without it when the sleeper is woken or the time has come."""
    cdef timespec until = timespec_of(until_us)
    cdef bint has_left = False
    cdef int i
    sleeper.is_woken, sleeper.children[0], sleeper.children[1] = 0, NULL, NULL
    sleeper.next, core.sleepers = core.sleepers, sleeper
    pthread_mutex_unlock(&core.mutex)
    while not load_acquire(&sleeper.is_woken) and monotonic_us() < until_us:
        kudu_sleep_while_zero(&sleeper.is_woken, &until)
    if not load_acquire(&sleeper.is_woken):
        pthread_mutex_lock(&core.mutex)
        has_left = _unlist(core, sleeper)
        pthread_mutex_unlock(&core.mutex)
    while not has_left and not load_acquire(&sleeper.is_woken):
        kudu_sleep_while_zero(&sleeper.is_woken, NULL)      # The thread that will wake it waits for nothing but a CPU.
    for i in range(2):
        if sleeper.children[i] != NULL:
            _wake(sleeper.children[i])


cdef inline void wake_sleepers(Sleeper* first) noexcept nogil:
    """Wake a list of sleepers that have been taken off the core's."""
    cdef Sleeper* parent = first
    cdef Sleeper* child = first.next
    while child != NULL:
        if parent.children[0] == NULL:
            parent.children[0] = child
        else:
            parent.children[1] = child
            parent = parent.next
        child = child.next
    _wake(first)
