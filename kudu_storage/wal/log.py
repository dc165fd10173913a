"""`kudu_storage.Log`, the write-ahead log: append, read, anchor, truncate and log GC. Only its archive opens sockets.

The hot paths are native (core.pyx writes, segment.pyx reads); this module has the work done once for each call. A Log
is thread-safe and belongs to the process that opened it. Nothing is acknowledged before it is as durable as
`durability` requires.
"""
from __future__ import annotations

import _thread
import contextlib
import dataclasses
import errno
import importlib
import os
import secrets
import time
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final

from kudu_storage._native.base.disk import Disk
from kudu_storage._native.base.payload import payload_list
from kudu_storage._native.base.step_lock import Gate, may_yield
from kudu_storage._native.base.uninterrupted import uninterrupted
from kudu_storage._native.wal.entries import Entry
from kudu_storage._native.wal.truncations import Truncations
from kudu_storage._native.wal.writer import Append, LogAppender, LogWriter, seconds_of
from kudu_storage.background.openings import open_in_thread, wait_for_cancelled_openings
from kudu_storage.common.limits import MIB
from kudu_storage.common.listing import unlisted
from kudu_storage.common.opid import OpId
from kudu_storage.common.refusals import refuse
from kudu_storage.common.shortages import is_shortage
from kudu_storage.common.sizes import parse_bytes, whole_number
from kudu_storage.common.times import Duration
from kudu_storage.errors import (
    BadFormat,
    CalledWithin,
    Collected,
    CorruptionError,
    DiskError,
    InvalidArgument,
    KuduStorageError,
    LogPoisoned,
    NoSpace,
    NotFound,
    NotYetWritten,
    OutOfMemory,
    WaitTimeout,
    WrongType,
)
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.files.layout import ARCHIVE_RECORD
from kudu_storage.fs.files.presence import exists
from kudu_storage.process.descriptors import require_descriptors
from kudu_storage.process.process_end import Finalizer, at_worker_end
from kudu_storage.process.weak_members import WeakMembers
from kudu_storage.schema.schema import Schema
from kudu_storage.wal.anchors import Anchor, AnchorRegistry
from kudu_storage.wal.asyncio_support import Awaiting
from kudu_storage.wal.blocking_waits import with_room
from kudu_storage.wal.consumer_positions import ConsumerPositions
from kudu_storage.wal.log_batches import Maker, Part, entry_bytes, prepare, read_batches
from kudu_storage.wal.log_consumers import LogConsumers
from kudu_storage.wal.log_directory import LogDirectory, directory_path, ensure_directory
from kudu_storage.wal.log_gc import ClosedSegments, Collector
from kudu_storage.wal.log_index import clear_above, remove_encrypted
from kudu_storage.wal.log_key import key_of_locked_log, unlock_log
from kudu_storage.wal.log_reader import LogReading, Source
from kudu_storage.wal.log_recovery import INDEX_MAX, Recovered, begun_behind, recover
from kudu_storage.wal.log_sync import sync_log
from kudu_storage.wal.log_truncation import truncate_segments
from kudu_storage.wal.log_view import LogView
from kudu_storage.wal.options import (
    ARCHIVE_TIMEOUT,
    FSYNC,
    OS,
    LogOptions,
    check_archive,
    check_log_options,
    check_scrub,
    check_shared,
    check_types,
)
from kudu_storage.wal.retention import GcPlan, GcResult, RetentionPolicy
from kudu_storage.wal.segment_header import OPAQUE_SCHEMA, SegmentHeader, schema_fields
from kudu_storage.wal.segment_list import SegmentList
from kudu_storage.wal.segment_writers import SegmentWriter
from kudu_storage.wal.short_runs import ARCHIVE_PATIENCE_S, OPENINGS_MAX, AnchorRecord
from kudu_storage.wal.tail_reader import LogFollower

if TYPE_CHECKING:
    from datetime import timedelta

    from kudu_storage.wal.archive_port import Archive
    from kudu_storage.wal.scrub_options import RunningScrub, ScrubOptions

__all__ = ["Log", "check_log_options"]

_TABLET_ID_CHARACTERS_MAX: Final = 256
_TRUNCATION_DESCRIPTORS: Final = 4


@unlisted("anchors")
class Log(LogConsumers, LogAppender):
    """A write-ahead log in Kudu's format, stored in one directory. Open or create one with `Log.open()`.

    Unless it is shared, it belongs to the process that opened it: in a forked child, its methods raise LogClosed.
    """

    _scrub: RunningScrub | None = None      # of the store that the log belongs to; set by scrub/store_scrub.py

    def __init__(self, directory: LogDirectory, options: LogOptions, header: SegmentHeader, recovered: Recovered,
                 writer: LogWriter) -> None:
        self._path = directory.path
        self._pid = os.getpid()
        self._writer: LogWriter = writer
        self._directory = directory
        self._disk = directory.disk
        self._options = options
        self._header = header
        self._recovered = recovered
        self._mutex = _thread.RLock()         # guards the list of segments, collection and truncation
        self._reading = LogReading(directory.path, writer, self._mutex, header.tablet_id)
        self._closed_segments = ClosedSegments(recovered, self._reading)
        self.anchors = AnchorRegistry(floor=self.first_index)
        self._archive = archive = _archive_of(options, directory, header, writer)
        self._collector = Collector(self.anchors, options.retention, self._reading, directory.disk,
                                    None if archive is None else archive.facts)
        self._consumers = ConsumerPositions(directory.path, self.anchors, directory.disk, self.first_index,
                                            recovered.last.index + 1)
        self._finalizer = Finalizer(self, _close_quietly, writer, directory, archive)
        self._start_serving()

    def _start_serving(self) -> None:
        """The last step of opening."""
        self._find = self._reading.find                 # of closed segments, those that were asked before
        self._waits_for_room = self._options.waits_for_room
        self._stop_gc = Gate()
        self._anchor_record: AnchorRecord | None = None     # of a log that is collected without being asked
        self._awaiting = Awaiting(self._writer)
        self._closed = False
        self._changing = False                          # under the mutex: its holder changes the files
        if self._archive is not None:
            self._archive.start()
        if self._options.auto_gc:
            self._start_auto_gc()
        if (scrub := getattr(self._options, "scrub", None)) is not None:        # A pickle of 0.5.0 lacks the field.
            self._start_scrub(scrub)
        _open_logs.add(self)

    def _start_scrub(self, options: ScrubOptions) -> None:
        """The log was just opened. It is closed if this fails."""
        try:
            importlib.import_module("kudu_storage.scrub.store_scrub").start_scrub(self, options)
        except BaseException:
            self.close()
            raise

    def _stop_threads(self) -> None:
        """Let the threads of log GC and the scrub end, without waiting for them."""
        self._stop_gc.release()
        if self._scrub is not None:
            self._scrub.close()

    # -- opening -------------------------------------------------------------------------------------------------------
    @classmethod
    def open(cls, path: str | os.PathLike[str], *, create: bool = False, durability: str = "fsync",
             segment_size: int | str = 8 * MIB, compression: str = "lz4", queue_size: int | str = 4 * MIB,
             cache_size: int | str = 16 * MIB, retention: RetentionPolicy | None = None, tablet_id: str | None = None,
             schema: Schema | None = None, schema_version: int = 0, begin: OpId | None = None,
             disk: Disk | None = None, read_only: bool = False, auto_gc: bool = False,
             when_full: str = "raise", shared: bool = False, key: bytes | None = None,
             archive: str | os.PathLike[str] | None = None,
             archive_timeout: float | str | timedelta | None = ARCHIVE_TIMEOUT, timeout: Duration | None = None,
             scrub: float | str | timedelta | None = None, scrub_rate: int | str | None = None) -> Log:
        """Open a log for appending and reading.

        Args:
            path: The log's directory.
            create: Create the directory and the log if they do not exist.
            durability: "fsync" acknowledges after a sync, and "os" once the kernel has the data. "interval:50ms" is
                like "os", with a sync at that interval.
            segment_size: Bytes, or a string such as "16KiB"; from 16 KiB to 1 GiB.
            compression: The codec of new segments: "lz4", "snappy", "zlib" or "none".
            queue_size: The limit on appended but unwritten data. See `when_full`.
            cache_size: The limit on recent entries kept in memory.
            retention: The policy for what `gc()` keeps.
            tablet_id: 32 hexadecimal digits. The log of another tablet is rejected. Defaults to the existing log's id,
                or a new one.
            schema, schema_version: The tablet's schema, with column ids, for the headers of new segments. Defaults to
                that of the last segment; a new log gets one that suits opaque entries.
            begin: The OpId after which an empty log begins, such as that of a snapshot. It is not persisted until there
                is an entry. Defaults to 0.0.
            disk: The `kudu_storage.fs.Disk` that all writes go through. Defaults to a new one.
            read_only: Open a fixed view of the files, which `refresh()` updates. It writes nothing and takes no lock,
                so another process may write the log meanwhile. Of the other options, only `tablet_id` and `key`
                apply.
            auto_gc: Run `gc()` once a second, in a thread, and when opening if brief openings have left many segments.
            when_full: What appending does if the queue is full: "raise" LogBackpressure, or "wait" for room.
            shared: Let up to 4,096 processes of this machine open the log at once, also across a fork. All of them
                must pass it, and the same `durability`.
            key: 32 secret bytes with which a new log is encrypted. It then needs them each time.
            archive: A directory, or an s3://, gs:// or hdfs:// URL, to which each closed segment is copied before log
                GC may remove it. An opening that omits it later warns, and keeps what is not archived. See
                `reset_archive()`.
            archive_timeout: The time after which a segment with entries is closed, so that a quiet log is archived
                too: seconds, or an age such as "5min". None means no bound.
            timeout: With `shared`, the seconds to wait for another process, at least two; None means no limit.
            scrub: Verify all closed segments on the disk this often, in a thread: seconds, an age such as "7d", or True
                for a week. `stats()["scrub"]` has the results.
            scrub_rate: The bytes that the scrub reads per second; 8 MiB by default.

        Raises:
            NotFound: There is no log at `path`, and `create` is false.
            MissingKey, WrongKey: The log is encrypted, and `key` is not its key.
            LogLocked: The log is already open for writing, and not both openings are shared.
            CorruptionError: The log is corrupt before its last intact entry.
            InvalidArgument: An option is invalid, or the log belongs to another tablet.
            DiskError: The log's files cannot be read or written.
            WaitTimeout: The timeout has expired.
        """
        place = directory_path(path)
        wait_for_cancelled_openings(place)
        check_types(read_only=(read_only, bool))
        check_shared(shared, read_only=read_only, disk=disk, timeout=timeout)
        provider = provider_of(key)
        if read_only:
            if create or begin is not None:
                raise InvalidArgument("cannot create a log with read_only=True", path=place,
                                      advice="open an existing log, or leave out read_only=True")
            if auto_gc:
                raise InvalidArgument("a log with read_only=True cannot run log GC", path=place)
            check_archive(archive, archive_timeout, read_only=True)
        options = check_log_options(durability=durability, segment_size=segment_size, compression=compression,
                                    queue_size=queue_size, cache_size=cache_size, retention=retention, auto_gc=auto_gc,
                                    when_full=when_full, archive=archive, archive_timeout=archive_timeout,
                                    scrub=check_scrub(scrub, scrub_rate, read_only=read_only))
        if read_only:
            check_types(tablet_id=(tablet_id, str))
            unlock_log(place, provider)
            return ReadOnlyLog(place, None if tablet_id is None else tablet_id.encode())
        check_types(tablet_id=(tablet_id, str), schema=(schema, Schema), disk=(disk, Disk))
        if tablet_id is not None and not (tablet_id.isascii() and tablet_id.isprintable()
                                          and 0 < len(tablet_id) <= _TABLET_ID_CHARACTERS_MAX):
            raise InvalidArgument("tablet_id is not a valid tablet id", advice="32 hex digits")
        given_schema = schema_fields(schema or OPAQUE_SCHEMA, schema_version)
        disk = Disk() if disk is None else disk
        ensure_directory(place, create, disk)
        if shared:
            module = importlib.import_module("kudu_storage.wal.shared.log")
            opened: Log = module.SharedLog(place, module.Opening(
                os.path.realpath(place), options, create, tablet_id, None if schema is None else given_schema,
                schema_version, begin, key), seconds_of(timeout))
            return opened
        directory: LogDirectory | None = None
        try:
            with uninterrupted:
                directory = LogDirectory(place, create, disk)
            directory.key = key_of_locked_log(place, provider, disk)
            recovered = recover(place, disk, tablet_id=tablet_id.encode() if tablet_id else None)
            if directory.key is not None:
                remove_encrypted(place, disk)
            recovered = begun_behind(begin, place, recovered)
            header = SegmentHeader(
                recovered.tablet_id or (tablet_id or secrets.token_hex(16)).encode(), options.codec,
                recovered.schema if schema is None and recovered.schema is not None else given_schema,
                SegmentWriter.after(recovered.sequence, recovered.writer))
            writer = _make_writer(directory, options, header, recovered, Truncations())
            return cls(directory, options, header, recovered, writer)
        except BaseException:
            if directory is not None:
                directory.close()
            raise

    def refresh(self) -> None:
        """Update a log opened with `read_only=True` to see later appends. A writable log always sees them."""
        self._require_open()

    @classmethod
    async def aopen(cls, path: str | os.PathLike[str], **options: Any) -> Log:
        """Like `open()`, with the same options, but without blocking the event loop. Cancelling closes the log."""
        return await open_in_thread(path, lambda: cls.open(path, **options))

    def close(self, *, timeout: Duration | None = None) -> None:
        """Write and sync the queued entries, write the segment's footer, and unlock the directory. Idempotent.

        It also archives the remaining segments, if the log has an archive. If that fails, or makes no progress for 10
        seconds, it logs a warning and leaves them to the next open.

        Args:
            timeout: Seconds to wait for another process that shares the log; None means no limit.

        Raises:
            WaitTimeout: The log is closed, without the entries that were still queued.
            LogPoisoned: An earlier write or sync failed, so queued entries may not be in the log.
            NoSpace, OutOfMemory: As for `flush()`. The log is closed nevertheless.
        """
        seconds_of(timeout)
        # Not while another thread truncates or runs log GC: it needs the directory's lock. In a child of a fork
        # that thread does not live, and may hold the mutex for ever.
        with self._mutex if os.getpid() == self._pid else contextlib.nullcontext():
            if self._closed:
                return
            with self._atomic_step():
                self._closed = True
                self._finalizer.detach()
                try:
                    if os.getpid() == self._pid:
                        self._stop_threads()
                        self._consumers.wait_for_commits()
                        if self._anchor_record is not None and self._directory.is_own:
                            self._anchor_record.close()
                    _close_writer(self._writer)
                finally:
                    self._reading.close()
                    self._awaiting.close()
                    _release(self._directory, self._archive)

    def _note_exception(self) -> None:
        log_loss(self._writer)

    @contextlib.contextmanager
    def _atomic_step(self) -> Iterator[None]:
        """Guard a change of the log's files against signal handlers and finalizers. The caller holds the mutex.

        Raises CalledWithin.
        """
        if self._changing and os.getpid() == self._pid:         # in a child it says what a thread of the parent does
            raise CalledWithin("this thread is already changing the log's files", path=self._path,
                               advice="make this call afterwards, and not from a finalizer")
        with uninterrupted:
            self._changing = True
            try:
                yield
            finally:
                self._changing = False

    # -- appending -----------------------------------------------------------------------------------------------------
    def append_replicate(self, *messages: Any, replace: bool = False) -> Append:
        """Queue kudu.consensus.ReplicateMsg messages, or their bytes, as one batch. They must have the next indexes.

        Args:
            replace: Allow the first message to have an index that the log already has. That operation and all later
                ones are then replaced. Their entries stay in the files, but readers skip them once the replacement is
                written. If that write fails for lack of space, they remain valid, and the next append would follow
                them. So wait for the token of a replacement before you append more.
        """
        return self._append_typed(1, messages, replace)

    def append_commit(self, *messages: Any) -> Append:
        """Queue kudu.consensus.CommitMsg messages, or their bytes, as one batch. The token has the last operation's id.
        """
        if len(messages) == 1 and type(messages[0]) is bytes:       # as after each write of a tablet
            return self.append_entries(entry_bytes(2, messages[0])) if self._waits_for_room \
                else self._writer.append_entries(entry_bytes(2, messages[0]))
        return self._append_typed(2, messages, False)

    def _append_typed(self, kind: int, messages: tuple[Any, ...], replace: bool) -> Append:
        # An operation is encoded once: bytes are wrapped as they are, and checked by the writer.
        return self.append_entries(b"".join(
            entry_bytes(kind, message if isinstance(message, bytes) else _serialised(message))
            for message in messages), replace=replace)

    def append_entries(self, batch: bytes, *, replace: bool = False) -> Append:
        """Queue a serialised LogEntryBatchPB of either REPLICATEs, as `append_replicate()` does, or COMMITs."""
        if not isinstance(batch, bytes):
            raise WrongType(f"a serialized batch must be bytes, not {type(batch).__name__}")
        if self._waits_for_room:
            return with_room(self, lambda writer: writer.append_entries(batch, replace=replace))
        return self._writer.append_entries(batch, replace=replace)

    def _append_many_with_room(self, payloads: list[Any], timeout_s: float | None = None) -> Append:
        return with_room(self, lambda writer: writer.append_many(payloads), timeout_s)

    async def aappend(self, payload: Any, *, timeout: Duration | None = None) -> Append:
        """Append an entry and await its token. If the queue is full, wait for room without blocking the event loop.

        Tasks get room in the order of their arrival. One that is cancelled before that appends nothing.

        Args:
            timeout: Seconds to wait for room and for the acknowledgement; None means no limit.

        Raises:
            RequestWithdrawn: The timeout has expired, and nothing was appended. It is a WaitTimeout.
            WaitTimeout: The entry is queued, and may still be acknowledged.
        """
        if timeout is None:     # A program's subclass may not have the argument.
            return await self.aappend_many([payload])
        return await self.aappend_many([payload], timeout=timeout)

    async def aappend_many(self, payloads: Iterable[Any], *, timeout: Duration | None = None) -> Append:
        """Like `aappend()`, for a batch."""
        from kudu_storage.wal.log_waiters import append_in_line

        return await append_in_line(self, payload_list(payloads), seconds_of(timeout))

    def flush(self, timeout: Duration | None = None) -> None:
        """Wait until everything appended so far is acknowledged.

        Raises:
            NoSpace, OutOfMemory: Some entries are not in the log. Failures before this call count too, unless a token
                or an earlier `flush()` has already raised them.
            WaitTimeout, LogPoisoned, LogClosed: The wait timed out, or the log cannot be used.
        """
        self._writer.flush(timeout)
        self._writer.raise_if_lost()

    def _flush_at_exit(self) -> None:
        self.flush()

    def sync(self) -> None:
        """Sync all acknowledged entries to disk, whatever the log's durability mode.

        Raises DiskError, LogClosed, LogPoisoned.
        """
        with self._mutex:
            self._require_open()
            self._require_directory()
            if self._options.durability == FSYNC:
                return                      # it is
            sync_log(self._path, self._writer, self._disk)

    def _record_end(self) -> None:
        if self._options.durability == FSYNC or os.getpid() != self._pid:
            return
        with contextlib.suppress(LogPoisoned, DiskError), self._mutex:      # A failed log is worth a backup too.
            if not self._closed and self._directory.is_own:
                sync_log(self._path, self._writer, self._disk)

    def flush_archive(self, timeout: Duration | None = None) -> None:
        """Close the active segment if it has entries, and wait until all that was appended so far is archived.

        Raises:
            DiskError: The archive failed, is not the log's, or has a gap. Archiving is retried in the background.
            InvalidArgument: The log was opened without `archive`.
            NoSpace, WaitTimeout, LogPoisoned, LogClosed: As for `flush()`.
        """
        timeout_s = seconds_of(timeout)
        self._require_open()
        if self._archive is None:
            raise InvalidArgument("the log was opened without an archive", path=self._path, advice="archive=DIRECTORY")
        began = time.monotonic()
        self._writer.flush(timeout_s)
        self._archive.flush(timeout_s, began, time.sleep if may_yield() else None)

    def reset_archive(self) -> None:
        """Forget the archive that the log has had so far, and accept the `archive` of this opening.

        Without that option, this ends archiving. With it, this accepts another archive, an emptied one, or a gap, and
        waits for the closed segments as `close()` does. Take a new backup then, since earlier ones may not reach them.

        Raises:
            DiskError, WaitTimeout: The new archive fails. Archiving is retried in the background.
            LogPoisoned, LogClosed: The log cannot be used.
        """
        self._require_open()
        self._require_directory()
        if self._archive is not None:
            self._archive.reset()

    @property
    def may_have_lost_tail(self) -> bool:
        """Whether a power loss may have lost acknowledged operations: the log is not synced and was not closed cleanly.
        """
        return self._options.durability != FSYNC and not self._recovered.was_closed

    @property
    def writer(self) -> LogWriter:
        """The log's writer, for callers that control when it writes. `truncate_after()` replaces it."""
        return self._writer

    def set_schema(self, schema: Schema, version: int) -> None:
        """Set the schema for the headers of future segments, after the tablet was altered.

        Raises InvalidArgument if the schema does not fit into a header, LogClosed or LogPoisoned.
        """
        header = dataclasses.replace(self._header, schema=schema_fields(schema, version))
        _, after = header.parts()
        with self._mutex:
            self._require_open()
            self._writer.set_header(after)
            self._header = header

    # -- where it stands -----------------------------------------------------------------------------------------------
    @property
    def term(self) -> int:
        """The term of new entries. It can only increase."""
        return int(self._writer.term)

    @term.setter
    def term(self, value: int) -> None:
        value = checked_term(value)
        self._require_open()
        self._writer.term = value

    @property
    def last(self) -> OpId:
        """The OpId of the last appended entry, or 0.0 for an empty log.

        A shared log first writes this process's queued entries, which have no ids until then. In an event loop, it
        raises WaitTimeout if that would wait for a stopped process.
        """
        return self._writer.last

    async def alast(self, *, timeout: Duration | None = None) -> OpId:
        """Like `last`, but await other processes, for at most `timeout` seconds. Raises WaitTimeout."""
        seconds_of(timeout)
        return self.last

    @property
    def durable(self) -> OpId:
        """The OpId of the last entry that is synced to disk."""
        return self._writer.durable

    def stats(self) -> dict[str, Any]:
        """Return counts and sizes by name."""
        if self._scrub is None:
            return self._stats()
        try:
            stats = self._stats()
        except (CorruptionError, NotFound, DiskError) as error:
            # A segment that cannot be counted must not hide the report about it.
            stats = {"path": self._path, "error": str(error), **self._writer.state}
        return {**stats, "scrub": self._scrub.stats()}

    def _stats(self) -> dict[str, Any]:
        state, segments = self._view()
        if self._archive is not None and (archive := self._archive.stats()) is not None:
            pending = [f.bytes for f in segments if not f.is_open and f.sequence > self._archive.archived]
            state["archive"] = {"pending_segments": len(pending), "pending_bytes": sum(pending), **archive}
        return {
            "path": self._path, "last": str(self._writer.last), "durable": str(self.durable),
            "first_index": self.first_index, "segments": len(segments), "cut_bytes": self._recovered.cut_bytes,
            "closed_bytes": sum(f.bytes for f in segments if not f.is_open), "anchors": len(self.anchors), **state,
            "consumers": {name: lag._asdict() for name, lag in self.consumers().items()},
        }

    def __repr__(self) -> str:
        try:
            state = "closed" if self._closed else f"{self.first_index}..{int(self._writer.next_index) - 1}"
        except KuduStorageError:        # a child of a fork, a deleted directory
            state = "not usable"
        return f"<Log {self._path!r} {state}, {self._options.durability_text}, {self._options.compression}>"

    # -- reading -------------------------------------------------------------------------------------------------------
    def read_batches(self, first: int, last: int, max_bytes: int) -> list[Part]:
        """Return the acknowledged operations `first` to `last`, or about `max_bytes` of them, as serialised batches.

        Raises the same errors as iterating over `read()`.
        """
        self._require_open()
        return read_batches(self._reading.batch_source(self._view), first, last, max_bytes)

    def prepare_batches(self, first: int, last: int, max_bytes: int, maker: Maker) -> list[tuple[bytes, list[Any]]]:
        """Like `read_batches()`, but converted by `maker`, and with a summary of each batch (log_batches.prepare)."""
        self._require_open()
        return prepare(self._reading.batch_source(self._view), first, last, max_bytes, maker)

    def get(self, index: int) -> Entry:
        """Return the entry with this index. For an entry on disk, this is much faster than `read()`.

        Raises:
            Collected: The index is below the first retained entry.
            NotYetWritten: The index is above the last entry.
            InvalidArgument: The index is not positive.
        """
        if type(index) is not int:
            index = whole_number(index, "the index of an entry")
        try:
            entry = self._find(index)
        except OverflowError:
            entry = None                # below or above all that a log can have
        if entry is not None:
            return entry
        self._require_open()
        written = self._writer.written_index
        if index > written:
            raise NotYetWritten(f"index {index} is past the log's last index, {written}", path=self._path)
        if index < 1:
            raise InvalidArgument(f"{index} is not a valid entry index")
        return self._reading.get(self._start(index, written), self._view)

    def _range(self, from_index: int | None, max_bytes: int | str | None) -> tuple[Source, int, int, int | None]:
        self._require_open()
        end = self._writer.written_index
        start = self._start(from_index, end)
        return self._reading.source(self._view), start, end, None if max_bytes is None else parse_bytes(max_bytes)

    def tail(self, from_index: int | None = None, timeout: Duration | None = None) -> LogFollower:
        """Like `read()`, but continue with later entries as they are acknowledged. Supports `for` and `async for`.

        Args:
            timeout: Seconds to wait for the next entry; None means no limit. Iteration ends without an error when it
                expires, when the log is closed, and in a thread that is left over after the program has ended.

        Raises:
            NotYetWritten: Entries already returned were truncated or replaced.
            LogPoisoned: A write or sync failed. Iteration can also raise the errors of `read()`.
        """
        return LogFollower(self, from_index, timeout)

    def _view(self) -> tuple[dict[str, Any], SegmentList]:
        """Return the writer's state, and all segments as of that state. Each closed segment is inspected only once."""
        self._require_own()
        with self._mutex:
            state = self._writer.state
            return state, self._closed_segments.as_of(state)

    def _closed_sequences(self) -> tuple[range, int]:
        """Return the numbers of the closed segments, and a count that each truncation raises. It opens no segment."""
        with self._mutex:
            self._require_open()
            if self._writer.is_poisoned:        # A truncation may have failed halfway.
                raise self._writer.poisoned()
            state = self._writer.state
            end = state["sequence"] if state["open"] else state["sequence"] + 1
            return range(self._closed_segments.first_sequence, end), self._reading.truncations.count

    # -- keeping and collecting ----------------------------------------------------------------------------------------
    def anchor(self, index: int, owner: str) -> Anchor:
        """Retain entries from `index` on until the returned anchor is released. The anchor is a context manager."""
        self._require_open()
        anchor = None
        try:
            anchor = self.anchors.register(index, owner)
            if self._anchor_record is not None:
                with self._mutex:
                    if not self._closed and self._directory.is_own:
                        self._anchor_record.note(anchor.index)
            return anchor
        except BaseException:       # such as Ctrl-C, after which the caller cannot release the anchor
            if anchor is not None:
                anchor.release()
            raise

    def gc(self) -> GcResult:
        """Run log GC: remove unneeded segments, oldest first, and report what retains the rest.

        Raises:
            DiskError: A segment's file could not be removed. The next call tries again.
            LogPoisoned: A write or sync failed. Reopen the log.
            LogClosed: The log is closed.
        """
        return self._gc()

    def _gc(self, first_kept_sequence: int | None = None) -> GcResult:
        self._require_open()
        with self._mutex:
            self._require_open()
            self._require_directory()
            if self._archive is not None:
                self._archive.hurry()
            with self._atomic_step():
                state, segments = self._view()
                collector = self._collector if first_kept_sequence is None else self._collector.retaining(
                    sum(facts.sequence >= first_kept_sequence for facts in segments))
                return collector.collect(segments, self._end_index(state, segments), self._closed_segments)

    def _start_auto_gc(self) -> None:
        """The log was just opened. It is closed if this fails."""
        from kudu_storage.wal.auto_gc import start_auto_gc  # It imports logging, which other logs do without.

        try:
            self._record_anchors()
            self._run_overdue_gc()
            start_auto_gc(self.gc, self._stop_gc)
        except BaseException:
            self._finalizer()
            raise

    def _record_anchors(self) -> None:
        """Prepare a log that was just opened for `_run_overdue_gc()`, now and at later openings."""
        self._anchor_record = AnchorRecord(self._path, self._disk)

    @property
    def _is_gc_overdue(self) -> bool:
        return self._recovered.writer_count >= OPENINGS_MAX

    def _run_overdue_gc(self) -> None:
        """Run log GC if earlier programs ended too soon for it (short_runs.py). A failure is only logged."""
        if not self._is_gc_overdue:
            return
        assert self._anchor_record is not None
        if self._archive is not None:
            self._archive.catch_up(ARCHIVE_PATIENCE_S)
        index = self._anchor_record.first_kept_index(self.segments()) or self.last.index
        try:
            with self.anchors.register(max(index, self.first_index), "the previous opening"):
                self.gc()
        except KuduStorageError as error:
            _warn(f"overdue log GC failed, and is left for later: {error}")

    def gc_plan(self) -> GcPlan:
        """Return what `gc()` would remove now, and what retains the rest. A new anchor may still change the outcome."""
        with self._mutex:
            self._require_open()
            state, segments = self._view()
        return self._collector.plan(segments, self._end_index(state, segments))

    def _end_index(self, state: dict[str, Any], segments: SegmentList) -> int:
        """Return the index that log GC must keep so that a restart finds the log's end.

        That is the last durable index, or the last written one with durability "os", which promises nothing after a
        crash. But archived segments are synced, and one must stay, or a power loss could leave the archive ahead.
        """
        if self._options.durability != OS:
            return int(state["durable_index"])
        facts = None if self._archive is None else self._archive.facts()
        archived = 0 if facts is None else facts.last_sequence
        synced = (f.last_index for f in reversed(segments) if f.sequence <= archived and f.last_index is not None)
        return min(int(state["written_index"]), next(synced, INDEX_MAX))

    def truncate_after(self, index: int) -> None:
        """Durably remove all entries above `index`. The next entry gets `index + 1`, and consumers move back to it.

        Raises:
            Collected: `index + 1` is below the first retained entry.
            NotYetWritten: `index` is above the last entry.
            NoSpace: The disk is full. Some entries above `index` may remain, and the log continues after `last`.
                It is also raised as by `flush()`, before anything is removed.
            LogPoisoned: A write or sync failed. Reopen the log.
        """
        index = whole_number(index, "the index of an entry")
        self._require_open()
        with self._mutex:
            self._require_open()
            self._require_directory()
            self.flush()
            self._require_open()        # a signal's handler may have closed it while this waited
            if not self._needs_truncation(index, self._writer.written_index):
                return
            # Once the writer is closed, the log can go on only if it can be recovered.
            require_descriptors(_TRUNCATION_DESCRIPTORS, "truncate the log", self._path)
            with self._atomic_step():
                self._collector.remove_leftovers(self._view()[1])
                # Record the cut before and after it: a reader that starts in between must notice the second record.
                self._reading.truncations.add(index)
                self._consumers.move_back(index + 1)
                try:
                    self._cut(index)
                except BaseException as error:
                    self._go_on_after(error)
                    raise
                finally:
                    self._reading.truncations.add(index)

    def _needs_truncation(self, index: int, last: int) -> bool:
        """Raises as truncate_after() does for an invalid index."""
        first = self.first_index
        if index > last:
            raise NotYetWritten(f"index {index} is past the log's last index, {last}", path=self._path)
        if index < 0:
            raise InvalidArgument(f"index {index} is negative")
        # Without its last operation kept, a log would not know after reopening where it goes on.
        if index < first and not (index == 0 and first == 1):
            raise Collected(f"index {index} is below the log's first retained index, {first}", path=self._path)
        return index < last

    def _cut(self, index: int) -> None:
        if self._archive is not None:
            self._archive.suspend()
        self._writer.close()
        truncate_segments(self._path, index, self._disk, is_archived=self._archive is not None)
        clear_above(self._path, index, self._disk)
        self._begin_again()

    def _begin_again(self) -> None:
        """Recover the log from its current files, and start a new writer at their end."""
        self._reading.truncated()
        self._recovered = recover(self._path, self._disk)
        self._closed_segments = ClosedSegments(self._recovered, self._reading)
        self._replace_writer()

    def _go_on_after(self, error: BaseException) -> None:
        """Handle a failed truncation: reopen the log after a shortage, and otherwise poison it."""
        number = getattr(error, "errno", None)
        try:
            if isinstance(error, OSError) and is_shortage(error):
                self._begin_again()
                if not isinstance(error, NoSpace) and number in (errno.ENOSPC, errno.EDQUOT):
                    raise no_space_to_truncate(self._path, self._recovered.last.index) from error
                return
        except NoSpace:
            raise
        except DiskError as again:
            number = again.errno
        except Exception:
            self._writer.poison(errno.EIO)
            raise
        self._writer.poison(number or errno.EIO)
        if isinstance(error, OSError):
            raise self._writer.poisoned() from error

    def _replace_writer(self) -> None:
        end = dataclasses.replace(self._recovered, last_timestamp=int(self._writer.last_timestamp))
        self._header = dataclasses.replace(self._header, writer=SegmentWriter.after(end.sequence, end.writer))
        writer = _make_writer(self._directory, self._options, self._header, end, self._reading.truncations,
                              int(self._writer.term))
        writer.follows_tokens = self._writer.follows_tokens
        self._awaiting.serve(writer)        # before another thread can await one of its tokens
        self._finalizer.detach()
        self._writer = self._reading.writer = writer
        self._finalizer = Finalizer(self, _close_quietly, writer, self._directory, self._archive)
        if self._archive is not None:
            self._archive.resume(writer)

    def _require_directory(self) -> None:
        """Raise LogPoisoned if the directory is gone or is now another log's (wal/core.K8), DiskError if unknown.

        Called before files are removed, truncated or synced by name.
        """
        if self._directory.is_replaced():
            self._writer.poison(errno.ESTALE)
            raise self._writer.poisoned()


class ReadOnlyLog(LogView, Log):
    """The log that `Log.open(read_only=True)` returns: a fixed view that rejects writes."""

    def _note_exception(self) -> None:
        """Do nothing: this log has no writer, so it cannot lose entries."""

    def _record_end(self) -> None:
        """Do nothing: this log does not know what is acknowledged."""


refuse(ReadOnlyLog, methods=(
    "append", "append_many", "append_replicate", "append_commit", "append_entries", "flush", "sync", "set_schema",
    "anchor", "gc", "gc_plan", "truncate_after", "aappend", "aappend_many", "consumer", "drop_consumer",
    "reset_consumer", "flush_archive", "reset_archive"),
    properties=("writer",))


# -- pieces ------------------------------------------------------------------------------------------------------------
def _serialised(message: Any) -> bytes:
    from google.protobuf.message import EncodeError

    try:
        data = message.SerializeToString()
    except AttributeError:
        raise WrongType(f"an operation must be a protobuf message or bytes, not {type(message).__name__}") from None
    except EncodeError as error:        # fields that are required are not set
        raise BadFormat(f"a {type(message).__name__} cannot be serialised: {error}") from error
    if not isinstance(data, bytes):
        raise WrongType(f"an operation must be a protobuf message or bytes, not {type(message).__name__}")
    return data


def checked_term(value: int) -> int:
    if (value := whole_number(value, "a term")) > INDEX_MAX:
        raise InvalidArgument(f"term {value} is above the highest term that a log can store")
    return value


def no_space_to_truncate(path: str, last_index: int) -> NoSpace:
    return NoSpace("not enough disk space to truncate the log", path=path, intact=f"the log ends at index {last_index}",
                   advice="free space and truncate again")


def _make_writer(directory: LogDirectory, options: LogOptions, header: SegmentHeader, recovered: Recovered,
                 truncations: Truncations, term: int = 1) -> LogWriter:
    """Return a writer that continues the recovered log in a new segment."""
    before, after = header.parts()
    last = recovered.last
    writer = LogWriter(
        directory.path, header_before=before, header_after=after, codec=options.codec, durability=options.durability,
        interval_s=options.interval_s, segment_bytes=options.segment_bytes, queued_bytes_max=options.queued_bytes_max,
        cache_bytes_max=options.cache_bytes_max, sequence=recovered.sequence, term=max(last.term, term),
        last_term=last.term, next_index=last.index + 1, last_timestamp=recovered.last_timestamp,
        lock=directory.identity, truncations=truncations, disk=directory.disk,
        key=None if directory.key is None else directory.key.server_key,
        writer_id=header.writer.id if header.writer else 0)
    writer.directory_lock = directory.lock
    return writer


def _archive_of(options: LogOptions, directory: LogDirectory, header: SegmentHeader,
                writer: LogWriter) -> Archive | None:
    if options.archive is None:
        return omitted_archive(directory)
    archive: Archive = importlib.import_module("kudu_storage.wal.archive.log_archive").LogArchive(
        options.archive, directory, header.tablet_id.decode("ascii", "replace"), writer,
        is_synced=options.durability != OS)
    return archive


def omitted_archive(directory: LogDirectory) -> Archive | None:
    """Return what stands in for the archive of a log that is opened without one, if it remembers any."""
    if not exists(os.path.join(directory.path, ARCHIVE_RECORD)):
        return None
    archive: Archive = importlib.import_module("kudu_storage.wal.archive.omitted").OmittedArchive(directory)
    return archive


def _release(directory: LogDirectory, archive: Archive | None) -> None:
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
        writer.raise_if_lost()  # entries may have been lost before these, and that error names the first gap
        raise
    writer.raise_if_lost()


def log_loss(writer: LogWriter) -> None:
    """Log a warning about lost entries, for callers that cannot raise or are already handling an exception."""
    try:
        writer.raise_if_lost()
    except (NoSpace, OutOfMemory, LogPoisoned, WaitTimeout) as error:
        _warn(str(error))


def _warn(text: str) -> None:
    from kudu_storage.background.deferred_logging import get_logger  # A log starts faster without logging.

    get_logger(__name__).warning("%s", text)


def _flush_open_logs() -> None:
    logs = [log for log in _open_logs if not log._closed and log._finalizer.is_pending and log._pid == os.getpid()]
    for log in logs:
        try:
            if not log._closed:
                log._flush_at_exit()
        except KuduStorageError as error:
            _warn(f"an entry that was appended may not be in the log: {error}")
    for log in logs:
        if log._archive is not None:
            log._archive.finish()


_open_logs: WeakMembers[Log] = WeakMembers()
at_worker_end(_flush_open_logs)


def _close_quietly(writer: LogWriter, directory: LogDirectory, archive: Archive | None) -> None:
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
