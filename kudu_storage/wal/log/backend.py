"""What a `Log` holds: `LogBackend`, which hides whether it is local, shared or read-only, and its writable kind.

A method that has the name of one of `Log` is documented there. All are thread-safe.
"""
import contextlib
import errno
import os
import threading
from collections.abc import Callable, Iterator
from typing import Any, Protocol

from kudu_storage._native.base import Gate, uninterrupted
from kudu_storage._native.wal import Entry, LogWriter
from kudu_storage.common.opid import OpId
from kudu_storage.common.process.process_end import Finalizer, at_worker_end
from kudu_storage.common.process.weak_members import WeakMembers
from kudu_storage.common.sizes import parse_bytes, whole_number
from kudu_storage.common.times import Duration
from kudu_storage.errors import (
    CalledWithin,
    Collected,
    DiskError,
    InvalidArgument,
    KuduStorageError,
    LogClosed,
    LogLocked,
    LogPoisoned,
    NoSpace,
    NotYetWritten,
    OutOfMemory,
    Unsupported,
    WaitTimeout,
)
from kudu_storage.fs.files.layout import ARCHIVE_RECORD
from kudu_storage.fs.files.presence import exists
from kudu_storage.wal.anchors import Anchor, AnchorRegistry
from kudu_storage.wal.asyncio_support import Awaiting
from kudu_storage.wal.closed_segments import ClosedSegments
from kudu_storage.wal.consumer_positions import ConsumerLag, ConsumerPositions, consumer_path, lags_of
from kudu_storage.wal.log_directory import LogDirectory
from kudu_storage.wal.log_gc import Collector, automatic_gc, newest_of
from kudu_storage.wal.log_reader import LogReading, Source
from kudu_storage.wal.log_recovery import INDEX_MAX, Recovered
from kudu_storage.wal.log_sync import sync_log
from kudu_storage.wal.options import (
    FSYNC,
    OS,
    LogOptions,
)
from kudu_storage.wal.retention import GcPlan, GcResult
from kudu_storage.wal.segment_list import SegmentList
from kudu_storage.wal.short_runs import ARCHIVE_PATIENCE_S, OPENINGS_MAX, AnchorRecord
from kudu_storage.wal.tail_reader import LogFollower
lazy from kudu_storage.common.background.deferred_logging import get_logger
lazy from kudu_storage.wal.archive.omitted import OmittedArchive
lazy from kudu_storage.wal.archive_port import ArchivePort
lazy from kudu_storage.wal.auto_gc import start_auto_gc
lazy from kudu_storage.wal.consumer import take_turn
lazy from kudu_storage.wal.scrub.store_scrub import start_scrub
lazy from kudu_storage.wal.scrub_options import RunningScrub
lazy from kudu_storage.wal.shared.positions import SharedPositions


class Front(Protocol):
    """A `Log`, with the attributes by which `append()` and `get()` reach native code without calling the backend."""

    anchors: AnchorRegistry
    _writer: LogWriter
    _joined: Any
    _waits_for_room: bool
    _find: Callable[[int], Entry | None]


class LogBackend:
    """Every kind of log reads through this interface. All changes go through `writable()`.

    Args:
        given_path: As the caller gave it, if `path` has its symbolic links resolved. They may be removed later.
    """

    is_closed = False

    def __init__(self, path: str, given_path: str | None = None) -> None:
        self.path, self.given_path = path, given_path or path

    def attach(self, log: Front) -> None:
        """Begin to serve this log, and give it what its fast paths need."""

    def describe(self) -> str:
        """Return what follows the path in the log's repr()."""
        raise NotImplementedError

    def refusal(self, what: str) -> KuduStorageError:
        """Return the error for a call, such as "gc()", that this kind of log does not have."""
        return Unsupported(f"{what} is not available for this log", path=self.path)

    def require_open(self) -> None:
        if self.is_closed:
            raise LogClosed("the log is closed", path=self.path)

    def close(self, *, timeout: Duration | None = None) -> None:
        raise self.refusal("close()")

    # -- reading -------------------------------------------------------------------------------------------------------
    def view(self) -> tuple[dict[str, Any], SegmentList]:
        """Return the writer's state, and all segments as of that state."""
        raise self.refusal("segments()")

    def entry_range(self, from_index: int | None, max_bytes: int | str | None) -> tuple[Source, int, int, int | None]:
        """Return an entry iterator's arguments: the source, the first and last index, and the byte limit."""
        raise self.refusal("read()")

    def get(self, index: int) -> Entry:
        raise self.refusal("get()")

    @property
    def first_index(self) -> int:
        state, segments = self.view()
        return segments.first_index(state["written_index"])

    @property
    def last(self) -> OpId:
        raise self.refusal("last")

    @property
    def durable(self) -> OpId:
        raise self.refusal("durable")

    @property
    def term(self) -> int:
        raise self.refusal("term")

    def consumers(self) -> dict[str, ConsumerLag]:
        raise self.refusal("consumers()")

    def stats(self) -> dict[str, Any]:
        raise self.refusal("stats()")

    def refresh(self) -> None:
        self.require_open()

    def holder_pid(self) -> int | None:
        """Return the other process that a look at the log's segments or consumers would wait for."""
        return None

    # -- writing -------------------------------------------------------------------------------------------------------
    def writable(self, what: str = "this call") -> WritableBackend:
        """Return the backend with which this process changes the log, or raise `refusal(what)`."""
        raise self.refusal(what)

    def record_end(self) -> None:
        """Let the manifest cover all acknowledged entries, so that a backup cannot take their loss for a torn tail."""

    def raise_unreported(self) -> None:
        """Raise the failure of an earlier `writable()` backend that has been replaced since."""

    def note_exception(self) -> None:
        """Log any loss of entries now, or close() would mask the exception that ends a `with` block."""


class FileBackend(LogBackend):
    """A backend that reads the log's files itself. It belongs to the process that opened it."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.pid = os.getpid()

    def require_open(self) -> None:
        if self.is_closed or os.getpid() != self.pid:
            super().require_open()
            self.require_own()

    def require_own(self) -> None:
        """Raise LogClosed in a forked child. Call it before taking a lock, which a parent's thread may hold forever."""
        if os.getpid() != self.pid:
            raise LogClosed("the log was opened before a fork", path=self.path,
                            advice="open the log in the process that uses it")

    def _checked_start(self, from_index: int | None, first: int, written: int) -> int:
        if from_index is None:
            return first
        from_index = whole_number(from_index, "the index of an entry")
        if from_index < 0:
            raise InvalidArgument(f"index {from_index} is negative")
        # Index 0 is the empty operation before the first one: reading from it is reading from the log's beginning.
        if from_index < first and not (from_index == 0 and first == 1):
            raise Collected(f"index {from_index} is below the log's first retained index, {first}", path=self.path)
        if from_index > written + 1:
            raise NotYetWritten(f"index {from_index} is past the log's last index, {written}", path=self.path)
        return max(from_index, 1)


class WritableBackend(FileBackend):
    """A backend with a writer: that of a local log, or this process's part of a shared one."""

    scrub: RunningScrub | None = None       # of the store that the log belongs to
    _closed_segments: ClosedSegments
    _finalizer: Finalizer

    def __init__(self, directory: LogDirectory, options: LogOptions, recovered: Recovered, reading: LogReading,
                 mutex: threading.RLock, anchors: AnchorRegistry, archive: ArchivePort | None,
                 positions: ConsumerPositions | SharedPositions) -> None:
        super().__init__(directory.path)
        self.directory, self.options, self._recovered = directory, options, recovered
        self.reading, self.writer = reading, reading.writer
        self.mutex = mutex                      # guards the list of segments, log GC and truncation
        self.anchors, self.archive, self.positions = anchors, archive, positions
        self._stop_gc = Gate()
        self._anchor_record: AnchorRecord | None = None     # of a log that is collected without being asked
        self._awaiting = Awaiting(self.writer)
        self._changing = False                  # under the mutex: its holder changes the files

    def writable(self, what: str = "this call") -> WritableBackend:
        return self

    def _start_serving(self) -> None:
        """The last step of opening. The log is closed if log GC or the scrub cannot be started."""
        if self.archive is not None:
            self.archive.start()
        if self.options.auto_gc:
            self._start_auto_gc()
        if (scrub := self.options.scrub) is not None:
            try:
                start_scrub(self, scrub)
            except BaseException:
                self.close()
                raise
        _open_logs.add(self)

    def _stop_threads(self) -> None:
        """Let the threads of log GC and the scrub end, without waiting for them."""
        self._stop_gc.release()
        if self.scrub is not None:
            self.scrub.close()

    def note_exception(self) -> None:
        log_loss(self.writer)

    @contextlib.contextmanager
    def _atomic_step(self) -> Iterator[None]:
        """Guard a change of the log's files against signal handlers and finalizers. The caller holds the mutex.

        Raises CalledWithin.
        """
        if self._changing and os.getpid() == self.pid:         # in a child it says what a thread of the parent does
            raise CalledWithin("this thread is already changing the log's files", path=self.path,
                               advice="make this call afterwards, and not from a finalizer")
        with uninterrupted:
            self._changing = True
            try:
                yield
            finally:
                self._changing = False

    def admit(self) -> None:
        """Take the directory's turn in its repository, as an append does, before another kind of change."""
        self.require_open()
        if (admit := self.writer.admit) is not None and not self.writer.is_admitted:
            admit()

    def require_directory(self) -> None:
        """Raise LogPoisoned if the directory is gone or is now another log's, DiskError if unknown.

        Called before files are removed, truncated or synced by name.
        """
        if self.directory.is_replaced():
            self.writer.poison(errno.ESTALE)
            raise self.writer.poisoned()

    # -- what local and shared logs do in their own ways ---------------------------------------------------------------
    def set_schema(self, schema: bytes) -> None:
        raise NotImplementedError

    def set_term(self, term: int) -> None:
        raise NotImplementedError

    def truncate_after(self, index: int) -> None:
        raise NotImplementedError

    # -- durability ----------------------------------------------------------------------------------------------------
    def flush(self, timeout: Duration | None = None) -> None:
        self.writer.flush(timeout)
        self.writer.raise_if_lost()

    def flush_at_exit(self) -> None:
        self.flush()

    def sync(self) -> None:
        with self.mutex:
            self.require_open()
            self.require_directory()
            if self.options.durability == FSYNC:
                return      # Each entry was synced before it was acknowledged.
            sync_log(self.path, self.writer, self.directory.disk)

    def record_end(self) -> None:
        if self.options.durability == FSYNC or os.getpid() != self.pid:
            return
        with contextlib.suppress(LogPoisoned, DiskError), self.mutex:      # A failed log is worth a backup too.
            if not self.is_closed and self.directory.is_own:
                sync_log(self.path, self.writer, self.directory.disk)

    @property
    def may_have_lost_tail(self) -> bool:
        return self.options.durability != FSYNC and not self._recovered.was_closed

    # -- where it stands -----------------------------------------------------------------------------------------------
    @property
    def term(self) -> int:
        return int(self.writer.term)

    @property
    def last(self) -> OpId:
        return self.writer.last

    @property
    def durable(self) -> OpId:
        return self.writer.durable

    def stats(self) -> dict[str, Any]:
        state, segments = self.view()
        if self.archive is not None and (archive := self.archive.stats()) is not None:
            pending = [f.bytes for f in segments if not f.is_open and f.sequence > self.archive.archived]
            state["archive"] = {"pending_segments": len(pending), "pending_bytes": sum(pending), **archive}
        return {
            "path": self.path, "last": str(self.writer.last), "durable": str(self.durable),
            "first_index": self.first_index, "segments": len(segments), "cut_bytes": self._recovered.cut_bytes,
            "closed_bytes": sum(f.bytes for f in segments if not f.is_open), "anchors": len(self.anchors), **state,
            "consumers": {name: lag._asdict() for name, lag in self.consumers().items()},
            **({} if self.scrub is None else {"scrub": self.scrub.stats()}),
        }

    # -- reading -------------------------------------------------------------------------------------------------------
    def get(self, index: int) -> Entry:
        """Return an entry that `reading.find()` has not found."""
        self.require_open()
        written = self.writer.written_index
        if index > written:
            raise NotYetWritten(f"index {index} is past the log's last index, {written}", path=self.path)
        if index < 1:
            raise InvalidArgument(f"{index} is not a valid entry index")
        return self.reading.get(self.start_index(index, written), self.view)

    def entry_range(self, from_index: int | None, max_bytes: int | str | None) -> tuple[Source, int, int, int | None]:
        def view() -> tuple[dict[str, Any], SegmentList]:
            return self.view()

        self.require_open()
        end = self.writer.written_index
        start = self.start_index(from_index, end)
        return self.reading.source(view), start, end, None if max_bytes is None else parse_bytes(max_bytes)

    def start_index(self, from_index: int | None, written: int) -> int:
        """Return the index at which a read begins. Raises as `Log.read()`."""
        if self.reading.is_known(from_index, written):
            return from_index
        return self._checked_start(from_index, self.first_index, written)

    def tail(self, from_index: int | None, timeout: Duration | None) -> LogFollower:
        return LogFollower(self, from_index, timeout)

    def view(self) -> tuple[dict[str, Any], SegmentList]:
        self.require_own()
        with self.mutex:
            state = self.writer.state
            return state, self._closed_segments.as_of(state)

    def closed_sequences(self) -> tuple[range, int]:
        """Return the numbers of the closed segments, and a count that each truncation raises. It opens no segment."""
        with self.mutex:
            self.require_open()
            if self.writer.is_poisoned:        # A truncation may have failed halfway.
                raise self.writer.poisoned()
            state = self.writer.state
            end = state["sequence"] if state["open"] else state["sequence"] + 1
            return range(self._closed_segments.first_sequence, end), self.reading.truncations.count

    # -- consumers -----------------------------------------------------------------------------------------------------
    def consumers(self) -> dict[str, ConsumerLag]:
        return lags_of(self.positions.files(), self.first_index, self.writer.written_index)

    @contextlib.contextmanager
    def idle_consumer(self, name: str) -> Iterator[None]:
        """Within the block, nothing reads the consumer, and neither log GC nor a truncation runs."""
        self.admit()
        path = consumer_path(self.path, name)
        with self.mutex:
            self.require_open()
            self.require_directory()
            turn = take_turn(path) if os.path.exists(path) else contextlib.nullcontext()
            if turn is None:
                raise LogLocked(f"consumer {name} is being read", path=self.path, advice="close its reader first")
            with turn:
                yield

    def consumer_position(self, name: str, from_index: int | None) -> int:
        self.require_open()
        with self.mutex:
            self.require_open()
            self.require_directory()
            return self.positions.position(name, from_index,
                                           lambda index: self.start_index(index, self.writer.written_index))

    def commit_consumer(self, name: str, index: int, timestamp: int) -> None:
        def is_current() -> bool:
            self.require_open()
            self.require_directory()
            return self.reading.truncations.count == count

        self.admit()
        while True:
            count = self.require_entry(index, timestamp)
            if self.positions.commit(name, index + 1, is_current):
                return

    def require_entry(self, index: int, timestamp: int) -> int:
        """Raise NotYetWritten if an entry that was read has been truncated since. Returns the number of truncations.

        The timestamp tells the entry from one that has replaced it.
        """
        self.require_open()
        with self.mutex, contextlib.suppress(Collected):       # No truncation is in progress.
            count = self.reading.truncations.count
            if index > self.writer.written_index or self.get(index).timestamp != timestamp:
                raise NotYetWritten(f"entry {index} was truncated or replaced after it was read", path=self.path,
                                    advice="read again from the consumer's position")
        return count

    # -- keeping and collecting ----------------------------------------------------------------------------------------
    def anchor(self, index: int, owner: str) -> Anchor:
        self.require_open()
        anchor = None
        try:
            anchor = self.anchors.register(index, owner)
            if self._anchor_record is not None:
                with self.mutex:
                    if not self.is_closed and self.directory.is_own:
                        self._anchor_record.note(anchor.index)
            return anchor
        except BaseException:       # such as Ctrl-C, after which the caller cannot release the anchor
            if anchor is not None:
                anchor.release()
            raise

    def _collector(self) -> Collector:
        return Collector(self.anchors, self.options.retention, self.reading, self.directory.disk,
                         self.options.durability == FSYNC, None if self.archive is None else self.archive.facts)

    def gc(self, first_kept_sequence: int | None = None) -> GcResult:
        self.require_open()
        with self.mutex:
            self.require_open()
            self.require_directory()
            if self.archive is not None:
                self.archive.hurry()
            with self._atomic_step():
                state, segments = self.view()
                collector = self._collector() if first_kept_sequence is None else self._collector().retaining(
                    sum(facts.sequence >= first_kept_sequence for facts in segments))
                return collector.collect(segments, self._end_index(state, segments), self._closed_segments)

    def _start_auto_gc(self) -> None:
        try:
            self.record_anchors()
            self.run_overdue_gc()
            start_auto_gc(self.gc, self._stop_gc)
        except BaseException:
            self._finalizer()
            raise

    def record_anchors(self) -> None:
        """Prepare a log that was just opened for `run_overdue_gc()`, now and at later openings."""
        self._anchor_record = AnchorRecord(self.path, self.directory.disk)

    @property
    def is_gc_overdue(self) -> bool:
        return self._recovered.writer_count >= OPENINGS_MAX

    def run_overdue_gc(self) -> None:
        """Run log GC if earlier programs ended too soon for it (short_runs.py). A failure is only logged."""
        if not self.is_gc_overdue:
            return
        assert self._anchor_record is not None
        if self.archive is not None:
            self.archive.catch_up(ARCHIVE_PATIENCE_S)
        index = self._anchor_record.first_kept_index(newest_of(self.view()[1])) or self.last.index
        try:
            with self.anchors.register(max(index, self.first_index), "the previous opening"), automatic_gc():
                self.gc()
        except KuduStorageError as error:
            _warn(f"overdue log GC failed, and is left for later: {error}")

    def gc_plan(self) -> GcPlan:
        with self.mutex:
            self.require_open()
            state, segments = self.view()
        return self._collector().plan(segments, self._end_index(state, segments))

    def _end_index(self, state: dict[str, Any], segments: SegmentList) -> int:
        """Return the index that log GC must keep so that a restart finds the log's end.

        That is the last durable index, or the last written one with durability "os", which promises nothing after a
        crash. But archived segments are synced, and one must stay, or a power loss could leave the archive ahead.
        """
        if self.options.durability != OS:
            return int(state["durable_index"])
        facts = None if self.archive is None else self.archive.facts()
        archived = 0 if facts is None else facts.last_sequence
        newest_first = reversed(segments) if archived else ()
        synced = (f.last_index for f in newest_first if f.sequence <= archived and f.last_index is not None)
        return min(int(state["written_index"]), next(synced, INDEX_MAX))

    def _needs_truncation(self, index: int, last: int) -> bool:
        """Raises as truncate_after() does for an invalid index."""
        first = self.first_index
        if index > last:
            raise NotYetWritten(f"index {index} is past the log's last index, {last}", path=self.path)
        if index < 0:
            raise InvalidArgument(f"index {index} is negative")
        # Without its last operation kept, a log would not know after reopening where it goes on.
        if index < first and not (index == 0 and first == 1):
            raise Collected(f"index {index} is below the log's first retained index, {first}", path=self.path)
        return index < last


def no_space_to_truncate(path: str, last_index: int) -> NoSpace:
    return NoSpace("not enough disk space to truncate the log", path=path, intact=f"the log ends at index {last_index}",
                   advice="free space and truncate again")


def omitted_archive(directory: LogDirectory) -> ArchivePort | None:
    """Return what stands in for the archive of a log that is opened without one, if it remembers any."""
    if not exists(os.path.join(directory.path, ARCHIVE_RECORD)):
        return None
    return OmittedArchive(directory)


def log_loss(writer: LogWriter) -> None:
    """Log a warning about lost entries, for callers that cannot raise or are already handling an exception."""
    try:
        writer.raise_if_lost()
    except (NoSpace, OutOfMemory, LogPoisoned, WaitTimeout) as error:
        _warn(str(error))


def _warn(text: str) -> None:
    get_logger("kudu_storage.wal.log").warning("%s", text)


def _flush_open_logs() -> None:
    logs = [log for log in _open_logs if not log.is_closed and log._finalizer.is_pending and log.pid == os.getpid()]
    for log in logs:
        try:
            if not log.is_closed:
                log.flush_at_exit()
        except KuduStorageError as error:
            _warn(f"an entry that was appended may not be in the log: {error}")
    for log in logs:
        if log.archive is not None:
            log.archive.finish()


_open_logs: WeakMembers[WritableBackend] = WeakMembers()
at_worker_end(_flush_open_logs)
