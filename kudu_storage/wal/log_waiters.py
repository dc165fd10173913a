"""Awaiting append tokens: one eventfd, signalled once per group commit, resolves the futures of durable operations.

A log is awaited from one event loop at a time. This module is imported when the first token is awaited, so a program
without asyncio does not load it. Invariants:
E1  Arming the log's notification and registering the future with the loop happen atomically under the lock. A caller
    from another loop therefore sees the future, and is rejected.
E2  Futures are resolved, and readers removed, only in their loop's thread.
E3  A descriptor is closed only when the log no longer writes to it and its loop no longer polls it.

May not touch: files.
"""
from __future__ import annotations

import asyncio
import contextlib
import os
import threading
from collections.abc import Callable
from concurrent.futures import Executor
from typing import TypeVar

from kudu_storage._native.base.uninterrupted import finalizer
from kudu_storage._native.wal.futures import FutureQueue, Waiters, resolve, wake
from kudu_storage._native.wal.writer import LogWriter
from kudu_storage.errors import InvalidArgument

_T = TypeVar("_T")


class _Binding(FutureQueue):
    """A loop that the log notifies, and the futures that wait in it, which the lock guards."""

    fd = -1

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self.fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self.pid = os.getpid()

    @property
    def in_use(self) -> bool:
        """Whether a future is waiting that can still be resolved."""
        return not self.loop.is_closed() and any(not future.done() for future in self.futures)

    def leave(self) -> None:
        """Detach from the loop, from any thread. The log must no longer write to the eventfd."""
        if self.loop.is_closed() or self.pid != os.getpid():
            # A child of a fork shares the parent's selector: what it removes there is removed for the parent.
            self.end()
            return
        # In its own thread too: it may be a finalizer that interrupts an await. Also when it does not run: its thread
        # may be about to run or close it. Closed, it forgets this call, and with it the last reference to the binding.
        try:
            self.loop.call_soon_threadsafe(self.end)
        except RuntimeError:        # it was closed this moment
            self.end()

    def end(self) -> None:
        """Clean up in the loop's thread, once all tokens are settled or no future can be resolved any more."""
        if self.fd < 0:
            return
        alive = not self.loop.is_closed() and self.pid == os.getpid()
        if alive:
            self.loop.remove_reader(self.fd)
        self.close()
        if alive:
            resolve(self.futures)

    def close(self) -> None:
        """Close the descriptor, once."""
        fd, self.fd = self.fd, -1
        if fd >= 0:
            os.close(fd)

    @finalizer
    def __del__(self) -> None:
        # The loop was closed before it got to end(): what watched the descriptor is gone.
        self.close()


class LoopWaiters(Waiters):
    """The futures of one log. Threads may share it, each with its own loop."""

    def __init__(self, writer: LogWriter) -> None:
        # One that its owner may take again: within it the collector may run, and close a log without references.
        self._lock = threading.RLock()
        super().__init__(self._lock, asyncio.get_running_loop)
        self._binding: _Binding | None = None       # these two under the lock
        self._writer: LogWriter | None = None       # None: the log is closed
        self.attach(writer)

    def attach(self, writer: LogWriter) -> None:
        """Switch to the log's new writer after a truncation. The previous writer's tokens are already settled."""
        with self._lock:
            if self._writer is not None and self._writer is not writer:
                self._writer.set_async(-1, self)
            self._writer = writer
            writer.set_async(-1 if self._binding is None else self._binding.fd, self)

    def _bind(self, loop: asyncio.AbstractEventLoop, writer: LogWriter) -> _Binding:
        """Make the writer notify this event loop from now on. The caller holds the lock."""
        before = self._binding
        if before is not None and before.in_use:
            raise InvalidArgument("the log's tokens are already awaited in another event loop",
                                  advice="await them in that loop, or use wait() in a thread")
        binding = _Binding(loop)
        try:
            loop.add_reader(binding.fd, self._ready, binding)
        except BaseException:           # a loop that watches no descriptors
            binding.close()
            raise
        self._binding = binding
        writer.set_async(binding.fd, self)
        if before is not None:
            before.leave()
        if self._writer is None:            # closed within these lines
            writer.set_async(-1, self)
            binding.leave()
        return binding

    def _hurry(self, binding: _Binding) -> None:
        binding.hurrying = False
        writer = self._writer
        if writer is not None:
            writer.hurry()

    def _ready(self, binding: _Binding) -> None:
        with contextlib.suppress(BlockingIOError):
            os.eventfd_read(binding.fd)
        with self._lock:
            writer = self._writer
            if writer is None:          # of a closed log end() settles all
                return
            settled = binding.take_settled(writer)
        wake(settled)

    def close(self) -> None:
        """Release the loop and the eventfd. The writer is closed, so every token has succeeded or failed.

        Safe from any thread and from finalizers. Remaining futures are resolved in the loop's thread.
        """
        with self._lock:
            writer, self._writer = self._writer, None
            binding, self._binding = self._binding, None
            if writer is not None:
                writer.set_async(-1, self)
        if binding is not None:
            binding.leave()


async def written(writer: LogWriter, index: int, timeout: float | None) -> bool:
    """The async form of LogWriter.wait_written(). Any number of loops may wait at once. Returns False on timeout."""
    loop = asyncio.get_running_loop()
    fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
    try:
        if not writer.notify_written(fd, index):
            signalled: asyncio.Future[None] = loop.create_future()
            loop.add_reader(fd, _notify, signalled)
            try:
                await asyncio.wait_for(signalled, timeout)
            except TimeoutError:
                return False
            finally:
                loop.remove_reader(fd)
    finally:
        writer.forget(fd)           # before its number is another file's
        os.close(fd)
    writer.wait_written(index, 0)   # raises what became of it instead
    return True


def _notify(signalled: asyncio.Future[None]) -> None:
    if not signalled.done():
        signalled.set_result(None)


async def aside(function: Callable[[], _T], executor: Executor | None = None) -> _T:
    """Run a blocking function in an executor, by default the event loop's, and return its result."""
    return await asyncio.get_running_loop().run_in_executor(executor, function)


async def yield_to_loop() -> None:
    """Yield to the event loop."""
    await asyncio.sleep(0)
