"""Lets Ctrl-C stop a call that keeps the main thread inside DuckDB.

Python runs signal handlers only in the main thread, and DuckDB lets it do so only between tasks. One task, such as a
join that compares all pairs of rows, can take hours. So a thread learns of the signal through Python's wakeup
descriptor, and interrupts the connection.
"""
import contextlib
import functools
import os
import select
import signal
import threading
from collections.abc import Callable
from typing import Any, Final

from kudu_storage.common.process.forks import PerProcess

# DuckDB gets this long to notice the signal itself. Interrupts then repeat, because a query that begins clears them.
_INTERVAL_S: Final = 0.1


class _Watcher:
    """The thread, and the main thread's call."""

    def __init__(self) -> None:
        self._received_fd, self.wakeup_fd = os.pipe()
        os.set_blocking(self.wakeup_fd, False)
        self.other_fd = -1                                  # the wakeup descriptor that ours displaced last
        self.interrupt: Callable[[], None] | None = None    # a new object for each call; cleared under `changed`
        self.interrupted: Callable[[], None] | None = None  # `interrupt`, once it was called
        self.changed = threading.Condition()
        threading.Thread(target=self._watch, name="kudu-storage Ctrl-C", daemon=True).start()

    def _watch(self) -> None:
        readable = select.poll()
        readable.register(self._received_fd, select.POLLIN)
        while readable.poll() and (numbers := os.read(self._received_fd, 64)):
            if self.other_fd >= 0:      # an event loop runs its signal handlers only when it gets these bytes
                with contextlib.suppress(OSError):
                    os.write(self.other_fd, numbers)
            if signal.SIGINT in numbers:
                self._interrupt_call()

    def _interrupt_call(self) -> None:
        with self.changed:
            interrupt = self.interrupt
            while interrupt and not self.changed.wait_for(lambda: self.interrupt is not interrupt, _INTERVAL_S):
                self.interrupted = interrupt
                interrupt()


_watcher = PerProcess(_Watcher)


def interruptible[Result](function: Callable[[], Result], connection: Any) -> Result:
    """Return what the function returns. Ctrl-C interrupts the DuckDB connection meanwhile, if it is to raise at all."""
    if threading.current_thread() is not threading.main_thread() or not _raises(signal.getsignal(signal.SIGINT)):
        return function()
    watcher = _watcher.get()
    if watcher.interrupt is not None:
        return function()
    other_fd = signal.set_wakeup_fd(watcher.wakeup_fd)
    try:
        watcher.other_fd, watcher.interrupt = other_fd, functools.partial(connection.interrupt)
        try:
            return function()
        except Exception as error:
            if watcher.interrupted is watcher.interrupt:        # the handler may have raised where that is ignored
                raise KeyboardInterrupt from error
            raise
        finally:
            signal.getsignal(signal.SIGINT)     # any call runs the pending handler, which must not raise below
    finally:
        signal.set_wakeup_fd(other_fd)
        with watcher.changed:
            watcher.interrupt = watcher.interrupted = None
            watcher.changed.notify()


def _raises(handler: object) -> bool:
    """A program's own handler may want the query to finish."""
    return handler is signal.default_int_handler or isinstance(handler, RecordingHandler)


class RecordingHandler:
    """Raises KeyboardInterrupt as Python's handler does, and records it: DuckDB may turn it into another error."""

    was_called = False

    def __call__(self, *_: object) -> None:
        self.was_called = True
        raise KeyboardInterrupt
