"""The scrub of an open store, and the thread that runs it. Every store has one log, with which its scrub ends.

- Nothing waits for the thread. Once the log is closed, it reports nothing, and it never creates a file.
- The thread refers to stores only weakly, so one that is dropped without close() is still released.
- Of the processes that share a log, the one that has locked the progress file does the work. A fork drops that lock.
- A pass is complete once each item that it listed was verified, was found to be bad, or is no longer needed.
- A problem is reported until its item is intact again or no longer needed, also after a restart.
"""
import contextlib
import fcntl
import math
import os
import time
import weakref
from collections.abc import Callable
from typing import Any, Final

from kudu_storage._native.base import Gate, LockFile
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.threads import Thread
from kudu_storage.common.protos import pb, unknown_fields
from kudu_storage.errors import KuduStorageError, LogClosed, OutOfMemory
from kudu_storage.fs.files.rights import Rights
from kudu_storage.wal.scrub.items import Item, Listing, problem_of
from kudu_storage.wal.scrub.log_items import ScrubbedLog, segment_items, small_files_item
from kudu_storage.wal.scrub.progress import FILE, Progress, read_progress, write_progress
from kudu_storage.wal.scrub.reader import DiskReader
from kudu_storage.wal.scrub_options import ScrubOptions

_log = get_logger(__name__)
PROBLEMS_MAX: Final = 100       # that one store lists
_LOOK_S: Final = 60.0           # for a dropped store, a step of the clock, and bad items that are no longer needed
_RETRY_S: Final = 1.0           # after an error, or while another process has the lock
_RECHECK_S: Final = 3600.0      # after which bad items are read again
_OVERDUE_S_MIN: Final = 3600.0
_WAIT_S_MIN: Final = 0.001


def start_scrub(log: ScrubbedLog, options: ScrubOptions, listing: Listing = tuple,
                on_problem: Callable[[KuduStorageError], object] | None = None,
                scrubber: Scrubber | None = None, advise: Callable[[KuduStorageError], None] | None = None) -> None:
    """Scrub a store until its log is closed. Does blocking I/O, and raises OutOfMemory if no thread can be started.

    Args:
        listing: Returns the store's items other than its segments. It must not keep the store alive.
        on_problem: Called in the scrub's thread each time that an item is read and is bad, once `stats()` shows it.
        scrubber: The thread and the rate to share with other stores. By default the store gets its own.
        advise: Corrects a problem's advice before it is logged and recorded.
    """
    # The first use of these takes locks, which the scrub's thread must not hold when the program forks.
    for message in (pb.LogSegmentHeaderPB(), pb.LogSegmentFooterPB(), pb.BlockRecordPB()):
        unknown_fields(message)
    thread = scrubber or Scrubber(options.bytes_per_s, ends_when_empty=True)
    log.scrub = scrub = StoreScrub(log, options, listing, on_problem, thread.wake, advise)
    thread.add(scrub)
    if scrubber is None:
        try:
            thread.start()
        except OutOfMemory:
            log.scrub = None
            raise


class StoreScrub:
    """Only its thread changes it, apart from close(). `stats()` and `close()` take no lock and do no I/O."""

    def __init__(self, log: ScrubbedLog, options: ScrubOptions, listing: Listing,
                 on_problem: Callable[[KuduStorageError], object] | None, wake: Callable[[], None],
                 advise: Callable[[KuduStorageError], None] | None) -> None:
        self.options, self._advise = options, advise
        self._log: ScrubbedLog = weakref.proxy(log)
        self._log_reference = weakref.ref(log)
        self._listing, self._on_problem, self._wake = listing, on_problem, wake
        self._directory, self._path = log.path, os.path.join(log.path, FILE)
        self._is_closed = False
        self._progress = Progress({})
        self._opened_at = time.time()
        self._read_bytes = 0
        self._error: str | None = None          # that has interrupted the last attempt
        self._file_error: str | None = None     # why the progress is only in memory
        self._file: LockFile | None = None      # during work()
        self._retry_at = self._look_at = self._recheck_at = -math.inf       # on the monotonic clock
        with contextlib.suppress(OSError), LockFile(self._path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o666) as file:
            if not (status := os.fstat(file.fd)).st_size and status.st_nlink == 1:      # Other users may scrub too.
                Rights.of(self._directory).extend_to_file(file.fd)
            self._progress = read_progress(file.fd) or self._progress

    def close(self) -> None:
        self._is_closed = True
        self._wake()

    @property
    def has_ended(self) -> bool:
        return self._is_closed or self._log_reference() is None

    def stats(self) -> dict[str, Any]:
        progress = self._progress
        age_s = time.time() - (progress.completed_at or progress.began_at or self._opened_at)
        return {"last_pass": progress.completed_at, "problems": list(progress.problems.values()),
                "is_overdue": age_s > max(2 * self.options.interval_s, _OVERDUE_S_MIN),
                "in_progress": progress.position is not None, "read_bytes": self._read_bytes,
                "last_error": self._error or self._file_error}

    def due_in_s(self) -> float:
        """Return the time until there is work, which is the more negative the longer the work has waited."""
        now = time.monotonic()
        return max(min(self._pass_due_in_s(), self._look_at - now if self._progress.problems else math.inf),
                   self._retry_at - now)

    def _pass_due_in_s(self) -> float:
        began_at, now = self._progress.began_at, time.time()
        if began_at is None or self._progress.position is not None or began_at > now:       # A clock may go back.
            return -math.inf
        return began_at + self.options.interval_s - now

    def work(self, reader: DiskReader) -> None:
        """Do what is due. After an error, the pass later continues with the same item."""
        try:
            if self._lock():
                self._scrub(reader)
                self._error = None
                return
        except (LogClosed, ReferenceError):
            self.close()
        except Exception as error:      # Whatever it is, the thread must go on for the other stores.
            if self._error is None and not self.has_ended:
                _log.warning("%s: the scrub was interrupted, and will be retried: %s", self._directory, str(error))
            self._error = f"{type(error).__name__}: {error}"
        finally:
            file, self._file = self._file, None
            if file is not None:
                file.close()
        self._retry_at = time.monotonic() + min(self.options.interval_s, _RETRY_S)

    def _lock(self) -> bool:
        """Adopt the stored progress, and return False if another process is at work."""
        is_free = True
        try:
            self._file = LockFile(self._path, os.O_RDWR | os.O_NOFOLLOW)
            try:
                fcntl.flock(self._file.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                is_free = False
            if self._file_error is None:
                self._progress = read_progress(self._file.fd) or self._progress
        except OSError as error:
            self._note_file_error(error)
        return is_free

    def _scrub(self, reader: DiskReader) -> None:
        self._require_open()
        items = {item.key: item for item in (*segment_items(self._log), small_files_item(self._directory),
                                             *self._listing())}
        self._update(problems={key: text for key, text in self._progress.problems.items() if key in items})
        if time.monotonic() >= self._recheck_at:
            for key in self._progress.problems:
                self._verify(items[key], reader)
            self._recheck_at = time.monotonic() + _RECHECK_S
        if self._pass_due_in_s() <= 0:
            position = self._progress.position or ""
            if self._progress.position is None:
                self._update(began_at=time.time(), position=position)
            for key in sorted(key for key in items if key > position):
                self._verify(items[key], reader)
                self._update(position=key)
            self._update(completed_at=time.time(), position=None)
        self._look_at = time.monotonic() + _LOOK_S

    def _verify(self, item: Item, reader: DiskReader) -> None:
        read_before, known = reader.read_bytes, self._progress.problems
        error = problem_of(item, reader)
        self._require_open()
        self._read_bytes += reader.read_bytes - read_before
        self._error = None
        if error is None:
            if item.key in known:
                self._update(problems={key: text for key, text in known.items() if key != item.key})
        elif item.key in known or len(known) < PROBLEMS_MAX:
            if self._advise is not None:
                self._advise(error)
            if item.key not in known:
                _log.error("%s: the scrub has found a problem: %s", self._directory, str(error))
            self._update(problems={**known, item.key: str(error)})
            if self._on_problem is not None:
                self._on_problem(error)

    def _update(self, **changes: Any) -> None:
        self._require_open()
        progress = self._progress._replace(**changes)
        if self._file is not None:
            try:
                write_progress(self._file.fd, progress)
                self._file_error = None
            except OSError as error:
                self._note_file_error(error)
        self._progress = progress

    def _note_file_error(self, error: OSError) -> None:
        self._file_error = f"{self._path}: cannot store the progress of the scrub: {error.strerror}"

    def _require_open(self) -> None:
        if self.has_ended:
            raise LogClosed("the log is closed", path=self._directory)


class Scrubber(Thread):
    """Scrubs stores one at a time, beginning with the one that has waited longest. Its methods never wait."""

    def __init__(self, bytes_per_s: int, *, ends_when_empty: bool = False) -> None:
        super().__init__(self._run, "kudu-storage scrub")
        self._reader = DiskReader(bytes_per_s, self._pause)
        self._ends_when_empty = ends_when_empty
        self._scrubs: list[StoreScrub] = []     # Any thread appends, and only this one removes.
        self._woken = Gate()                    # It is replaced before the thread looks at what it waits for.

    def start(self) -> None:
        try:
            super().start()
        except RuntimeError as error:
            raise OutOfMemory(f"cannot start the thread of the scrub: {error}") from error

    def add(self, scrub: StoreScrub) -> None:
        self._scrubs.append(scrub)
        self.wake()

    def wake(self) -> None:
        self._woken.release()

    def close(self) -> None:
        """Let the thread end with its last store."""
        self._ends_when_empty = True
        self.wake()

    def _run(self) -> None:
        while True:
            self._woken = Gate()
            for scrub in [scrub for scrub in self._scrubs if scrub.has_ended]:
                self._scrubs.remove(scrub)
            if not self._scrubs and self._ends_when_empty:
                return
            first = min(self._scrubs, key=StoreScrub.due_in_s, default=None)
            wait_s = _LOOK_S if first is None else min(first.due_in_s(), _LOOK_S)
            if first is not None and wait_s <= 0:
                self._current = first
                first.work(self._reader)
            else:
                self._woken.wait(max(wait_s, _WAIT_S_MIN))

    def _pause(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while True:
            self._woken = Gate()
            self._current._require_open()
            if (left_s := end - time.monotonic()) <= 0 or not self._woken.wait(left_s):
                return
