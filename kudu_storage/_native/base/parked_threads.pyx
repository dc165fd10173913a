"""Makes a forked child forget the threads that waited for Python's locks, also if its host runs no fork hooks.

CPython links each waiter into a process-wide table, with a node on the waiter's stack. In the child, the C library gives
those stacks to new threads, and the next wait for any lock in the same bucket follows a dangling pointer. `os.fork()`
empties the table; a plain fork(), such as uWSGI's, does not. This package's idle threads are such waiters.
"""

cdef extern from *:
    """
    /* CPython exports it from an internal header. It is weak so that a Python without it can still load this module. */
    extern void _PyParkingLot_AfterFork(void) __attribute__((weak));
    static void kudu_forget_parked_threads(void) {
        if (_PyParkingLot_AfterFork != nullptr) {
            _PyParkingLot_AfterFork();
        }
    }
    """
    void kudu_forget_parked_threads() noexcept nogil

pthread_atfork(NULL, NULL, kudu_forget_parked_threads)
