"""The log that `Log.open(shared=True)` returns. It joins the other processes again after a fork."""
from __future__ import annotations

import _thread
import contextlib
import dataclasses
import functools
import os
from collections.abc import Callable
from typing import Any, Final

from kudu_storage._native.wal.writer import Append
from kudu_storage.background.threads import refuse_eventlet
from kudu_storage.common.refusals import refuse
from kudu_storage.common.time_limits import limited
from kudu_storage.common.times import Duration
from kudu_storage.errors import KuduStorageError, LogClosed, Unsupported, WrongType
from kudu_storage.process.forks import PerProcess, notice_fork
from kudu_storage.wal.consumer_positions import ConsumerLag
from kudu_storage.wal.log import Log
from kudu_storage.wal.shared.files import Opening
from kudu_storage.wal.shared.joined_log import JoinedLog
from kudu_storage.wal.shared.layout import Lock
from kudu_storage.wal.shared.locks import holder_of
from kudu_storage.wal.stopped_waits import unless_stopped

_METHODS: Final = (
    "_append_many_with_room", "_commit_consumer", "_consumer_position", "_require_open", "_tail_after", "aappend_many",
    "anchor", "append_commit", "append_entries", "bytes_from", "drop_consumer", "flush_archive", "gc",
    "gc_plan", "get", "payloads", "read", "read_batches", "reset_consumer", "segments", "set_schema", "tail",
    "truncate_after", "_record_end", "reset_archive", "alast")
_PROPERTIES: Final = ("anchors", "durable", "last", "may_have_lost_tail", "term")


class SharedLog(Log):
    """A log that many processes have open. It has the methods of `Log`, and can be used after a fork.

    Args:
        path: As the caller gave it. A symbolic link in it may be removed once the log is open.
    """

    _joined: JoinedLog

    def __init__(self, path: str, opening: Opening, timeout_s: float | None = None) -> None:
        notice_fork()
        refuse_eventlet()
        with limited(timeout_s):
            self._joined = JoinedLog(opening)
        self._given_path, self._path = path, opening.path
        self._opening = dataclasses.replace(opening, create=False, schema=None)
        self._waits_for_room = opening.options.waits_for_room
        self._closed = False
        self._unreported: KuduStorageError | None = None    # of a log whose directory was replaced
        self._joining = PerProcess(_thread.RLock)

    @property
    def path(self) -> str:
        return self._given_path

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        if self._closed:
            raise LogClosed("the log is closed", path=self._path)
        if self._opening.key is not None:
            raise WrongType("an encrypted log cannot be pickled, because the pickle would hold its key",
                            advice="open it in the other process")
        return SharedLog, (self._given_path, self._opening)

    @property
    def _log(self) -> JoinedLog:
        """This process's log. It is opened again in a forked child, and if its directory was moved or replaced."""
        log = self._joined
        if self._closed or (log._pid == os.getpid() and not log._writer.is_poisoned):
            return log
        notice_fork()
        with self._joining.get():
            if self._joined is log and not self._closed:
                if log._pid == os.getpid() and not log._closed:
                    self._unreported = log._writer.poisoned()
                    with contextlib.suppress(KuduStorageError):
                        log.close()
                self._joined = JoinedLog(self._opening)
            return self._joined

    def close(self, *, timeout: Duration | None = None) -> None:
        """Wait for this process's appends, and leave the log to the other processes. Raises as `flush()`."""
        self._close_with(lambda log: log.close(timeout=timeout))

    def _close_for_task(self, timeout: Duration | None, *, is_quiet: bool) -> None:
        self._close_with(lambda log: log._close_for_task(timeout, is_quiet=is_quiet))

    def _close_with(self, close: Callable[[JoinedLog], None]) -> None:
        with self._joining.get():
            try:
                close(self._joined)
            finally:
                self._closed = self._joined._closed
        self._raise_unreported()

    def _note_exception(self) -> None:
        self._joined._note_exception()

    def _append_without_writer(self, payloads: list[Any]) -> Append:
        return self._log.append_many(payloads)

    def flush(self, timeout: Duration | None = None) -> None:
        self._log.flush(timeout)
        self._raise_unreported()

    def sync(self) -> None:
        self._log.sync()
        self._raise_unreported()

    def stats(self) -> dict[str, Any]:
        return {**unless_stopped(self._log.stats, self._holder_pid, self._path), "path": self.path}

    def consumers(self) -> dict[str, ConsumerLag]:
        return unless_stopped(self._log.consumers, self._holder_pid, self._path)

    @property
    def first_index(self) -> int:
        log = self._log
        return unless_stopped(lambda: log.first_index, self._holder_pid, self._path)

    def _holder_pid(self) -> int | None:
        fd = self._joined._directory.lock.fd
        return None if fd < 0 else holder_of(fd, Lock.RETENTION)

    def _raise_unreported(self) -> None:
        error, self._unreported = self._unreported, None
        if error is not None:
            raise error

    def _refusal(self, what: str) -> KuduStorageError:
        return Unsupported(f"{what} is not available with shared=True, because other processes write the log too",
                           path=self._path)

    def __repr__(self) -> str:
        return f"<Log {self.path!r} {'closed' if self._closed else 'shared'}, {self._opening.options.durability_text}>"


def _method(name: str) -> Callable[..., Any]:
    @functools.wraps(getattr(Log, name))
    def forward(self: SharedLog, *arguments: Any, **options: Any) -> Any:
        return getattr(self._log, name)(*arguments, **options)

    return forward


def _property(name: str) -> property:
    return property(lambda self: getattr(self._log, name), lambda self, value: setattr(self._log, name, value),
                    doc=getattr(Log, name, None).__doc__)


for _name in _METHODS:
    setattr(SharedLog, _name, _method(_name))
for _name in _PROPERTIES:
    setattr(SharedLog, _name, _property(_name))
refuse(SharedLog, methods=("prepare_batches",), properties=("writer",))
