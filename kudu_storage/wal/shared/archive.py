"""The archive of a shared log. One process at a time copies the segments, and the page tells the others how far it is.

A process keeps that lock until it fails or closes the log, because the next one has to compare the log with the store.
Of the processes that can archive, the last to leave archives the rest. Each gives up its share of the lock ARCHIVERS
before it looks for others, so at least one finds itself the last.
"""
import contextlib
import fcntl
import math
import os
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final, NoReturn

from kudu_storage._native.wal import LogWriter
from kudu_storage.errors import DiskError, InvalidArgument, KuduStorageError, MissingExtra
from kudu_storage.fs.files.byte_locks import is_locked, set_lock
from kudu_storage.wal.archive.layout import timeline_name
from kudu_storage.wal.archive.log_archive import LogArchive
from kudu_storage.wal.archive_options import ArchiveOptions
from kudu_storage.wal.options import OS, LogOptions
from kudu_storage.wal.reader import Segment
from kudu_storage.wal.shared.files import SharedFiles
from kudu_storage.wal.shared.layout import Cell, Lock

_SEQUENCE_BITS: Final = 40
_HISTORIES: Final = 1 << 22


class SharedLogArchive(LogArchive):
    """A process that names no archive adopts the log's if it can. Otherwise it only keeps what is not archived."""

    def __init__(self, files: SharedFiles, options: LogOptions, writer: LogWriter) -> None:
        self._files, self._page = files, files.page
        self._history, self._has_lock = files.page.history, False
        own, shared = options.archive, files.settings.archive
        assert shared is not None
        # The files of another user would lock the others out of the archive.
        if own is None and shared.is_adoptable and os.geteuid() == os.fstat(files.directory.lock.fd).st_uid:
            with contextlib.suppress(MissingExtra):
                own = ArchiveOptions.of(shared.name, shared.timeout_s)
        self._can_archive = own is not None
        own = replace(own, service=shared.service, is_named=shared.is_named, hands_over=shared.hands_over) if own \
            else ArchiveOptions(shared.name, shared.name, None, shared.timeout_s)
        if shared.service and not self._can_archive:
            writer.admit = self._refuse
        super().__init__(own, files.directory, files.settings.header.tablet_id.decode("ascii", "replace"), writer,
                         is_synced=options.durability != OS, turn_of=options.turn_of)
        self._is_last = False
        self._seen = self.archived, -math.inf       # how far another process has come, and when that was noticed
        if self._can_archive:
            set_lock(files.directory.lock.fd, Lock.ARCHIVERS, fcntl.F_RDLCK)

    @property
    def archived(self) -> int:
        history, sequence = divmod(self._page.load(Cell.ARCHIVED), 1 << _SEQUENCE_BITS)
        return sequence if history == self._page.history % _HISTORIES else 0

    @archived.setter
    def archived(self, sequence: int) -> None:
        if self._has_lock:
            self._page.store(Cell.ARCHIVED, self._history % _HISTORIES << _SEQUENCE_BITS | sequence)

    def stats(self) -> dict[str, Any]:
        number, archived_at_us = self._page.load(Cell.TIMELINE), self._page.load(Cell.ARCHIVED_AT_US)
        return {**super().stats(), "timeline": timeline_name(self._tablet_id, number) if number else None,
                "last_success": archived_at_us / 1e6 or None}

    def flush(self, timeout_s: float | None, began: float, sleep: Callable[[float], object] | None) -> None:
        if not self._can_archive:
            raise self._inability()
        was_admitted = self._turn is not None and self._writer.is_admitted
        super().flush(timeout_s, began, sleep)
        if was_admitted and not self._writer.is_admitted and sleep is None:
            self._admit()       # It raises what the process that archives has found.

    def reset(self) -> None:
        if not self._can_archive:
            raise self._inability()
        super().reset()

    def _inability(self) -> InvalidArgument:
        return InvalidArgument("the log was opened without an archive in this process", path=self._files.path,
                               advice="the same archive as in the other processes")

    def _refuse(self) -> NoReturn:
        raise self._inability()

    @property
    def responds(self) -> bool:
        return super().responds and self._take_lock()

    @property
    def _ends_turn(self) -> bool:
        return self._is_last and super()._ends_turn

    def _record_location(self) -> None:
        if self._take_lock():
            super()._record_location()

    def _has_gap(self) -> bool:
        """Another process may have found one."""
        return self._recorder.look_for_gap()

    def catch_up(self, patience_s: float, *, rolls: bool = False) -> KuduStorageError | None:
        """It leaves the work to another process that has the lock, unless that one is leaving too."""
        if self._is_last or self._take_lock():
            return super().catch_up(patience_s, rolls=rolls and self._is_last)
        return None

    def _last_progress(self) -> float:
        if (archived := self.archived) != self._seen[0]:
            self._seen = archived, time.monotonic()
        return max(super()._last_progress(), self._seen[1])

    def leave(self) -> bool:
        """The last participant closes the active segment anyway, but it may be one that no longer archives."""
        self._resign()
        return self._is_last

    def _archive_rest(self, *, rolls: bool) -> None:
        closed, age_s = self._progress()
        super()._archive_rest(rolls=rolls)
        if self._is_last and age_s is not None and self._progress()[0] == closed \
                and not is_locked(self._directory.lock.fd, Lock.ARCHIVERS):
            self._warn_of_rest(DiskError("the last segment could not be closed", path=self._files.path))

    def finish(self) -> None:
        if self._is_active:
            self._resign()
            super().finish()

    def _resign(self) -> None:
        fd = self._directory.lock.fd
        set_lock(fd, Lock.ARCHIVERS, fcntl.F_UNLCK)
        if is_locked(fd, Lock.ARCHIVERS):
            return
        closed, age_s = self._progress()
        if self._can_archive:
            self._is_last = True
        elif (closed > self.archived or age_s is not None) and not is_locked(fd, Lock.ARCHIVE):
            self._warn_of_rest(self._inability())

    def is_due(self, now: float) -> bool:
        if self._failure is not None and self._progress()[0] <= self.archived and not self._has_lock:
            self._note_success()        # of another process
        return super().is_due(now) and not self._page.history & 1 and self._take_lock()

    def work(self) -> None:
        self._notice_history()
        if not self._history & 1 and self._take_lock():
            super().work()

    def _take_lock(self) -> bool:
        with self._lock:
            if not self._has_lock and self._can_archive and self._files.locks.try_to_keep(Lock.ARCHIVE):
                self._has_lock, self._timeline_generation = True, -1
            return self._has_lock

    def _notice_history(self) -> None:
        """Another process may truncate the log at any time."""
        with self._lock:
            if self._history != (history := self._page.history) and self._generation >= 0:
                self._history, self._generation = history, self._generation + 1

    @contextlib.contextmanager
    def _local_segment(self, generation: int, sequence: int) -> Iterator[Segment]:
        with super()._local_segment(generation, sequence) as segment:
            self._notice_history()
            self._require_generation(generation)
            yield segment

    def _set_archived(self, generation: int, sequence: int, *, is_stored: bool = True) -> None:
        self._notice_history()
        super()._set_archived(generation, sequence, is_stored=is_stored)
        if self._timeline is not None:
            self._page.store(Cell.TIMELINE, self._timeline.number)

    def _note_success(self) -> None:
        super()._note_success()
        if self._has_lock and self._last_success is not None:
            self._page.store(Cell.ARCHIVED_AT_US, int(self._last_success * 1e6))

    def _note_failure(self, cause: Exception) -> None:
        if self._history != self._page.history:
            return
        super()._note_failure(cause)
        with self._lock:
            self._has_lock = False
            self._files.locks.give_up(Lock.ARCHIVE)
