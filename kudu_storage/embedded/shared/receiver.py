"""Decides which thread reads a guest's connection.

Passing a response from one thread to another takes longer than a lookup. So while callers are busy, each reads its own
response, and the link's thread stands by. That thread reads at all other times, so that it notices the owner's end.

- Only the holder of `_turn` reads, and it handles what it has read before a signal handler can run.
- While a request has no response and its caller is not reading, the link's thread reads within `_STAND_BY_S`.
"""
import _thread
import contextlib
import time
from collections.abc import Callable, Sized
from typing import Final

from kudu_storage._native.base import Gate, may_yield, uninterrupted
from kudu_storage._native.tablet import exchange
from kudu_storage.embedded.shared.call import GuestCall
from kudu_storage.embedded.shared.connection import UnixConnection
from kudu_storage.errors import OutcomeUnknown

_STAND_BY_S: Final = 0.01
_TURN_S: Final = 0.01       # A caller's turn delays its signal handlers.


class Receiver:
    """`handle` is called with each message, and `calls` are the requests that have no response yet."""

    def __init__(self, connection: UnixConnection, handle: Callable[[int, int, bytes], None], calls: Sized) -> None:
        self._connection, self._handle, self._calls = connection, handle, calls
        self._turn = _thread.RLock()        # A finalizer may make a call during a turn.
        self._has_ended = False
        self._failure: str | None = None
        self._has_callers = False           # since the link's thread last stood by
        self._standing_by = Gate()

    def run(self) -> None:
        """Read in the link's thread, until the connection has ended. No caller reads afterwards.

        Raises OutcomeUnknown if messages were lost, because no request can then be repeated safely.
        """
        while True:
            with self._turn:
                with contextlib.suppress(Exception):        # It becomes `_failure`.
                    while not self._has_ended and (self._calls or not self._has_callers):
                        self._receive(None)
                if self._failure is not None:
                    raise OutcomeUnknown("a response of the shared directory's owner could not be read: "
                                         f"{self._failure}", advice="check whether the call took effect")
                if self._has_ended:
                    return
                self._has_callers, self._standing_by = False, Gate()
            if not self._calls:     # A later request finds the new gate.
                self._standing_by.wait(_STAND_BY_S)

    def receive_for(self, call: GuestCall, timeout_s: float | None) -> None:
        """Read in the caller's thread for a moment, if it can have the turn. Then the caller has to wait for `call`."""
        if may_yield():
            self.hurry()
            return
        self._has_callers = True
        with uninterrupted:
            if self._turn.acquire(False):
                try:
                    left_s = _TURN_S if timeout_s is None else min(timeout_s, _TURN_S)
                    until = time.monotonic() + left_s
                    while not (call.is_done or self._has_ended or left_s < 0):
                        self._receive(left_s)
                        left_s = until - time.monotonic() if left_s else -1
                finally:
                    self._turn.release()
            if self._calls or self._has_ended:
                self.hurry()

    def ask(self, request_id: int, request: bytes) -> bytes | None:
        """Return the result of a request that has no effect, if it can be had at once. A later one is ignored."""
        self._has_callers = True
        return None if self._calls or may_yield() else exchange(self, request_id, request, _TURN_S)

    def hurry(self) -> None:
        """Let the link's thread read at once."""
        self._standing_by.release()

    def _receive(self, timeout_s: float | None) -> None:
        try:
            messages = self._connection.receive(timeout_s)
            for message in messages or ():
                self._handle(*message)
        except BaseException as error:      # such as MemoryError
            self._has_ended, self._failure = True, type(error).__name__
            self.hurry()
            raise
        if messages is None:
            self._has_ended = True
