"""An event loop without a thread of its own: the callers of a client drive it, one at a time.

To hand a call to another thread and its answer back takes longer than a server needs for a row. So the thread that
calls runs the loop until its own answer is there. Threads that call meanwhile wait for theirs; then one of them drives.

 L1  At most one thread runs the loop. `_is_driven` says whether one does; it changes under `_state` alone.
 L2  A caller returns when its own work is done, also when another thread drove the loop until then.
 L3  Signal handlers run between two callbacks, never within one: Ctrl-C leaves connections as they are. The caller's
     work is cancelled, and has ended, before the exception goes on.
 L4  A thread that is in an event loop already (a notebook's, say) cannot run this one as well: another thread is
     started for it. One is also started for work that no caller waits for.
 L5  A thread that is interrupted, at whatever instruction, leaves the loop to the others: it takes the loop, gives it
     back and begins to wait in steps that no signal's handler cuts in two.
"""
from __future__ import annotations

import asyncio
import selectors
import threading
from asyncio import events
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar

from kudu_storage._native.base.uninterrupted import interruptible, uninterrupted

_Result = TypeVar("_Result")


class _Selector(selectors.PollSelector):
    """Signal handlers may run while it waits (L3). It has no state in the kernel, which a fork would share."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        with interruptible:
            return super().select(timeout)


class SharedLoop:
    """For the threads of one process."""

    def __init__(self) -> None:
        self._loop = asyncio.SelectorEventLoop(_Selector())
        self._state = threading.RLock()                 # the garbage collector may close the loop within any step
        self._waiting: list[threading.Lock] = []        # one for each thread that waits for a change; it is let go then
        self._is_driven = False
        self._unwatched: set[Future[Any]] = set()       # work that no caller waits for
        self._keeper: threading.Thread | None = None    # sees it done
        self._closed = False

    def run(self, work: Coroutine[Any, Any, _Result]) -> _Result:
        """What the work comes to. Raises what it raises."""
        can_drive = events._get_running_loop() is None
        if can_drive and (outcome := self._drive(lambda: work)) is not None:
            return outcome[0]
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            self._wait_for(future, can_drive)
        except BaseException:
            future.cancel()
            raise
        return future.result()

    def start(self, work: Coroutine[Any, Any, _Result]) -> Future[_Result]:
        """Have it done without waiting."""
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        with self._state:
            self._watch(future)
        return future

    def close(self, last: Callable[[], Coroutine[Any, Any, None]] | None = None) -> None:
        """Do `last`, then give up the loop. Work under way is cancelled."""
        with self._state:
            if self._closed:
                return
            self._closed = True
        self.run(self._end(last))
        while not self._take_over():
            self._wait_while(lambda: self._is_driven)
        self._loop.close()

    async def _end(self, last: Callable[[], Coroutine[Any, Any, None]] | None) -> None:
        others = {task for task in asyncio.all_tasks() - {asyncio.current_task()} if not _only_waits(task)}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        if last is not None:
            await last()

    # -- who drives ----------------------------------------------------------------------------------------------------
    def _take_over(self) -> bool:
        with self._state:
            if self._is_driven:
                return False
            self._is_driven = True
            return True

    def _drive(self, begin: Callable[[], Coroutine[Any, Any, _Result]]) -> tuple[_Result] | None:
        """Run the loop until the work is done; gives what it came to. None: another thread drives."""
        with uninterrupted:
            if not self._take_over():
                return None
            try:
                return (self._complete(begin()),)
            finally:
                with self._state:
                    self._is_driven = False
                self._tell()

    def _complete(self, work: Coroutine[Any, Any, _Result]) -> _Result:
        task = self._loop.create_task(work)
        try:
            return self._loop.run_until_complete(task)
        except BaseException:
            if not task.done():
                task.cancel()
                self._loop.run_until_complete(asyncio.wait((task,)))
            # An interrupted run may have left word to stop, which would end the next one.
            self._loop.call_soon(self._loop.stop)
            self._loop.run_forever()
            raise

    def _wait_for(self, future: Future[Any], can_drive: bool) -> None:
        """Until it is done; this thread drives the loop when no other does."""
        future.add_done_callback(self._tell)
        while not future.done():
            if not can_drive:
                self._keep_until(future)
            elif self._drive(lambda: _outcome_of(future)) is None:
                self._wait_while(lambda: self._is_driven and not future.done())

    def _wait_while(self, holds: Callable[[], bool]) -> None:
        """Signal handlers may end it."""
        with uninterrupted:
            while True:
                change = threading.Lock()
                with self._state:
                    if not holds():
                        return
                    change.acquire()
                    self._waiting.append(change)
                with interruptible:
                    change.acquire()

    def _tell(self, _: object = None) -> None:
        """Something changed that threads may wait for."""
        with self._state:
            waiting, self._waiting = self._waiting, []
        for change in waiting:
            change.release()

    # -- the thread for work without a waiting caller ------------------------------------------------------------------
    def _watch(self, future: Future[Any]) -> None:
        """The caller has `_state`. Raises RuntimeError while the interpreter ends: it starts no thread then."""
        self._unwatched.add(future)
        if self._keeper is None:
            keeper = threading.Thread(target=self._keep, name="kudu client", daemon=True)
            keeper.start()
            self._keeper = keeper

    def _keep_until(self, future: Future[Any]) -> None:
        with self._state:
            self._watch(future)
        self._wait_while(lambda: not future.done())

    def _keep(self) -> None:
        while True:
            with self._state:
                self._unwatched = {future for future in self._unwatched if not future.done()}
                if not self._unwatched:
                    self._keeper = None
                    return
                future = next(iter(self._unwatched))
            with suppress(asyncio.CancelledError):      # the loop is being closed
                self._wait_for(future, can_drive=True)


def _only_waits(task: asyncio.Task[Any]) -> bool:
    """Whether it is _outcome_of(), which ends with what it waits for: that may be the end of the loop."""
    return getattr(task.get_coro(), "cr_code", None) is _outcome_of.__code__


async def _outcome_of(future: Future[Any]) -> None:
    await asyncio.wait((asyncio.wrap_future(future),))
