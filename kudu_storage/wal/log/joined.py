"""One process's part of a shared log: its writer, anchors and consumers take the other processes into account."""
import contextlib
import dataclasses
import errno
import functools
import math
import os
import time
from collections.abc import Callable, Iterator
from typing import Any

from kudu_storage._native.base import interruptible, uninterrupted
from kudu_storage._native.wal import Entry, SharedWriter, Truncations, seconds_of
from kudu_storage.common.background.blocking import CLOSING_PATIENCE_S
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.threads import is_background_thread, start_thread
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.common.process.process_end import Finalizer
from kudu_storage.common.process.process_state import SILENT_S
from kudu_storage.common.shortages import is_shortage
from kudu_storage.common.time_limits import GIVE_UP_POLL_S, is_given_up, limited
from kudu_storage.common.times import Duration
from kudu_storage.errors import InvalidArgument, KuduStorageError, LogPoisoned, OutOfMemory, WaitTimeout
from kudu_storage.fs.files.byte_locks import is_locked
from kudu_storage.wal.archive_port import ArchivePort
from kudu_storage.wal.asyncio_support import within
from kudu_storage.wal.closed_segments import ClosedSegments
from kudu_storage.wal.log.backend import WritableBackend, log_loss, no_space_to_truncate, omitted_archive
from kudu_storage.wal.log_gc import Collector
from kudu_storage.wal.log_recovery import Recovered
from kudu_storage.wal.options import FSYNC
from kudu_storage.wal.retention import GcResult
from kudu_storage.wal.segment_list import SegmentList
from kudu_storage.wal.shared.anchors import SharedAnchorRecord, SharedAnchors
from kudu_storage.wal.shared.append_thread import AppendThread
from kudu_storage.wal.shared.files import Opening, SharedFiles
from kudu_storage.wal.shared.layout import Cell, Lock
from kudu_storage.wal.shared.locks import holder_of
from kudu_storage.wal.shared.reading import SharedFollower, SharedReading
from kudu_storage.wal.tail_reader import LogFollower
lazy from kudu_storage.wal.shared.archive import SharedLogArchive

_log = get_logger(__name__)


class JoinedBackend(WritableBackend):
    """It belongs to the process that joined. Raises as Log.open()."""

    anchors: SharedAnchors
    writer: SharedWriter
    reading: SharedReading

    def __init__(self, opening: Opening) -> None:
        self._files = files = SharedFiles(opening)
        self._page = files.page
        self._reported_failures = files.page.failures[0]
        with contextlib.ExitStack() as undo:
            undo.callback(files.close)
            # A restarted worker must see whether its last entries were written. The next append retries a failure.
            with contextlib.suppress(KuduStorageError), limited(0):
                files.recover()
            files.give_options()
            writer = _new_writer(files, opening)
            undo.callback(writer.close, seal=False)
            mutex = files.locks.mutex(Lock.RETENTION)
            reading = SharedReading(files, writer, mutex)
            recovered = files.first_recovery or Recovered((), MINIMUM_OPID, None, 0, 0)
            anchors = SharedAnchors(files, reading.first_index)
            archive = _archive_of(files, opening, writer)
            super().__init__(files.directory, opening.options, recovered, reading, mutex, anchors, archive,
                             files.positions)
            append_thread = AppendThread(files, writer, self.reading, self.anchors, opening.options.interval_s)
            try:
                append_thread.start()
            except RuntimeError as error:
                raise OutOfMemory(f"cannot start the thread of a shared log: {error}", path=self.path) from error
            self._leave = functools.partial(_leave, self.pid, files, append_thread, self.reading, self.archive)
            self._finalizer = Finalizer(self, _leave_quietly, writer, self._leave)
            undo.pop_all()
        self._start_serving()

    def close(self, *, timeout: Duration | None = None) -> None:
        self._close(seconds_of(timeout), is_patient=True)

    def close_for_task(self, timeout: Duration | None, *, is_quiet: bool) -> None:
        try:
            self._close(seconds_of(timeout), is_patient=False)
        except WaitTimeout as error:
            if not (is_quiet or is_given_up()):
                raise
            _log.warning("%s", error)

    def _close(self, timeout_s: float | None, *, is_patient: bool) -> None:
        if self.is_closed:
            return
        if os.getpid() == self.pid:
            _wait_for_queue(self.writer, timeout_s, is_patient=is_patient)
        with uninterrupted, limited(timeout_s), self._finalizer.held():
            if self.is_closed:
                return
            self.is_closed = True
            self._stop_threads()
            if not self._finalizer.is_pending:      # The process's exit has closed the log already.
                return
            self._finalizer.detach()
            if self._anchor_record is not None and os.getpid() == self.pid and self.directory.is_own:
                self._anchor_record.close()
            self._leave()
        self._raise_if_lost()

    # -- appending -----------------------------------------------------------------------------------------------------
    def flush(self, timeout: Duration | None = None) -> None:
        """It also waits for what other processes have written, so that `last` can be read afterwards."""
        if self.options.durability == FSYNC:
            self.writer.request_sync()
        self.writer.flush(timeout)
        self._raise_if_lost()

    def flush_at_exit(self) -> None:
        if self.writer.is_held_up and _is_unwanted(self.writer):
            _wait_for_queue(self.writer, None, is_patient=False, refuses_more=False)
        self.flush(0 if self.writer.is_held_up and _is_unwanted(self.writer) else None)

    def sync(self) -> None:
        self.require_open()
        self.reading.consistently(super().sync)
        self._raise_if_lost()

    def _raise_if_lost(self) -> None:
        self.writer.raise_if_lost()
        (count, number), reported = self._page.failures, self._reported_failures
        self._reported_failures = count
        if count > reported and self.options.durability != FSYNC and os.getpid() == self.pid:
            raise LogPoisoned(f"a sync of the shared log failed, so acknowledged entries may be lost: "
                              f"{os.strerror(number)}", path=self.path,
                              advice="check what the log has; a shared log recovers by itself")

    def set_schema(self, schema: bytes) -> None:
        self.require_open()
        self._files.set_schema(schema)

    # -- where it stands -----------------------------------------------------------------------------------------------
    @property
    def term(self) -> int:
        return self._page.tail["term"]

    def set_term(self, term: int) -> None:
        self.require_open()
        self.writer.wait_for_queue()
        with self._files.locks.holding(Lock.TAIL):
            if term < (tail := self._page.tail)["term"]:
                raise InvalidArgument(f"term {term} is below the log's term {tail['term']}")
            self._page.publish({**tail, "term": term})

    @property
    def last(self) -> OpId:
        self.require_open()
        self.writer.wait_for_last()
        return self._last_written()

    async def alast(self, *, timeout: Duration | None = None) -> OpId:
        self.require_open()
        await within(seconds_of(timeout), self.writer.token_of_queue, "the log's queued entries")
        return self._last_written()

    def _last_written(self) -> OpId:
        tail = self._page.tail
        return OpId(tail["last_term"], tail["last_index"])

    @property
    def may_have_lost_tail(self) -> bool:
        return self.options.durability != FSYNC and not self._files.settings.was_closed

    def stats(self) -> dict[str, Any]:
        self.require_open()
        fd = self.directory.lock.fd
        writing = holder_of(fd, Lock.TAIL) if is_locked(fd, Lock.TAIL) else None
        return {**super().stats(), "last": str(self._last_written()), "cut_bytes": self._files.settings.cut_bytes,
                "sharing": {"processes": self._files.participants.pids(self._page), "writing": writing or None}}

    # -- reading -------------------------------------------------------------------------------------------------------
    def get(self, index: int) -> Entry:
        self.require_open()
        try:
            entry = self.reading.find(index)
        except OverflowError:
            entry = None
        return self.reading.consistently(functools.partial(super().get, index)) if entry is None else entry

    def tail(self, from_index: int | None, timeout: Duration | None) -> LogFollower:
        return SharedFollower(self, from_index, timeout)

    def view(self) -> tuple[dict[str, Any], SegmentList]:
        self.require_own()
        return self.reading.consistently(super().view)

    def closed_sequences(self) -> tuple[range, int]:
        self.require_open()
        return self.reading.consistently(super().closed_sequences)

    @property
    def _closed_segments(self) -> ClosedSegments:       # type: ignore[override]
        return self.reading.closed_segments

    # -- consumers -----------------------------------------------------------------------------------------------------
    def consumer_position(self, name: str, from_index: int | None) -> int:
        self.require_open()
        self.require_directory()
        return self.positions.position(name, from_index,
                                       lambda index: self.start_index(index, self.writer.written_index))

    @contextlib.contextmanager
    def idle_consumer(self, name: str) -> Iterator[None]:
        self.admit()
        with self._files.locks.holding(Lock.RETENTION), super().idle_consumer(name):
            yield

    def require_entry(self, index: int, timestamp: int) -> int:
        self.require_open()
        return self.reading.consistently(functools.partial(super().require_entry, index, timestamp))

    # -- keeping and collecting ----------------------------------------------------------------------------------------
    def _collector(self) -> Collector:
        return _SharedCollector(self.anchors, self._files.retention, self.reading, self.directory.disk,
                                self.options.durability == FSYNC, None if self.archive is None else self.archive.facts,
                                self._files)

    def gc(self, first_kept_sequence: int | None = None) -> GcResult:
        """It takes the lock only if there is something to remove, since every process may run it every second."""
        self.require_open()
        self._files.give_options()
        self.require_directory()
        collector, (state, segments) = self._collector(), self.view()
        if (plan := collector.plan(segments, self._end_index(state, segments))).remove or collector.leftovers(segments):
            with self._files.locks.holding(Lock.RETENTION):
                return super().gc(first_kept_sequence)
        if self.archive is not None:
            self.archive.hurry()
        collector.free_slots(plan, self._closed_segments)
        return GcResult(0, 0, plan.blocked_by, plan.keep)

    def record_anchors(self) -> None:
        self._anchor_record = SharedAnchorRecord(self._files)

    def truncate_after(self, index: int) -> None:
        self.require_open()
        self.flush()
        with self._files.recovered(Lock.POSITIONS):
            self.require_open()
            self.require_directory()
            if self._needs_truncation(index, self._page.tail["last_index"]):
                with self._atomic_step():
                    self._cut(index)

    def _cut(self, index: int) -> None:
        try:
            self._files.truncate_after(index)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise no_space_to_truncate(self.path, self._page.tail["last_index"]) from error
            if is_shortage(error):      # The next call recovers the log.
                raise
            self.writer.poison(error.errno or errno.EIO)
            raise self.writer.poisoned() from error


@dataclasses.dataclass(frozen=True, slots=True)
class _SharedCollector(Collector):
    files: SharedFiles | None = None

    def _advance(self, first_sequence: int, closed: ClosedSegments) -> None:
        """Readers learn of it first, so that they do not take a missing file for a fault."""
        assert self.files is not None
        self.files.page.store(Cell.FIRST_SEQUENCE, first_sequence)
        Collector._advance(self, first_sequence, closed)


def _new_writer(files: SharedFiles, opening: Opening) -> SharedWriter:
    options, directory = opening.options, files.directory
    before, after = files.settings.header.parts()
    writer = SharedWriter(
        files.path, header_before=before, header_after=after, durability=options.durability,
        interval_s=options.interval_s, queued_bytes_max=options.queued_bytes_max,
        zero_ahead=options.zero_ahead,
        cache_bytes_max=options.cache_bytes_max, lock=directory.identity, truncations=Truncations(files.page),
        disk=files.disk, key=None if directory.key is None else directory.key.server_key)
    writer.share(files.page, files.writer_fd, Cell.PARTICIPANT_COUNT, files.participants.number, Cell.ADMITTED)
    return writer


def _archive_of(files: SharedFiles, opening: Opening, writer: SharedWriter) -> ArchivePort | None:
    if files.settings.archive is None:
        return omitted_archive(files.directory)
    return SharedLogArchive(files, opening.options, writer)


def _is_unwanted(writer: SharedWriter) -> bool:
    """A token whose task was cancelled may be awaited again."""
    return writer.is_queue_given_up and not (writer.waiters is not None and writer.waiters.in_use)


def _wait_for_queue(writer: SharedWriter, timeout_s: float | None, *, is_patient: bool,
                    refuses_more: bool = True) -> None:
    """Wait before closing, which fails what is left in the queue. Only a wait for another process ends early.

    Args:
        is_patient: Wait for entries whose tasks were cancelled as for any others.
    """
    began = time.monotonic()
    while not writer.wait_for_queue(GIVE_UP_POLL_S, refuses_more=refuses_more):
        limit_s = math.inf if timeout_s is None else timeout_s
        if not is_patient and _is_unwanted(writer):
            limit_s = min(limit_s, CLOSING_PATIENCE_S if writer.is_holder_stopped() else SILENT_S)
        if writer.is_held_up and (time.monotonic() - began >= limit_s or is_given_up()):
            return


def _leave(pid: int, files: SharedFiles, append_thread: AppendThread, reading: SharedReading,
           archive: ArchivePort | None) -> None:
    with contextlib.ExitStack() as stack:
        stack.callback(reading.close)
        if pid != os.getpid():      # The fork has closed the rest.
            return
        stack.callback(files.close)
        if archive is not None:
            stack.callback(archive.close)
        if reading.writer.waiters is not None:
            stack.callback(reading.writer.waiters.close)
        append_thread.leave(seals=archive is not None and archive.leave())


def _leave_quietly(writer: SharedWriter, leave_now: Callable[[], None]) -> None:
    """Close a log that was left open, at interpreter exit or when it is garbage collected."""
    def leave() -> None:
        with uninterrupted:
            try:
                with interruptible:
                    _wait_for_queue(writer, None, is_patient=False)
            finally:
                with contextlib.suppress(KuduStorageError):     # Callers that waited for these entries were notified.
                    leave_now()
                log_loss(writer)

    if is_background_thread():      # It may be the append thread, which the queue waits for.
        start_thread(leave)
    else:
        leave()
