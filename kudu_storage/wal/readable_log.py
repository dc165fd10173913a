"""The read API that writable and read-only logs share: entries from an index on, and the segments that hold them."""
from __future__ import annotations

import importlib
import os
from collections.abc import Iterator, Sequence
from types import TracebackType
from typing import Any, Self

from kudu_storage._native.wal.entries import Entry, EntryIterator, PayloadBlock, payload_blocks
from kudu_storage.background.blocking import close_in_thread, withdrawable
from kudu_storage.common.backup_results import BackupResult, Progress
from kudu_storage.common.sizes import whole_number
from kudu_storage.errors import Collected, InvalidArgument, LogClosed, NotYetWritten
from kudu_storage.wal.log_reader import Source
from kudu_storage.wal.retention import SegmentFacts
from kudu_storage.wal.segment_list import SegmentList


class ReadableLog:
    """The read methods of an open log. They are thread-safe."""

    _path: str
    _pid: int           # of the process that opened it
    _closed: bool

    # -- of its kind ---------------------------------------------------------------------------------------------------
    def close(self, *, timeout: float | None = None) -> None:
        """Close the log's files. Idempotent."""
        raise NotImplementedError

    def _view(self) -> tuple[dict[str, Any], SegmentList]:
        """Return the writer's state, and all segments as of that state."""
        raise NotImplementedError

    def _range(self, from_index: int | None, max_bytes: int | str | None) -> tuple[Source, int, int, int | None]:
        """Return an entry iterator's arguments: the source, the first and last index, and the byte limit."""
        raise NotImplementedError

    # -- reading -------------------------------------------------------------------------------------------------------
    def read(self, from_index: int | None = None, max_bytes: int | str | None = None) -> Iterator[Entry]:
        """Iterate from `from_index` (by default the first entry) to the log's current end, or for about `max_bytes`.

        Recent entries come from the cache, others from disk. Payloads are not copied. Reading from the last index + 1
        returns nothing. Only one thread at a time may use the iterator.

        Raises:
            Collected: Log GC removed `from_index`, or removed an entry before the iterator reached it.
            NotYetWritten: `from_index` is above the last index + 1, or entries already returned were since truncated.
            InvalidArgument: `from_index` is negative.
            LogClosed: The log is closed.
            MissingOperations: The log has a gap.
            CorruptionError: A segment is corrupt.
            DiskError: A segment cannot be read.
        """
        return EntryIterator(*self._range(from_index, max_bytes))

    def payloads(self, from_index: int | None = None, max_bytes: int | str | None = None) -> Iterator[bytes]:
        """Like `read()`, but yield only each entry's payload as bytes, which is cheaper than `bytes(entry)`."""
        return EntryIterator(*self._range(from_index, max_bytes), as_bytes=True)

    def payload_blocks(self, from_index: int | None = None,
                       max_bytes: int | str | None = None) -> Iterator[PayloadBlock]:
        """Like `payloads()`, but join them into blocks of about 64 KiB, without an object for each entry."""
        return payload_blocks(self.read(from_index, max_bytes))

    def _start(self, from_index: int | None, written: int) -> int:
        first = self.first_index
        if from_index is None:
            return first
        from_index = whole_number(from_index, "the index of an entry")
        if from_index < 0:
            raise InvalidArgument(f"index {from_index} is negative")
        # Index 0 is the empty operation before the first one: reading from it is reading from the log's beginning.
        if from_index < first and not (from_index == 0 and first == 1):
            raise Collected(f"index {from_index} is below the log's first retained index, {first}", path=self._path)
        if from_index > written + 1:
            raise NotYetWritten(f"index {from_index} is past the log's last index, {written}", path=self._path)
        return max(from_index, 1)

    # -- backing up ----------------------------------------------------------------------------------------------------
    def _record_end(self) -> None:
        """Let the manifest cover all acknowledged entries, so that a backup cannot take their loss for a torn tail."""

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
        self._require_open()
        self._record_end()
        backups = importlib.import_module("kudu_storage.wal.backup.plain_log")
        result: BackupResult = backups.back_up_log(self._path, path, progress)
        return result

    async def abackup(self, path: str | os.PathLike[str], *, progress: Progress | None = None) -> BackupResult:
        """Like `backup()`, but without blocking the event loop. `progress` is called in another thread."""
        return await withdrawable(lambda: self.backup(path, progress=progress))

    # -- where it stands -----------------------------------------------------------------------------------------------
    @property
    def path(self) -> str:
        """The log's directory."""
        return self._path

    @property
    def first_index(self) -> int:
        """The index of the first retained entry. In an empty log, it is the next index to be appended."""
        state, segments = self._view()
        return segments.first_index(state["written_index"])

    def segments(self) -> list[SegmentFacts]:
        """Return all segments, by sequence number. For the active segment, only acknowledged entries count."""
        return list(self._view()[1])

    def bytes_from(self, indexes: Sequence[int]) -> list[int]:
        """For each index, return the bytes that an anchor there retains: its segment and all later ones."""
        _, segments = self._view()
        return [sum(f.bytes for f in segments if f.is_open or f.last_index is None or f.last_index >= index)
                for index in indexes]

    def _require_open(self) -> None:
        if self._closed:
            raise LogClosed("the log is closed", path=self._path)
        self._require_own()

    def _require_own(self) -> None:
        """Raise LogClosed in a forked child. Call it before taking a lock, which a parent's thread may hold forever."""
        if os.getpid() != self._pid:
            raise LogClosed("the log was opened before a fork", path=self._path,
                            advice="open the log in the process that uses it")

    # -- as a block ----------------------------------------------------------------------------------------------------
    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        if kind is not None:
            self._note_exception()
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None,
                        trace: TracebackType | None) -> None:
        if kind is not None:
            self._note_exception()
        await close_in_thread(lambda: self._close_for_task(None, is_quiet=kind is not None))

    async def aclose(self, *, timeout: float | None = None) -> None:
        """Like `close()`, but without blocking the event loop. The log is closed even if the call is cancelled.

        It waits only one second for another process after a cancellation, or if that one is stopped and the tasks
        that awaited the queued entries were all cancelled. The end of an `async with` block does the same.
        """
        await close_in_thread(lambda: self._close_for_task(timeout, is_quiet=False))

    def _close_for_task(self, timeout: float | None, *, is_quiet: bool) -> None:
        """With `is_quiet`, dropped entries are only logged, so that they do not mask another exception."""
        if timeout is None:     # A program's subclass may not have the argument.
            self.close()
        else:
            self.close(timeout=timeout)

    def _note_exception(self) -> None:
        """Handle an exception in the `with` block.

        A Log logs any earlier loss now, or close() would mask the exception.
        """

    def __reduce_ex__(self, protocol: Any) -> Any:
        raise TypeError("a log cannot be copied or pickled, because it owns its directory")
