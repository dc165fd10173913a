"""Faster startup and exit for this package's own processes: the command, and the supervisor of a local cluster.

Nothing here has an effect in a program that imports the package, since its interpreter is not ours to tune.
"""
import atexit
import contextlib
import gc
import os
import sys
from collections.abc import Iterator

_is_claimed = False
_delays: set[object] = set()


def claim() -> None:
    """Declare that the process runs no other program's code. Call it before most imports."""
    global _is_claimed
    if _is_claimed:
        return
    _is_claimed = True
    atexit.register(gc.freeze)      # the interpreter would search all objects for cycles several times before it ends


def is_claimed() -> bool:
    return _is_claimed


@contextlib.contextmanager
def importing() -> Iterator[None]:
    """Hide the modules imported in this block from the garbage collector, because they are never freed."""
    if not _is_claimed or not gc.isenabled():
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


@contextlib.contextmanager
def delaying_exit() -> Iterator[None]:
    """Mark a call that a library would wait for at exit, although its caller no longer does."""
    _delays.add(delay := object())
    try:
        yield
    finally:
        _delays.discard(delay)


def exit_if_delayed(code: int) -> None:
    """End the process without its `atexit` functions if such a call is in progress. Its work must be finished."""
    if _is_claimed and _delays:
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(OSError, ValueError):
                stream.flush()
        os._exit(code)
