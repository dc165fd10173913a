"""Waiting until a condition holds. Runs on one loop's thread."""
import asyncio
import contextlib
from collections.abc import Callable


class Signal:
    """A condition variable: waiters check their conditions again whenever it is notified."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def notify(self) -> None:
        self._event.set()
        self._event.clear()

    async def until(self, condition: Callable[[], object], timeout_s: float | None) -> bool:
        """Wait until the condition holds or the timeout passes, and return whether it holds."""
        if condition():
            return True
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not condition():
                    await self._event.wait()
        return bool(condition())
