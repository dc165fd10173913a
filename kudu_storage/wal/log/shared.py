"""The backend of `Log.open(shared=True)`. It passes each call to this process's part, and joins again after a fork."""
import _thread
import contextlib
import dataclasses
import os
from collections.abc import Callable
from typing import Any

from kudu_storage._native.wal import Entry, LogAppender
from kudu_storage.common.background.threads import refuse_eventlet
from kudu_storage.common.opid import OpId
from kudu_storage.common.process.forks import PerProcess, refuse_fork_without_hooks
from kudu_storage.common.time_limits import limited
from kudu_storage.common.times import Duration
from kudu_storage.errors import KuduStorageError, Unsupported
from kudu_storage.wal.consumer_positions import ConsumerLag
from kudu_storage.wal.log.backend import Front, LogBackend
from kudu_storage.wal.log.joined import JoinedBackend
from kudu_storage.wal.log_reader import Source
from kudu_storage.wal.segment_list import SegmentList
from kudu_storage.wal.shared.files import Opening
from kudu_storage.wal.shared.layout import Lock
from kudu_storage.wal.shared.locks import holder_of
from kudu_storage.wal.stopped_waits import unless_stopped


class SharedBackend(LogBackend):
    """`opening` is what another process needs to join. Raises as Log.open()."""

    def __init__(self, given_path: str, opening: Opening, timeout_s: float | None) -> None:
        super().__init__(opening.path, given_path)
        refuse_fork_without_hooks()
        refuse_eventlet()
        self._appender = LogAppender()      # Native code finds the current writer here.
        with limited(timeout_s):
            self._join(opening)
        self.opening = dataclasses.replace(opening, create=False, schema=None)
        self._unreported: KuduStorageError | None = None    # of a log whose directory was replaced
        self._joining = PerProcess(_thread.RLock)

    def _join(self, opening: Opening) -> None:
        self._joined = JoinedBackend(opening)
        self._appender._writer = self._joined.writer

    def attach(self, log: Front) -> None:
        log._joined, log._waits_for_room = self._appender, self.opening.options.waits_for_room

    def writable(self, what: str = "this call") -> JoinedBackend:
        """It joins again in a forked child, and if the log's directory was moved or replaced."""
        log = self._joined
        if self.is_closed or (log.pid == os.getpid() and not log.writer.is_poisoned):
            return log
        refuse_fork_without_hooks()
        with self._joining.get():
            if self._joined is log and not self.is_closed:
                if log.pid == os.getpid() and not log.is_closed:
                    self._unreported = log.writer.poisoned()
                    with contextlib.suppress(KuduStorageError):
                        log.close()
                self._join(self.opening)
            return self._joined

    def describe(self) -> str:
        return f"{'closed' if self.is_closed else 'shared'}, {self.opening.options.durability_text}"

    def refusal(self, what: str) -> KuduStorageError:
        return Unsupported(f"{what} is not available with shared=True, because other processes write the log too",
                           path=self.path)

    def require_open(self) -> None:
        self.writable().require_open()

    def close(self, *, timeout: Duration | None = None) -> None:
        """Wait for this process's appends, and leave the log to the other processes. Raises as `flush()`."""
        self._close_with(lambda log: log.close(timeout=timeout))

    def close_for_task(self, timeout: Duration | None, *, is_quiet: bool) -> None:
        self._close_with(lambda log: log.close_for_task(timeout, is_quiet=is_quiet))

    def _close_with(self, close: Callable[[JoinedBackend], None]) -> None:
        with self._joining.get():
            try:
                close(self._joined)
            finally:
                self.is_closed = self._joined.is_closed
        self.raise_unreported()

    def note_exception(self) -> None:
        self._joined.note_exception()

    def raise_unreported(self) -> None:
        error, self._unreported = self._unreported, None
        if error is not None:
            raise error

    def record_end(self) -> None:
        self.writable().record_end()

    # -- reading -------------------------------------------------------------------------------------------------------
    def view(self) -> tuple[dict[str, Any], SegmentList]:
        return self.writable().view()

    def entry_range(self, from_index: int | None, max_bytes: int | str | None) -> tuple[Source, int, int, int | None]:
        return self.writable().entry_range(from_index, max_bytes)

    def get(self, index: int) -> Entry:
        return self.writable().get(index)

    @property
    def last(self) -> OpId:
        return self.writable().last

    @property
    def durable(self) -> OpId:
        return self.writable().durable

    @property
    def term(self) -> int:
        return self.writable().term

    @property
    def first_index(self) -> int:
        log = self.writable()
        return unless_stopped(lambda: log.first_index, self.holder_pid, self.path)

    def consumers(self) -> dict[str, ConsumerLag]:
        return unless_stopped(self.writable().consumers, self.holder_pid, self.path)

    def stats(self) -> dict[str, Any]:
        return {**unless_stopped(self.writable().stats, self.holder_pid, self.path), "path": self.given_path}

    def holder_pid(self) -> int | None:
        fd = self._joined.directory.lock.fd
        return None if fd < 0 else holder_of(fd, Lock.RETENTION)
