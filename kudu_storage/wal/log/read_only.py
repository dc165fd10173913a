"""The backend of a read-only log: a fixed view of files that another process may be writing, or that none can.

- Nothing is created, locked or changed.
- A view ends at the last entry that was intact when it was taken. The writer may not have acknowledged it yet.
- A segment that is no longer the same file, or was rewritten at the view's end, is not read. It was removed by log GC
  or truncated, and a reader gets the matching error. An iterator still returns what it has already read.
- An iterator keeps the view that it began with, and its files. It outlasts refresh() and close().
"""
import _thread
import os
from functools import partial
from typing import Any, Final

from kudu_storage._native.base import finalizer
from kudu_storage._native.wal import Entry
from kudu_storage.common.arguments import seconds
from kudu_storage.common.disk_errors import disk_error
from kudu_storage.common.opid import OpId
from kudu_storage.common.sizes import parse_bytes
from kudu_storage.common.times import Duration
from kudu_storage.errors import (
    Collected,
    CorruptionError,
    InvalidArgument,
    KuduStorageError,
    LogClosed,
    NotFound,
    NotYetWritten,
    ReadOnly,
)
from kudu_storage.wal.anchors import AnchorRegistry
from kudu_storage.wal.consumer_positions import ConsumerLag, consumer_files, lags_of
from kudu_storage.wal.log.backend import FileBackend, Front
from kudu_storage.wal.log_inspection import Found, surveyed
from kudu_storage.wal.log_reader import LogReading, Source, View, fingerprint_of
from kudu_storage.wal.log_warnings import warn
from kudu_storage.wal.missing_log import is_log, no_log
from kudu_storage.wal.reader import Segment, list_segments
from kudu_storage.wal.retention import SegmentFacts
from kudu_storage.wal.segment_list import SegmentList

# A writer that collects, rolls or truncates while the view is taken makes it be taken again.
_TRIES: Final = 20
_ALTERNATIVES: Final = {"read_batches()": "read()", "prepare_batches()": "read()",
                        "tail()": "read(), then refresh() and read() again from the next index"}


class _Known:
    """A segment as it was when the view was taken."""

    def __init__(self, segment: Segment, end_offset: int) -> None:
        with segment.readable() as opened:
            found, self.fingerprint = os.fstat(opened.fd), fingerprint_of(opened.fd, end_offset)
        self.end_offset = end_offset
        self._file = found.st_dev, found.st_ino
        # Closed ones do not change any more.
        self._closed = (found.st_size, found.st_mtime_ns) if segment.closed else None

    def is_same(self, segment: Segment) -> bool:
        found = os.fstat(segment.fd)
        return (found.st_dev, found.st_ino) == self._file \
            and fingerprint_of(segment.fd, self.end_offset) == self.fingerprint \
            and (self._closed is None or self._closed == (found.st_size, found.st_mtime_ns))


class _Held:
    """Keeps an unclosed segment open, so that no other file gets its inode number."""

    def __init__(self, segment: Segment) -> None:
        self._fd = os.dup(segment.fd)

    @finalizer
    def __del__(self) -> None:
        if hasattr(self, "_fd"):
            os.close(self._fd)


class _View(LogReading):
    """The log at one moment. Immutable, apart from `held` and what it caches about the files."""

    def __init__(self, directory: str, found: Found) -> None:
        newest = (found.segments or found.empty)[-1:]
        super().__init__(directory, None, _thread.RLock(), newest[0].header.tablet_id if newest else b"")
        self.last = found.last_operation()[0]
        ends = {scanned.segment.sequence: scanned.end_offset for scanned in found.unclosed}
        self._known = {s.sequence: _Known(s, ends.get(s.sequence, s.end_offset)) for s in found.segments}
        self.held = [_Held(segment) for segment in found.segments if not segment.closed]
        self.segments = list(found.facts)
        is_open = False
        if found.segments:
            final, tally = found.segments[-1], found.tally
            is_open = not final.closed
            self.segments.append(SegmentFacts(
                final.sequence, tally.min_replicate_index, tally.max_replicate_index,
                self._known[final.sequence].end_offset if is_open else final.file_size,
                None if final.footer is None else final.footer.close_timestamp_micros, is_open))
        self._listed = SegmentList().extended(self.segments)
        self.state: dict[str, Any] = {
            "written_index": self.last.index, "durable_index": self.last.index, "next_index": self.last.index + 1,
            "sequence": self.segments[-1].sequence if self.segments else 0, "open": is_open,
            "offset": self.segments[-1].bytes if is_open else 0, "segment_replacements": found.tally.backward_jumps}

    def look(self) -> tuple[dict[str, Any], SegmentList]:
        return self.state, self._listed

    def holding(self) -> View:
        """Return `look` for a reader, which shares the held files for as long as it exists."""
        return partial(lambda _: self.look(), self.held)

    def open_segment(self, sequence: int, *, ignore_footer: bool = False) -> Segment:
        """Open a segment as it was when the view was taken. Raises Collected, NotYetWritten."""
        known = self._known[sequence]
        try:
            segment = super().open_segment(sequence, ignore_footer=ignore_footer or known._closed is None)
        except NotFound:
            raise self._went(sequence) from None
        if known.is_same(segment):
            if known._closed is None:
                segment.end_offset = segment.file_size = known.end_offset
            return segment
        segment.close()
        raise self._went(sequence)

    def _fingerprint(self, segment: Segment) -> bytes:
        return self._known[segment.sequence].fingerprint

    def _went(self, sequence: int) -> KuduStorageError:
        kept = [file.sequence for file in list_segments(self.path) if file.sequence is not None]
        place: dict[str, Any] = {"path": self.path, "segment": sequence, "advice": "refresh()"}
        if kept and min(kept) > sequence:
            return Collected(f"segment {sequence} was removed by log GC after this read-only view was taken", **place)
        return NotYetWritten(f"segment {sequence} was truncated or rewritten after this read-only view was taken",
                             **place)


def _take(directory: str, tablet_id: bytes | None) -> _View:
    tries = 0
    while True:
        tries += 1
        try:
            with surveyed(directory, tablet_id) as found:
                if not found.segments and not is_log(directory):
                    raise no_log(directory)
                for text in found.survey.possible_losses(found.end.op_index):
                    warn(f"{directory}: {text}")
                return _View(directory, found)
        except (CorruptionError, OSError) as error:
            if isinstance(error, CorruptionError | FileNotFoundError) and tries < _TRIES and os.path.isdir(directory):
                continue
            if not isinstance(error, OSError) or isinstance(error, KuduStorageError):
                raise
            raise disk_error("cannot read the log", error, error.filename or directory) from error


class ReadOnlyBackend(FileBackend):
    """A log as it was when it was last opened or refreshed."""

    def __init__(self, directory: str, tablet_id: bytes | None) -> None:
        if os.path.exists(directory) and not os.path.isdir(directory):
            raise InvalidArgument("the path is a file, but a log is a directory", path=directory)
        if not os.path.isdir(directory) or not is_log(directory):
            raise no_log(directory)
        super().__init__(directory)
        self._tablet_id = tablet_id
        self._now = _take(directory, tablet_id)

    def attach(self, log: Front) -> None:
        log.anchors = AnchorRegistry()          # A view keeps no segment.

    def describe(self) -> str:
        state = "closed" if self.is_closed else f"{self.first_index}..{self.last.index}"
        return f"{state}, read only"

    def refusal(self, what: str) -> KuduStorageError:
        if self.is_closed:
            return LogClosed("the log is closed", path=self.path)
        return ReadOnly(f"{what}: the log was opened with read_only=True", path=self.path,
                        advice=_ALTERNATIVES.get(what, "open it without read_only=True"))

    def refresh(self) -> None:
        """Update the view to include later appends. Existing iterators keep their old view.

        Raises NotFound, CorruptionError or DiskError, in which case the view is unchanged.
        """
        self.require_open()
        self._now = _take(self.path, self._tablet_id)

    def close(self, *, timeout: Duration | None = None) -> None:
        seconds(timeout)
        self.is_closed, self._now.held = True, []

    # -- reading -------------------------------------------------------------------------------------------------------
    def entry_range(self, from_index: int | None, max_bytes: int | str | None) -> tuple[Source, int, int, int | None]:
        self.require_open()
        now = self._now
        start = self._checked_start(from_index, self.first_index, now.last.index)
        return now.source(now.holding()), start, now.last.index, None if max_bytes is None else parse_bytes(max_bytes)

    def get(self, index: int) -> Entry:
        self.require_open()
        now = self._now
        if index > now.last.index:
            raise NotYetWritten(f"index {index} is past the log's last index, {now.last.index}", path=self.path,
                                advice="refresh()")
        if index < 1:
            raise InvalidArgument(f"{index} is not a valid entry index")
        if (entry := now.find(index)) is not None:
            return entry
        return now.get(self._checked_start(index, self.first_index, now.last.index), now.look)

    def view(self) -> tuple[dict[str, Any], SegmentList]:
        self.require_own()
        return self._now.look()

    @property
    def last(self) -> OpId:
        """The OpId of the view's last entry, or 0.0 for an empty log."""
        return self._now.last

    def consumers(self) -> dict[str, ConsumerLag]:
        """Return the current position of each consumer, and its lag behind the view's end."""
        return lags_of(consumer_files(self.path), self.first_index, self.last.index)

    @property
    def durable(self) -> OpId:
        """The same as `last`, because the files do not show what a writer has acknowledged."""
        return self._now.last

    @property
    def term(self) -> int:
        return self._now.last.term

    def stats(self) -> dict[str, Any]:
        state, segments = self.view()
        return {"path": self.path, "last": str(self.last), "first_index": self.first_index, "segments": len(segments),
                "closed_bytes": sum(f.bytes for f in segments if not f.is_open), **state,
                "consumers": {name: lag._asdict() for name, lag in self.consumers().items()}}
