"""Starts tasks and shields them, in the same way on all versions of Python and with any task factory."""
from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine
from types import CoroutineType
from typing import Any, ParamSpec, TypeVar, cast

_T = TypeVar("_T")
_Arguments = ParamSpec("_Arguments")


def start_task(work: Coroutine[Any, Any, _T], loop: asyncio.AbstractEventLoop | None = None, *,
               name: str | None = None) -> asyncio.Task[_T]:
    """Return a task that has not begun yet, so that the caller can record it first. `loop` defaults to the running one.

    With `asyncio.eager_task_factory`, a task of `create_task()` may even have ended when that call returns.
    """
    loop = loop or asyncio.get_running_loop()
    if loop.get_task_factory() is None:
        return loop.create_task(work, name=name)

    async def after_creation() -> _T:
        if task is None:
            await asyncio.sleep(0)
        return await work

    after_creation.__qualname__ = getattr(work, "__qualname__", "task")     # A factory that traces tasks shows it.
    task: asyncio.Task[_T] | None = None
    task = loop.create_task(after_creation(), name=name)
    task.add_done_callback(lambda _: work.close())      # It may be cancelled before it has begun.
    return task


async def shielded(work: Awaitable[_T]) -> _T:
    """Return the result of `work`, which a cancellation of the caller does not cancel.

    In Python 3.14, `asyncio.shield()` logs an error that follows such a cancellation, even if another caller handles
    it. With this function, asyncio logs only an error that no caller retrieves.
    """
    def wake(_: object) -> None:
        if not ended.done():
            ended.set_result(None)

    future = asyncio.ensure_future(work)
    if not future.done():
        ended = future.get_loop().create_future()
        future.add_done_callback(wake)
        try:
            await ended
        finally:
            future.remove_done_callback(wake)
            if future.done() and not future.cancelled():
                future.exception()      # It was meant for this caller, even if that was cancelled at the same time.
    return future.result()


def coroutine_function(function: Callable[_Arguments, Coroutine[Any, Any, _T]]
                       ) -> Callable[_Arguments, CoroutineType[Any, Any, _T]]:
    """Mark a function that acts at its call and returns a coroutine, so that `inspect` takes it for an `async def`."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:       # In Python 3.11 an instruction creates the coroutine, and this flag only describes the function.
        function.__code__ = function.__code__.replace(co_flags=function.__code__.co_flags | inspect.CO_COROUTINE)
    return cast("Callable[_Arguments, CoroutineType[Any, Any, _T]]", function)      # as pyright types an `async def`
