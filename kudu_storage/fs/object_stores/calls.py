"""Makes each call to a store in a thread of its own, since pyarrow's cannot be interrupted, and the wait for one can.

They are the system's threads, also under gevent, because the archiver's threads use stores.

- Each wait ends. It ends within GRACE_S once the work is abandoned, as by Ctrl-C, and while the store is silent.
- A call that was given up may still take effect. No later one begins before it has ended, so none is overtaken.
"""
import _thread
import math
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, Final

from kudu_storage.common.process import own_process
from kudu_storage.common.process.unpatched import original

GRACE_S: Final = 5.0
_LOOK_EVERY_S: Final = 0.1
_REQUESTS_PER_CALL: Final = 3       # of a rename
_REQUEST_S_MAX: Final = 12.0


class _Call[Result]:
    """One call. Its thread sets the outcome, and then `has_ended`. Any thread may wait for that."""

    _result: Result

    def __init__(self, function: Callable[[], Result], limit_s: float) -> None:
        self._function, self.limit_s = function, limit_s
        self._error: BaseException | None = None
        self._running: _thread.LockType = original(_thread, "allocate_lock")()
        self.began, self.has_ended = time.monotonic(), False

    def start(self) -> None:
        self._running.acquire()
        try:
            original(_thread, "start_new_thread")(self._run, ())
        except (RuntimeError, MemoryError):     # as while the interpreter ends
            self._run()

    def _run(self) -> None:
        try:
            with own_process.delaying_exit():
                self._result = self._function()
        except BaseException as error:
            self._error = error
        self.has_ended = True
        self._running.release()

    def wait(self, timeout_s: float) -> None:
        if self._running.acquire(True, timeout_s):
            self._running.release()

    def result(self) -> Result:
        if self._error is None:
            return self._result
        try:
            raise self._error
        finally:
            self._error = None      # its traceback refers to this object


class Calls:
    """The calls to one store, each of which may take `limit_s` and runs within `guard()`. It is thread-safe."""

    def __init__(self, limit_s: float, guard: Callable[[], AbstractContextManager[None]] = nullcontext) -> None:
        self._limit_s, self._guard = limit_s, guard
        self._hurried_at = self._silent_since = math.inf
        self.next_response_by = -math.inf
        self._given_up: set[_Call[Any]] = set()

    @property
    def is_silent(self) -> bool:
        """Whether the last call has failed slowly. A refusal comes at once."""
        return self._silent_since < math.inf

    def hurry(self) -> None:
        """Shorten the waits of all threads, until a later call has its response in time."""
        self._hurried_at = min(self._hurried_at, time.monotonic())

    def run[Result](self, function: Callable[[], Result], limit_s: float | None = None) -> Result:
        """Return the function's result. Raises its exception, or TimeoutError."""
        for earlier in list(self._given_up):        # A call that was given up must not be overtaken.
            self._wait(earlier)
            self._given_up.discard(earlier)
        call = _Call(partial(self._noting_silence, function), limit_s or self._limit_s)
        call.start()
        self._wait(call)
        if call.began > self._hurried_at + GRACE_S:     # The abandoned work has ended, and this is other work.
            self._hurried_at = math.inf
        return call.result()

    def run_unawaited(self, function: Callable[[], object]) -> None:
        """Begin a call that is given up at once. The function itself must keep from overtaking others."""
        call = _Call(partial(self._guarded, function), self._limit_s)
        call.start()
        self._given_up.add(call)

    def _guarded[Result](self, function: Callable[[], Result]) -> Result:
        with self._guard():
            return function()

    def _noting_silence[Result](self, function: Callable[[], Result]) -> Result:
        began = time.monotonic()
        try:
            result = self._guarded(function)
        except Exception:
            now = time.monotonic()
            self._silent_since = min(self._silent_since, now) if now - began > GRACE_S else math.inf
            raise
        self._silent_since, now = math.inf, time.monotonic()
        self.next_response_by = now + _REQUESTS_PER_CALL * min(now - began, _REQUEST_S_MAX)
        return result

    def _wait(self, call: _Call[Any]) -> None:
        try:
            while not call.has_ended and time.monotonic() < self._deadline_of(call):
                call.wait(_LOOK_EVERY_S)
        except BaseException:
            self._given_up.add(call)
            self.hurry()
            raise
        if not call.has_ended:
            self._given_up.add(call)
            if time.monotonic() >= call.began + call.limit_s:
                self._silent_since = min(self._silent_since, time.monotonic())
            raise TimeoutError(f"the store has not responded for {time.monotonic() - call.began:.0f} s")

    def _deadline_of(self, call: _Call[Any]) -> float:
        return min(call.began + call.limit_s, max(call.began, min(self._hurried_at, self._silent_since)) + GRACE_S)
