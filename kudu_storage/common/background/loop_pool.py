"""A thread pool for the hot paths of an event loop. A server has one that applies operations, and one for scans.

A standard executor would cost two futures, a lock and a socket write for each job. Here a result costs one queue
entry, and the loop is woken once for all results that are ready.
"""
import os
import threading
from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, Final

# The minimum applies even with few CPUs, because a thread may wait for the disk during a key lookup.
_THREADS_MIN: Final = 4
_START_RETRY_S: Final = 0.1


class LoopPool:
    """A thread pool that is used from the loop's thread. It starts a thread when all others are busy."""

    def __init__(self, loop: AbstractEventLoop, name: str, threads_max: int | None = None) -> None:
        self._loop = loop
        self._name = name
        self._threads_max = threads_max or max(_THREADS_MIN, len(os.sched_getaffinity(0)))
        self._threads: list[threading.Thread] = []
        self._in_flight = 0
        self._work: SimpleQueue[tuple[Callable[[], Any], Callable[[Any], None]] | None] = SimpleQueue()
        self._done: deque[tuple[Callable[[Any], None], Any]] = deque()
        self._is_woken = False      # the loop will check _done, and clears this first
        self._fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        loop.add_reader(self._fd, self._notify)

    def submit[Result](self, work: Callable[[], Result], done: Callable[[Result | BaseException], None]) -> None:
        """Run `work` in a thread, then call `done` from the loop with its result or exception."""
        self._in_flight += 1
        self._add_thread_if_needed()
        self._work.put((work, done))

    def _add_thread_if_needed(self) -> None:
        if len(self._threads) < min(self._in_flight, self._threads_max) and self._fd >= 0:
            thread = threading.Thread(target=self._serve, name=f"kudu-storage {self._name}", daemon=True)
            try:
                thread.start()
            except RuntimeError:    # The process is at its limit on threads, so the work waits in the queue.
                if not self._threads:
                    self._loop.call_later(_START_RETRY_S, self._add_thread_if_needed)
            else:
                self._threads.append(thread)

    def _serve(self) -> None:
        while self._serve_one():
            pass

    def _serve_one(self) -> bool:
        """Run one queued job, or return False to stop. It is separate so that an idle thread keeps no tablet alive."""
        item = self._work.get()
        if item is None:
            return False
        work, done = item
        try:
            result = work()
        except BaseException as error:
            result = error
        del item, work      # The work releases its tablet before the loop learns that it is done.
        self._done.append((done, result))
        del done, result
        if not self._is_woken:
            self._is_woken = True
            os.eventfd_write(self._fd, 1)
        return True

    def _notify(self) -> None:
        os.eventfd_read(self._fd)
        self._is_woken = False
        for _ in range(len(self._done)):
            done, result = self._done.popleft()
            self._in_flight -= 1
            try:
                done(result)
            except Exception as error:      # a bug in one tablet must not leave the others' results in the queue
                self._loop.call_exception_handler({"message": f"failed to report a result of the {self._name} threads",
                                                   "exception": error})

    def close(self) -> None:
        """Stop the threads. Call this once no work is in flight."""
        if self._fd >= 0:
            for _ in self._threads:
                self._work.put(None)
            for thread in self._threads:
                thread.join()
            self._loop.remove_reader(self._fd)
            os.close(self._fd)
            self._fd = -1
