"""The asyncio event loop of a synchronous client. It keeps working whatever the program does to Python's globals.

- It reads the kernel's clock, as native code does. Tests that freeze `time.monotonic` do not stop its timers.
- Under gevent, greenlets share one thread, and asyncio allows one running loop for each thread. So the greenlets that
  run such loops share a lock, and a loop counts as running only while it is not waiting for its sockets.
"""
import asyncio
import functools
import selectors
import threading
from asyncio import events
from collections.abc import Callable
from typing import Any

from kudu_storage._native.base import threads_are_greenlets
from kudu_storage.rpc.core._native import LoopBase

# asyncio has no public way to reach a loop's pair of wake-up sockets.
_ASYNCIO: Any = asyncio.SelectorEventLoop
_turn_locks: dict[int, threading.RLock] = {}        # by the kernel's id of the thread


class _RunningLoopLock:
    """The right to be the running loop of a thread that greenlets share."""

    def __init__(self) -> None:
        self._lock = _turn_locks.setdefault(threading.get_native_id(), threading.RLock())
        self._outer: asyncio.AbstractEventLoop | None = None        # the program's own running loop
        self._outer_task: asyncio.Task[Any] | None = None           # A thread has one current task.

    def take(self, loop: asyncio.AbstractEventLoop | None) -> None:
        """The caller holds the lock afterwards, even if this raises because its greenlet was killed or timed out."""
        thrown: BaseException | None = None
        while True:
            try:
                self._lock.acquire()
                break
            except BaseException as error:
                thrown = error
        self._outer = events._get_running_loop()
        self._outer_task = None if self._outer is None else asyncio.current_task(self._outer)
        if self._outer_task is not None:
            asyncio._leave_task(self._outer_task.get_loop(), self._outer_task)
        events._set_running_loop(loop)
        if thrown is not None:
            raise thrown

    def give_back(self) -> None:
        events._set_running_loop(self._outer)
        if self._outer_task is not None:
            asyncio._enter_task(self._outer_task.get_loop(), self._outer_task)
        self._lock.release()

    def poll_without(self, poll: Callable[[int | None], list[tuple[int, int]]],
                     timeout_ms: int | None) -> list[tuple[int, int]]:
        """Let other greenlets run their loops while this one waits for its sockets."""
        loop = events._get_running_loop()
        self.give_back()
        try:
            return poll(timeout_ms)
        finally:
            self.take(loop)


class EventLoop(LoopBase, asyncio.SelectorEventLoop):
    """An event loop. Only the thread that drives it may call its methods, except wake()."""

    def __init__(self) -> None:
        self._has_sockets = False       # The finalizer also closes a loop that has got no descriptors.
        selector: Any = selectors.PollSelector()        # it has no kernel state that a fork would share
        self._poll_sockets = selector._selector.poll
        LoopBase.__init__(self, selector, self._poll_sockets)
        asyncio.SelectorEventLoop.__init__(self, selector)
        self._has_sockets = True

    def close(self) -> None:
        super().close()
        self._cancel_timers()

    @staticmethod
    def can_run_here() -> bool:
        """Whether this thread can run the client's loop, which it cannot while it is running another."""
        return events._get_running_loop() is None or threads_are_greenlets()

    def run_until_stopped(self) -> None:
        if not self._has_sockets:
            self.open_sockets()
        if not threads_are_greenlets():
            self.run_forever()
            return
        turn = _RunningLoopLock()
        self._poll = functools.partial(turn.poll_without, self._poll_sockets)
        try:
            turn.take(None)
            self.run_forever()
        finally:
            self._poll = self._poll_sockets
            turn.give_back()

    def wake(self) -> None:
        """Make run_until_stopped() return soon. Any thread and any signal handler may call this."""
        self.stop()
        _ASYNCIO._write_to_self(self)

    def open_sockets(self) -> None:
        """Reopen the loop's own sockets after release_sockets(). Raises OSError."""
        if not self._has_sockets and not self.is_closed():
            _ASYNCIO._make_self_pipe(self)
            self._has_sockets = True

    def release_sockets(self) -> None:
        """Close the loop's own sockets. It opens new ones when it runs again."""
        if self._has_sockets:
            self._has_sockets = False
            _ASYNCIO._close_self_pipe(self)

    _close_self_pipe = release_sockets      # close() calls it
