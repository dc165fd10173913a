"""Reads a shared log, whose files other processes change without this one's mutex.

A reader takes no lock. It notes the page's version, and tries again if it meets an error and the version has changed.
"""
import functools
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import Any

from kudu_storage._native.wal import Extent, LogWriter
from kudu_storage.common.background.blocking import withdrawable
from kudu_storage.common.time_limits import GIVE_UP_POLL_S, given_up_when, limited
from kudu_storage.errors import KuduStorageError, WaitTimeout
from kudu_storage.wal.asyncio_support import sleep
from kudu_storage.wal.closed_segments import ClosedSegments
from kudu_storage.wal.log_reader import LogReading, View
from kudu_storage.wal.segment_list import SegmentList
from kudu_storage.wal.shared.files import SharedFiles
from kudu_storage.wal.shared.layout import Cell, Lock
from kudu_storage.wal.shared.locks import Wait, holder_of, holder_text
from kudu_storage.wal.tail_reader import FollowedLog, LogFollower


class SharedReading(LogReading):
    """`closed_segments` are those of the version that `catch_up()` saw last."""

    closed_segments: ClosedSegments

    def __init__(self, files: SharedFiles, writer: LogWriter, mutex: AbstractContextManager[bool]) -> None:
        super().__init__(files.path, writer, mutex, files.settings.header.tablet_id, files.directory.is_replaced,
                         Cell.FIRST_SEQUENCE)
        self._files, self._page = files, files.page
        self._known = -1, 0

    def catch_up(self) -> tuple[int, int]:
        """Forget what other processes have removed or rewritten, and return the version. Raises as Log.open()."""
        while (version := self._version()) != self._known:
            history, first_sequence = version
            if history & 1:
                self._files.recover()
                continue
            with self._mutex:
                if self._version() != version:
                    continue
                if history == self._known[0]:
                    self.collected(first_sequence)
                    self.closed_segments.forget_below(first_sequence)
                else:
                    self.truncated()
                    state = self.writer.state
                    end = max(first_sequence, state["sequence"] + (not state["open"]))
                    self.closed_segments = ClosedSegments(self, range(first_sequence, end))
                self._known = version
        return version

    def release_removed(self) -> None:
        """Close the files that other processes have removed, unless another thread is using the log's segments."""
        mutex = self._files.locks.mutex(Lock.RETENTION)
        if self._version() != self._known and mutex.acquire(blocking=False):
            try:
                with given_up_when(lambda: True):       # A wait would hold the mutex.
                    self.catch_up()
            finally:
                mutex.release()

    def first_index(self) -> int:
        """Return the log's first index. Raises as Log.open()."""
        def look() -> int:
            with self._mutex:
                state = self.writer.state
                return self.closed_segments.as_of(state).first_index(state["written_index"])

        return self.consistently(look)

    def consistently[T](self, read: Callable[[], T]) -> T:
        """Return the result of a call of `read` during which no process removed or rewrote a segment."""
        while True:
            version = self.catch_up()
            try:
                result = read()
            except (KuduStorageError, OSError):
                if self._version() == version:
                    raise
            else:
                if self._version() == version:
                    return result

    def locate(self, index: int, view: View) -> Extent | None:
        if self._page.history & 1:
            view()      # It waits for the rewrite, within the reader's timeout.
        return self.consistently(functools.partial(super().locate, index, view))

    def _version(self) -> tuple[int, int]:
        return self._page.history, self._page.load(Cell.FIRST_SEQUENCE)


class SharedFollower(LogFollower):
    """Its timeout also covers the wait for a process that is truncating or recovering the log."""

    def _beginning(self, log: FollowedLog) -> tuple[int, int]:
        with limited(self._timeout):
            return super()._beginning(log)

    async def _read_in_thread[T](self, log: FollowedLog, read: Callable[[FollowedLog], T]) -> T:
        """The task waits for the other process, so that many readers do not occupy the loop's executor."""
        wait = Wait(log.directory.path)
        with limited(self._timeout):
            while True:
                with suppress(WaitTimeout):
                    return await withdrawable(read, log, is_given_up=lambda: True)
                log.require_open()
                wait.check(lambda: holder_text(holder_of(log.directory.lock.fd, Lock.RETENTION), Lock.RETENTION))
                await sleep(min(wait.waited_s / 10, GIVE_UP_POLL_S))

    def _view_of(self, log: FollowedLog) -> View:
        timeout_s = self._timeout

        def view() -> tuple[dict[str, Any], SegmentList]:
            with limited(timeout_s):
                return log.view()

        return view
