"""Keeps a forked child from waiting for its parent's requests to an s3:// URL.

Each request shares a lock of pyarrow's, which creating a file system and shutting down need alone. In a child that was
forked during a request, no thread ever releases it.

- A fork waits briefly for the requests in flight, and none begins meanwhile.
- A child never destroys a file system of its parent. That would wait for the connections in use, and close the rest.
- If the lock is stuck, the child uses a spare file system, which its parent has created and never used.
- No child shuts its parent's AWS SDK down. That joins the parent's threads, whose ids the child's may have by then. The
  C++ destructors must not run either, so the child ends after its own C exit handlers and a flush of C's streams.
"""
import _thread
import atexit
import contextlib
import functools
import importlib
import os
import sys
import time
import weakref
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from kudu_storage.common.process.forks import after_fork_in_child, around_fork_in_parent, refuse_fork_without_hooks
from kudu_storage.common.process.process_end import Finalizer
from kudu_storage.common.process.unpatched import original

_FORK_PATIENCE_S: Final = 2.0       # from the beginning of a request, so that a silent store delays few forks
_POLL_S: Final = 0.002


@dataclass(eq=False)
class FileSystems:
    """Those of one address. `spare_pid` is the process that has used the spare, or 0."""

    url: str = field(repr=False)
    root_key: str
    used: Any
    spare: Any
    spare_pid: int = 0


_requests: dict[object, tuple[int, float]] = {}     # the process of each, and when it began
_forking: set[int] = set()                          # threads
_open: weakref.WeakKeyDictionary[object, FileSystems] = weakref.WeakKeyDictionary()
_inherited: set[FileSystems] = set()
# They register the exit handlers that keep a child from shutting the AWS SDK down.
_in_child: list[Callable[[], object]] = []


@contextlib.contextmanager
def in_flight() -> Iterator[None]:
    request = object()
    try:
        while request not in _requests:
            while _forking:
                original(time, "sleep")(_POLL_S)
            _requests[request] = os.getpid(), time.monotonic()
            if _forking:
                del _requests[request]
        yield
    finally:
        _requests.pop(request, None)


def keep_for_children(owner: object, file_systems: FileSystems) -> None:
    """For as long as the owner lives, keep children from destroying its file systems, and offer them the spare."""
    _open[owner] = file_systems


def spare_for(url: str) -> FileSystems | None:
    """Return None if this process can create file systems. Raises OSError if it cannot, and has no spare."""
    _watch_forks()
    refuse_fork_without_hooks()
    if not _is_stuck():
        return None
    for one in _inherited:
        if one.url == url and one.spare_pid in (0, os.getpid()):
            one.spare_pid = os.getpid()
            return one
    raise OSError("this process was forked during a request to a store, so pyarrow cannot connect; restart it")


def _is_stuck() -> bool:
    return any(pid != os.getpid() for pid, _ in list(_requests.values()))


@functools.cache
def _watch_forks() -> None:
    libc = importlib.import_module("ctypes").CDLL(None)
    # The handler that was registered last runs first. Those of on_exit() get the exit status.
    _in_child[:] = (functools.partial(libc.on_exit, libc._exit, None),
                    functools.partial(libc["__cxa_atexit"], libc.fflush, None, None))
    # pyarrow's function would run in children too, and once `atexit` has begun, it is too late to unregister it.
    module = sys.modules["pyarrow.fs"]
    if (shut_down := getattr(module, "ensure_s3_finalized", None)) is not None:     # Some builds of pyarrow lack it.
        atexit.unregister(shut_down)
        Finalizer(module, _end_sdk, shut_down, os.getpid())
    around_fork_in_parent(_before_fork, lambda: _forking.discard(_thread.get_ident()))


def _before_fork() -> None:
    _forking.add(_thread.get_ident())
    while any(pid == os.getpid() and time.monotonic() < began + _FORK_PATIENCE_S
              for pid, began in list(_requests.values())):
        original(time, "sleep")(_POLL_S)


def _abandon_parent() -> None:
    _forking.clear()
    for register in _in_child:
        register()
    for one in set(_open.values()) - _inherited:
        ctypes = sys.modules["ctypes"]
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(one))       # Not even the interpreter's end may destroy it.
        _inherited.add(one)


def _end_sdk(shut_down: Callable[[], None], parent_pid: int) -> None:
    """Shut the AWS SDK down at exit, except in a child, where that would join threads that it lacks."""
    if os.getpid() == parent_pid:
        shut_down()


after_fork_in_child(_abandon_parent)
