"""Starts tasks and shields them, in the same way with any task factory."""
import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from types import CoroutineType
from typing import Any, cast


def start_task[T](work: Coroutine[Any, Any, T], loop: asyncio.AbstractEventLoop | None = None, *,
                  name: str | None = None) -> asyncio.Task[T]:
    """Return a task that has not begun yet, so that the caller can record it first. `loop` defaults to the running one.

    With `asyncio.eager_task_factory`, a task of `create_task()` may even have ended when that call returns.
    """
    loop = loop or asyncio.get_running_loop()
    if loop.get_task_factory() is None:
        return loop.create_task(work, name=name)

    async def after_creation() -> T:
        if task is None:
            await asyncio.sleep(0)
        return await work

    after_creation.__qualname__ = getattr(work, "__qualname__", "task")     # A factory that traces tasks shows it.
    task: asyncio.Task[T] | None = None
    task = loop.create_task(after_creation(), name=name)
    task.add_done_callback(lambda _: work.close())      # It may be cancelled before it has begun.
    return task


async def shielded[T](work: Awaitable[T]) -> T:
    """Return the result of `work`, which a cancellation of the caller does not cancel.

    `asyncio.shield()` logs an error that follows such a cancellation, even if another caller handles it.
    With this function, asyncio logs only an error that no caller retrieves.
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


def coroutine_function[**Arguments, T](
        function: Callable[Arguments, Coroutine[Any, Any, T]]) -> Callable[Arguments, CoroutineType[Any, Any, T]]:
    """Mark a function that acts at its call and returns a coroutine, so that `inspect` takes it for an `async def`."""
    inspect.markcoroutinefunction(function)
    return cast("Callable[Arguments, CoroutineType[Any, Any, T]]", function)      # as pyright types an `async def`
