"""Tails a log within its process: existing entries first, then new ones as they are acknowledged.

- Entries arrive once and in order. A reader that received an entry which has since been truncated or replaced gets an
  error, and never an entry from another history.
- Between two entries a reader holds nothing but its log, so it can be dropped anywhere, even by a cancelled task.
- An event loop never waits for the disk here: entries that are not cached are read in its executor. Nor does it wait
  for a thread or a process that is changing the files.

May not touch: files, except to read them.
"""
import contextlib
import math
import sys
import threading
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, Final, Protocol

from kudu_storage._native.base import uninterrupted
from kudu_storage._native.wal import Entry, EntryIterator, LogWriter, seconds_of
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.pacer import Pacer
from kudu_storage.common.process.event_loop import running_loop
from kudu_storage.common.time_limits import given_up_when
from kudu_storage.common.times import Duration
from kudu_storage.errors import Collected, InvalidArgument, LogClosed, NotYetWritten, WaitTimeout
from kudu_storage.wal.abandoned import waiting_thread
from kudu_storage.wal.blocking_waits import wait_written
from kudu_storage.wal.log_directory import LogDirectory
from kudu_storage.wal.log_reader import LogReading, Source, View
from kudu_storage.wal.segment_list import SegmentList
lazy from kudu_storage.wal.log_waiters import written

# Bytes that are read at once in an event loop.
_PART_BYTES: Final = 64 << 10
# How long an abandoned thread may delay its program's exit.
_SLICE_S: Final = 0.25


class FollowedLog(Protocol):
    """What a follower needs of a writable backend (log/backend.py)."""

    directory: LogDirectory
    mutex: threading.RLock

    @property
    def reading(self) -> LogReading: ...
    @property
    def writer(self) -> LogWriter: ...
    def require_open(self) -> None: ...
    def start_index(self, from_index: int | None, written: int) -> int: ...
    def view(self) -> tuple[dict[str, Any], SegmentList]: ...


class EntryFollower(Protocol):
    """What `tail()` returns: a LogFollower, or the follower of a shared tablet's guest."""

    def __iter__(self) -> Iterator[Entry]: ...
    def __next__(self) -> Entry: ...
    def __aiter__(self) -> AsyncIterator[Entry]: ...
    async def __anext__(self) -> Entry: ...
    def close(self) -> None: ...
    async def aclose(self) -> None: ...

    def begin_after(self, index: int, check: int, /) -> EntryFollower:
        """Continue after an entry. By `check`, the follower notices if that entry is truncated."""


class LogFollower(Iterator[Entry], AsyncIterator[Entry]):
    """The iterator that `Log.tail()` returns. Use it from one thread or task at a time."""

    def __init__(self, log: FollowedLog, from_index: int | None, timeout: Duration | None) -> None:
        self._log: FollowedLog | None = log     # None: ended
        self._from_index = from_index
        self._timeout = seconds_of(timeout)
        self._index = 0                         # of the next entry; 0: not begun
        self._truncations = 0                         # cuts and replacements that this follower knows of
        self._now: Iterator[Entry] | None = None        # entries that are there
        self._source: Source | None = None      # of those
        self._part: deque[Entry] = deque()      # the same, for an event loop
        self._busy = False                      # a task awaits the next one
        self._pacer = Pacer()

    def close(self) -> None:
        """Release the log. Further iteration ends at once."""
        self._log = self._now = self._source = None
        self._part.clear()

    async def aclose(self) -> None:
        self.close()

    def begin_after(self, index: int, truncation_count: int) -> LogFollower:
        """Continue as if this reader had returned entry `index` when the log had been truncated so many times."""
        self._index, self._truncations = index + 1, truncation_count
        return self

    # -- both ----------------------------------------------------------------------------------------------------------
    def _beginning(self, log: FollowedLog) -> tuple[int, int]:
        """Return the number of truncations so far, and the first index, which may follow unacknowledged entries."""
        log.require_open()
        truncation_count, state = log.reading.truncations.count, log.writer.state
        # While this process writes to a shared log, its next index does not follow the other processes' appends.
        return truncation_count, log.start_index(self._from_index, max(state["next_index"] - 1, state["written_index"]))

    def _is_there(self, log: FollowedLog) -> bool:
        """Whether the next entry is acknowledged.

        Raises NotYetWritten if returned entries were truncated, or LogClosed.
        """
        self._truncations = log.reading.check_follows(self._index, self._truncations)
        if self._index > log.writer.written_index:
            return False
        log.require_open()                     # closed with entries that this follower has not seen: it is notified
        return True

    def _view_of(self, log: FollowedLog) -> View:
        return log.view

    def _source_of(self, log: FollowedLog) -> Source:
        return log.reading.source(self._view_of(log), self._truncations)

    def _entries(self, log: FollowedLog, source: Source, max_bytes: int | None = None,
                 last: int = sys.maxsize) -> Iterator[Entry]:
        return EntryIterator(source, self._index, min(last, log.writer.written_index), max_bytes)

    def _drop_entries(self) -> None:
        """Their source may have gone on after a truncation above the entries that were returned until then."""
        if self._source is not None:
            self._truncations = self._source.truncation_count
        self._now = self._source = None

    def _require_to_come(self, log: FollowedLog, error: Collected | NotYetWritten) -> None:
        """Raise `error` unless the next entry is still to come, in which case a truncation caused it.

        An entry that was not yet written at the time of the read may have been written since.
        """
        self._truncations = log.reading.check_follows(self._index, self._truncations)
        if isinstance(error, Collected) and self._index <= log.writer.written_index:
            raise error

    def _is_replaced(self, log: FollowedLog, writer: LogWriter) -> bool:
        """Whether a truncation has closed this writer and replaced it."""
        with log.mutex:
            return writer is not log.writer

    # -- for -----------------------------------------------------------------------------------------------------------
    def __iter__(self) -> LogFollower:
        return self

    def __next__(self) -> Entry:
        while True:
            if self._now is not None:
                log = self._log
                try:
                    entry = next(self._now)
                    self._index = entry.index + 1
                    return entry
                except StopIteration:
                    self._drop_entries()
                except (Collected, NotYetWritten) as error:
                    self._drop_entries()
                    if log is None:
                        raise
                    self._require_to_come(log, error)
                except BaseException:
                    self._drop_entries()        # what it gave last did not arrive: it is read again
                    raise
            log = self._log
            if log is None:
                raise StopIteration
            if self._index == 0:
                self._truncations, self._index = self._beginning(log)
            if self._is_there(log):
                self._source = self._source_of(log)
                self._now = self._entries(log, self._source)
            elif not self._wait(log):
                self.close()

    def _wait(self, log: FollowedLog) -> bool:
        """Wait for the next entry. Returns False after the timeout, or if the log is closed or the thread abandoned."""
        writer = log.writer
        until = math.inf if self._timeout is None else time.monotonic() + self._timeout
        with waiting_thread(for_ever=self._timeout is None) as thread:
            while True:
                left = max(until - time.monotonic(), 0)
                try:
                    wait_written(writer, self._index, min(left, _SLICE_S))
                    return True
                except WaitTimeout:
                    if left <= _SLICE_S or thread.is_abandoned():
                        return False
                except LogClosed:
                    return self._is_replaced(log, writer)

    # -- async for -----------------------------------------------------------------------------------------------------
    def __aiter__(self) -> LogFollower:
        return self

    async def __anext__(self) -> Entry:
        if self._busy:
            raise InvalidArgument("another task is already awaiting the next entry of this reader",
                                  advice="a separate tail() for each task")
        self._busy = True
        try:
            while True:
                if self._pacer.is_due():
                    running_loop()
                    await self._pacer.pause()
                log = self._log
                if log is None:
                    raise StopAsyncIteration
                if self._part:
                    if log.reading.truncations.count == self._truncations:
                        entry = self._part.popleft()
                        self._index = entry.index + 1
                        return entry
                    self._part.clear()
                if self._index == 0:
                    self._truncations, self._index = await self._read(log, self._beginning, is_quick=True)
                if self._is_there(log):
                    await self._read_part(log)
                elif not await self._await_next(log):
                    self.close()
        finally:
            self._busy = False

    async def _read_part(self, log: FollowedLog) -> None:
        def read(log: FollowedLog) -> list[Entry]:      # all or none: what fails halfway may have been replaced
            return list(self._entries(log, self._source_of(log), _PART_BYTES, cached_to if is_quick else sys.maxsize))

        cached_to = log.writer.cached_to(self._index, _PART_BYTES)      # A quick read must end before a hole.
        is_quick = cached_to >= self._index
        try:
            self._part.extend(await self._read(log, read, is_quick=is_quick))
        except (Collected, NotYetWritten) as error:
            self._require_to_come(log, error)

    async def _read[T](self, log: FollowedLog, read: Callable[[FollowedLog], T], *, is_quick: bool) -> T:
        """Call a function that changes nothing: in the loop's thread if it is quick and would not wait."""
        log.require_open()
        if is_quick and not log.writer.awaits_recovery:
            with uninterrupted:
                if log.mutex.acquire(blocking=False):
                    try:
                        with contextlib.suppress(WaitTimeout), given_up_when(lambda: True):
                            return read(log)
                    finally:
                        log.mutex.release()
        return await self._read_in_thread(log, read)

    async def _read_in_thread[T](self, log: FollowedLog, read: Callable[[FollowedLog], T]) -> T:
        return await in_thread(read, log)

    async def _await_next(self, log: FollowedLog) -> bool:
        """Await the next entry. Returns False after the timeout, or if the log is closed."""
        writer = log.writer
        try:
            return await written(writer, self._index, self._timeout)
        except WaitTimeout:
            return True                 # it was replaced before this task had its turn, or the wake-up was another's
        except LogClosed:
            # A truncation may take a while: not in the loop's thread.
            return await in_thread(lambda: self._is_replaced(log, writer))
