"""The threads of this package. A program does not wait for them when it exits.

There are two kinds, which differ only under gevent. A guest uses the program's, because it wakes the program's
greenlets. A log's owner uses the system's, because its process may never run gevent's loop, as gunicorn's master does
not. A tablet's owner cannot, because a tablet's own threads and conditions are gevent's.
"""
from __future__ import annotations

import _socket
import _thread
import select
import socket
import sys
import threading
import time
from collections.abc import Callable
from types import ModuleType
from typing import Any, Final

from kudu_storage._native.wal.writer import LogWriter
from kudu_storage.wal.tail_reader import wait_written

Socket = _socket.socket

_idents: set[int] = set()


class Threads:
    """The program's threads, which are greenlets under gevent, and the ways in which they may wait."""

    def start(self, function: Callable[[], object]) -> None:
        """Unlike threading.Thread.start(), this does not wait, so the caller may hold a lock. Raises RuntimeError."""
        self._find(_thread, "start_new_thread")(_run, (function,))

    def sleep(self, seconds: float) -> None:
        self._find(time, "sleep")(seconds)

    def new_lock(self) -> _thread.RLock:
        return threading.RLock()

    def new_poller(self) -> select.poll:
        return self._find(select, "poll")()     # type: ignore[no-any-return]

    def new_socket(self, fd: int | None = None) -> Socket:
        return socket.socket(socket.AF_UNIX, fileno=fd)

    def wait_written(self, writer: LogWriter, index: int, timeout_s: float) -> None:
        wait_written(writer, index, timeout_s)

    def _find(self, module: ModuleType, name: str) -> Any:
        return getattr(module, name)


class _SystemThreads(Threads):
    """Never greenlets. They must not wait for anything of gevent's: its locks lose wake-ups between threads, and a
    thread's hub leaks a descriptor and can crash the process at exit. So the locks of a log are `_thread.RLock`s too.
    """

    def new_lock(self) -> _thread.RLock:
        return _thread.RLock()

    def new_socket(self, fd: int | None = None) -> Socket:
        return _SystemSocket(socket.AF_UNIX, fileno=fd)

    def wait_written(self, writer: LogWriter, index: int, timeout_s: float) -> None:
        writer.wait_written(index, timeout_s)

    def _find(self, module: ModuleType, name: str) -> Any:
        monkey = sys.modules.get("gevent.monkey")
        return getattr(module, name) if monkey is None else monkey.get_original(module.__name__, name)


class _SystemSocket(Socket):
    """Unlike its base class, it can be referenced weakly."""


PROGRAM_THREADS: Final = Threads()
SYSTEM_THREADS: Final[Threads] = _SystemThreads()


def is_background_thread() -> bool:
    """Return whether this module started the current thread. A finalizer must not wait for the owner in one."""
    return _thread.get_ident() in _idents


def _run(function: Callable[[], object]) -> None:
    _idents.add(_thread.get_ident())
    try:
        function()
    finally:
        _idents.discard(_thread.get_ident())
