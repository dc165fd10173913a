"""Runs blocking work for a coroutine. asyncio is imported on first use, so a program without it does not load it.

The work runs in the event loop's default executor, which a server sizes itself. But a program's own jobs may occupy
that one for any time, so a loop has another executor for as long as a RaftReplica runs in it.

A thread cannot be cancelled. So a caller that is cancelled leaves its work running, unless it uses `to_the_end()`.
Work that may wait for another process or for a transaction uses `withdrawable()`, which ends those waits.
"""
import contextlib
import contextvars
import math
import threading
import time
import weakref
from collections.abc import Callable
from typing import Any, Final
lazy import asyncio
lazy import concurrent.futures
lazy from asyncio import AbstractEventLoop, Future
lazy from concurrent.futures import Executor, ThreadPoolExecutor

from kudu_storage._native.base import threads_are_greenlets
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.process.event_loop import running_loop
from kudu_storage.common.process.process_end import main_has_ended
from kudu_storage.common.time_limits import given_up_when
lazy from kudu_storage.common.background.tasks import shielded

_log = get_logger(__name__)
# Threads start on demand, and a replica has only a few jobs at a time, so no job waits for another one.
_THREADS_MAX: Final = 1024
CLOSING_PATIENCE_S: Final = 1.0     # for another process, before closing drops the writes that wait for it
_executors: weakref.WeakValueDictionary[AbstractEventLoop, Executor] = weakref.WeakValueDictionary()


def in_thread[T](function: Callable[..., T], *arguments: Any, executor: Executor | None = None,
                 loop: AbstractEventLoop | None = None) -> Future[T]:
    """Start the function in a thread, with the caller's context variables. `loop` defaults to the running one."""
    loop = loop or running_loop()
    return loop.run_in_executor(executor or _executors.get(loop), contextvars.copy_context().run, _call, function,
                                arguments, loop)


def in_thread_anyway[T](function: Callable[[], T], *, executor: Executor, loop: AbstractEventLoop) -> Future[T]:
    """Like `in_thread()`, but the function begins even if the future is cancelled. It is cheaper than a shield."""
    def run() -> None:
        try:
            outcome[:] = function(), None
        except BaseException as error:
            outcome[:] = None, error
        try:
            loop.call_soon_threadsafe(settle)
        except RuntimeError:        # The loop was closed meanwhile.
            outcome.clear()

    def settle() -> None:
        error, result, future = outcome.pop(), outcome.pop(), waiting.pop()     # An error refers to run()'s frame.
        if future.done():
            return
        if error is None:
            future.set_result(result)
        else:       # A future refuses StopIteration.
            future.set_exception(RuntimeError(repr(error)) if isinstance(error, StopIteration) else error)

    outcome: list[Any] = []
    waiting: list[Future[T]] = [loop.create_future()]
    executor.submit(contextvars.copy_context().run, run)
    return waiting[0]


def withdrawable[T](function: Callable[..., T], *arguments: Any, executor: Executor | None = None,
                    is_given_up: Callable[[], bool] | None = None,
                    start: Callable[..., Future[Any]] = in_thread) -> Future[T]:
    """Like `in_thread()`, but the function's waits end once no task can get its result (common/time_limits.py).

    Args:
        is_given_up: Says so, in the thread. By default, the cancellation of the returned future does.
    """
    def is_cancelled() -> bool:
        return reference is not None and (found := reference()) is not None and found.cancelled()

    def is_unwanted() -> bool:
        return (is_given_up or is_cancelled)() or loop.is_closed() or (not loop.is_running() and main_has_ended())

    def run() -> T:
        with given_up_when(is_unwanted):
            return function(*arguments)

    loop = running_loop()
    reference: weakref.ref[Future[T]] | None = None        # The future's error refers to the thread's frames.
    future = start(run, executor=executor, loop=loop)
    reference = weakref.ref(future)
    return future


def wrap_future[T](future: concurrent.futures.Future[T]) -> Future[T]:
    """Like `asyncio.wrap_future()`, but also for a future that a greenlet of the loop's own thread completes."""
    loop = asyncio.get_running_loop()
    wrapped = asyncio.wrap_future(future, loop=loop)
    future.add_done_callback(lambda _: _wake_from_greenlet(loop))
    return wrapped


async def to_the_end[T](function: Callable[..., T], *arguments: Any, executor: Executor | None = None) -> T:
    """Like `in_thread()`, but a cancellation takes effect only once the function has ended."""
    return await _ended(in_thread(function, *arguments, executor=executor), lambda: None)


async def close_in_thread(close: Callable[[], object], *, executor: Executor | None = None,
                          timeout_s: float | None = None) -> None:
    """Like `to_the_end()`, but the function's waits end CLOSING_PATIENCE_S after a cancellation or the timeout."""
    until = math.inf if timeout_s is None else time.monotonic() + timeout_s

    def give_up() -> None:
        nonlocal until
        until = min(until, time.monotonic())

    await _ended(withdrawable(close, executor=executor,
                              is_given_up=lambda: time.monotonic() >= until + CLOSING_PATIENCE_S), give_up)


async def _ended[T](running: Future[T], when_cancelled: Callable[[], None]) -> T:
    try:
        return await shielded(running)
    except asyncio.CancelledError:
        when_cancelled()
        while not running.done():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait([running])
        if not running.cancelled() and (error := running.exception()) is not None:
            _log.warning("a call that was cancelled has failed: %s", error)
        raise


def in_daemon_thread(loop: AbstractEventLoop, work: Callable[[], None], then: Callable[[], None]) -> None:
    """Run `work` in a new thread, and then `then` on the event loop.

    The work must not raise. It may wait for other machines, as Kerberos does, since the program's exit ignores it.
    """
    def run() -> None:
        work()
        with contextlib.suppress(RuntimeError):     # The loop was closed meanwhile.
            loop.call_soon_threadsafe(then)

    threading.Thread(target=run, name="kudu-storage-aside", daemon=True).start()


def reserve_executor(loop: AbstractEventLoop) -> object:
    """Give `in_thread()` an executor of its own in this loop. Its threads end once no caller holds the result."""
    return _executors.setdefault(loop, ThreadPoolExecutor(_THREADS_MAX, "raft"))


def _wake_from_greenlet(loop: AbstractEventLoop) -> None:
    """Wake a loop for a result from its own thread, which newer Pythons leave out."""
    if threads_are_greenlets():
        with contextlib.suppress(RuntimeError):     # The loop was closed meanwhile.
            loop.call_soon_threadsafe(lambda: None)


def _call[T](function: Callable[..., T], arguments: tuple[Any, ...], loop: AbstractEventLoop) -> T:
    try:
        return function(*arguments)
    except StopIteration as error:      # A future refuses this exception, and would never be done.
        raise RuntimeError(f"{function.__name__}() raised StopIteration") from error
    finally:
        _wake_from_greenlet(loop)
