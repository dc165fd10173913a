"""Archives the closed segments of one open log, and says how far that has come.

- `archived` rises only past segments that are durable in the archive, and log GC keeps all later ones.
- A segment is durable in the log before it is archived, so a power loss does not leave the archive ahead.
- Nothing that was read from the log's files before or during a truncation counts after it.
- The segment in which a write failed is not archived. Recovery decides where it ends.
- A segment follows its predecessor in its timeline, or else begins a new one with a warning.
- Nothing is written to the recorded location while that lacks the archive, because it may be an empty mount point.
  Another location is a new archive.
- After a gap, archiving goes on, so that rebuilds see the gap. It is an error, and stops log GC, until a reset.
- A log under a name takes writes, and archives them, only by its directory's turn (turn.py).
- The archive has no position of a consumer beyond its entries, because a restore uses the later indexes again.

It holds no reference to the Log and takes none of its locks, so neither waits for the other.
"""
import _thread
import contextlib
import copy
import functools
import math
import os
import time
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from kudu_storage._native.base import interruptible, uninterrupted
from kudu_storage._native.wal import LogWriter
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.patience import within
from kudu_storage.common.background.threads import sleep
from kudu_storage.common.backoff import backoff_s
from kudu_storage.common.disk_errors import disk_error
from kudu_storage.common.process.forks import after_fork_in_child
from kudu_storage.errors import (
    DiskError,
    InternalError,
    InvalidArgument,
    KuduStorageError,
    LogClosed,
    NotFound,
    WaitTimeout,
)
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.fs.object_stores.paths import RemotePath
from kudu_storage.wal.archive.archiver import Signal, process_archiver
from kudu_storage.wal.archive.layout import parse_timeline
from kudu_storage.wal.archive.outline import Outline
from kudu_storage.wal.archive.owner import Claim
from kudu_storage.wal.archive.recognition import first_missing, is_recorded
from kudu_storage.wal.archive.recorder import Recorder
from kudu_storage.wal.archive.stores import DirectoryStore, ObjectStore, Store
from kudu_storage.wal.archive.timelines import Timeline, choose_timeline
from kudu_storage.wal.archive.unarchived import has_unarchived_writes
from kudu_storage.wal.archive_options import ArchiveOptions
from kudu_storage.wal.archive_port import ArchivePort, TurnOf
from kudu_storage.wal.archive_record import ArchiveRecord, recorded_facts
from kudu_storage.wal.consumer_positions import consumer_files, consumer_names
from kudu_storage.wal.log_directory import LogDirectory
from kudu_storage.wal.log_recovery import sync_file
from kudu_storage.wal.log_sync import syncing_segments
from kudu_storage.wal.reader import Segment, list_segments, open_segment
from kudu_storage.wal.retention import ArchiveFacts
from kudu_storage.wal.standing import Standing, root_of_log

_log = get_logger(__name__)
PATIENCE_S: Final = 10.0        # how long close() waits for a store that makes no progress
_SLOW_FAILURE_S: Final = 1.0
_RETRY_FIRST_S: Final = 0.25
_RETRY_MAX_S: Final = 10.0
_WAIT_SLICE_S: Final = 0.1
_SLEEP_S: Final = 0.005
_SETTLING_S: Final = 0.05
_LARGE_ARCHIVE_LOGS: Final = 64
_LISTING_S: Final = 60.0


class _ArchivePlace:
    """What the logs of one archive share. Any thread may set its fields."""

    def __init__(self) -> None:
        self.root: RemotePath | None = None
        self._listing: tuple[float, dict[str, int]] = -math.inf, {}     # until when it is used, and its numbers
        self.progress_at = -math.inf
        self.given_up_at = -math.inf    # when a caller last waited long in vain

    def highest_timeline(self, store: Store, tablet_id: str) -> int:
        """Return the highest number in a recent listing, or 0. The logs of a large archive share one listing."""
        until, numbers = self._listing
        if time.monotonic() >= until:
            numbers = dict(sorted(filter(None, map(parse_timeline, store.names("")))))
            if len(numbers) > _LARGE_ARCHIVE_LOGS:
                self._listing = time.monotonic() + _LISTING_S, numbers
        return numbers.get(tablet_id, 0)


_places: weakref.WeakValueDictionary[str, _ArchivePlace] = weakref.WeakValueDictionary()
after_fork_in_child(_places.clear)


class _Outdated(Exception):
    """The log was truncated or closed while a thread worked for it."""


class LogArchive(ArchivePort):
    """Call `start()` once the log is open. It is thread-safe. Raises InvalidArgument.

    Args:
        is_synced: Whether the writer syncs the segments that it closes.
        turn_of: Returns the turn of a directory that has a name.
    """

    def __init__(self, options: ArchiveOptions, directory: LogDirectory, tablet_id: str, writer: LogWriter, *,
                 is_synced: bool, turn_of: TurnOf | None) -> None:
        if parse_timeline(tablet_id) != (tablet_id, 1):
            raise InvalidArgument(f"the tablet id {tablet_id!r} cannot name a directory of an archive",
                                  advice="32 hex digits")
        if options.address is None and \
                os.path.realpath(os.path.join(options.target, tablet_id)) == os.path.realpath(directory.path):
            raise InvalidArgument("the log would be its own archive", path=options.name, advice="another directory")
        self.options = options
        self.timeout_s = options.timeout_s
        self._archiver = process_archiver()
        self.place = _places.setdefault(options.target, _ArchivePlace())
        self._directory, self._tablet_id, self._is_synced = directory, tablet_id, is_synced
        self._pid = os.getpid()
        assert turn_of is not None or not options.service
        self._turn = turn_of(root_of_log(directory.path), options) if turn_of and options.service else None
        self._lock = _thread.RLock()        # Guards the next five, and is never held across I/O.
        self._writer = writer
        self._generation = 0                # It rises when the writer is given up, and when there is a new one.
        self._is_active = True
        self._closed_sequence = writer.segment_progress[0]
        self.archived = 0                   # Log GC keeps all segments after this one.
        self._waiters: set[Signal] = set()
        self._has_warned_of_rest = False
        self._recorder = Recorder(directory, options.name)
        # Only the thread that works for the log writes the rest, except that a waiter cancels the backoff.
        self._timeline: Timeline | None = None
        self._timeline_generation = -1
        self._shared: set[int] = set()      # the segments that the timeline had when it was chosen
        self._lost_number = 0               # of the timeline in which a clone has just been first
        self._branch = ""                   # of the timeline
        self._is_noted = False              # whether the name has the timeline
        self._idle = 0, 0                   # a segment up to which none has a write, and the turns taken by then
        self._store: Store | None = None
        self._attempt_count = 0
        self._failure: tuple[int, KuduStorageError] | None = None       # of the last attempt, with its number
        self._failure_count = 0             # in a row
        self._retry_at = self._progress_at = -math.inf
        self._last_success: float | None = None
        self._failing_since: float | None = None
        self._replacement: KuduStorageError | None = None
        self._positions_lock = _thread.RLock()      # Guards the next one, and is held while they are stored.
        self._positions: tuple[str, dict[str, int]] | None = None       # what was last stored, and in which timeline
        self._positions_at, self._has_had_consumers = time.monotonic(), False

    def start(self) -> None:
        if self._turn is not None:
            self._writer.admit = self._admit
            if not self._turn.is_gated:
                self._writer.is_admitted = True
            self._turn.join(self, self.options)
            self._has_had_consumers = bool(consumer_names(self._directory.path))
        self._record_location()
        self._recorder.look_for_gap()
        if not self._archiver.watch(self):
            _log.warning("log %s: no thread can be started to archive it, so only flush_archive() and close() do",
                         self._directory.path)
        self.hurry()

    def _record_location(self) -> None:
        self._recorder.begin()

    def reset(self) -> None:
        """Raises as Log.reset_archive()."""
        with uninterrupted, self._recorder.lock:
            self._recorder.forget()
            with self._lock:
                if self._is_active:     # An attempt in progress has read the former record.
                    self._generation += 1
                    self.archived = 0
            self._record_location()
        if (error := self.catch_up(PATIENCE_S)) is not None:
            raise error
        self._note_success()

    def hurry(self) -> None:
        """Begin any work that is due, without waiting for the next poll."""
        if self._is_active and self._archiver.watch(self) and self.is_due(time.monotonic()):
            self._archiver.submit(self)

    # -- the turn ------------------------------------------------------------------------------------------------------
    def _admit(self) -> None:
        def open_gate() -> None:
            self._writer.is_admitted, self._replacement = True, None

        assert self._turn is not None
        self._turn.admit(open_gate)

    @property
    def responds(self) -> bool:
        return self._writer.is_admitted

    def bar(self) -> None:
        self._writer.is_admitted = False

    def archive_all(self) -> bool:
        sleep(_SETTLING_S)      # for the appends that were admitted, and are not queued yet
        with contextlib.suppress(KuduStorageError, OSError):
            self._writer.flush(PATIENCE_S)
            if LogArchive.catch_up(self, PATIENCE_S, rolls=True) is None:
                self._store_positions()
                return self._is_active and not has_unarchived_writes(Path(self._directory.path))
        return False

    def _branch_to_archive(self, generation: int, closed: int, *, verifies: bool) -> str | None:
        """Return None if the closed segments wait for a write, which then takes the turn."""
        if self._turn is None:
            return ""
        taken_count = self._turn.taken_count
        branch, refusal = self._turn.branch_to_archive(Path(self._directory.path), verifies=verifies)
        if refusal is not None and self._replacement is None:
            self._replacement = refusal.with_traceback(None)
            _log.warning("log %s: it takes no more writes: %s", self._directory.path, refusal)
        if branch is None:
            facts = recorded_facts(self._directory.path)
            with self._lock:
                self._require_generation(generation)
                self._idle, self.archived = (closed, taken_count), facts.last_sequence if facts else 0
        return branch

    @property
    def _settled(self) -> int:
        """The last segment that is archived, or else waits for the directory to take its turn."""
        sequence, taken_count = self._idle
        return max(self.archived, sequence if self._turn is None or self._turn.taken_count == taken_count else 0)

    def _store_positions(self) -> None:
        """Archive the consumers' positions if they have changed. Raises OSError or CorruptionError."""
        self._positions_at = time.monotonic()
        if self._turn is None or self._replacement is not None:
            return
        with self._positions_lock:
            files, record = consumer_files(self._directory.path), self._recorder.read()
            self._has_had_consumers |= bool(files)
            if not self._has_had_consumers or (parsed := parse_timeline(record.timeline)) is None \
                    or not (next_index := _index_after(self._directory.path)):
                return
            positions = record.timeline, {name: min(file.number, next_index) for name, file in files.items()}
            if positions != self._positions and self._turn.may_archive():
                Timeline(self._open_store(), *parsed, None).note_positions(positions[1])
                self._positions = positions

    def _wait_for_positions(self, patience_s: float | None) -> None:
        if self._turn is not None and self._writer.is_admitted and (
                self._has_had_consumers or consumer_names(self._directory.path)):
            within(patience_s, self._store_positions)

    # -- where it stands -----------------------------------------------------------------------------------------------
    @property
    def error(self) -> KuduStorageError | None:
        """Why the last attempt failed, or else the gap or the replacement, or None. It does not block."""
        failure = self._failure
        return self._recorder.gap_error() or self._replacement if failure is None else failure[1]

    def facts(self) -> ArchiveFacts:
        archived = self.archived        # first, because a gap is recorded before this rises
        has_gap, error = self._has_gap(), self.error
        return ArchiveFacts(self.options.name, archived, None if error is None else str(error), has_gap)

    def _has_gap(self) -> bool:
        """Another process may have reset it."""
        return self._recorder.gap_since is not None and self._recorder.look_for_gap()

    def stats(self) -> dict[str, Any]:
        timeline, facts = self._timeline, self.facts()
        return {"path": self.options.name, "timeout": self.timeout_s,
                "timeline": None if timeline is None else timeline.name, "last_archived_segment": self.archived or None,
                "last_success": self._last_success, "last_error": facts.error,
                "failing_since": self._recorder.gap_since or self._failing_since}

    def _progress(self) -> tuple[int, float | None]:
        """Return the last segment that can be archived, and the age of the active one's first entry."""
        with self._lock:
            closed, age_s = self._writer.segment_progress
            if self._writer.is_poisoned:        # Only recovery can tell where the failed segment ends.
                return self._closed_sequence, None
            self._closed_sequence = closed
            return closed, age_s

    def _is_overdue(self, age_s: float | None) -> bool:
        return age_s is not None and self.timeout_s is not None and age_s >= self.timeout_s

    def is_due(self, now: float) -> bool:
        if not self._is_active or now < self._retry_at:
            return False
        closed, age_s = self._progress()
        return closed > self._settled or self._is_overdue(age_s) or (
            self._turn is not None and self._writer.is_admitted and self._is_overdue(now - self._positions_at))

    # -- waiting -------------------------------------------------------------------------------------------------------
    def flush(self, timeout_s: float | None, began: float, sleep: Callable[[float], object] | None) -> None:
        """Close the active segment, and wait until it is archived. Raises as Log.flush_archive().

        Args:
            began: The monotonic time from which the timeout counts.
            sleep: Pauses the caller, if it must not block its thread.
        """
        deadline = math.inf if timeout_s is None else began + timeout_s
        if self._turn is not None and not self._writer.is_admitted and self._replacement is None:
            if not has_unarchived_writes(Path(self._directory.path)):
                return
            if Standing.read(self._turn.roots.wal_root).is_new_branch:
                self._admit()
        if not self._wait_across_truncations(lambda: deadline, sleep, rolls=True):
            raise WaitTimeout(f"the log is not archived after {timeout_s:g} s", path=self.options.name,
                              advice="wait again; archiving goes on")
        if self._has_gap() and (error := self._recorder.gap_error()) is not None:
            raise error
        if self._replacement is not None:
            raise copy.copy(self._replacement)
        self._wait_for_positions(None if timeout_s is None else max(deadline - time.monotonic(), 0))

    def catch_up(self, patience_s: float, *, rolls: bool = False) -> KuduStorageError | None:
        """Wait for the closed segments while the store makes progress. Returns why some are not archived, or None."""
        began, place = time.monotonic(), self.place
        if place.progress_at < place.given_up_at > began - PATIENCE_S:
            patience_s = 0      # Otherwise a process would wait for each of its thousands of logs in turn.

        def deadline() -> float:
            return max(began, self._last_progress()) + patience_s

        try:
            if self._wait_across_truncations(deadline, None, rolls=rolls):
                return None
            error = self.error or WaitTimeout("the archive does not respond", path=self.options.name)
        except KuduStorageError as failure:
            error = failure.with_traceback(None)
        if time.monotonic() - began >= _SLOW_FAILURE_S:
            place.given_up_at = time.monotonic()
        return error

    def _last_progress(self) -> float:
        place = self.place
        progress_at = self._progress_at if self._archiver.is_running(self) else place.progress_at
        return max([progress_at, *(one.next_response_by for one in (place.root, self._turn) if one is not None)])

    def _wait_across_truncations(self, deadline: Callable[[], float], sleep: Callable[[float], object] | None, *,
                                 rolls: bool) -> bool:
        while not self._wait(deadline, sleep, rolls=rolls):
            if time.monotonic() >= deadline():
                return False
        return True

    def _wait(self, deadline: Callable[[], float], sleep: Callable[[float], object] | None, *, rolls: bool) -> bool:
        """Return True once all that is closed now is archived, and False after the deadline or a truncation."""
        generation, writer, signal = self._generation, self._writer, Signal()
        wanted, age_s = self._progress()
        if rolls and age_s is not None:
            wanted += 1
            while not writer.roll(wanted):
                if time.monotonic() >= deadline():
                    return False
        earlier_attempts, self._retry_at = self._attempt_count, -math.inf
        self._waiters.add(signal)
        try:
            while True:
                with self._lock:
                    if self._generation == generation and self._settled >= wanted:
                        return True
                    if self._generation > generation and self._is_active:
                        return False
                if self._generation < 0:
                    raise LogClosed("the log is closed", path=self._directory.path)
                if (failure := self._failure) is not None and failure[0] > earlier_attempts:
                    raise copy.copy(failure[1])
                if writer.is_poisoned and (not self._is_active or self._closed_sequence < wanted):
                    raise writer.poisoned()
                if self._is_active:
                    self._archiver.submit(self, may_block=True)
                if (left_s := deadline() - time.monotonic()) <= 0:
                    return self._generation == generation and self.archived >= wanted
                if sleep is None:
                    signal.wait(min(left_s, _WAIT_SLICE_S))
                else:
                    sleep(min(left_s, _SLEEP_S))
        finally:
            self._waiters.discard(signal)

    def _wake_waiters(self) -> None:
        for signal in list(self._waiters):
            signal.wake()

    # -- truncating and closing ----------------------------------------------------------------------------------------
    def suspend(self) -> None:
        """Stop before a truncation changes the log's files."""
        with uninterrupted, self._lock:
            self._generation += 1
            self._is_active, self.archived, self._idle = False, 0, (0, 0)

    def resume(self, writer: LogWriter) -> None:
        """Go on after a truncation, with the log's new writer."""
        with uninterrupted, self._lock:
            self._generation += 1
            writer.admit, writer.is_admitted, self._writer.admit = self._writer.admit, self._writer.is_admitted, None
            self._writer, self._closed_sequence, self._is_active = writer, writer.segment_progress[0], True
        self._wake_waiters()
        self.hurry()

    def finish(self) -> None:
        """Archive all that is written, or log a warning, because the process may end without closing the log."""
        if self._is_active:
            self._archive_rest(rolls=True)
            if self._turn is not None:
                self._turn.finish(ends=self._ends_turn and not self._has_warned_of_rest)

    @property
    def _ends_turn(self) -> bool:
        return self._writer.is_admitted or self._timeline is not None

    def _archive_rest(self, *, rolls: bool) -> None:
        try:
            if (error := self.catch_up(PATIENCE_S, rolls=rolls)) is not None:
                raise error
            self._wait_for_positions(PATIENCE_S)
        except (KuduStorageError, OSError) as error:
            self._warn_of_rest(error)

    def _warn_of_rest(self, error: Exception) -> None:
        if not self._has_warned_of_rest:
            self._has_warned_of_rest = True
            _log.warning("log %s: closed with segments that are not archived, which the next open archives: %s",
                         self._directory.path, error)

    def close(self) -> None:
        """Archive what the closed writer has left, or log a warning. An exception of a signal handler ends the wait."""
        if os.getpid() != self._pid:
            return
        if self._is_active and not self._archiver.may_wait:
            self._archiver.forget(self)
            self._archiver.submit(self)
            self._leave_turn(has_rest=True)
            return
        has_rest = True
        try:
            with interruptible:
                if self._is_active:
                    self._archive_rest(rolls=False)
                    has_rest = self._has_warned_of_rest
        finally:
            with uninterrupted, self._lock:
                self._generation, self._is_active = -1, False
            self._archiver.forget(self)
            self._wake_waiters()
            self._leave_turn(has_rest=has_rest)

    def _leave_turn(self, *, has_rest: bool) -> None:
        self._writer.admit = None
        if self._turn is not None:
            self._turn.leave(self, has_rest=has_rest, ends=self._ends_turn)

    # -- in the archiver's threads -------------------------------------------------------------------------------------
    def work(self) -> None:
        self._attempt_count += 1
        self._note_progress(of_store=False)
        with self._lock:
            generation, writer = self._generation, self._writer
            if not self._is_active:
                return
        try:
            closed, age_s = self._progress()
            # Older segments come first: log GC may have to make space for the footer.
            if closed <= self._settled and self._is_overdue(age_s):
                writer.roll(closed + 1)
            self._archive_next(generation, self._progress()[0])
            if self._writer.is_admitted and self._progress()[0] <= self._settled:
                self._store_positions()
            self._note_success()
        except _Outdated:
            pass
        except Exception as error:
            if generation == self._generation:
                self._note_failure(error)
        finally:
            self._wake_waiters()

    def _archive_next(self, generation: int, closed: int) -> None:
        if closed <= self._settled:
            return
        if self._timeline is not None and self._timeline_generation == generation \
                and (not self._timeline.has(self.archived)
                     or self._branch_to_archive(generation, closed, verifies=False) != self._branch):
            self._timeline_generation = -1      # The predecessor or the turn is gone, so look for a timeline again.
        if self._timeline_generation != generation and not self._choose_timeline(generation, closed):
            return
        assert self._timeline is not None
        if (sequence := self.archived + 1) <= closed:
            with self._local_segment(generation, sequence) as segment:
                self._make_durable(segment)
                if not self._timeline.add(segment, self._note_progress):
                    self._timeline_generation, self._shared, self._lost_number = -1, set(), self._timeline.number
                    self._set_archived(generation, 0, is_stored=False)
                    return
                self._lost_number = 0
                if sequence == closed:
                    self._timeline.note_latest(segment)
            self._set_archived(generation, sequence)
            self._last_success = time.time()

    def _choose_timeline(self, generation: int, closed: int) -> bool:
        """Return False if nothing is to be archived now."""
        sizes = {}
        for file in list_segments(self._directory.path):
            if file.sequence is not None and file.sequence <= closed:
                with contextlib.suppress(FileNotFoundError):        # Log GC removes what was archived before.
                    sizes[file.sequence] = os.stat(file.path).st_size
        if not sizes:
            raise DiskError("the log's segments are missing", path=self._directory.path)
        store, record = self._open_store(), self._recorder.read()
        # It raises if the recorded location lacks the archive, which may be unmounted.
        if not is_recorded(store, self.options.name, record, min(sizes), self._directory.path):
            _log.warning("log %s: it archives to %s from now on, and no longer to %s", self._directory.path,
                         self.options.name, record.location)
            with self._recorder.lock:
                self._require_generation(generation)
                self._recorder.forget()
                self._recorder.begin()
            record = self._recorder.read()
        if (branch := self._branch_to_archive(generation, closed, verifies=True)) is None:
            return False
        claim = Claim(store, self._directory.path, branch, closed)
        self._require_generation(generation)
        timeline, shared = choose_timeline(
            store, self._tablet_id, self._directory.key, self.place.highest_timeline(store, self._tablet_id), sizes,
            functools.partial(self._local_segment, generation), claim, self._lost_number)
        # Record a gap and go on, so that rebuilds see it.
        if (missing := first_missing(store, record, timeline, min(sizes), claim)) is not None:
            with self._recorder.lock:
                self._require_generation(generation)
                self._recorder.note_gap(missing, record)
        store.prepare(timeline.name)
        if timeline.name != record.timeline:
            timeline.note_origin(self._directory.path)
        is_backed_up = self._turn is not None and self._turn.has_begun_backup
        if shared is None and not is_backed_up and (timeline.number > 1 or min(sizes) > 1
                                                    or self._last_success is not None):
            _log.warning("log %s: it continues no timeline in its archive %s, so timeline %s begins with segment %d; "
                         "take a new backup, because earlier ones may not reach it",
                         self._directory.path, self.options.name, timeline.name, min(sizes))
        if shared and min(sizes) not in shared:
            shared.update(range(min(sizes), min(timeline.first_unexpired(), max(shared))))
        self._timeline, self._timeline_generation, self._shared = timeline, generation, shared or set()
        self._branch, self._is_noted = branch, False
        self._set_archived(generation, min(sizes) - 1, is_stored=False)
        return True

    def _open_store(self) -> Store:
        if self._store is None:
            if self.options.address is None:
                self._store = DirectoryStore(self.options.target, self._directory.disk, self._directory.path)
            else:
                self.place.root = self.place.root or self.options.address.open()
                self._store = ObjectStore(self.place.root)
        return self._store

    @contextlib.contextmanager
    def _local_segment(self, generation: int, sequence: int) -> Iterator[Segment]:
        with open_segment(os.path.join(self._directory.path, segment_name(sequence))) as segment:
            self._require_generation(generation)
            if not self._directory.is_own:
                raise DiskError("the log's directory was deleted or replaced", path=self._directory.path)
            yield segment

    def _make_durable(self, segment: Segment) -> None:
        """Sync a segment before it is archived."""
        if self._is_synced:
            return
        if self._writer.is_poisoned:
            raise self._writer.poisoned()
        with syncing_segments(self._directory.path, self._writer, self._directory.disk):
            sync_file(segment.path, self._directory.disk)
            self._directory.disk.sync_dir(self._directory.path)

    def _set_archived(self, generation: int, sequence: int, *, is_stored: bool = True) -> None:
        """`is_stored` says whether the timeline is known to have that segment."""
        while sequence + 1 in self._shared:
            sequence, is_stored = sequence + 1, True
        if is_stored and self._timeline is not None:
            if self._turn is not None and not self._is_noted:
                self._turn.note_timeline(self._timeline.name, self._branch)
                self._is_noted = True
            # Log GC may have removed a segment that was archived and recorded before.
            with self._recorder.lock, contextlib.suppress(NotFound), self._local_segment(generation, sequence) as last:
                self._recorder.write(ArchiveRecord.up_to(last, self.options.name, self._timeline.name))
        with self._lock:
            self._require_generation(generation)
            self.archived = sequence
        self._note_progress()

    def _require_generation(self, generation: int) -> None:
        if generation != self._generation:
            raise _Outdated

    def _note_progress(self, *, of_store: bool = True) -> None:
        self._progress_at = time.monotonic()
        if of_store:
            self.place.progress_at = self._progress_at

    def _note_success(self) -> None:
        if self._failure is not None:
            _log.info("log %s: archiving to %s works again", self._directory.path, self.options.name)
        self._failure, self._failure_count, self._failing_since = None, 0, None

    def _note_failure(self, cause: Exception) -> None:
        error: KuduStorageError
        if isinstance(cause, KuduStorageError):
            error = copy.copy(cause)        # without the traceback, which holds pieces of a segment
            if self.advise is not None:
                self.advise(error)
        elif isinstance(cause, OSError):
            error = disk_error("cannot archive the log", cause, cause.filename or self.options.name)
        else:
            error = InternalError(f"cannot archive the log: {type(cause).__name__}: {cause}", path=self.options.name)
        if self._failure is None:
            self._failing_since = time.time()
            _log.warning("log %s: archiving to %s failed and will be retried; until then log GC keeps the segments: %s",
                         self._directory.path, self.options.name, error)
        self._timeline_generation = -1      # The archive may be another one when it is back.
        self._retry_at = time.monotonic() + backoff_s(_RETRY_FIRST_S, self._failure_count, _RETRY_MAX_S)
        self._failure_count += 1
        self._failure = self._attempt_count, error


def _index_after(log_directory: str) -> int:
    """Return the index after the last archived operation of a log, or 0 if that is unknown."""
    facts = recorded_facts(log_directory)
    with contextlib.suppress(NotFound):
        for sequence in range(facts.last_sequence if facts else 0, 0, -1):
            with open_segment(os.path.join(log_directory, segment_name(sequence))) as segment:
                if last_index := Outline.of(segment).last_index:
                    return last_index + 1
    return 0
