"""The thread whose event loop runs the blocking calls of all clients of a process. It starts with the first one."""
from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Coroutine
from typing import Any, TypeVar

from kudu_storage.rpc.event_loop import EventLoop

_T = TypeVar("_T")
_loops: dict[int, EventLoop] = {}       # by process, because a forked child has none of its parent's threads


def run_blocking(call: Coroutine[Any, Any, _T]) -> _T:
    """Run a coroutine in the background thread, and wait for it. Ctrl-C cancels it."""
    future = asyncio.run_coroutine_threadsafe(call, background_loop())
    try:
        return future.result()
    finally:
        future.cancel()


def background_loop() -> EventLoop:
    loop = _loops.get(os.getpid())
    if loop is not None:
        return loop
    loop = EventLoop()
    thread = threading.Thread(target=loop.run_until_stopped, name="consensus client", daemon=True)
    thread.start()
    if (first := _loops.setdefault(os.getpid(), loop)) is not loop:     # Another thread was faster.
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
    return first
