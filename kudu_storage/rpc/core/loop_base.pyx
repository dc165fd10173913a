"""The iterations, callbacks and timers of an asyncio event loop, for servers and for synchronous clients.

- Callbacks run in asyncio's order: those that were ready, those of descriptors, then the timers that are due. One that
  is added during an iteration runs in the next one.
- Follow-ups (_native/base/follow_ups.pyx) run after the callbacks of an iteration. So the writes of all connections
  form one batch for each tablet, and the RPCs of all tablets leave in one system call for each peer.
- An iteration that takes longer than FOLLOW_UP_DELAY_S also runs them in between.
- Python's signal handlers run before the loop waits, even if no Python code has run since their signal.
It relies on these private parts of asyncio: a loop's _ready, _stopping, _closed, _thread_id and hooks for asynchronous
generators, the fields of a Handle, and the selector's table of descriptors.
Runs on one loop's thread.
"""

cdef extern from "Python.h":
    int Py_MakePendingCalls() except -1

cdef extern from "<sys/epoll.h>" nogil:
    enum:
        EPOLLIN
        EPOLLOUT
    ctypedef union epoll_data_t:
        int fd
    struct epoll_event:
        uint32_t events
        epoll_data_t data
    int epoll_wait(int epoll_fd, epoll_event* events, int count_max, int timeout_ms)

cdef enum:
    EVENTS_MAX = 1024           # of one iteration; the kernel reports the others first in the next one
    WAIT_MS_MAX = 24 * 3600 * 1000

cdef double FOLLOW_UP_DELAY_S = 0.005


@cython.final
@cython.freelist(64)
cdef class Handle:
    """A callback that is ready or waits for its time, with the methods of asyncio's Handle and TimerHandle."""
    cdef object callback, context       # callback is None once it is cancelled
    cdef tuple args
    cdef TimerHeap heap                 # None unless it waits there
    cdef Py_ssize_t position            # in that heap
    cdef double when_s
    cdef int64_t number                 # orders timers of the same time

    def __repr__(self):
        return "<Handle cancelled>" if self.callback is None else f"<Handle {self.callback!r}>"

    def cancel(self):
        if self.heap is not None:
            self.heap.remove(self)
        self.callback = self.args = None

    def cancelled(self):
        return self.callback is None

    def when(self):
        return self.when_s

    def get_context(self):
        return self.context


cdef int _run(handle) except -1:
    """Call a handle's callback, unless it is cancelled."""
    if type(handle) is Handle:
        callback, args, context = (<Handle> handle).callback, (<Handle> handle).args, (<Handle> handle).context
    elif type(handle) is AsyncioHandle:     # of a descriptor; its own _run() is Python code
        callback, args, context = handle._callback, handle._args, handle._context
    else:
        if not handle._cancelled:
            handle._run()
        return 0
    if callback is not None:
        PyContext_Enter(context)
        try:
            callback(*args)
        finally:
            PyContext_Exit(context)
    return 0


cdef Handle _new_handle(loop, callback, tuple args, context):
    if loop._closed:
        raise RuntimeError("Event loop is closed")
    cdef Handle handle = Handle.__new__(Handle)
    handle.callback, handle.args = callback, args
    handle.context = PyContext_CopyCurrent() if context is None else context
    return handle


cdef inline bint _precedes(Handle one, Handle other) noexcept:
    return one.when_s < other.when_s or (one.when_s == other.when_s and one.number < other.number)


@cython.final
@cython.internal
cdef class TimerHeap:
    """A binary heap whose timers know their positions, so that a cancelled one leaves at once.

    Its methods allocate no container and free no timer, so no finalizer can cancel a timer while they run.
    """
    cdef list timers
    cdef int64_t added_count

    def __cinit__(self):
        self.timers = []

    cdef int add(self, Handle timer) except -1:
        self.timers.append(timer)
        self.added_count += 1
        timer.heap, timer.number = self, self.added_count
        return self.settle(timer, len(self.timers) - 1)

    cdef int remove(self, Handle timer) except -1:
        cdef Handle last = self.timers.pop()
        timer.heap = None
        return 0 if last is timer else self.settle(last, timer.position)

    cdef int settle(self, Handle timer, Py_ssize_t at) except -1:
        """Put a timer at a free position, or as far above or below it as the order requires."""
        cdef list timers = self.timers
        cdef Py_ssize_t child
        while at and _precedes(timer, <Handle> timers[(at - 1) // 2]):
            self.place(<Handle> timers[(at - 1) // 2], at)
            at = (at - 1) // 2
        while 2 * at + 1 < len(timers):
            child = 2 * at + 1
            if child + 1 < len(timers) and _precedes(<Handle> timers[child + 1], <Handle> timers[child]):
                child += 1
            if not _precedes(<Handle> timers[child], timer):
                break
            self.place(<Handle> timers[child], at)
            at = child
        return self.place(timer, at)

    cdef inline int place(self, Handle timer, Py_ssize_t at) except -1:
        self.timers[at], timer.position = timer, at
        return 0

    cdef Handle first(self):
        return <Handle> self.timers[0] if self.timers else None


cdef class LoopBase:
    cdef public object _ready           # a deque; asyncio adds its own handles to it, also from other threads
    cdef public bint _stopping, _closed
    cdef public object _thread_id, _poll
    cdef TimerHeap timers
    cdef dict keys                      # the selector's, by descriptor
    cdef int epoll_fd

    def __init__(self, selector, poll=None):
        self.timers, self.keys, self._poll = TimerHeap(), selector._fd_to_key, poll
        self.epoll_fd = selector.fileno() if poll is None else -1

    def is_closed(self):
        return self._closed

    def stop(self):
        self._stopping = True

    def time(self):
        return loop_time(None)

    def call_soon(self, callback, *args, context=None):
        handle = _new_handle(self, callback, args, context)
        self._ready.append(handle)
        return handle

    def call_later(self, double delay, callback, *args, context=None):
        return self.add_timer(loop_time(None) + delay, _new_handle(self, callback, args, context))

    def call_at(self, double when, callback, *args, context=None):
        return self.add_timer(when, _new_handle(self, callback, args, context))

    cdef Handle add_timer(self, double when_s, Handle timer):
        timer.when_s = 0 if isnan(when_s) else when_s       # NaN would break the order of all others
        self.timers.add(timer)
        return timer

    def _cancel_timers(self):
        while self.timers.first() is not None:
            self.timers.first().cancel()

    def run_forever(self):
        if self._closed:
            raise RuntimeError("Event loop is closed")
        if self._thread_id is not None or asyncio_events._get_running_loop() is not None:
            raise RuntimeError("this event loop, or another one in this thread, is already running")
        first_iteration, finalizer = get_asyncgen_hooks()
        try:
            self._thread_id = <unsigned long> PyThread_get_thread_ident()
            set_asyncgen_hooks(self._asyncgen_firstiter_hook, self._asyncgen_finalizer_hook)
            asyncio_events._set_running_loop(self)
            self.iterate()
            while not self._stopping:
                self.iterate()
        finally:
            self._stopping, self._thread_id = False, None
            asyncio_events._set_running_loop(None)
            set_asyncgen_hooks(first_iteration, finalizer)

    cdef int iterate(self) except -1:
        Py_MakePendingCalls()       # Signal handlers must run before the loop waits.
        cdef int wait_ms = self.wait_ms()
        if self._poll is None:
            self.epoll(wait_ms)
        else:
            for fd, events in self._poll(None if wait_ms < 0 else wait_ms):
                self.make_ready(fd, events)
        cdef double now_s = loop_time(None)
        cdef Handle timer = self.timers.first()
        while timer is not None and timer.when_s <= now_s + 1e-9:
            self.timers.remove(timer)
            self._ready.append(timer)
            timer = self.timers.first()
        cdef Py_ssize_t left = len(self._ready)
        while left:
            left -= self.run_ready(left)
        return 0

    cdef int wait_ms(self) except -2:
        cdef Handle timer = self.timers.first()
        if len(self._ready) or self._stopping:
            return 0
        if timer is None:
            return -1
        return <int> ceil(min(max((timer.when_s - loop_time(None)) * 1e3, 0.0), <double> WAIT_MS_MAX))

    cdef int epoll(self, int wait_ms) except -1:
        """Wait for descriptors, and make their callbacks ready."""
        cdef epoll_event[EVENTS_MAX] events
        cdef int at, count
        with nogil:
            count = epoll_wait(self.epoll_fd, events, EVENTS_MAX, wait_ms)
        if count < 0:
            if errno != EINTR:
                PyErr_SetFromErrno(OSError)
            return PyErr_CheckSignals()
        for at in range(count):
            self.make_ready(events[at].data.fd, events[at].events)
        return 0

    cdef int make_ready(self, fd, uint32_t events) except -1:
        """An error or a hang-up counts for both directions. poll() and epoll use the same bits."""
        key = self.keys.get(fd)
        if key is not None:
            reader, writer = key.data
            if reader is not None and events & ~EPOLLOUT:
                self._ready.append(reader)
            if writer is not None and events & ~EPOLLIN:
                self._ready.append(writer)
        return 0

    cdef Py_ssize_t run_ready(self, Py_ssize_t count_max) except -1:
        """Run some of the callbacks that are ready, then their follow-ups. Returns the number of callbacks."""
        cdef double end_s = loop_time(None) + FOLLOW_UP_DELAY_S
        cdef Py_ssize_t count = 0
        cdef bint is_outermost = begin_callback(self)
        handle = None
        try:
            try:
                while count < count_max and (not count or loop_time(None) < end_s):
                    count += 1
                    handle = self._ready.popleft()
                    _run(handle)
            finally:
                if is_outermost:
                    run_follow_ups(count)
        except (SystemExit, KeyboardInterrupt):
            raise
        except BaseException as error:
            self.call_exception_handler({"message": f"Exception in callback {handle!r}", "exception": error})
        return count
