"""Waits for work that must go on when its caller is cancelled."""
from __future__ import annotations

from collections.abc import Awaitable
from typing import TypeVar

_T = TypeVar("_T")


async def shielded(work: Awaitable[_T]) -> _T:
    """Return the result of `work`, which a cancellation of the caller does not cancel.

    In Python 3.14, `asyncio.shield()` logs an error that follows such a cancellation, even if another caller handles
    it. With this function, asyncio logs only an error that no caller retrieves.
    """
    import asyncio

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
