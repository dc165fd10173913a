"""The thread whose event loop runs the blocking calls of all clients of a process. It starts with the first one."""
import asyncio
import threading
from collections.abc import Coroutine
from typing import Any

from kudu_storage.common.process.forks import PerProcess, process_lock
from kudu_storage.rpc.event_loop import EventLoop


def run_blocking[T](call: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine in the background thread, and wait for it. Ctrl-C cancels it."""
    future = asyncio.run_coroutine_threadsafe(call, background_loop())
    try:
        return future.result()
    finally:
        future.cancel()


def background_loop() -> EventLoop:
    with process_lock():
        return _loop.get()


def _start_loop() -> EventLoop:
    loop = EventLoop()
    threading.Thread(target=loop.run_until_stopped, name="consensus client", daemon=True).start()
    return loop


_loop = PerProcess(_start_loop)
