"""Detects threads that block the program's exit by waiting for log entries that can no longer arrive.

A thread that tails a log waits forever if the program fails before it closes the log: asyncio.run() joins its
executor's threads and the interpreter joins all threads, without notifying them. Such a thread counts as abandoned if
 - it belongs to the executor of an event loop that is shutting that executor down; or
 - the main thread has ended and all other threads also wait forever, so no thread could append.

May not touch: logs.
"""
import contextlib
import threading
import weakref
from collections.abc import Iterator
from typing import Any

from kudu_storage.common.process.process_end import main_has_ended

_waiting: set[int] = set()          # idents; adding and removing one is one step of the interpreter


class WaitingThread:
    """The current thread, for the duration of a wait."""

    def __init__(self) -> None:
        self._thread = threading.current_thread()

    def is_abandoned(self) -> bool:
        if self._thread is threading.main_thread():
            return False
        return self._is_of_ended_loop() or (main_has_ended() and all(
            thread.ident in _waiting or thread is threading.main_thread() for thread in threading.enumerate()))

    def _is_of_ended_loop(self) -> bool:
        if not self._thread.name.startswith("asyncio"):         # as event loops name the threads of their executor
            return False
        # The arguments of a concurrent.futures worker. No public API leads from a thread to its executor.
        given: Any = getattr(self._thread, "_args", None)
        if not given or not isinstance(given[0], weakref.ref):
            return False                # a thread of the program's own, with such a name
        executor = given[0]()
        return executor is None or bool(getattr(executor, "_shutdown", False))


@contextlib.contextmanager
def waiting_thread(*, for_ever: bool = True) -> Iterator[WaitingThread]:
    """Register the current thread as waiting. `for_ever` is False if the wait has a timeout, after which it may append.
    """
    ident = threading.get_ident()
    if for_ever:
        _waiting.add(ident)
    try:
        yield WaitingThread()
    finally:
        _waiting.discard(ident)
