"""Awaiting append tokens: one eventfd, signalled once per group commit, resolves the futures of durable operations.

This module is imported when the first token is awaited, so a program without asyncio does not load it. Invariants:
- Every loop with waiting futures polls the eventfd, through a descriptor of its own. The loop that reads it passes the
  notification on to the others, so a loop that is blocked or stopped delays no other.
- Futures are resolved, and readers removed, only in their loop's thread.
- A descriptor is closed only when the log no longer writes to it and its loop no longer polls it.

May not touch: files.
"""
import asyncio
import contextlib
import contextvars
import errno
import os
import threading
import weakref
from collections.abc import Awaitable
from typing import Any, Final

from kudu_storage._native.base import finalizer
from kudu_storage._native.wal import Append, FutureQueue, LogWriter, Waiters, resolve
from kudu_storage.common.process.event_loop import running_loop
from kudu_storage.errors import LogBackpressure, WaitTimeout
from kudu_storage.wal.blocking_waits import ROOM_POLL_S, WriterHolder, no_room

_POLL_S: Final = 0.01
_NO_FD: Final = 2**31 - 1       # No descriptor has this number. For forget(), a negative one would stand for all.


class _Binding(FutureQueue):
    """A loop that the log notifies, and the futures that wait in it."""

    fd = -1

    def __init__(self, loop: asyncio.AbstractEventLoop, sibling: _Binding | None) -> None:
        super().__init__(loop)
        self.fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC) if sibling is None else os.dup(sibling.fd)
        self.pid = os.getpid()

    @property
    def in_use(self) -> bool:
        """Whether a future is waiting that can still be resolved."""
        return not self.loop.is_closed() and any(not future.done() for future in self.futures.copy())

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
            resolve(self.futures.copy())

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
        self._bindings: dict[asyncio.AbstractEventLoop, _Binding] = {}      # these three under the lock
        self._binding: _Binding | None = None       # the one whose descriptor the writer has
        self._writer: LogWriter | None = None       # None: the log is closed
        self.attach(writer)

    @property
    def in_use(self) -> bool:
        """Whether a task awaits a token."""
        return any(binding.in_use for binding in list(self._bindings.values()))

    def attach(self, writer: LogWriter) -> None:
        """Switch to the log's new writer after a truncation. The previous writer's tokens are already settled."""
        with self._lock:
            if self._writer is not None and self._writer is not writer:
                self._writer.set_async(-1, self)
            self._writer = writer
            writer.set_async(-1 if self._binding is None else self._binding.fd, self)

    def _bind(self, loop: asyncio.AbstractEventLoop, writer: LogWriter) -> _Binding:
        """Return this event loop's binding, and make one if it has none. The caller holds the lock."""
        binding = self._bindings.get(loop)
        if binding is not None:
            self._notify_through(binding, writer)
            return binding
        binding = _Binding(loop, self._binding)
        try:
            # Otherwise the reader would keep the context variables of the first task that has waited.
            contextvars.Context().run(loop.add_reader, binding.fd, self._ready, binding)
        except BaseException:           # a loop that watches no descriptors
            binding.close()
            raise
        self._bindings[loop] = binding
        self._keep_only(binding, writer)
        if self._writer is None:            # closed within these lines
            writer.set_async(-1, self)
            binding.leave()
        return binding

    def _notify_through(self, binding: _Binding, writer: LogWriter) -> None:
        self._binding = binding
        writer.set_async(binding.fd, self)

    def _keep_only(self, kept: _Binding, writer: LogWriter) -> None:
        """Leave all other loops in which nothing waits, which would wake up in vain. The caller holds the lock."""
        self._notify_through(kept, writer)
        for binding in list(self._bindings.values()):
            if binding is not kept and not binding.in_use:
                self._bindings.pop(binding.loop, None)
                binding.leave()

    def _ready(self, binding: _Binding) -> None:
        try:
            self.wake(binding)
        finally:        # KeyboardInterrupt and SystemExit leave a task's step, and the loop, which may run again.
            if binding.fd >= 0:         # A woken task may have closed the log.
                with contextlib.suppress(BlockingIOError):
                    os.eventfd_read(binding.fd)
            with self._lock:
                if self._writer is not None and (len(self._bindings) > 1 or binding is not self._binding):
                    self._settle_others(binding, self._writer)
            resolve(binding.take_settled())
            self.hurry(binding)

    def _settle_others(self, own: _Binding, writer: LogWriter) -> None:
        """Pass the notification on to the other loops. The caller holds the lock."""
        bindings = list(self._bindings.values())
        self._keep_only(next((binding for binding in bindings if binding.in_use), bindings[-1]), writer)
        for binding in list(self._bindings.values()):
            if binding is not own and (settled := binding.take_settled()):
                with contextlib.suppress(RuntimeError):     # It was closed this moment.
                    binding.loop.call_soon_threadsafe(resolve, settled)

    def close(self) -> None:
        """Release the loops and the eventfd. The writer is closed, so every token has succeeded or failed.

        Safe from any thread and from finalizers. Remaining futures are resolved in their loop's thread.
        """
        with self._lock:
            writer, self._writer = self._writer, None
            bindings, self._bindings, self._binding = self._bindings, {}, None
            if writer is not None:
                writer.set_async(-1, self)
        for binding in bindings.values():
            binding.leave()


class _Watch:
    """One eventfd for all tasks of a loop that wait for a writer's entries. It wakes them all, once. Raises OSError."""

    def __init__(self, loop: asyncio.AbstractEventLoop, writer: LogWriter) -> None:
        self._loop, self._writer = loop, writer
        self._futures: dict[asyncio.Future[None], None] = {}        # in the order of their arrival
        self._indexes: set[int] = set()                             # for which the writer signals
        self.fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        try:
            contextvars.Context().run(loop.add_reader, self.fd, self._end)
        except BaseException:
            os.close(self.fd)
            raise

    async def wait(self, index: int) -> None:
        future = self._loop.create_future()
        try:
            self._futures[future] = None
            if index in self._indexes or not self._writer.notify_written(self.fd, index):
                self._indexes.add(index)
                await future
        finally:
            self._futures.pop(future, None)
            if not self._futures:
                self._end()

    def _end(self) -> None:
        for future in list(self._futures):
            if not future.done():
                future.set_result(None)
        fd, self.fd = self.fd, -1
        if fd >= 0:
            self._writer.forget(fd)         # The log must not write to a closed descriptor.
            self._loop.remove_reader(fd)
            os.close(fd)


# By the ids of their loops and writers, which they keep alive.
_watches: weakref.WeakValueDictionary[tuple[int, int], _Watch] = weakref.WeakValueDictionary()


def _watch_of(writer: LogWriter) -> _Watch | None:
    """Return the running loop's watch, or None if the process has no free descriptor."""
    loop = asyncio.get_running_loop()
    if (watch := _watches.get(key := (id(loop), id(writer)))) is None or watch.fd < 0:
        try:
            watch = _watches[key] = _Watch(loop, writer)
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                raise
            return None
    return watch


async def written(writer: LogWriter, index: int, timeout: float | None) -> bool:
    """The async form of LogWriter.wait_written(). Any number of loops may wait at once. Returns False on timeout.

    Raises WaitTimeout if the log has changed, but does not have this operation. The caller then looks again.
    """
    try:
        async with asyncio.timeout(timeout):
            if (watch := _watch_of(writer)) is not None:
                await watch.wait(index)
            while watch is None and _is_pending(writer, index):
                await asyncio.sleep(_POLL_S)
    except TimeoutError:
        return False
    if _is_pending(writer, index):
        raise WaitTimeout(f"operation {index} is not written yet")
    writer.wait_written(index, 0)   # raises what became of it instead
    return True


def _is_pending(writer: LogWriter, index: int) -> bool:
    """wait_written() could write the group in this thread."""
    try:
        return not writer.notify_written(_NO_FD, index)
    finally:
        writer.forget(_NO_FD)


# The tasks that wait for room, by the ids of their loop and their log. Only the first of them tries to append.
_lines: dict[tuple[int, int], tuple[asyncio.Lock, set[object]]] = {}


def append_in_line(log: WriterHolder, batch: list[Any], timeout_s: float | None) -> Awaitable[Append]:
    """Append after the tasks that are waiting for room. Await the result immediately. It is usually the token."""
    loop, token = asyncio._get_running_loop() or running_loop(), None
    if not _lines or (id(loop), id(log)) not in _lines:
        try:
            token = log.writer.append_many(batch)
        except LogBackpressure:
            token = None
    if token is not None and timeout_s is None:
        return token
    return _acknowledged(token, (id(loop), id(log)), log, batch, timeout_s)


async def _acknowledged(token: Append | None, key: tuple[int, int], log: WriterHolder, batch: list[Any],
                        timeout_s: float | None) -> Append:
    try:
        async with asyncio.timeout(timeout_s):
            token = token or await _append_with_room(key, log, batch)
            return await token
    except TimeoutError:
        if token is None:
            raise no_room(log.writer, timeout_s) from None
        raise WaitTimeout(f"the entries are not acknowledged after {timeout_s:g} s", path=log.writer.path,
                          intact="they may still be acknowledged, but not after later ones") from None


async def _append_with_room(key: tuple[int, int], log: WriterHolder, batch: list[Any]) -> Append:
    turn, members = _lines.setdefault(key, (asyncio.Lock(), set()))
    members.add(member := object())
    try:
        async with turn:
            while True:
                writer = log.writer
                index = writer.written_index
                with contextlib.suppress(LogBackpressure):
                    return writer.append_many(batch)
                writer.hurry()
                with contextlib.suppress(WaitTimeout):
                    await written(writer, index + 1, ROOM_POLL_S)
    finally:
        members.remove(member)
        if not members:
            del _lines[key]


async def within[T](timeout_s: float | None, work: Awaitable[T], what: str) -> T:
    try:
        async with asyncio.timeout(timeout_s):
            return await work
    except WaitTimeout:
        raise
    except TimeoutError:
        raise WaitTimeout(f"waited {timeout_s:g} s for {what}") from None


async def sleep(seconds: float) -> None:
    running_loop()
    await asyncio.sleep(seconds)
