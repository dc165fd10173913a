"""The backend of a log that one process has locked for writing."""
import _thread
import contextlib
import dataclasses
import errno
import os
import weakref
from typing import Final

from kudu_storage._native.base import uninterrupted
from kudu_storage._native.wal import LogWriter, Truncations, seconds_of
from kudu_storage.common.process.descriptors import require_descriptors
from kudu_storage.common.process.machine_cores import usable_cores
from kudu_storage.common.process.process_end import Finalizer
from kudu_storage.common.shortages import is_shortage
from kudu_storage.common.times import Duration
from kudu_storage.errors import DiskError, KuduStorageError, NoSpace, OutOfMemory
from kudu_storage.wal.anchors import AnchorRegistry
from kudu_storage.wal.closed_segments import ClosedSegments
from kudu_storage.wal.consumer_positions import ConsumerPositions
from kudu_storage.wal.log.backend import Front, WritableBackend, log_loss, no_space_to_truncate, omitted_archive
from kudu_storage.wal.log_directory import LogDirectory
from kudu_storage.wal.log_index import clear_above
from kudu_storage.wal.log_reader import LogReading
from kudu_storage.wal.log_recovery import Recovered, recover
from kudu_storage.wal.log_truncation import truncate_segments
from kudu_storage.wal.options import OS, LogOptions
from kudu_storage.wal.segment_header import SegmentHeader
from kudu_storage.wal.segment_writers import SegmentWriter
lazy from kudu_storage.wal.archive.log_archive import LogArchive
lazy from kudu_storage.wal.archive_port import ArchivePort

_TRUNCATION_DESCRIPTORS: Final = 4


class LocalBackend(WritableBackend):
    """It continues a recovered log in a new segment, and unlocks the directory when it is closed or dropped."""

    positions: ConsumerPositions

    def __init__(self, directory: LogDirectory, options: LogOptions, header: SegmentHeader,
                 recovered: Recovered) -> None:
        writer, mutex = _make_writer(directory, options, header, recovered, Truncations()), _thread.RLock()
        reading = LogReading(directory.path, writer, mutex, header.tablet_id, directory.is_replaced)
        self._header = header
        self._closed_segments = _closed_segments_of(recovered, reading)
        first_index = self._closed_segments.as_of(writer.state).first_index(writer.written_index)
        anchors = AnchorRegistry(floor=first_index)
        archive = _archive_of(options, directory, header, writer)
        positions = ConsumerPositions(directory.path, anchors, directory.disk, first_index, recovered.last.index + 1)
        super().__init__(directory, options, recovered, reading, mutex, anchors, archive, positions)
        self._finalizer = Finalizer(self, _close_quietly, writer, directory, archive)

    def attach(self, log: Front) -> None:
        self._front = weakref.ref(log)      # A truncation gives it a new writer.
        log._writer, log._waits_for_room = self.writer, self.options.waits_for_room
        log.anchors, log._find = self.anchors, self.reading.find
        self._start_serving()

    def describe(self) -> str:
        try:
            state = "closed" if self.is_closed else f"{self.first_index}..{int(self.writer.next_index) - 1}"
        except KuduStorageError:        # a child of a fork, a deleted directory
            state = "not usable"
        return f"{state}, {self.options.durability_text}, {self.options.compression}"

    def close(self, *, timeout: Duration | None = None) -> None:
        seconds_of(timeout)
        # Not while another thread truncates or runs log GC: it needs the directory's lock. In a child of a fork
        # that thread does not live, and may hold the mutex for ever.
        with self.mutex if os.getpid() == self.pid else contextlib.nullcontext():
            if self.is_closed:
                return
            with self._atomic_step(), self._finalizer.held():
                self.is_closed = True
                self._finalizer.detach()
                try:
                    if os.getpid() == self.pid:
                        self._stop_threads()
                        self.positions.wait_for_commits()
                        if self._anchor_record is not None and self.directory.is_own:
                            self._anchor_record.close()
                    _close_writer(self.writer)
                finally:
                    self.reading.close()
                    self._awaiting.close()
                    _release(self.directory, self.archive)

    def set_schema(self, schema: bytes) -> None:
        self._set_header(dataclasses.replace(self._header, schema=schema))

    def note_sole_voter(self) -> None:
        """Record in new segments that the tablet's only voter writes them."""
        self._set_header(dataclasses.replace(self._header, is_sole_voter=True))

    def _set_header(self, header: SegmentHeader) -> None:
        _, after = header.parts()
        with self.mutex:
            self.require_open()
            self.writer.set_header(after)
            self._header = header

    def set_term(self, term: int) -> None:
        self.require_open()
        self.writer.term = term

    # -- truncation ----------------------------------------------------------------------------------------------------
    def truncate_after(self, index: int) -> None:
        self.require_open()
        with self.mutex:
            self.require_open()
            self.require_directory()
            self.flush()
            self.require_open()        # a signal's handler may have closed it while this waited
            if not self._needs_truncation(index, self.writer.written_index):
                return
            # Once the writer is closed, the log can go on only if it can be recovered.
            require_descriptors(_TRUNCATION_DESCRIPTORS, "truncate the log", self.path)
            with self._atomic_step():
                self._collector().remove_leftovers(self.view()[1])
                # Record the cut before and after it: a reader that starts in between must notice the second record.
                self.reading.truncations.add(index)
                self.positions.move_back(index + 1)
                try:
                    self._cut(index)
                except BaseException as error:
                    self._go_on_after(error)
                    raise
                finally:
                    self.reading.truncations.add(index)

    def _cut(self, index: int) -> None:
        if self.archive is not None:
            self.archive.suspend()
        self.writer.close()
        truncate_segments(self.path, index, self.directory.disk, is_archived=self.archive is not None)
        clear_above(self.path, index, self.directory.disk)
        self._begin_again()

    def _begin_again(self) -> None:
        """Recover the log from its current files, and start a new writer at their end."""
        self.reading.truncated()
        self._recovered = recover(self.path, self.directory.disk)
        self._closed_segments = _closed_segments_of(self._recovered, self.reading)
        self._replace_writer()

    def _go_on_after(self, error: BaseException) -> None:
        """Handle a failed truncation: reopen the log after a shortage, and otherwise poison it."""
        number = getattr(error, "errno", None)
        try:
            if isinstance(error, OSError) and is_shortage(error):
                self._begin_again()
                if not isinstance(error, NoSpace) and number in (errno.ENOSPC, errno.EDQUOT):
                    raise no_space_to_truncate(self.path, self._recovered.last.index) from error
                return
        except NoSpace:
            raise
        except DiskError as again:
            number = again.errno
        except Exception:
            self.writer.poison(errno.EIO)
            raise
        self.writer.poison(number or errno.EIO)
        if isinstance(error, OSError):
            raise self.writer.poisoned() from error

    def _replace_writer(self) -> None:
        end = self._recovered._replace(last_timestamp=int(self.writer.last_timestamp))
        self._header = dataclasses.replace(self._header, writer=SegmentWriter.after(end.sequence, end.writer))
        writer = _make_writer(self.directory, self.options, self._header, end, self.reading.truncations,
                              int(self.writer.term))
        writer.follows_tokens = self.writer.follows_tokens
        self._awaiting.serve(writer)        # before another thread can await one of its tokens
        self._finalizer.detach()
        self.writer = self.reading.writer = writer
        if (log := self._front()) is not None:
            log._writer = writer
        self._finalizer = Finalizer(self, _close_quietly, writer, self.directory, self.archive)
        if self.archive is not None:
            self.archive.resume(writer)


def _closed_segments_of(recovered: Recovered, reading: LogReading) -> ClosedSegments:
    return ClosedSegments(reading, range(recovered.first_sequence, recovered.sequence + 1), recovered.segments)


def _make_writer(directory: LogDirectory, options: LogOptions, header: SegmentHeader, recovered: Recovered,
                 truncations: Truncations, term: int = 1) -> LogWriter:
    """Return a writer that continues the recovered log in a new segment."""
    before, after = header.parts()
    last = recovered.last
    writer = LogWriter(
        directory.path, header_before=before, header_after=after, codec=options.codec, durability=options.durability,
        interval_s=options.interval_s, segment_bytes=options.segment_bytes, queued_bytes_max=options.queued_bytes_max,
        zero_ahead=options.zero_ahead, has_spare_core=options.durability == OS and usable_cores() >= 2,
        cache_bytes_max=options.cache_bytes_max, sequence=recovered.sequence, term=max(last.term, term),
        last_term=last.term, next_index=last.index + 1, last_timestamp=recovered.last_timestamp,
        lock=directory.identity, truncations=truncations, disk=directory.disk,
        key=None if directory.key is None else directory.key.server_key,
        writer_id=header.writer.id if header.writer else 0)
    writer.directory_lock = directory.lock
    return writer


def _archive_of(options: LogOptions, directory: LogDirectory, header: SegmentHeader,
                writer: LogWriter) -> ArchivePort | None:
    if options.archive is None:
        return omitted_archive(directory)
    return LogArchive(options.archive, directory, header.tablet_id.decode("ascii", "replace"), writer,
                      is_synced=options.durability != OS, turn_of=options.turn_of)


def _release(directory: LogDirectory, archive: ArchivePort | None) -> None:
    """Archive what a closed writer has left, and unlock the directory."""
    try:
        if archive is not None:
            archive.close()
    finally:
        directory.close()


def _close_writer(writer: LogWriter) -> None:
    try:
        writer.close()
    except (NoSpace, OutOfMemory):
        writer.raise_if_lost()  # It takes the loss, which would otherwise be reported twice.
        raise
    writer.raise_if_lost()


def _close_quietly(writer: LogWriter, directory: LogDirectory, archive: ArchivePort | None) -> None:
    """Close a log that was left open, at interpreter exit or when it is garbage collected."""
    with uninterrupted:
        try:
            writer.close()
        except KuduStorageError:
            pass        # callers that waited for these entries were notified
        finally:
            log_loss(writer)
            if writer.waiters is not None:
                writer.waiters.close()
            _release(directory, archive)
