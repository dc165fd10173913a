"""An open write-ahead log: append, read, anchor, truncate and log GC. Only its archive opens sockets.

`BaseLog` checks the arguments, and its backend does the work: backend.py has the interface, and local.py, shared.py and
read_only.py implement it. The hot paths are native (core.pyx writes, segment.pyx reads). A log is thread-safe. Nothing
is acknowledged before it is as durable as `durability` requires.

Archives, backups, the scrub and asyncio are imported where they are used, so that other logs start faster.
"""
import os
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

lazy from google.protobuf.message import EncodeError

from kudu_storage._native.base import may_yield, payload_list
from kudu_storage._native.wal import (
    Append,
    Entry,
    EntryIterator,
    LogAppender,
    LogWriter,
    PayloadBlock,
    payload_blocks,
    seconds_of,
)
from kudu_storage.common.background.blocking import close_in_thread, withdrawable
from kudu_storage.common.opid import OpId
from kudu_storage.common.sizes import whole_number
from kudu_storage.common.times import Duration
from kudu_storage.errors import BadFormat, InternalError, InvalidArgument, WrongType
from kudu_storage.schema.schema import Schema
from kudu_storage.wal.anchors import Anchor, AnchorRegistry
from kudu_storage.wal.asyncio_support import line_appender
from kudu_storage.wal.blocking_waits import with_room
from kudu_storage.wal.consumer import Consumer
from kudu_storage.wal.consumer_positions import ConsumerLag
from kudu_storage.wal.log.backend import LogBackend
from kudu_storage.wal.log_batches import Maker, Part, entry_bytes
from kudu_storage.wal.log_recovery import INDEX_MAX
from kudu_storage.wal.retention import GcPlan, GcResult, SegmentFacts
from kudu_storage.wal.segment_header import schema_fields
from kudu_storage.wal.tail_reader import EntryFollower
lazy from kudu_storage.common.backup_results import BackupResult, Progress
lazy from kudu_storage.wal.archive_options import ArchiveOptions
lazy from kudu_storage.wal.archive_port import TurnPort
lazy from kudu_storage.wal.backup.plain_log import back_up_log


class BaseLog(LogAppender):
    """The methods of `kudu_storage.Log`, apart from its opening. Replicas and tools get one from opening.py."""

    anchors: AnchorRegistry

    @staticmethod
    def _turn_of(root: Path, options: ArchiveOptions) -> TurnPort:
        raise InternalError("only a log that a program has opened can have a name in a repository", path=str(root))

    def __init__(self, backend: LogBackend) -> None:
        self._backend, self._path = backend, backend.path
        # Only a local backend sets this and `_writer`, with which the most frequent calls go straight to native code.
        self._find: Callable[[int], Entry | None] = lambda index: None
        backend.attach(self)

    # -- closing -------------------------------------------------------------------------------------------------------
    def refresh(self) -> None:
        """Update a log opened with `read_only=True` to see later appends. A writable log always sees them."""
        self._backend.refresh()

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
        self._backend.close(timeout=timeout)

    async def aclose(self, *, timeout: float | None = None) -> None:
        """Like `close()`, but without blocking the event loop. The log is closed even if the call is cancelled.

        It waits only one second for another process after a cancellation, or if that one is stopped and the tasks
        that awaited the queued entries were all cancelled. The end of an `async with` block does the same.
        """
        await close_in_thread(lambda: self._close_for_task(timeout, is_quiet=False))

    def _close_for_task(self, timeout: float | None, *, is_quiet: bool) -> None:
        """With `is_quiet`, dropped entries are only logged, so that they do not mask another exception."""
        self.close(timeout=timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        if kind is not None:
            self._backend.note_exception()
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None,
                        trace: TracebackType | None) -> None:
        if kind is not None:
            self._backend.note_exception()
        await close_in_thread(lambda: self._close_for_task(None, is_quiet=kind is not None))

    def __reduce_ex__(self, protocol: Any) -> Any:
        raise TypeError("a log cannot be copied or pickled, because it owns its directory")

    # -- appending -----------------------------------------------------------------------------------------------------
    def append_replicate(self, *messages: Any, replace: bool = False) -> Append:
        """Queue kudu.consensus.ReplicateMsg messages, or their bytes, as one batch. They must have the next indexes.

        Args:
            replace: Allow the first message to have an index that the log already has. That operation and all later
                ones are then replaced. Their entries stay in the files, but readers skip them once the replacement is
                written. If that write fails for lack of space, they remain valid, and the next append would follow
                them. So wait for the token of a replacement before you append more.
        """
        return self._append_typed("append_replicate()", 1, messages, replace)

    def append_commit(self, *messages: Any) -> Append:
        """Queue kudu.consensus.CommitMsg messages, or their bytes, as one batch. The token has the last operation's id.
        """
        return self._append_typed("append_commit()", 2, messages, False)

    def _append_typed(self, what: str, kind: int, messages: tuple[Any, ...], replace: bool) -> Append:
        if not self._writer:
            self._backend.writable(what)
        # An operation is encoded once: bytes are wrapped as they are, and checked by the writer.
        return self.append_entries(b"".join(
            entry_bytes(kind, message if isinstance(message, bytes) else _serialised(message))
            for message in messages), replace=replace)

    def append_entries(self, batch: bytes, *, replace: bool = False) -> Append:
        """Queue a serialised LogEntryBatchPB of either REPLICATEs, as `append_replicate()` does, or COMMITs."""
        writer = self._writer or self._backend.writable("append_entries()").writer
        if not isinstance(batch, bytes):
            raise WrongType(f"a serialized batch must be bytes, not {type(batch).__name__}")
        if self._waits_for_room:
            return with_room(self._backend.writable(), lambda current: current.append_entries(batch, replace=replace))
        return writer.append_entries(batch, replace=replace)

    def _append_many_with_room(self, payloads: list[Any], timeout_s: float | None = None) -> Append:
        return with_room(self._backend.writable("append()"), lambda writer: writer.append_many(payloads), timeout_s)

    def _append_without_writer(self, payloads: list[Any]) -> Append:
        if self._waits_for_room:
            return self._append_many_with_room(payloads)
        return self._backend.writable("append()").writer.append_many(payloads)

    async def aappend(self, payload: Any, *, timeout: Duration | None = None) -> Append:
        """Append an entry and await its token. If the queue is full, wait for room without blocking the event loop.

        Tasks get room in the order of their arrival. One that is cancelled before that appends nothing.

        Args:
            timeout: Seconds to wait for room and for the acknowledgement; None means no limit.

        Raises:
            RequestWithdrawn: The timeout has expired, and nothing was appended. It is a WaitTimeout.
            WaitTimeout: The entry is queued, and may still be acknowledged.
        """
        return await self.aappend_many([payload], timeout=timeout)

    async def aappend_many(self, payloads: Iterable[Any], *, timeout: Duration | None = None) -> Append:
        """Like `aappend()`, for a batch."""
        backend = self._backend.writable("aappend_many()")
        return await line_appender()(backend, payload_list(payloads), seconds_of(timeout))

    def flush(self, timeout: Duration | None = None) -> None:
        """Wait until everything appended so far is acknowledged.

        Raises:
            NoSpace, OutOfMemory: Some entries are not in the log. Failures before this call count too, unless a token
                or an earlier `flush()` has already raised them.
            WaitTimeout, LogPoisoned, LogClosed: The wait timed out, or the log cannot be used.
        """
        self._backend.writable("flush()").flush(timeout)
        self._backend.raise_unreported()

    def sync(self) -> None:
        """Sync all acknowledged entries to disk, whatever the log's durability mode.

        Raises DiskError, LogClosed, LogPoisoned.
        """
        self._backend.writable("sync()").sync()
        self._backend.raise_unreported()

    @property
    def writer(self) -> LogWriter:
        """The log's writer, for callers that control when it writes. `truncate_after()` replaces it."""
        if not self._writer:
            raise self._backend.refusal("writer")
        return self._writer

    def set_schema(self, schema: Schema, version: int) -> None:
        """Set the schema for the headers of future segments, after the tablet was altered.

        Raises InvalidArgument if the schema does not fit into a header, LogClosed or LogPoisoned.
        """
        self._backend.writable("set_schema()").set_schema(schema_fields(schema, version))

    # -- where it stands -----------------------------------------------------------------------------------------------
    @property
    def path(self) -> str:
        """The log's directory."""
        return self._backend.given_path

    @property
    def term(self) -> int:
        """The term of new entries. It can only increase."""
        return (self._writer or self._backend).term

    @term.setter
    def term(self, value: int) -> None:
        backend = self._backend.writable("setting the term")
        if (value := whole_number(value, "a term")) > INDEX_MAX:
            raise InvalidArgument(f"term {value} is above the highest term that a log can store")
        backend.set_term(value)

    @property
    def first_index(self) -> int:
        """The index of the first retained entry. In an empty log, it is the next index to be appended."""
        return self._backend.first_index

    @property
    def last(self) -> OpId:
        """The OpId of the last appended entry, or 0.0 for an empty log.

        A shared log first writes this process's queued entries, which have no ids until then. In an event loop, it
        raises WaitTimeout if that would wait for a stopped process.
        """
        return (self._writer or self._backend).last

    async def alast(self, *, timeout: Duration | None = None) -> OpId:
        """Like `last`, but await other processes, for at most `timeout` seconds. Raises WaitTimeout."""
        seconds_of(timeout)
        return self.last

    @property
    def durable(self) -> OpId:
        """The OpId of the last entry that is synced to disk."""
        return (self._writer or self._backend).durable

    @property
    def may_have_lost_tail(self) -> bool:
        """Whether a power loss may have lost acknowledged operations: the log is not synced and was not closed cleanly.
        """
        return self._backend.writable("may_have_lost_tail").may_have_lost_tail

    def segments(self) -> list[SegmentFacts]:
        """Return all segments, by sequence number. For the active segment, only acknowledged entries count."""
        return list(self._backend.view()[1])

    def bytes_from(self, indexes: Sequence[int]) -> list[int]:
        """For each index, return the bytes that an anchor there retains: its segment and all later ones."""
        _, segments = self._backend.view()
        return [sum(f.bytes for f in segments if f.is_open or f.last_index is None or f.last_index >= index)
                for index in indexes]

    def stats(self) -> dict[str, Any]:
        """Return counts and sizes by name."""
        return self._backend.stats()

    def __repr__(self) -> str:
        return f"<Log {self._backend.given_path!r} {self._backend.describe()}>"

    # -- reading -------------------------------------------------------------------------------------------------------
    def read(self, from_index: int | None = None, max_bytes: int | str | None = None) -> Iterator[Entry]:
        """Iterate from `from_index` (by default the first entry) to the log's current end, or for about `max_bytes`.

        Recent entries come from the cache, others from disk. An entry that is kept gets a copy of its payload. Reading
        from the last index + 1 returns nothing. Only one thread at a time may use the iterator.

        Raises:
            Collected: Log GC removed `from_index`, or removed an entry before the iterator reached it.
            NotYetWritten: `from_index` is above the last acknowledged index + 1, or entries already returned were since
                truncated.
            InvalidArgument: `from_index` is negative.
            LogClosed: The log is closed.
            MissingOperations: The log has a gap.
            CorruptionError: A segment is corrupt.
            DiskError: A segment cannot be read.
        """
        return EntryIterator(*self._backend.entry_range(from_index, max_bytes))

    def payloads(self, from_index: int | None = None, max_bytes: int | str | None = None) -> Iterator[bytes]:
        """Like `read()`, but yield only each entry's payload as bytes, which is cheaper than `bytes(entry)`."""
        return EntryIterator(*self._backend.entry_range(from_index, max_bytes), as_bytes=True)

    def payload_blocks(self, from_index: int | None = None,
                       max_bytes: int | str | None = None) -> Iterator[PayloadBlock]:
        """Like `payloads()`, but join them into blocks of about 64 KiB, without an object for each entry."""
        return payload_blocks(self.read(from_index, max_bytes))

    def read_batches(self, first: int, last: int, max_bytes: int) -> list[Part]:
        """Return the acknowledged operations `first` to `last`, or about `max_bytes` of them, as serialised batches.

        Raises the same errors as iterating over `read()`.
        """
        backend = self._backend.writable("read_batches()")
        backend.require_open()
        return backend.reading.source(backend.view).batches(first, last, max_bytes)

    def prepare_batches(self, first: int, last: int, max_bytes: int, maker: Maker) -> list[tuple[bytes, list[Any]]]:
        """Like `read_batches()`, but converted by `maker`, and with a summary of each batch."""
        if not self._writer:
            raise self._backend.refusal("prepare_batches()")
        backend = self._backend.writable()
        backend.require_open()
        return backend.reading.source(backend.view).prepared(first, last, max_bytes, maker)

    def get(self, index: int) -> Entry:
        """Return the entry with this index. It reads only that entry's batch, where `read()` reads ahead.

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
        return self._backend.get(index) if entry is None else entry

    def tail(self, from_index: int | None = None, timeout: Duration | None = None) -> EntryFollower:
        """Like `read()`, but continue with later entries as they are acknowledged. Supports `for` and `async for`.

        Args:
            timeout: Seconds to wait for the next entry; None means no limit. Iteration ends without an error when it
                expires, when the log is closed, and in a thread that is left over after the program has ended.

        Raises:
            NotYetWritten: Entries already returned were truncated or replaced.
            LogPoisoned: A write or sync failed. Iteration can also raise the errors of `read()`.
        """
        return self._backend.writable("tail()").tail(from_index, timeout)

    # -- consumers -----------------------------------------------------------------------------------------------------
    def consumer(self, name: str, *, from_index: int | None = None, timeout: Duration | None = None) -> Consumer:
        """Return an iterator like `tail()` that begins after the last entry committed under this name.

        A consumer is stored when it is first asked for. From then on log GC keeps its uncommitted entries, also while
        nothing reads them and after a restart, until `drop_consumer()`.

        Args:
            name: At most 32 ASCII letters, digits, underscores, dashes and dots.
            from_index: Where a new consumer begins. By default, that is the first retained entry. It does not move an
                existing one; `reset_consumer()` does.
            timeout: Seconds to wait for the turn to read, or for the next entry; None means no limit. A loop ends
                without an error when it expires, and another loop continues where that one ended.

        Raises:
            WaitTimeout: In an event loop, it would wait for a stopped process. Use `aconsumer()` there.
        """
        return Consumer(self, name, from_index, timeout)

    async def aconsumer(self, name: str, *, from_index: int | None = None, timeout: Duration | None = None) -> Consumer:
        """Like `consumer()`, but without blocking the event loop while the consumer is stored or looked up."""
        return await withdrawable(lambda: self.consumer(name, from_index=from_index, timeout=timeout))

    def consumers(self) -> dict[str, ConsumerLag]:
        """Return the position and the lag of each consumer, by name."""
        return self._backend.consumers()

    def drop_consumer(self, name: str) -> None:
        """Forget a consumer, so that log GC may remove its entries.

        Raises:
            NotFound: There is no such consumer.
            LogLocked: The consumer is being read. Close it first.
        """
        backend = self._backend.writable("drop_consumer()")
        with backend.idle_consumer(name):
            backend.positions.drop(name)

    def reset_consumer(self, name: str, index: int) -> None:
        """Durably move a consumer back or ahead, so that its next reader begins at `index`.

        Raises:
            Collected, NotYetWritten: The index is below the first retained entry, or above the next one.
            NotFound, LogLocked: As for `drop_consumer()`.
        """
        backend = self._backend.writable("reset_consumer()")
        index = whole_number(index, "the index of an entry")
        with backend.idle_consumer(name):
            backend.positions.reset(name, backend.start_index(index, backend.writer.written_index))

    # -- what a Consumer calls -----------------------------------------------------------------------------------------
    @property
    def _closed(self) -> bool:
        return self._backend.is_closed

    def _holder_pid(self) -> int | None:
        return self._backend.holder_pid()

    def _consumer_position(self, name: str, from_index: int | None) -> int:
        backend = self._backend.writable()
        backend.admit()         # An outdated directory would deliver entries that another has committed.
        if isinstance(from_index, int) and from_index > backend.writer.written_index + 1:
            backend.flush()     # `last` counts unacknowledged entries, which no position may pass.
        return backend.consumer_position(name, from_index)

    def _commit_consumer(self, name: str, index: int, timestamp: int) -> None:
        self._backend.writable().commit_consumer(name, index, timestamp)

    def _tail_after(self, index: int, timestamp: int, timeout: Duration | None) -> EntryFollower:
        return self.tail(None, timeout).begin_after(index, self._backend.writable().require_entry(index, timestamp))

    # -- keeping and collecting ----------------------------------------------------------------------------------------
    def anchor(self, index: int, owner: str) -> Anchor:
        """Retain entries from `index` on until the returned anchor is released. The anchor is a context manager."""
        return self._backend.writable("anchor()").anchor(index, owner)

    def gc(self) -> GcResult:
        """Run log GC: remove unneeded segments, oldest first, and report what retains the rest.

        Raises:
            DiskError: A segment's file could not be removed. The next call tries again.
            LogPoisoned: A write or sync failed. Reopen the log.
            LogClosed: The log is closed.
        """
        return self._backend.writable("gc()").gc()

    def gc_plan(self) -> GcPlan:
        """Return what `gc()` would remove now, and what retains the rest. A new anchor may still change the outcome."""
        return self._backend.writable("gc_plan()").gc_plan()

    def truncate_after(self, index: int) -> None:
        """Durably remove all entries above `index`. The next entry gets `index + 1`, and consumers move back to it.

        Raises:
            Collected: `index + 1` is below the first retained entry.
            NotYetWritten: `index` is above the last entry.
            NoSpace: The disk is full. Some entries above `index` may remain, and the log continues after `last`.
                It is also raised as by `flush()`, before anything is removed.
            LogPoisoned: A write or sync failed. Reopen the log.
        """
        backend, index = self._backend.writable("truncate_after()"), whole_number(index, "the index of an entry")
        backend.admit()
        backend.truncate_after(index)

    # -- backups and the archive ---------------------------------------------------------------------------------------
    def backup(self, path: str | os.PathLike[str], *, progress: Progress | None = None) -> BackupResult:
        """Copy the log to a directory that opens as a log, while appends go on. The copy is verified and durable.

        It has every entry that was acknowledged before the call, also for a read-only log whose view is older, and the
        positions of the consumers. The backup of an encrypted log has the same key. After a failure or a crash, the
        path holds what it held before.

        Args:
            path: A local directory that is missing or empty, or an earlier backup of this log. That is replaced
                atomically, and its unchanged segments are not copied again.
            progress: A function that is called with a `BackupProgress`. An exception from it cancels the backup.

        Raises:
            InvalidArgument: The path holds something else, or a backup that has been written to.
            DirectoryLocked, LogLocked: Another backup to the path is in progress, or the path is open for writing.
            Unsupported: The log is a tablet's. Use `Tablet.backup()`.
            CorruptionError: The log is corrupt.
            WaitTimeout: Segments kept being removed before they were copied.
            DiskError: A file operation failed, for example for lack of space.
        """
        self._backend.require_open()
        self._record_end()
        return back_up_log(self._path, path, progress)

    async def abackup(self, path: str | os.PathLike[str], *, progress: Progress | None = None) -> BackupResult:
        """Like `backup()`, but without blocking the event loop. `progress` is called in another thread."""
        return await withdrawable(lambda: self.backup(path, progress=progress))

    def _record_end(self) -> None:
        self._backend.record_end()

    def flush_archive(self, timeout: Duration | None = None) -> None:
        """Close the active segment if it has entries, and wait until all that was appended so far is archived.

        Raises:
            DiskError: The archive failed, is not the log's, or has a gap. Archiving is retried in the background.
            InvalidArgument: The log was opened without `archive`.
            NoSpace, WaitTimeout, LogPoisoned, LogClosed: As for `flush()`.
        """
        backend = self._backend.writable("flush_archive()")
        timeout_s = seconds_of(timeout)
        backend.require_open()
        if backend.archive is None:
            raise InvalidArgument("the log was opened without an archive", path=self._path, advice="archive=DIRECTORY")
        began = time.monotonic()
        backend.writer.flush(timeout_s)
        backend.archive.flush(timeout_s, began, time.sleep if may_yield() else None)

    def reset_archive(self) -> None:
        """Forget the archive that the log has had so far, and accept the `archive` of this opening.

        Without that option, this ends archiving. With it, this accepts another archive, an emptied one, or a gap, and
        waits for the closed segments as `close()` does. Take a new backup then, since earlier ones may not reach them.

        Raises:
            DiskError, WaitTimeout: The new archive fails. Archiving is retried in the background.
            LogPoisoned, LogClosed: The log cannot be used.
        """
        backend = self._backend.writable("reset_archive()")
        backend.require_open()
        backend.require_directory()
        if backend.archive is not None:
            backend.archive.reset()


def _serialised(message: Any) -> bytes:
    try:
        data = message.SerializeToString()
    except AttributeError:
        raise WrongType(f"an operation must be a protobuf message or bytes, not {type(message).__name__}") from None
    except EncodeError as error:        # fields that are required are not set
        raise BadFormat(f"a {type(message).__name__} cannot be serialised: {error}") from error
    if not isinstance(data, bytes):
        raise WrongType(f"an operation must be a protobuf message or bytes, not {type(message).__name__}")
    return data
