"""The package's background threads, which are the operating system's, whatever gevent has patched.

A greenlet would stand still in a process that never runs gevent's loop, such as gunicorn's master, would hold up that
loop during disk I/O, and would go on in a forked child. These threads must not wait for anything of gevent's, so they
share only `_thread.RLock`s and the locks of step_lock.pyx with the program. A program does not wait for them at exit.
"""
import _thread
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Final

from kudu_storage._native.base import Gate, StepEvent, threads_are_greenlets
from kudu_storage.common.process.forks import after_fork_in_child
from kudu_storage.common.process.unpatched import original
from kudu_storage.errors import Unsupported

_running: dict[int, Thread | None] = {}     # by the system's identifier
after_fork_in_child(_running.clear)
_TIMER_THREADS_MAX: Final = 8
_timing: set[IdleTimer] = set()     # those that have a thread
after_fork_in_child(_timing.clear)


def new_lock() -> _thread.LockType:
    """Return a lock that is not reentrant, and that no greenlet holds while it yields."""
    lock: _thread.LockType = original(_thread, "allocate_lock")()
    return lock


def sleep(seconds: float) -> None:
    """Unlike time.sleep(), this yields only in a thread that runs greenlets."""
    Gate().wait(seconds)


def start_thread(function: Callable[[], object]) -> None:
    """Unlike Thread.start(), this does not wait, so a finalizer or a lock's holder may call it. Raises RuntimeError."""
    original(_thread, "start_new_thread")(_run, (function, None))


def is_background_thread() -> bool:
    """Return whether this module has started the current thread."""
    return system_ident() in _running


def refuse_eventlet() -> None:
    """It replaces even the locks that exist, so none would be left that the system's threads can share."""
    if (patcher := sys.modules.get("eventlet.patcher")) is not None and patcher.is_monkey_patched("thread"):
        raise Unsupported("shared=True does not work with eventlet's threads",
                          advice="gevent, or eventlet.monkey_patch(thread=False)")


def current_thread() -> Thread | None:
    return _running.get(system_ident())


class Thread:
    """Like a daemon `threading.Thread`, which it is unless gevent has patched those."""

    def __init__(self, target: Callable[[], object], name: str) -> None:
        self._target: Callable[[], object] | None = target
        self._name = name
        self._ended = StepEvent()
        self._thread: threading.Thread | None = None
        self._pid = os.getpid()

    def start(self) -> None:
        """Raises RuntimeError."""
        arguments, self._target = (self._target, self), None
        if threads_are_greenlets():
            original(_thread, "start_new_thread")(_run, arguments)
        else:
            self._thread = threading.Thread(target=_run, args=arguments, name=self._name, daemon=True)
            self._thread.start()

    def is_alive(self) -> bool:
        if self._thread is not None:
            return self._thread.is_alive()
        return self._pid == os.getpid() and not self._ended.is_set()

    def join(self, timeout: float | None = None) -> None:
        if self._thread is not None:
            self._thread.join(timeout)
        elif self.is_alive():
            self._ended.wait(timeout)


class Timer(Thread):
    """Like a daemon `threading.Timer`."""

    def __init__(self, interval_s: float, function: Callable[[], object], name: str) -> None:
        cancelled = self._cancelled = Gate()
        super().__init__(lambda: cancelled.wait(interval_s) or function(), name)

    def cancel(self) -> None:
        self._cancelled.release()


class IdleTimer:
    """Calls a function once `restart()` has not been called for `interval_s`. It has a thread only until then."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._due_at = 0.0
        self._cancelled = Gate()

    def restart(self, function: Callable[[], object]) -> bool:
        """Return False if it gets no thread, as when many others have one. Callers take turns, with one function."""
        self._due_at = time.monotonic() + self._interval_s
        if self not in _timing:
            if len(_timing) >= _TIMER_THREADS_MAX:
                return False
            _timing.add(self)
            try:
                start_thread(lambda: self._run(function))
            except RuntimeError:
                _timing.discard(self)
                return False
        return True

    def cancel(self) -> None:
        """End the timer for good. This does not wait for a call that has begun."""
        self._cancelled.release()

    def _run(self, function: Callable[[], object]) -> None:
        try:
            while not (is_cancelled := self._cancelled.wait(self._due_at - time.monotonic())) \
                    and time.monotonic() < self._due_at:
                pass
        finally:
            _timing.discard(self)       # First, so that the call follows any restart() that found it running.
        if not is_cancelled:
            function()


def system_ident() -> int:
    """Return the identifier of the system's thread, which all of its greenlets share."""
    return int(original(_thread, "get_ident")())


def _run(function: Callable[[], object], thread: Thread | None) -> None:
    ident = system_ident()
    _running[ident] = thread
    try:
        function()
    finally:
        _running.pop(ident, None)
        if thread is not None:
            thread._ended.set()
