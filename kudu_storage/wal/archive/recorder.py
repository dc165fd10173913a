"""Keeps the record of an open log's archive up to date (wal/archive_record.py). Does blocking I/O."""
import _thread
import contextlib
import errno
import time

from kudu_storage.common.background.deferred_logging import DEFERRED, get_logger
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import DiskError
from kudu_storage.wal.archive_record import (
    ArchiveRecord,
    forget_archive,
    read_gap,
    read_record,
    write_gap,
    write_record,
)
from kudu_storage.wal.log_directory import LogDirectory
from kudu_storage.wal.way_out import reset_advice

_log = get_logger(__name__)


class Recorder:
    """Its methods raise OSError, unless they say otherwise.

    Attributes:
        lock: Is held to change the record, so that a reset is not undone by an attempt that began before it.
        gap_since: When this process learned of the gap, or None if it knows of none.
    """

    def __init__(self, directory: LogDirectory, location: str) -> None:
        self._path, self._disk, self._location = directory.path, directory.disk, location
        self.lock = _thread.RLock()
        self.gap_since: float | None = None
        self._gap: str | None = None
        self._gap_lock = _thread.RLock()        # Keeps an older look from replacing a newer one.
        # What the file had when it could not be replaced, and what it should have.
        self._unwritten: tuple[ArchiveRecord | None, ArchiveRecord] | None = None

    def read(self) -> ArchiveRecord:
        stored, unwritten = read_record(self._path), self._unwritten
        if unwritten is not None and unwritten[0] == stored:
            return unwritten[1]
        return stored or ArchiveRecord(self._location)

    def begin(self) -> None:
        """Record the archive if none has a segment yet. Never raises: the first segment meets the same failure."""
        with self.lock, contextlib.suppress(OSError):
            if not self.read().sequence:
                self.write(ArchiveRecord(self._location))

    def write(self, record: ArchiveRecord) -> None:
        """A full disk is no failure, because only archiving lets log GC make space."""
        if (stored := read_record(self._path)) != record:
            try:
                write_record(self._path, record, self._disk)
            except OSError as error:
                # The recovery of a shared log removes temporary files at any time, and a reset the record.
                if not is_shortage(error) and error.errno != errno.ENOENT:
                    raise
                self._unwritten = stored, record
                return
        self._unwritten = None

    def forget(self) -> None:
        forget_archive(self._path, self._disk)
        self._unwritten = None
        self.look_for_gap()

    def note_gap(self, sequence: int, record: ArchiveRecord) -> None:
        """Record a gap after `record`, unless another process has reset that meanwhile."""
        if self.read() == record:
            write_gap(self._path, sequence, self._disk)
            self.look_for_gap()

    def look_for_gap(self) -> bool:
        """Return whether a gap is or may be recorded, and warn of a new one. Never raises."""
        with self._gap_lock:
            known = self._gap
            try:
                gap = self._gap = read_gap(self._path)
            except DiskError:
                self.gap_since = self.gap_since or time.time()
                return True
            self.gap_since = None if gap is None else self.gap_since or time.time()
            if gap is not None and known is None:
                _log.warning("log %s: log GC keeps all segments: %s", self._path, self.gap_error(), extra=DEFERRED)
            return gap is not None

    def gap_error(self) -> DiskError | None:
        """It does not block."""
        if (gap := self._gap) is None:
            return None
        return DiskError(f"the archive has a gap that begins with {gap}, which was deleted before it was archived",
                         path=self._location,
                         advice=f"take a new backup, and accept the gap with {reset_advice(self._path)}")
