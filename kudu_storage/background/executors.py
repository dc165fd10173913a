"""Chooses the threads in which replicas do blocking work, such as writing a vote.

A program's own jobs may occupy its event loop's default executor for any time, so a loop has another one for as long
as a RaftReplica runs in it. A server's replicas use the default executor, which the server sizes for them.
"""
from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, TypeVar

_T = TypeVar("_T")
# Threads start on demand, and a replica has only a few jobs at a time, so no job waits for another one.
_THREADS_MAX: Final = 1024
_executors = weakref.WeakValueDictionary[asyncio.AbstractEventLoop, ThreadPoolExecutor]()


def reserve_executor(loop: asyncio.AbstractEventLoop) -> object:
    """Give the loop's replicas their own executor. Its threads end once no caller holds the result."""
    return _executors.setdefault(loop, ThreadPoolExecutor(_THREADS_MAX, "raft"))


def run_blocking(loop: asyncio.AbstractEventLoop, function: Callable[..., _T], *arguments: Any) -> asyncio.Future[_T]:
    return loop.run_in_executor(_executors.get(loop), function, *arguments)
