"""Critical sections that an exception from a signal handler cannot interrupt.

Python runs signal handlers in the main thread, between any two instructions, and what they raise (KeyboardInterrupt,
SystemExit, a soft time limit) comes out there. A change of files and memory that belong together must not end so:

    with uninterrupted:
        ...                         # a step
        with interruptible:
            ...                     # a wait: all is consistent here, and no lock is held that a handler's calls need
        interruptible.check()       # between two parts of a long step that can be undone here

- Handlers of Python that are called while the block runs are noted, and run once it is whole, in their order. The first
  exception of theirs is raised where the block ends.
- What a handler raises before the block begins is raised there, and the block does not begin.
- Handlers stay as others see them before and after: the same object, and the same handler, flags and mask of
  sigaction(). A handler that was installed in C also stays during the block, and is not deferred. If it calls Python's,
  as those of polars and faulthandler do, that one is deferred.
- Blocks may be nested; the outermost counts. In other threads they do nothing: no handler runs there.
- A window (`interruptible`) lets handlers run at once, and what was noted before. It counts where it is directly within
  the outermost block, or within the outermost of another window: a step that calls another step needs that one whole,
  its waits too.
- What a handler calls from within a window has blocks of its own.
- Python drops an exception that leaves __del__. What a handler raises at the start of a `finalizer`, and a
  KeyboardInterrupt or SystemExit within it, is raised after it instead: in the next Python code outside a block.
- Under gevent blocks do nothing: greenlets would enter and leave them in any order.

Waits for disks and other threads belong outside, or into windows: Ctrl-C does not end what is inside.
"""

cdef extern from "Python.h":
    unsigned long PyThread_get_thread_ident() nogil
    void *PyEval_GetFrame()
    int Py_AddPendingCall(int (*function)(void *) except -1, void *argument)
    ctypedef PyObject* (*PyCFunction)(PyObject *, PyObject *)
    PyCFunction PyCFunction_GetFunction(object) except NULL
    PyObject *PyCFunction_GetSelf(object) except? NULL
    int PyCFunction_GetFlags(object) except -1
    int METH_O


cdef extern from *:
    """
    static inline void kudu_release(PyObject *owned) { Py_DECREF(owned); }
    """
    void _release "kudu_release"(PyObject *)


cdef extern from "signal.h" nogil:
    int NSIG
    int SIG_BLOCK
    struct sigaction_t "sigaction":
        void (*sa_handler)(int) noexcept
        sigset_t sa_mask
        int sa_flags
    int sigemptyset(sigset_t *signals)
    int sigaddset(sigset_t *signals, int signum)
    int sigaction(int signum, const sigaction_t *act, sigaction_t *old)


# What the main thread alone touches.
cdef unsigned long _main_thread = threading.main_thread().ident
cdef bint _stands_in = False    # a block is open, and _note is called for the handlers of Python
cdef int _depth = 0             # of blocks around this instruction, as far as the next window; 0: handlers run at once
cdef list _outer = []           # for each open window, the depth around it
cdef list _noted = []           # signals, and exceptions that finalizers put off
cdef object _put_off = None     # such an exception, until the interpreter calls _raise_put_off()
cdef object _wake = None        # is called when something is added to _noted
cdef dict _handlers = {}        # for whom _note stands in, by signal
cdef bint _was_seen = False     # a handler ran in a window, and may have asked for one: then _handlers stay
cdef sigaction_t _usual         # the disposition that signal.signal() sets; all zero until it is known
cdef bint _knows_usual = False
cdef set _unusual = set()       # the signals in _handlers that had another one
cdef bint _had_window = False   # in this block, so other code may have changed a disposition
# Python 3.14 runs handlers between a with statement's __enter__ and its body, and calls no __exit__ if one raises there
# (CPython's gh-148874). So _note must know the frame and the instruction that entered the innermost window.
cdef void *_entered_frame = NULL
cdef object _entered_at = None


def _note_fork():
    """The thread that forked is the child's main thread, and it is in the blocks that it was in."""
    global _main_thread, _put_off
    _main_thread, _put_off = PyThread_get_thread_ident(), None


os.register_at_fork(after_in_child=_note_fork)


cpdef bint threads_are_greenlets() except -1:
    """Whether gevent or eventlet has patched Python's threads."""
    return _thread.get_ident() != PyThread_get_thread_ident()


def _note(signum, frame):
    """Stands in for the handlers of Python while a block runs.

    A handler that was called in a window may have seen this one, and put it back later on.
    """
    global _was_seen
    if not _depth:
        _was_seen = True
        handler = _handlers.get(signum)
        is_before_body = <void *>frame == _entered_frame and frame.f_lasti == _entered_at
        try:
            if handler is not None:
                handler(signum, frame)
        except BaseException:
            if is_before_body:
                close_window()
            raise
    elif signum not in _noted:
        _noted.append(signum)
        if _wake is not None:
            _wake()


# -- the handlers of Python --------------------------------------------------------------------------------------------
cdef object _set = _signal.signal
cdef object _getsignal = _signal.getsignal
cdef list _numbers = list(range(NSIG))
cdef object _default = _signal.SIG_DFL
# All signals are asked for in each block. Called as the interpreter calls it, that costs a fifth.
cdef PyCFunction _get_function = NULL
cdef PyObject *_get_self = NULL
if PyCFunction_GetFlags(_getsignal) == METH_O:
    _get_function, _get_self = PyCFunction_GetFunction(_getsignal), PyCFunction_GetSelf(_getsignal)


cdef inline object _get(object signum):
    cdef PyObject *found
    if _get_function == NULL:
        return _getsignal(signum)
    found = _get_function(_get_self, <PyObject *>signum)
    if found == NULL:
        return _getsignal(signum)       # raises the same again
    handler = <object>found
    _release(found)
    return handler


cdef int _next_handled(int after) except -1:
    """Return the next signal that has a handler of Python, or 0. Nearly all have none, so this loop is kept tight."""
    cdef int number
    for number in range(after + 1, NSIG):
        handler = _get(<object>PyList_GET_ITEM(_numbers, number))
        if handler is not _default and PyCallable_Check(handler):
            return number
    return 0


cdef bint _is_usual(const sigaction_t *action) noexcept:
    # The rest of a sigset_t is undefined.
    return (_knows_usual and action.sa_handler == _usual.sa_handler and action.sa_flags == _usual.sa_flags
            and memcmp(&action.sa_mask, &_usual.sa_mask, NSIG // 8) == 0)


cdef int _replace(object signum, object handler) except -1:
    """Set Python's handler and keep the disposition. Returns whether that is an unusual one.

    signal.signal() also overwrites the disposition, and nothing else sets Python's handler. Until a handler of C is
    back, this thread blocks the signal. Only another thread can take it in that instant, and gives it to Python.
    """
    global _knows_usual
    cdef int number = signum
    cdef sigaction_t before
    cdef sigset_t only, mask
    PyErr_CheckSignals()        # or _set() would run handlers, after `before` was read and with the signal blocked
    if sigaction(number, NULL, &before) != 0 or _is_usual(&before):
        _set(signum, handler)
        return False
    cdef bint is_foreign = not _knows_usual or before.sa_handler != _usual.sa_handler
    if is_foreign:
        sigemptyset(&only)
        sigaddset(&only, number)
        pthread_sigmask(SIG_BLOCK, &only, &mask)
    try:
        _set(signum, handler)
        if sigaction(number, &before, NULL if _knows_usual else &_usual) == 0:
            _knows_usual = True
    finally:
        if is_foreign:
            pthread_sigmask(SIG_SETMASK, &mask, NULL)
    return True


cdef int _stand_in(object signum, object handler) except -1:
    cdef bint is_unusual = _replace(signum, _note)
    _handlers[signum] = handler
    if is_unusual:
        _unusual.add(signum)
    return 0


cdef int _put_back(object signum, object handler) except -1:
    if _had_window or (_unusual and signum in _unusual):
        _replace(signum, handler)
        _unusual.discard(signum)
    else:
        _set(signum, handler)       # saves a system call
    return 0


cdef object _put_all_back():
    """The first exception of a handler that ran meanwhile, or None."""
    cdef object first = None
    for signum, handler in _handlers.items():
        while _get(signum) is _note:            # else the block's code has set another one
            try:
                _put_back(signum, handler)
            except BaseException as error:      # of another signal's handler: this one is not back yet
                first = first or error
    return first


cdef object _call_noted(object first):
    """The handlers of what was noted. `first`, or the first exception of theirs, or None."""
    cdef list noted = [(cause, None if isinstance(cause, BaseException) else _handlers[cause]) for cause in _noted]
    cdef object frame = <object>PyEval_GetFrame() if PyEval_GetFrame() != NULL else None
    _noted.clear()
    for cause, handler in noted:
        try:
            if handler is None:
                raise cause
            handler(cause, frame)
        except BaseException as error:
            first = first or error
    return first


cdef object _end():
    """Of the outermost block. The first exception of a handler that ran on the way, or None."""
    global _depth, _stands_in, _had_window
    cdef object first = _put_all_back()
    _stands_in = _had_window = False
    _depth = 0
    if _noted:
        first = _call_noted(first)
    if not _was_seen and not _stands_in:
        _handlers.clear()
    return first


# -- blocks ------------------------------------------------------------------------------------------------------------
cdef class Uninterrupted:
    """The type of the singleton `uninterrupted`."""

    def __enter__(self):
        global _depth, _stands_in, _main_thread
        cdef int number = 0
        if PyThread_get_thread_ident() != _main_thread:
            return
        if _stands_in:
            _depth += 1
            return
        if threads_are_greenlets():
            return
        PyErr_CheckSignals()
        _depth = 1
        # From here on: the garbage collector may run a finalizer below that has a block of its own, whose end must not put
        # the handlers back.
        _stands_in = True
        try:
            while number := _next_handled(number):
                if (handler := _get(number)) is not _note:
                    _stand_in(number, handler)
        except BaseException as error:
            if isinstance(error, ValueError) and not _handlers:
                # `threading` was first imported by another thread than Python's main one, which it took for that.
                _main_thread, _depth, _stands_in = 0, 0, False
                return
            _end()
            raise

    def __exit__(self, kind=None, error=None, trace=None):
        global _depth, _stands_in
        if PyThread_get_thread_ident() != _main_thread or _depth == 0:
            return
        if _depth > 1:
            _depth -= 1
            return
        cdef object first = None
        if not _outer:
            first = _end()
        else:                           # within a window
            _depth = 0
            if _noted:
                first = _call_noted(None)
        if first is not None:
            raise first


cdef object _default_int_handler = _signal.default_int_handler


cdef class NotReentered(Uninterrupted):
    """The type of `not_reentered`, for a short step that tolerates KeyboardInterrupt but no call from a signal handler.

    It is `uninterrupted` if the program has handlers of its own. Otherwise it does nothing, and costs no system call.
    """

    def __enter__(self):
        cdef int number = 0
        if PyThread_get_thread_ident() != _main_thread:
            return
        if not _stands_in:
            while number := _next_handled(number):
                if _get(number) is not _default_int_handler:
                    break
            else:
                return
        Uninterrupted.__enter__(self)


# -- windows -----------------------------------------------------------------------------------------------------------
cdef void _mark_seen() noexcept:
    global _was_seen
    _was_seen = True


cdef int open_window() except -1:
    """As `with interruptible:`. Each open_window() that returned is followed by close_window(), in the same thread.
    Nothing of Python may run between a wait's success and close_window(): what was waited for would be lost to an
    exception.
    """
    global _depth, _had_window
    cdef object first
    if not _stands_in or PyThread_get_thread_ident() != _main_thread:
        return 0
    _had_window = True
    _outer.append(_depth)
    if _depth == 1:
        _depth = 0
        if not _noted:
            return 0
        _mark_seen()
        first = _call_noted(None)
        if first is not None:
            _depth = _outer.pop()
            raise first
    return 0


cdef int close_window() except -1:
    global _depth, _entered_frame
    if _stands_in and PyThread_get_thread_ident() == _main_thread and _outer:
        _depth, _entered_frame = _outer.pop(), NULL
    return 0


cdef class Interruptible:
    """The type of the singleton `interruptible`."""

    def __enter__(self):
        global _entered_frame, _entered_at
        open_window()
        if _stands_in and PyThread_get_thread_ident() == _main_thread:
            _entered_frame = PyEval_GetFrame()
            if _entered_frame != NULL:
                _entered_at = (<object>_entered_frame).f_lasti

    def __exit__(self, kind=None, error=None, trace=None):
        close_window()

    def check(self):
        """Run the handlers that wait, if a window counted here. Raises what they raise."""
        open_window()
        try:
            PyErr_CheckSignals()
        finally:
            close_window()

    def call_when_due(self, wake):
        """From now on call `wake` when a handler waits for the outermost block to end; None: no longer.

        This is for a wait that cannot be a window because it holds something that the handler may need. `wake` is
        called at any instruction, and should only make that wait return.
        """
        global _wake
        if PyThread_get_thread_ident() == _main_thread and _depth == 1:
            _wake = wake
            if wake is not None and _noted:
                wake()


# -- finalizers --------------------------------------------------------------------------------------------------------
cdef int _raise_put_off(void *unused) except -1:
    """The interpreter calls this in the main thread, where it would run a handler."""
    global _put_off
    error, _put_off = _put_off, None
    if error is None:
        return 0
    if not _depth:
        raise error
    _noted.append(error)
    if _wake is not None:
        _wake()
    return 0


def finalizer(method):
    """A decorator for each __del__ that is written in Python."""
    @functools.wraps(method)
    def finalize(self):
        global _put_off
        if PyThread_get_thread_ident() != _main_thread:
            return method(self)
        first, _put_off = _put_off, None        # of the finalizer before, with no Python code since
        try:
            PyErr_CheckSignals()                # a signal that came in native code would cut the method's first line
        except BaseException as error:
            first = first or error
        try:
            method(self)
        except (KeyboardInterrupt, SystemExit) as error:
            first = first or error
        finally:
            if first is not None:
                _put_off = first
                Py_AddPendingCall(_raise_put_off, NULL)
    return finalize


uninterrupted = Uninterrupted()
not_reentered = NotReentered()
interruptible = Interruptible()
