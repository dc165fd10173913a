"""A guest's request and its outcome, for which any thread, greenlet or task can wait."""
import contextlib
from collections.abc import Callable
from typing import Any, Protocol
lazy import asyncio

from kudu_storage._native.base import Gate
from kudu_storage.embedded.shared.waits import AwaitedPeer, WaitWatch


class Sender(AwaitedPeer, Protocol):
    """What a call needs of its link."""

    def receive_for(self, call: GuestCall, timeout_s: float | None) -> None: ...

    def hurry(self) -> None: ...

    def withdraw(self, call: GuestCall) -> None: ...


class GuestCall:
    """It has no lock that a fork or a signal could leave held: a waiter registers first, and then looks at `is_done`.

    Attributes:
        announcement: The last one that an owner has sent for the request.
        is_withdrawn: Its caller has given it up.
    """

    __slots__ = ("_link", "_value", "_wakers", "announcement", "error", "id", "is_done", "is_withdrawn", "name",
                 "request")

    def __init__(self, link: Sender, request_id: int, name: str, request: bytes) -> None:
        self._link = link
        self.id, self.name, self.request = request_id, name, request
        self.announcement = b""
        self.is_done = self.is_withdrawn = False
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

    def poll(self) -> bool:
        """Return whether there is an outcome. Unlike `is_done`, this sees to it that one arrives soon."""
        if not self.is_done:
            self._link.hurry()
        return self.is_done

    def result(self) -> Any:
        """Wait for the outcome, and return or raise it."""
        self.wait()
        if self.error is not None:
            raise self.error
        return self._value

    def wait(self, timeout: float | None = None) -> None:
        """Wait until there is an outcome. After WaitTimeout or an interrupt, the request goes on."""
        if self.is_done:
            return
        self._link.receive_for(self, timeout)
        if self.is_done:
            return
        gate, watch = Gate(), WaitWatch(self._link, self.name, timeout)
        self._wakers.append(gate.release)
        try:
            while not self.is_done and not gate.wait(watch.slice_s()):
                watch.check()
        finally:
            with contextlib.suppress(ValueError):
                self._wakers.remove(gate.release)

    def wait_or_withdraw(self, timeout: float | None = None) -> None:
        """Like wait(), but give the request up if the wait is."""
        try:
            self.wait(timeout)
        except BaseException:
            self._link.withdraw(self)
            raise

    async def settled(self) -> None:
        """Like wait(), in an event loop."""
        def resume() -> None:
            if not woken.done():
                woken.set_result(None)

        def wake() -> None:
            with contextlib.suppress(RuntimeError):     # The loop is closed.
                loop.call_soon_threadsafe(resume)

        loop, watch = asyncio.get_running_loop(), WaitWatch(self._link, self.name, None)
        woken: asyncio.Future[None] = loop.create_future()
        self._wakers.append(wake)
        try:
            while not self.poll():
                timer = loop.call_later(watch.slice_s(), resume)
                try:
                    await woken
                finally:
                    timer.cancel()
                if not self.is_done:
                    woken = loop.create_future()
                    watch.check()
        finally:
            with contextlib.suppress(ValueError):
                self._wakers.remove(wake)

    async def settled_or_withdrawn(self) -> None:
        """Like wait_or_withdraw(), in an event loop."""
        try:
            await self.settled()
        except BaseException:
            self._link.withdraw(self)
            raise
