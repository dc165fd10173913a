"""Runs blocking work in the replicas' executor, so that it never outlives its caller."""
from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any, TypeVar

from kudu_storage.rpc.blocking_work import run_blocking

_T = TypeVar("_T")


async def in_thread(function: Callable[..., _T], *arguments: Any) -> _T:
    """Return the function's result. A cancellation takes effect only once the function has ended."""
    running: asyncio.Future[_T] = run_blocking(asyncio.get_running_loop(), _call, function, arguments)
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        while not running.done():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait([running])
        raise


def _call(function: Callable[..., _T], arguments: tuple[Any, ...]) -> _T:
    try:
        return function(*arguments)
    except StopIteration as error:      # A future refuses this exception, and would never be done.
        raise RuntimeError(f"{function.__name__}() raised StopIteration") from error
