"""Tracks the maintenance operations in progress on each thread, and pauses or cancels them.

An operation (a "step") calls check() between the chunks that it writes. An error raised there is rolled back like any
other (tablet/maintenance/operations.py).
"""
import contextlib
import threading
from collections.abc import Callable, Iterator

from kudu_storage._native.base import interruptible
from kudu_storage.errors import TabletClosed

_threads: list[int] = []        # once for each step
_cancelled: set[int] = set()    # threads whose step is to end
_pauses: dict[int, Callable[[], bool]] = {}     # by thread


@contextlib.contextmanager
def step() -> Iterator[int]:
    """Mark the calling thread as running an operation, and yield the thread's id."""
    me = threading.get_ident()
    _threads.append(me)
    try:
        yield me
    finally:
        _threads.remove(me)
        _cancelled.discard(me)


def is_in_step() -> bool:
    """Return whether the calling thread is inside an operation of any tablet. Used by signal handlers and finalizers.
    """
    return threading.get_ident() in _threads


def stepping_threads() -> set[int]:
    """Return the ids of the threads that are inside an operation, or wait for its locks."""
    return set(_threads)


@contextlib.contextmanager
def pausing(pause: Callable[[], bool]) -> Iterator[None]:
    """Make this thread's check() call `pause` until that returns False. It may wait for a moment each time."""
    me = threading.get_ident()
    _pauses[me] = pause
    try:
        yield
    finally:
        _pauses.pop(me, None)


def cancel(threads: list[int]) -> None:
    """Cancel these threads' operations at their next check()."""
    _cancelled.update(threads)


def withdraw_cancel(threads: list[int]) -> None:
    """Withdraw the cancellation, after these threads' operations have ended."""
    _cancelled.difference_update(threads)


def check() -> None:
    """Raise any exception that a signal handler deferred since the last call, or TabletClosed if this thread is
    cancelled. Waits while its operation is paused.
    """
    interruptible.check()
    me = threading.get_ident()
    while me in _pauses and me not in _cancelled and _pauses[me]():
        pass
    if me in _cancelled:
        raise TabletClosed("the maintenance operation was cancelled because the tablet is closing",
                           advice="Tablet.open()")
