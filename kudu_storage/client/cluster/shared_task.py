"""A lookup that concurrent callers share. It outlives their timeouts, so that impatient ones succeed in the end."""
import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from kudu_storage.common.background.tasks import shielded, start_task


class SharedTask[T]:
    """At most one task at a time. Runs on the event loop."""

    def __init__(self) -> None:
        self._task: asyncio.Task[T] | None = None
        self._waiter_count = 0

    async def result(self, start: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Wait for the task in progress, or else for a new one."""
        if self._task is None or self._task.done():
            self._task = start_task(start())
            self._task.add_done_callback(self._forget)
        self._waiter_count += 1
        try:
            return await shielded(self._task)
        finally:
            self._waiter_count -= 1

    def _forget(self, task: asyncio.Task[T]) -> None:
        if self._task is task:
            self._task = None
        if not task.cancelled():
            task.exception()        # All callers may have timed out before it failed; asyncio would print its error.

    async def abandon(self) -> bool:
        """End a task that has outlived its callers, and return whether there was one."""
        if (task := self._task) is None or task.done() or self._waiter_count:
            return False
        self._task = None
        task.cancel()
        await asyncio.wait([task])
        return True
