"""Runs blocking work outside of the event loop.

A program's own jobs may occupy its loop's default executor for any time, so a loop has another executor for as long as
a RaftReplica runs in it. A server uses the default executor, which it sizes itself.
"""
from __future__ import annotations

import asyncio
import contextlib
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, TypeVar

_T = TypeVar("_T")
# Threads start on demand, and a replica has only a few jobs at a time, so no job waits for another one.
_THREADS_MAX: Final = 1024
_executors = weakref.WeakValueDictionary[asyncio.AbstractEventLoop, ThreadPoolExecutor]()


def reserve_executor(loop: asyncio.AbstractEventLoop) -> object:
    """Give `run_blocking()` an executor of its own in this loop. Its threads end once no caller holds the result."""
    return _executors.setdefault(loop, ThreadPoolExecutor(_THREADS_MAX, "raft"))


def run_blocking(loop: asyncio.AbstractEventLoop, function: Callable[..., _T], *arguments: Any) -> asyncio.Future[_T]:
    """Run work that soon ends by itself, such as writing a vote."""
    return loop.run_in_executor(_executors.get(loop), function, *arguments)


def run_aside(loop: asyncio.AbstractEventLoop, work: Callable[[], None], then: Callable[[], None]) -> None:
    """Run `work` in a new thread, and then `then` on the event loop.

    The work must not raise. It may wait for other machines, as Kerberos does, since the program's exit ignores it.
    """
    def run() -> None:
        work()
        with contextlib.suppress(RuntimeError):     # the loop was closed meanwhile
            loop.call_soon_threadsafe(then)

    threading.Thread(target=run, name="kudu-storage-aside", daemon=True).start()
