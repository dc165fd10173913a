"""Opens a log's segments for its readers, and describes their errors. The reads are native (_native/wal/lookup.pyx).

Only acknowledged entries of the active segment are read, and replaced operations are skipped.
May not touch: files, except to read them.
"""
import copy
import dataclasses
import errno
import os
from bisect import bisect_left
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from typing import Any, Final

from kudu_storage._native.wal import Entry, EntryIterator, Extent, LogLookup, LogWriter, Source
from kudu_storage.common.disk_errors import is_loss
from kudu_storage.common.process.descriptors import is_scarce
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import (
    Collected,
    Contradiction,
    DeletedSegment,
    DiskError,
    KuduStorageError,
    LogError,
    MissingOperations,
    NotFound,
    NotYetWritten,
    Truncated,
)
from kudu_storage.wal.log_index import read_slots
from kudu_storage.wal.log_replaced import ReplacedOperations
from kudu_storage.wal.reader import Segment, open_segment
from kudu_storage.wal.report import operations_text
from kudu_storage.wal.retention import SegmentFacts
from kudu_storage.wal.segment_list import SegmentList
lazy from kudu_storage.wal.way_out import way_out

__all__ = ["LogReading", "Source", "View", "fingerprint_of", "is_fault_of_segment"]

_FINGERPRINT_BYTES: Final = 64

View = Callable[[], tuple[dict[str, Any], SegmentList]]


class LogReading(LogLookup):
    """The state that readers of a log share, apart from its writer. It is thread-safe.

    The log refers to this object but not the reverse, so that an unreferenced log is freed at once. Each reader instead
    passes a `view`, which keeps the log alive and returns the writer's state with the matching segments.

    Args:
        mutex: While it is held, neither truncation nor log GC changes the files.
        tablet_id: The tablet id in the headers of the log's segments.
        is_replaced: Returns whether the directory has become another log's. A read-only log has none.
    """

    def __init__(self, path: str, writer: LogWriter | None, mutex: AbstractContextManager[bool], tablet_id: bytes,
                 is_replaced: Callable[[], bool] | None = None, first_sequence_offset: int | None = None) -> None:
        super().__init__(writer, first_sequence_offset)
        self.path = path
        self._tablet_id, self._is_replaced = tablet_id, is_replaced
        self._mutex = mutex
        self._replaced = ReplacedOperations()

    # -- what happens to the files -------------------------------------------------------------------------------------
    def check_follows(self, index: int, count: int) -> int:
        """Check that a tailing reader may continue at `index`. Returns the current number of truncations.

        Args:
            count: The number of truncations that the reader knows of.

        Raises:
            NotYetWritten: Entries that the reader already received were truncated or replaced.
        """
        count, stayed = self.truncations.since(count)
        if stayed < index - 1:
            raise NotYetWritten(f"operations above index {stayed} were truncated or replaced after they were read",
                                path=self.path, advice="read again from the first index above that")
        return count

    def collected(self, first_sequence: int) -> None:
        super().collected(first_sequence)
        self._replaced.forget_below(first_sequence)

    def truncated(self) -> None:
        with self._mutex:
            super().truncated()
            self._replaced = ReplacedOperations()       # A scan that is in progress adds its result to the old one.

    # -- reading -------------------------------------------------------------------------------------------------------
    def get(self, index: int, view: View) -> Entry:
        """Return an acknowledged operation. Raises Collected, CorruptionError, DiskError."""
        # A closed segment is opened even if the cache has the operation, so that find() serves the next lookups.
        is_active = 0 < view()[0].get("segment_first_index", 0) <= index
        source = self.source(view, uses_cache=is_active, is_sequential=False)
        entry: Entry
        for entry in EntryIterator(source, index, index, 1):
            return entry
        raise self.gone(index, view)

    def gone(self, index: int, view: View) -> KuduStorageError:
        """Return the error for an operation that was removed after its reader began."""
        state, segments = view()
        written = state["written_index"]
        if segments.first_index(written) <= index <= written:
            return NotYetWritten(f"index {index} was truncated or replaced while it was read, and written again",
                                 path=self.path, advice="read again")
        if index > written:
            return NotYetWritten(f"index {index} is past the log's last index, {written}: the log was truncated or "
                                 "replaced while it was read", path=self.path, advice="read again")
        return Collected(f"index {index} is no longer in the log: log GC removed it during the read",
                         path=self.path)

    def failure(self, extent: Extent, fd: int, index: int, offset: int, found: int) -> KuduStorageError:
        """Return the error for a search that ended at `offset`, where it found a later operation, or 0."""
        return _advised(self._failure(extent, fd, index, offset, found), self.path)

    def _failure(self, extent: Extent, fd: int, index: int, offset: int, found: int) -> KuduStorageError:
        segment: Segment = dataclasses.replace(extent.segment, fd=fd, end_offset=extent.end_offset,
                                               file_size=max(extent.segment.file_size, extent.end_offset))
        place: dict[str, Any] = {"path": segment.path, "segment": segment.sequence, "offset": offset,
                                 "intact": f"everything up to index {index - 1} is intact"}
        if found:
            missing = f"operation {index} is" if found == index + 1 else f"operations {index} to {found - 1} are"
            return MissingOperations(f"{missing} missing from the log, before operation {found}", **place)
        scanner = segment.scanner(offset, whole=extent.is_active)
        if scanner.next_chunk(1) is not None:
            return Truncated("an entry reaches past the segment's end, or changed while it was read", **place)
        return segment.error_of(scanner) or MissingOperations(
            f"operation {index} is missing at the segment's end: the segment should hold operations up to "
            f"{extent.last}", **place)

    def locate(self, index: int, view: View) -> Extent | None:
        """Open the extent that holds `index`. Returns None if no segment does."""
        try:
            return self._locate(index, view)
        except KuduStorageError as error:
            _advised(error, self.path)
            raise

    def _locate(self, index: int, view: View) -> Extent | None:
        with ExitStack() as stack:
            with self._mutex:
                state, segments = view()
                if index > state["written_index"] or (owner := segments.owner_of(index)) is None:
                    return None
                facts, below = owner
                if (known := segments.error_of(facts.sequence)) is not None:
                    raise _unreadable(known, facts, below)
                try:
                    # It may be closed this moment: then its footer is behind what was acknowledged.
                    segment = stack.enter_context(self.open_segment(facts.sequence, ignore_footer=facts.is_open))
                except KuduStorageError as error:
                    if facts.is_open or not is_fault_of_segment(error):
                        raise
                    raise _unreadable(error, facts, below) from error
                writer, replaced = self.writer, self._replaced      # After a truncation, its number may be another's.
            if facts.is_open:
                segment.end_offset = segment.file_size = state["offset"]
                cuts = replaced.of_active(segment, state["segment_replacements"])
            else:
                cuts = replaced.of_closed(segment, segments, writer)
            count = bisect_left(cuts, (index + 1,))
            first, offset, skipped_bytes = \
                cuts[count - 1] if count else (max(facts.first_index or 0, 0), segment.first_offset, 0)
            later = [cut[0] for cut in cuts[count:count + 1]]
            # Nothing tells a read-only log of log GC, so a file that it kept open would keep its space.
            keeps_descriptor = writer is not None and not is_scarce(segment.fd)
            return Extent(segment, first, min(below, state["written_index"] + 1, *later) - 1, offset, skipped_bytes,
                          is_active=facts.is_open and not later, keeps_descriptor=keeps_descriptor,
                          fingerprint=b"" if keeps_descriptor else self._fingerprint(segment))

    def _fingerprint(self, segment: Segment) -> bytes:
        try:
            return fingerprint_of(segment.fd, segment.end_offset)
        except OSError as error:
            raise DiskError(f"cannot read the segment: {error.strerror}", path=segment.path) from error

    def slots(self, first: int, last: int) -> bytes:
        return read_slots(self.path, first, last)

    def open_segment(self, sequence: int, *, ignore_footer: bool = False) -> Segment:
        """Like open_segment(), but raises LogPoisoned if another log's directory has replaced this one's."""
        segment = open_segment(self.path_of(sequence), ignore_footer=ignore_footer)
        if self._is_replaced is not None and segment.header.tablet_id != self._tablet_id:
            segment.close()
            if not self._is_replaced():
                raise Contradiction("the segment's header names another tablet", path=segment.path)
            self.writer.poison(errno.ESTALE)
            raise self.writer.poisoned()
        return segment

    def path_of(self, sequence: int) -> str:
        return os.path.join(self.path, f"wal-{sequence:09d}")


def is_fault_of_segment(error: KuduStorageError) -> bool:
    """Return whether the failure to read a segment concerns that file, and not the log or the process."""
    return not isinstance(error, LogError) and not is_shortage(error)


def _unreadable(cause: KuduStorageError, facts: SegmentFacts, below: int) -> KuduStorageError:
    """Return the error for the reader of a bad segment, which later ones replace from the index `below` on."""
    error = DeletedSegment(cause.detail, path=cause.path) if isinstance(cause, NotFound) else copy.copy(cause)
    error.detail += f", so {operations_text(facts.first_index, min(facts.last_index or 0, below - 1))} cannot be read"
    error.args, error.segment = (error.detail,), facts.sequence
    return error


def _advised(error: KuduStorageError, directory: str) -> KuduStorageError:
    if is_loss(error):
        error.advice = way_out(directory)
    return error


def fingerprint_of(fd: int, end_offset: int) -> bytes:
    """Return the final bytes of the entry that ends here. Other entries differ in checksum and timestamp."""
    start = max(end_offset - _FINGERPRINT_BYTES, 0)
    return os.pread(fd, end_offset - start, start)
