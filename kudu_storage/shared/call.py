"""A guest's request and its outcome, for which any thread, greenlet or task can wait."""
from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from typing import Any

from kudu_storage.errors import WaitTimeout


class Call:
    """It has no lock that a fork or a signal could leave held: a waiter registers first, and then looks at `is_done`.

    Attributes:
        queued_bytes: Of an append, what it counts towards the limit of the queue.
        announcement: The last one that an owner has sent for the request.
    """

    __slots__ = ("_value", "_wakers", "announcement", "error", "is_done", "queued_bytes", "request")

    def __init__(self, request: bytes, queued_bytes: int) -> None:
        self.request = request
        self.queued_bytes = queued_bytes
        self.announcement = b""
        self.is_done = False
        self.error: BaseException | None = None
        self._value: Any = None
        self._wakers: list[Callable[[], object]] = []

    def finish(self, value: Any, error: BaseException | None) -> None:
        """Call it once."""
        self._value, self.error, self.request, self.is_done = value, error, b"", True
        for wake in tuple(self._wakers):
            wake()

    def fail_in_child(self, error: BaseException) -> None:
        """Finish a call in a forked child, without waking the parent's event loops."""
        self._wakers = []
        self.finish(None, error)

    def result(self) -> Any:
        """Wait for the outcome, and return or raise it."""
        self.wait()
        if self.error is not None:
            raise self.error
        return self._value

    def wait(self, timeout: float | None = None) -> None:
        """Wait until there is an outcome. Raises WaitTimeout."""
        if self.is_done:
            return
        gate = threading.Lock()
        gate.acquire()
        self._wakers.append(gate.release)
        if not self.is_done and not gate.acquire(timeout=-1 if timeout is None else max(timeout, 0)):
            self._wakers.remove(gate.release)
            raise WaitTimeout(f"the owner of the shared directory has not responded within {timeout} s",
                              advice="wait again; the request may still succeed")

    async def settled(self) -> None:
        """Like wait(), in an event loop."""
        import asyncio

        def resume() -> None:
            if not woken.done():
                woken.set_result(None)

        def wake() -> None:
            with contextlib.suppress(RuntimeError):     # The loop is closed.
                loop.call_soon_threadsafe(resume)

        loop = asyncio.get_running_loop()
        woken: asyncio.Future[None] = loop.create_future()
        self._wakers.append(wake)
        try:
            if not self.is_done:
                await woken
        finally:
            with contextlib.suppress(ValueError):
                self._wakers.remove(wake)
