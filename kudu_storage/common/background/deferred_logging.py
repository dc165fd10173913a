"""Loggers whose handlers never run in a thread that others wait for.

A handler is the program's code. It may block, or write to the very log or tablet that the record is about. So the
records of background threads (threads.py) are handled by a thread that does nothing else. A background
thread waits for that only briefly, so that a record normally precedes the effects that it announces.
"""
import _thread
import functools
import logging
from collections import deque
from typing import Final

from kudu_storage._native.base import Gate
from kudu_storage.common.background.threads import is_background_thread, new_lock, start_thread, system_ident
from kudu_storage.common.process.forks import after_fork_in_child
from kudu_storage.common.process.process_end import at_process_end

DEFERRED: Final = {"is_deferred": True}
"""As the `extra` of a record, it defers that one in any thread, which does not wait."""

_RECORDS_MAX: Final = 1000      # While a handler is blocked, older ones are dropped.
_WAIT_S: Final = 1.0


class _Backlog:
    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._records: deque[tuple[logging.LogRecord, Gate]] = deque(maxlen=_RECORDS_MAX)
        self._is_blocked = False        # A wait for the current handler has expired.
        self._handler: int | None = None    # the thread that runs the handlers, which may log too
        self._handling = new_lock()     # Its holder has started the thread, which releases it.

    def filter(self, record: logging.LogRecord) -> bool:
        is_deferred = getattr(record, "is_deferred", None)
        if not (is_background_thread() if is_deferred is None else is_deferred):
            return True
        may_wait = is_deferred is None and not self._is_blocked and self._handler != system_ident()
        record.is_deferred = False
        self._records.append((record, handled := Gate()))
        self._start()
        if may_wait and not handled.wait(_WAIT_S):
            self._is_blocked = bool(self._records) or self._handling.locked()
        return False

    def finish(self) -> None:
        """Handle what is left when the process ends."""
        if self._handling.acquire(timeout=_WAIT_S):
            self._handle_all(self._handling)

    def _start(self) -> None:
        if self._records and self._handling.acquire(blocking=False):
            try:
                start_thread(functools.partial(self._handle_all, self._handling))
            except (RuntimeError, MemoryError):     # The next record, or the process's end, tries again.
                self._handling.release()

    def _handle_all(self, held: _thread.LockType) -> None:
        """A child that notices its fork late replaces the lock meanwhile, so this releases the one that was taken."""
        self._handler = system_ident()
        try:
            while self._records:
                record, handled = self._records.popleft()
                logging.getLogger(record.name).handle(record)
                handled.release()
        finally:
            self._is_blocked, self._handler = False, None
            held.release()
            self._start()


def get_logger(name: str) -> logging.Logger:
    """Like logging.getLogger(), for a module that logs in background threads."""
    logger = logging.getLogger(name)
    logger.addFilter(_backlog)
    return logger


_backlog: Final = _Backlog()
after_fork_in_child(_backlog.reset)
at_process_end(flush=_backlog.finish, end=_backlog.finish)
