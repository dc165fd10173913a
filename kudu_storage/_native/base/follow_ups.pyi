from asyncio import AbstractEventLoop
from collections.abc import Callable

def follow_up(loop: AbstractEventLoop, callback: Callable[[], object]) -> int:
    """loop.call_soon(), but within a native callback of that loop it is called when that ends."""

def with_follow_ups(loop: AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Call it, and then what it asked for by follow_up(). For a callback of the loop that is written in Python."""
