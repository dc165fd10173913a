"""The locks of a shared log, which exclude other processes and other threads.

- The kernel releases the locks of a process that dies. No lock is broken by a timeout, since its holder may go on.
- A thread that waits holds none of the locks that it asks for, so a wait delays nothing else.
- A wait can be interrupted or given up. It ends after the deadline of `limited()`, or logs what it waits for.
"""
import _thread
import contextlib
import fcntl
import os
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from kudu_storage._native.base import LockFile, interruptible, uninterrupted
from kudu_storage._native.wal import PAGE_BYTES, SharedPage, holder_pid_in
from kudu_storage.common.background.deferred_logging import DEFERRED, get_logger
from kudu_storage.common.process.process_state import is_stopped
from kudu_storage.common.process.unpatched import original
from kudu_storage.common.time_limits import LONG_WAIT_S, deadline, require_wanted
from kudu_storage.errors import LogClosed, NoSpace, WaitTimeout
from kudu_storage.fs.files.byte_locks import read_beside_locks, set_lock
from kudu_storage.wal.shared.layout import Cell, Lock

_log = get_logger(__name__)
_PATIENCE_S: Final = 2.0        # A short timeout is meant for entries, and not for another process's log GC.
_POLL_S: Final = 0.002
_ACTIVITIES: Final = {Lock.TAIL: "writing", Lock.JOINING: "opening", Lock.RETENTION: "removing segments of",
                      Lock.POSITIONS: "moving a consumer of"}


def holder_of(fd: int, lock: Lock) -> int:
    """Return the id of the process that took a lock last, or 0."""
    if lock is Lock.TAIL:
        return holder_pid_in(read_beside_locks(fd, PAGE_BYTES, 0))
    return int.from_bytes(read_beside_locks(fd, 8, Cell.HOLDERS + 8 * lock), "little")


def holder_text(pid: int, lock: Lock) -> str:
    state = ", and is stopped" if is_stopped(pid) else ""
    return f"{f'process {pid}' if pid else 'another process'}, which is {_ACTIVITIES[lock]} the log{state}"


class Wait:
    """One wait for another process."""

    def __init__(self, path: str) -> None:
        self._path, self._began, self._has_logged = path, time.monotonic(), False

    @property
    def waited_s(self) -> float:
        return time.monotonic() - self._began

    def check(self, obstacle: Callable[[], str]) -> None:
        """Raises WaitTimeout."""
        require_wanted()
        waited_s = self.waited_s
        if waited_s >= _PATIENCE_S and time.monotonic() >= deadline():
            raise WaitTimeout(f"waited {waited_s:.1f} s for {obstacle()}", path=self._path, advice="try again")
        if waited_s >= LONG_WAIT_S and not self._has_logged:
            self._has_logged = True
            _log.warning("%s: a call has waited %.0f s for %s", self._path, waited_s, obstacle(), extra=DEFERRED)


class Locks:
    """The locks that Python code takes. A thread may take one again while it holds it."""

    def __init__(self, path: str, file: LockFile, page: SharedPage) -> None:
        self._path, self._file, self._page = path, file, page
        self._mutexes = {lock: _thread.RLock() for lock in Lock}
        self._depths: Counter[Lock] = Counter()     # Each is guarded by its mutex.
        self._is_closed = False

    def mutex(self, lock: Lock) -> _thread.RLock:
        """Return the part of a lock that excludes the threads of this process."""
        return self._mutexes[lock]

    @contextlib.contextmanager
    def holding(self, *locks: Lock, is_shared: bool = False) -> Iterator[None]:
        """Take all of these locks, and defer signal handlers until the block ends. Raises WaitTimeout, LogClosed."""
        with uninterrupted:
            wait: Wait | None = None
            while True:
                with contextlib.ExitStack() as stack:
                    busy = next((lock for lock in locks if not self._take(lock, is_shared, wait, stack)), None)
                    if busy is None:
                        yield
                        return
                wait = wait or Wait(self._path)
                with interruptible:
                    self._pause(wait, busy)

    def try_to_keep(self, lock: Lock) -> bool:
        """Take a lock for the whole process, without waiting, until `give_up()` or close()."""
        with self._mutexes[lock]:
            return not self._is_closed and set_lock(self._file.fd, lock, fcntl.F_WRLCK)

    def give_up(self, lock: Lock) -> None:
        with self._mutexes[lock]:
            if not self._is_closed:
                set_lock(self._file.fd, lock, fcntl.F_UNLCK)

    def close(self) -> None:
        """Wait for the threads that hold a lock. None can take one afterwards."""
        self._is_closed = True
        for mutex in self._mutexes.values():
            with mutex:
                pass

    def _take(self, lock: Lock, is_shared: bool, wait: Wait | None, stack: contextlib.ExitStack) -> bool:
        mutex = self._mutexes[lock]
        if not mutex.acquire(timeout=_POLL_S):
            return False
        stack.callback(mutex.release)
        if not self._depths[lock]:
            if self._is_closed:
                raise LogClosed("the log is closed", path=self._path)
            if lock is Lock.TAIL:
                if not self._page.try_lock(self._file.fd, wait.waited_s if wait else 0):
                    return False
            elif set_lock(self._file.fd, lock, fcntl.F_RDLCK if is_shared else fcntl.F_WRLCK):
                with contextlib.suppress(NoSpace):      # It is only for reports.
                    self._page.store(Cell.HOLDERS + 8 * lock, os.getpid())
            else:
                return False
        self._depths[lock] += 1
        stack.callback(self._release, lock)
        return True

    def _release(self, lock: Lock) -> None:
        self._depths[lock] -= 1
        if self._depths[lock] or self._file.fd < 0:
            return
        if lock is Lock.TAIL:
            self._page.unlock(self._file.fd)
        else:
            set_lock(self._file.fd, lock, fcntl.F_UNLCK)

    def _pause(self, wait: Wait, busy: Lock) -> None:
        """It does not yield, because the caller may hold a mutex that other greenlets would enter."""
        wait.check(lambda: holder_text(holder_of(self._file.fd, busy), busy))
        original(time, "sleep")(_POLL_S)
