"""Lets SIGTERM close the process's logs and tablets, and so archive them, before it takes its default action.

- Only the default action is replaced. A handler of the program, or SIG_IGN, takes precedence whenever it is set, and
  `signal.getsignal()` still returns SIG_DFL. Setting SIG_DFL again, as uvicorn does before it raises the signal anew,
  brings this action back.
- The program's threads run on until the process dies. Their writes are either archived or refused.
- The handler is in C, since one in Python needs the main thread both to be installed and to run. It wakes a thread.
- A forked child has the default action until it has something of its own to close.
"""
import _signal  # type: ignore[import-not-found]
import _thread
import contextlib
import ctypes
import faulthandler
import functools
import os
import select
import signal
import sys
import threading
import time
from typing import Final, NoReturn

from kudu_storage.common.process import process_end
from kudu_storage.common.process.forks import PerProcess, after_fork_in_child, around_fork_in_parent
from kudu_storage.common.process.unpatched import original
from kudu_storage.errors import KuduStorageError

# Sessions may wait for a transaction or a cluster. That must not hold up the rows that are acknowledged.
_SESSIONS_PATIENCE_S: Final = 2.0
_disposition: Final = ctypes.PYFUNCTYPE(ctypes.c_size_t, ctypes.c_int)(("PyOS_getsig", ctypes.pythonapi))
_lock: Final = PerProcess(_thread.RLock).get    # It guards the pipe and the signal's disposition.
_pipe: list[int] = []           # It is never read, so it is readable from the first SIGTERM on.
_handler: int | None = None     # the address of the handler
_masks: dict[int, set[int]] = {}        # of the threads that are forking


def close_on_sigterm() -> None:
    """Make it so for the rest of this process and its forks. Any thread may call it. It never returns after SIGTERM."""
    with _lock():
        _install_hooks()
    _watch()
    _await_death()


@functools.cache
def _install_hooks() -> None:
    set_handler = _signal.signal

    @functools.wraps(set_handler)
    def set_and_catch(number: int, handler: object, /) -> object:
        with _lock():
            previous = set_handler(number, handler)
            # Process 1 survives the signal that it raises next, so uvicorn goes on to an ordinary exit there.
            if number == signal.SIGTERM and os.getpid() != 1:
                _catch()
        return previous

    _signal.signal = set_and_catch      # signal.signal() looks it up at each call.
    process_end.when_finalizer_is_added(_watch)
    process_end.at_process_end(flush=_await_death, end=lambda: None)
    process_end.at_worker_end(_await_death)
    # A child that got the signal before its hook had run would write to its parent's pipe.
    around_fork_in_parent(_block, _unblock)
    after_fork_in_child(_leave_parent)


def _watch() -> None:
    """Without descriptors or a thread, the next opening tries again."""
    with _lock(), contextlib.suppress(OSError, RuntimeError), contextlib.ExitStack() as undo:
        if not _pipe:
            undo.callback(_close_pipe)
            _pipe[:] = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
            original(_thread, "start_new_thread")(lambda: _has_come(timeout_ms=None) and _close_and_die(), ())
            undo.pop_all()
            _catch()


def _catch() -> None:
    global _handler
    if _pipe and _disposition(signal.SIGTERM) == signal.SIG_DFL:
        faulthandler.unregister(signal.SIGTERM)     # Otherwise it would take its handler for installed.
        # With this limit, the handler writes a line without looking at any thread's stack.
        faulthandler.register(signal.SIGTERM, _pipe[1], max_threads=-1)
        _handler = _disposition(signal.SIGTERM)


def _has_come(timeout_ms: int | None) -> bool:
    poll = original(select, "poll")()
    poll.register(_pipe[0], select.POLLIN)
    return any(events & select.POLLIN for _, events in poll.poll(timeout_ms))


def _await_death() -> None:
    """After SIGTERM, keep this thread from opening a store, and from ending the process before all are closed."""
    while _pipe and _has_come(timeout_ms=0):
        original(time, "sleep")(1)


def _close_and_die() -> NoReturn:
    try:
        # The writes that are refused from now on are no failures of the program.
        in_main, in_thread = sys.excepthook, threading.excepthook
        sys.excepthook = lambda kind, *rest: issubclass(kind, KuduStorageError) or in_main(kind, *rest)
        threading.excepthook = lambda ended: issubclass(ended.exc_type, KuduStorageError) or in_thread(ended)
        with contextlib.suppress(RuntimeError):
            original(_thread, "start_joinable_thread")(process_end.end_sessions).join(_SESSIONS_PATIENCE_S)
        while process_end.call_finalizers():        # An opening may have been in progress.
            pass
        faulthandler.unregister(signal.SIGTERM)
        signal.raise_signal(signal.SIGTERM)
    finally:
        os._exit(128 + signal.SIGTERM)      # The default action spares process 1.


def _block() -> None:
    _masks[threading.get_ident()] = _signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})


def _unblock() -> None:
    if signal.SIGTERM not in _masks.pop(threading.get_ident(), ()):
        _signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})


def _leave_parent() -> None:
    if _disposition(signal.SIGTERM) == _handler:
        faulthandler.unregister(signal.SIGTERM)
    _close_pipe()
    _unblock()


def _close_pipe() -> None:
    while _pipe:
        os.close(_pipe.pop())
