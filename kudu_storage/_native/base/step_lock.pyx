"""Locks for critical sections that a finalizer or a signal handler may re-enter.

The garbage collector runs finalizers at any instruction, in the thread that happens to be there; they may close a tablet
or write to it. With a plain lock such a call waits for its own thread, for ever. StepLock refuses it.

Both are taken, waited for and let go without an instruction of Python in between: no exception of a signal handler
comes between having a lock and knowing of it.
"""
import _thread
import threading

from cpython.exc cimport PyErr_CheckSignals
from libc.math cimport ceil
from posix.time cimport CLOCK_MONOTONIC, clock_gettime, timespec

from kudu_storage._native.base.uninterrupted cimport close_window, open_window

from kudu_storage.errors import CalledWithin


cdef extern from "Python.h":
    ctypedef void* PyThread_type_lock
    ctypedef enum PyLockStatus:
        PY_LOCK_FAILURE
        PY_LOCK_ACQUIRED
        PY_LOCK_INTR
    unsigned long PyThread_get_thread_ident() nogil
    PyThread_type_lock PyThread_allocate_lock() nogil
    void PyThread_free_lock(PyThread_type_lock) nogil
    PyLockStatus PyThread_acquire_lock_timed(PyThread_type_lock, long long microseconds, int intr_flag) nogil
    void PyThread_release_lock(PyThread_type_lock) nogil


cdef double _now() noexcept nogil:
    cdef timespec time
    clock_gettime(CLOCK_MONOTONIC, &time)
    return time.tv_sec + time.tv_nsec * 1e-9


cdef class StepLock:
    """A threading.Lock that raises CalledWithin, instead of deadlocking, if its holder acquires it again."""

    def __cinit__(self, str what not None, *, bint held_long=False):
        """
        Args:
            what: is done under the lock, for the error: "a write to the tablet".
            held_long: a thread that waits for it is at the beginning of a step, and a handler's exception may end
                that: the wait is a window (`interruptible`).
        """
        self._lock = PyThread_allocate_lock()
        if self._lock == NULL:
            raise MemoryError
        self._what = what
        self._is_left = held_long

    def __dealloc__(self):
        if self._lock != NULL:
            if self._owner:
                PyThread_release_lock(self._lock)
            PyThread_free_lock(self._lock)

    cdef int _check(self) except -1:
        if self._owner == PyThread_get_thread_ident():
            raise CalledWithin(f"called from within {self._what} of the same thread",
                               advice="make the call afterwards or from another thread, not from a finalizer")
        return 0

    cdef bint _take(self, double timeout) except -1:
        cdef PyLockStatus status
        cdef long long microseconds = -1
        cdef double end = 0
        self._check()
        status = PyThread_acquire_lock_timed(self._lock, 0, 0)
        if status != PY_LOCK_ACQUIRED:
            if timeout == 0:
                return False
            if timeout > 0:
                end = _now() + timeout
            if self._is_left:
                open_window()
            try:
                while status != PY_LOCK_ACQUIRED:
                    if timeout > 0:
                        microseconds = <long long>ceil(max(end - _now(), 0) * 1e6)
                    with nogil:
                        status = PyThread_acquire_lock_timed(self._lock, microseconds, 1)
                    if status == PY_LOCK_INTR:
                        PyErr_CheckSignals()
                    elif status == PY_LOCK_FAILURE:
                        return False
            finally:
                if self._is_left:
                    close_window()
        self._owner = PyThread_get_thread_ident()
        return True

    def acquire(self, bint blocking=True, double timeout=-1):
        """Raises CalledWithin."""
        return self._take(timeout if blocking else 0)

    cdef int _give_back(self) except -1:
        self._owner = 0
        PyThread_release_lock(self._lock)
        return 0

    def release(self):
        if not self._owner:
            raise RuntimeError("release unlocked lock")
        self._give_back()

    @property
    def is_mine(self):
        """This thread has it."""
        return self._owner == PyThread_get_thread_ident()

    def check(self):
        """Raises CalledWithin if this thread has it."""
        self._check()

    def __enter__(self):
        return self._take(-1)

    def __exit__(self, kind, error, trace):
        self._give_back()


class StepCondition(threading.Condition):
    """A threading.Condition that stays consistent if a signal handler raises in wait(), which is `interruptible`."""

    def __enter__(self):
        return self._lock.__enter__()

    def __exit__(self, *error):
        return self._lock.__exit__(*error)

    def wait(self, timeout=None):
        """As threading.Condition.wait()."""
        if not self._is_owned():
            raise RuntimeError("cannot wait on un-acquired lock")
        waiter = _thread.allocate_lock()
        waiter.acquire()
        self._waiters.append(waiter)
        saved = self._release_save()
        cdef bint woken = False
        try:
            open_window()
            try:
                if timeout is None:
                    woken = waiter.acquire()
                else:
                    woken = waiter.acquire(True, timeout) if timeout > 0 else waiter.acquire(False)
            finally:
                close_window()
        finally:
            self._acquire_restore(saved)
            if not woken and waiter in self._waiters:
                self._waiters.remove(waiter)
        return woken


class StepEvent(threading.Event):
    """A threading.Event that stays consistent if a signal handler raises in wait()."""

    def __init__(self):
        super().__init__()
        self._cond = StepCondition()
