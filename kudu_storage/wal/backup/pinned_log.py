"""Fixes the end of a log that another process may be writing, and keeps its segments readable.

- The segments are consecutive, of one history, and end at an entry boundary. They hold every entry that was
  acknowledged before they were pinned, and possibly some later ones.
- An open segment keeps its bytes whatever log GC or a truncation does, because both only remove or replace files. Where
  descriptors are scarce, closed segments are opened again to be read, and may be gone by then.
- No consumer's position is later than it was at the log's end, so a restored consumer skips nothing.
"""
import contextlib
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from kudu_storage.common.backoff import backoff_s
from kudu_storage.common.opid import OpId
from kudu_storage.errors import CorruptionError, NotFound
from kudu_storage.fs.files.encryption import content_offset
from kudu_storage.wal.consumer_positions import consumer_files
from kudu_storage.wal.log_files import verdict_of
from kudu_storage.wal.log_inspection import Found, surveyed
from kudu_storage.wal.number_file import NumberFile
from kudu_storage.wal.reader import Segment
from kudu_storage.wal.short_runs import ANCHORED_NAME

TRIES: Final = 20
_PAUSE_MAX_S: Final = 0.1


class SourceChanged(Exception):
    """The writer removed or replaced a file that the backup still needed, so it has to begin from newer files."""


class PinnedSegment(NamedTuple):
    """A segment, of which the backup has the bytes before `end_offset`."""

    segment: Segment
    end_offset: int

    @property
    def length(self) -> int:
        """The size without the encryption header."""
        return self.end_offset - content_offset(self.segment.cipher)


@dataclass(frozen=True, slots=True)
class PinnedLog:
    """A log at one moment. `timestamp` is the highest in the segment of `last`."""

    directory: str
    segments: list[PinnedSegment]
    last: OpId
    timestamp: int
    positions: dict[str, int]       # of the consumers, by name
    anchored_index: int             # the lowest that a program has anchored (short_runs.py); 0 if there is none

    @property
    def length(self) -> int:
        return sum(pinned.length for pinned in self.segments)

    @property
    def tablet_id(self) -> str:
        """The id in the segments' headers, or an empty string without segments."""
        return str(self.segments[-1].segment.header.tablet_id.decode("latin-1")) if self.segments else ""


def pause(attempt: int) -> None:
    """Give the writer time to finish what made an attempt fail."""
    time.sleep(backoff_s(0.001, attempt, _PAUSE_MAX_S))


@contextlib.contextmanager
def pinned_log(directory: str) -> Iterator[PinnedLog]:
    """Pin a log for the block. Raises CorruptionError, NotFound, SourceChanged, MissingKey or OSError."""
    verdict_of(directory)
    for attempt in range(TRIES):
        with contextlib.ExitStack() as held:
            try:
                pinned = _pin(directory, held)
            except (CorruptionError, FileNotFoundError, SourceChanged):
                # A log that is being rolled, collected or truncated can look corrupt for a moment.
                if attempt == TRIES - 1 or not os.path.isdir(directory):
                    raise
            else:
                yield pinned
                return
        pause(attempt)


def _pin(directory: str, held: contextlib.ExitStack) -> PinnedLog:
    before, anchored_index = consumer_files(directory), NumberFile(os.path.join(directory, ANCHORED_NAME)).number
    found = held.enter_context(surveyed(directory, None, is_strict=True))
    for scanned in found.unclosed:
        if scanned.is_lossy:
            raise CorruptionError("the log has an incomplete entry, and others seem to follow it",
                                  path=scanned.segment.path, offset=scanned.end_offset,
                                  advice="if the machine has crashed, open the log for writing first")
    last, timestamp = found.last_operation()
    ends = {scanned.segment.sequence: scanned.end_offset for scanned in found.unclosed}
    segments = [PinnedSegment(segment, ends.get(segment.sequence, segment.file_size)) for segment in found.segments]
    if not segments:        # A header without entries still has the log's id and its next sequence number.
        segments = [PinnedSegment(segment, segment.first_offset) for segment in found.empty[-1:]]
    after = consumer_files(directory)
    _require_one_history(found)
    indexes = [*(facts.first_index for facts in found.facts), found.tally.min_replicate_index]
    first_index = min((index for index in indexes if index is not None), default=0)
    # A truncation moves a position back. Log GC may have removed what a consumer committed meanwhile.
    positions = {name: min(max(before[name].number, first_index), after[name].number)
                 for name in sorted(before.keys() & after.keys())}
    return PinnedLog(directory, segments, last, timestamp, positions, anchored_index)


def _require_one_history(found: Found) -> None:
    """Raise SourceChanged if a truncation or a roll came between the opening of two segments."""
    for segment in found.segments[:-1]:
        if not segment.closed and replace(segment).look_again():
            raise SourceChanged
    is_collected = True     # Log GC removes segments from the front, and never the last.
    for segment in found.segments:
        try:
            with segment.readable() as opened:
                if not os.path.samestat(os.fstat(opened.fd), os.stat(segment.path)):
                    raise SourceChanged
            is_collected = False
        except FileNotFoundError as error:
            if not is_collected or segment is found.segments[-1] or isinstance(error, NotFound):
                raise SourceChanged from error
