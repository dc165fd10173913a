"""Keeps a forked child from waiting for its parent's requests, whose threads it does not have.

F1  A child never destroys a file system of its parent. That would wait for the connections in use, and close the rest.
F2  A child that was forked during a request does not shut down pyarrow's S3 library, which would wait for that request.
    The library's C++ destructors must not run without that, so the child ends as soon as Python has.
"""
from __future__ import annotations

import atexit
import contextlib
import functools
import os
import sys
import weakref
from collections.abc import Iterator

from kudu_storage.process.forks import after_fork_in_child, notice_fork

_requests: dict[object, int] = {}       # with the id of their process
_file_systems: weakref.WeakKeyDictionary[object, object] = weakref.WeakKeyDictionary()


@contextlib.contextmanager
def in_flight() -> Iterator[None]:
    _requests[request := object()] = os.getpid()
    try:
        yield
    finally:
        del _requests[request]


def keep_in_children(owner: object, files: object) -> None:
    """Apply F1 to a file system for as long as its owner lives."""
    _file_systems[owner] = files


@functools.cache
def watch_forks() -> None:
    """Call it after importing pyarrow.fs, so that a fork without Python's hooks is noticed before pyarrow's exit."""
    import ctypes  # noqa: F401  # A child could not import it while a thread of its parent was doing so.

    atexit.register(notice_fork)


def _abandon_parent() -> None:
    if (ctypes := sys.modules.get("ctypes")) is None:
        return
    for files in list(_file_systems.values()):
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(files))
    shut_down = getattr(sys.modules.get("pyarrow.fs"), "ensure_s3_finalized", None)
    if shut_down is not None and set(_requests.values()) - {os.getpid()}:
        atexit.unregister(shut_down)
        atexit.register(_skip_destructors)
        _skip_destructors()     # in case the `atexit` functions are running already


def _skip_destructors() -> None:
    """The function that was registered last runs first, and gets the exit status."""
    libc = sys.modules["ctypes"].CDLL(None)
    libc.on_exit(libc._exit, None)


after_fork_in_child(_abandon_parent)
