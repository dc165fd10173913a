"""The threads that archive all logs of a process: one watches the logs, and a few copy segments while there are any.

- At most one thread works for a log at a time.
- One archive never has all threads, so a store that hangs does not hold up the others.
"""
import _thread
import time
from collections import Counter
from collections.abc import Callable
from typing import Any, Final, Protocol

from kudu_storage._native.base import uninterrupted
from kudu_storage.common.background.threads import new_lock, start_thread, system_ident
from kudu_storage.common.process.forks import after_fork_in_child, refuse_fork_without_hooks

_WORKERS_MAX: Final = 4
_POLL_S: Final = 0.25
_POLL_MIN_S: Final = 0.01
_POLL_S_PER_LOG: Final = 0.0005     # Watching thousands of logs takes a fixed share of a CPU.


class Archived(Protocol):
    """A log, as the archiver sees it."""

    @property
    def place(self) -> object:
        """The same object for all logs of one archive."""

    @property
    def timeout_s(self) -> float | None: ...

    def is_due(self, now: float) -> bool:
        """Return, without blocking, whether work() has something to do."""

    def work(self) -> None:
        """Do a bounded part of the work. It reports its own failures."""


class Signal:
    """Wakes one waiting thread. A wake-up that comes first is kept."""

    def __init__(self) -> None:
        self._lock = new_lock()
        self._lock.acquire()

    def wake(self) -> None:
        try:
            self._lock.release()
        except RuntimeError:
            return

    def wait(self, timeout_s: float) -> None:
        self._lock.acquire(True, timeout_s)


class Archiver:
    """Use `process_archiver()`. It is thread-safe, and a finalizer may call it."""

    def __init__(self) -> None:
        self._lock: Any = _thread.RLock()       # Guards all fields.
        self._logs: dict[Archived, None] = {}       # in the order of their opening
        self._queue: dict[Archived, None] = {}      # oldest first
        self._running: set[Archived] = set()
        self._idents: set[int] = set()
        self._worker_count = 0
        self._is_watching = False
        self._changed = Signal()

    def watch(self, log: Archived) -> bool:
        """Archive a log from now on. Returns False if no thread can be started; a later call tries again."""
        with uninterrupted, self._lock:
            if log not in self._logs:
                self._logs[log] = None
                if log.timeout_s is not None and log.timeout_s < 4 * _POLL_S:
                    self._changed.wake()
            self._is_watching = self._is_watching or self._start(self._watch)
            return bool(self._is_watching)

    def forget(self, log: Archived) -> None:
        with uninterrupted, self._lock:
            self._logs.pop(log, None)
            if not self._logs:
                self._changed.wake()

    def logs(self) -> list[Archived]:
        return list(self._logs)

    def is_running(self, log: Archived) -> bool:
        return log in self._running

    @property
    def may_wait(self) -> bool:
        """Whether this thread may wait for the archiver. A finalizer can run in the middle of its work."""
        return system_ident() not in self._idents and not self._lock._is_owned()

    def submit(self, log: Archived, *, may_block: bool = False) -> None:
        """Have a log's work done. With `may_block`, this thread does it if no other can be started."""
        with uninterrupted, self._lock:
            self._queue[log] = None
            if self._worker_count < _WORKERS_MAX and log not in self._running and self._start(self._work):
                self._worker_count += 1
            if self._worker_count or not may_block or log in self._running:
                return
            del self._queue[log]
            self._running.add(log)
        try:
            log.work()
        finally:
            self._running.discard(log)

    def _start(self, function: Callable[[], None]) -> bool:
        def run() -> None:
            self._idents.add(ident := system_ident())
            try:
                function()
            finally:
                self._idents.discard(ident)

        try:
            start_thread(run)
        except (RuntimeError, MemoryError):
            return False
        return True

    def _watch(self) -> None:
        while True:
            with self._lock:
                if not (logs := self.logs()):
                    self._is_watching = False
                    return
            now, pause_s = time.monotonic(), _POLL_S
            for log in logs:
                if log not in self._running and log.is_due(now):
                    self.submit(log, may_block=True)
                if log.timeout_s is not None:
                    pause_s = min(pause_s, log.timeout_s / 4)
            pause_s = max(pause_s, _POLL_MIN_S, len(logs) * _POLL_S_PER_LOG)
            del logs, log       # A closed log's writer holds memory.
            self._changed.wait(pause_s)

    def _work(self) -> None:
        while (log := self._take()) is not None:
            try:
                log.work()
            finally:
                is_due = log.is_due(time.monotonic())       # not under the lock, which a finalizer may need
                with self._lock:
                    self._running.discard(log)
                    if is_due:
                        self._queue[log] = None

    def _take(self) -> Archived | None:
        with self._lock:
            busy = Counter(log.place for log in list(self._running))
            for log in list(self._queue):
                if log not in self._running and busy[log.place] < _WORKERS_MAX - 1:
                    del self._queue[log]
                    self._running.add(log)
                    return log
            self._worker_count -= 1
            return None


_archiver = Archiver()


def process_archiver() -> Archiver:
    refuse_fork_without_hooks()
    return _archiver


def _forget_parent() -> None:
    global _archiver
    _archiver = Archiver()


after_fork_in_child(_forget_parent)
