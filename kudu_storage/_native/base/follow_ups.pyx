"""Runs work right after a native event loop callback, without waiting for another loop iteration.

A turn of asyncio costs as much as all else that a follower does for a batch. What must not run within its caller, but need
not wait for other sockets, is therefore called when the loop's present callback ends. Our own loops treat all
callbacks of an iteration as one (rpc/core/loop_base.pyx).

- Follow-ups are called in their order, never from within follow_up(). Their exceptions go to the loop's handler.
- For each callback at most FOLLOW_UPS_MAX are called. The rest waits for the next turn, so sockets and timers get theirs.
- Those of follow_up_first() precede all others, and are called as soon as FIRST_MAX of them wait. So responses leave in
  runs: alternating between a handler and the kernel's network stack would slow both down.
"""

cdef extern from *:
    """
    static __thread PyObject* kudu_callback;
    static __thread Py_ssize_t kudu_first_count;
    """
    PyObject* kudu_callback     # a list: the loop whose callback this thread is in, then the follow-ups; NULL: in none
    Py_ssize_t kudu_first_count     # of those at its front that follow_up_first() has added; -1 in run_follow_ups()

cdef enum:
    FOLLOW_UPS_MAX = 64
    FIRST_MAX = 32


cdef bint begin_callback(loop) except -1:
    global kudu_callback, kudu_first_count
    if kudu_callback != NULL:
        return False
    cdef list due = [loop]
    Py_INCREF(due)
    kudu_callback, kudu_first_count = <PyObject*> due, 0
    return True


cdef int _call(loop, callback) except -1:
    try:
        callback()
    except Exception as error:
        loop.call_exception_handler({"message": f"Exception in callback {callback!r}", "exception": error})
    return 0


cdef int run_follow_ups(Py_ssize_t callback_count=1) except -1:
    global kudu_callback, kudu_first_count
    cdef list due = <list> kudu_callback
    cdef Py_ssize_t at = 1
    kudu_first_count = -1
    try:
        while at < len(due) and at <= FOLLOW_UPS_MAX * callback_count:
            at += 1
            _call(due[0], due[at - 1])
    finally:
        kudu_callback = NULL
        Py_DECREF(due)
        while at < len(due):
            due[0].call_soon(due[at])
            at += 1
    return 0


cdef bint is_following_up() noexcept:
    return kudu_callback != NULL and kudu_first_count < 0


cpdef int follow_up(loop, callback) except -1:
    if kudu_callback != NULL and (<list> kudu_callback)[0] is loop:
        (<list> kudu_callback).append(callback)
    else:
        loop.call_soon(callback)
    return 0


cdef int follow_up_first(loop, callback) except -1:
    global kudu_first_count
    if kudu_callback == NULL or (<list> kudu_callback)[0] is not loop or kudu_first_count < 0:
        return _call(loop, callback)
    cdef list due = <list> kudu_callback
    due.insert(kudu_first_count + 1, callback)
    kudu_first_count += 1
    if kudu_first_count == FIRST_MAX:
        while kudu_first_count:
            kudu_first_count -= 1
            _call(loop, due.pop(1))
    return 0


def with_follow_ups(loop, callback):
    cdef bint is_outermost = begin_callback(loop)
    try:
        callback()
    finally:
        if is_outermost:
            run_follow_ups()
