"""Keeps the program's threads and forked children from waiting for the requests to an s3:// URL.

Each request shares a lock of pyarrow's, which creating a file system and shutting down need alone. pyarrow waits for
it while it holds the GIL. And in a child that was forked during a request, no thread ever releases it.

- A file system is created, and the AWS SDK shut down, only while no request is in flight. So that this is rare, the
  stores of one address share their file system.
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
from kudu_storage.common.process.process_end import after_finalizers
from kudu_storage.common.process.unpatched import original

_PATIENCE_S: Final = 2.0        # from the beginning of a request, so that a silent store delays few forks and requests
_POLL_S: Final = 0.002


@dataclass(eq=False)
class FileSystems:
    """Those of one URL and environment. `spare_pid` is the process that has used the spare, or 0."""

    name: object = field(repr=False)
    root_key: str
    used: Any
    spare: Any
    spare_pid: int = 0


_requests: dict[tuple[int, int], float] = {}        # when each began, by its process and thread
_exclusive: set[tuple[int, int]] = set()            # the requests that need pyarrow's lock alone
_forking: set[int] = set()                          # threads
_open: weakref.WeakKeyDictionary[object, FileSystems] = weakref.WeakKeyDictionary()
_inherited: set[FileSystems] = set()
# They register the exit handlers that keep a child from shutting the AWS SDK down.
_in_child: list[Callable[[], object]] = []


@contextlib.contextmanager
def in_flight() -> Iterator[None]:
    request = os.getpid(), _thread.get_ident()
    try:
        while request not in _requests:
            while _must_wait():
                original(time, "sleep")(_POLL_S)
            _requests[request] = time.monotonic()
            if _must_wait():
                del _requests[request]
        yield
    finally:
        _requests.pop(request, None)


def _must_wait() -> bool:
    """New requests let a fork go first, and also a call that needs the lock alone, unless a slow one holds that up."""
    return bool(_forking) or (bool(_exclusive) and all(
        request in _exclusive or time.monotonic() < began + _PATIENCE_S for request, began in _requests.copy().items()))


@contextlib.contextmanager
def alone() -> Iterator[None]:
    """Wait, without the GIL, until no other request is in flight. None begins during the block."""
    _exclusive.add(request := (os.getpid(), _thread.get_ident()))
    try:
        while _requests.keys() - _exclusive:
            original(time, "sleep")(_POLL_S)
        yield
    finally:
        _exclusive.discard(request)


def file_system_for(owner: object, url: str, connect: Callable[[], tuple[str, Any, Any]]) -> tuple[Any, str]:
    """Return a file system and the key of the URL's root. While the owner lives, other stores and children may use it.

    `connect` returns that key and two new file systems. Raises OSError if this process can create none.
    """
    refuse_fork_without_hooks()
    name = url, {variable: value for variable, value in os.environ.items() if variable.startswith("AWS_")}
    if not any(pid != os.getpid() for pid, _ in _requests.copy()):
        own = [one for one in _open.values() if one.name == name and one not in _inherited]
        _open[owner] = one = own[0] if own else FileSystems(name, *connect())
        return one.used, one.root_key
    for one in _inherited:
        if one.name == name and one.spare_pid in (0, os.getpid()):
            one.spare_pid = os.getpid()
            return one.spare, one.root_key
    raise OSError("this process was forked during a request to a store, so pyarrow cannot connect; restart it")


@functools.cache
def manage_sdk() -> None:
    """Watch forks from now on, and shut the AWS SDK down only after the last log has been closed."""
    libc = importlib.import_module("ctypes").CDLL(None)
    # The handler that was registered last runs first. Those of on_exit() get the exit status.
    _in_child[:] = (functools.partial(libc.on_exit, libc._exit, None),
                    functools.partial(libc["__cxa_atexit"], libc.fflush, None, None))
    # pyarrow's function would run in children too, and once `atexit` has begun, it is too late to unregister it.
    module = sys.modules["pyarrow.fs"]
    if (shut_down := getattr(module, "ensure_s3_finalized", None)) is not None:     # Some builds of pyarrow lack it.
        atexit.unregister(shut_down)
        after_finalizers(functools.partial(_end_sdk, shut_down, os.getpid()))
    around_fork_in_parent(_before_fork, lambda: _forking.discard(_thread.get_ident()))


def _before_fork() -> None:
    _forking.add(_thread.get_ident())
    while any(pid == os.getpid() and time.monotonic() < began + _PATIENCE_S
              for (pid, _), began in _requests.copy().items()):
        original(time, "sleep")(_POLL_S)


def _abandon_parent() -> None:
    _forking.clear()
    _exclusive.clear()
    for register in _in_child:
        register()
    for one in set(_open.values()) - _inherited:
        ctypes = sys.modules["ctypes"]
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(one))       # Not even the interpreter's end may destroy it.
        _inherited.add(one)


def _end_sdk(shut_down: Callable[[], None], parent_pid: int) -> None:
    """Shut the AWS SDK down at exit, except in a child, where that would join threads that it lacks."""
    if os.getpid() == parent_pid:
        with alone():
            shut_down()


after_fork_in_child(_abandon_parent)
