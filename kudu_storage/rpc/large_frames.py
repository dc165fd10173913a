"""Limits the bytes of large requests that a server's connections receive at the same time. Runs on the event loop.

Many connections that each have most of a large frame hold much memory that no handler knows of. So they take turns.
A turn depends only on its sender, never on a response, and it expires: a slow sender delays others only briefly.
"""
import asyncio
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Final

# From the frame's first bytes. It is well below an election timeout, since heartbeats may be behind the frame.
TURN_S: Final = 0.5


@dataclass(slots=True)
class _Turn:
    size_bytes: int
    resume: Callable[[], None]
    timer: asyncio.TimerHandle


class LargeFrames:
    """The turns of one server's connections. `bytes_max` is the limit, or 0 for none."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.bytes_max = 0
        self._loop = loop
        self._waiting: dict[Hashable, _Turn] = {}       # oldest first
        self._receiving: dict[Hashable, _Turn] = {}
        self._receiving_bytes = 0

    def begin(self, connection: Hashable, size_bytes: int, resume: Callable[[], None]) -> None:
        """Ask for a turn. If the connection then is_waiting(), `resume` is called once it no longer is."""
        self._waiting[connection] = _Turn(size_bytes, resume, self._loop.call_later(TURN_S, self.end, connection))
        self._admit()

    def is_waiting(self, connection: Hashable) -> bool:
        return connection in self._waiting

    def end(self, connection: Hashable) -> None:
        """End the connection's turn or its wait, if it has one."""
        if (turn := self._receiving.pop(connection, None)) is not None:
            self._receiving_bytes -= turn.size_bytes
        elif (turn := self._waiting.pop(connection, None)) is not None:
            turn.resume()
        else:
            return
        turn.timer.cancel()
        self._admit()

    def _admit(self) -> None:
        while self._waiting:
            connection, turn = next(iter(self._waiting.items()))
            if self._receiving and self._receiving_bytes + turn.size_bytes > self.bytes_max:
                return
            self._receiving[connection] = self._waiting.pop(connection)
            self._receiving_bytes += turn.size_bytes
            turn.resume()
