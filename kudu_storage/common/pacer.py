"""Keeps an `async for` whose items are all ready from holding its event loop."""
import time
import types
from collections.abc import Generator
from typing import Final

_TIME_SLICE_S: Final = 0.005


class Pacer:
    """Use it in `__anext__()`, before an item is taken: `if pacer.is_due(): await pacer.pause()`.

    It counts time and not items, because the loop's body may be slow.
    """

    __slots__ = ("_due_at",)

    def __init__(self) -> None:
        self._due_at = 0.0

    def is_due(self) -> bool:
        return time.monotonic() >= self._due_at

    @types.coroutine
    def pause(self) -> Generator[None]:
        """Yield to the event loop once, as `asyncio.sleep(0)` does."""
        yield
        self._due_at = time.monotonic() + _TIME_SLICE_S
