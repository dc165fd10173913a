"""Callers that wait in the event loop for a response of the core or a state of the replica, not for a proposal."""
import asyncio
import math
from collections.abc import Callable
from typing import Any

from consensus.member.timeouts import seconds_of
from consensus.raft.refusals import Refusal
from kudu_storage.common.times import Duration
from kudu_storage.errors import Timeout, WrongLoop


def check_loop(loop: asyncio.AbstractEventLoop) -> None:
    """Raise WrongLoop unless the caller runs in the replica's loop. From elsewhere it would race with that loop's
    thread, and never be notified."""
    if asyncio._get_running_loop() is loop:
        return
    if loop.is_closed():
        raise WrongLoop("the event loop in which this replica was started has ended",
                        advice="start and use the replica within a single asyncio.run()")
    raise WrongLoop("this replica runs in another event loop or thread",
                    advice="from another thread, use the blocking methods, such as replica.threadsafe.propose(payload, "
                    "timeout=...)")


class Ask:
    """A request that the core completes at once, or soon."""

    __slots__ = ("_future",)

    def __init__(self, future: asyncio.Future[Refusal | None]) -> None:
        self._future = future

    def complete(self, refusal: Refusal | None) -> None:
        if not self._future.done():
            self._future.set_result(refusal)


async def completed[T](future: asyncio.Future[T], timeout: float | None, maybe_applied: bool) -> T:
    """Wait for the future's result, or raise Timeout. `timeout` must already be validated."""
    if timeout is None:
        return await future
    handle = future.get_loop().call_later(timeout, _expire, future, timeout, maybe_applied)
    try:
        return await future
    finally:
        handle.cancel()


def _expire(future: asyncio.Future[Any], timeout: float, maybe_applied: bool) -> None:
    if not future.done():
        future.set_exception(Timeout(f"the request did not complete within {timeout} s", maybe_applied=maybe_applied))


class Watchers:
    """Callers that wait for a condition that depends on the role or on contact with a leader.

    Args:
        require: raises when waiting has become pointless.
        poll_s: how often the conditions are polled, since a leader's silence causes no event.
    """

    def __init__(self, require: Callable[[], object], poll_s: float) -> None:
        self._require = require
        self._poll_s = poll_s
        self._waiting: list[asyncio.Future[None]] = []

    def __len__(self) -> int:
        return len(self._waiting)

    def wake(self) -> None:
        """Make all waiters check their conditions again."""
        waiting, self._waiting = self._waiting, []
        for future in waiting:
            _wake(future)

    async def until(self, condition: Callable[[], bool], timeout: Duration | None, failure: str,
                    maybe_applied: bool = True) -> None:
        """Wait until `condition` holds. Raises Timeout with a message that begins with `failure`."""
        timeout = seconds_of(timeout)
        loop = asyncio.get_running_loop()
        until = math.inf if timeout is None else loop.time() + timeout
        while not condition():
            self._require()
            left = until - loop.time()
            if left <= 0:
                raise Timeout(f"{failure} within {timeout:g} s", maybe_applied=maybe_applied)
            future: asyncio.Future[None] = loop.create_future()
            self._waiting.append(future)
            handle = loop.call_later(min(left, self._poll_s), _wake, future)
            try:
                await future
            finally:
                handle.cancel()
                if future in self._waiting:         # otherwise it would stay in the list until the next change
                    self._waiting.remove(future)


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
