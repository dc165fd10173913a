"""Decides what opening a log may collect, after programs that ended before background maintenance had a turn.

Each opening that writes leaves a segment. Log GC is overdue once the segments of OPENINGS_MAX of them are retained.

- A program can take its anchors only after opening. So log GC at opening keeps what the previous opening anchored.
- It also keeps the newest segments, in which the guests of a shared tablet's last owner look up their writes.
"""
import contextlib
import os
from collections.abc import Sequence
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage.errors import DiskError
from kudu_storage.fs.files import kinds
from kudu_storage.wal.number_file import NumberFile
from kudu_storage.wal.retention import SegmentFacts

OPENINGS_MAX: Final = 16
ARCHIVE_PATIENCE_S: Final = 2.0     # how long opening waits for a store that makes no progress
_NEWEST_KEPT: Final = 4
ANCHORED_NAME: Final = kinds.ANCHORED.name


class AnchorRecord:
    """The lowest index that a program has anchored while it had the log open. Call it under the log's mutex."""

    def __init__(self, directory: str, disk: Disk) -> None:
        self._file = NumberFile(os.path.join(directory, ANCHORED_NAME))
        self._disk = disk
        self._is_renewed = False

    def first_kept_index(self, segments: Sequence[SegmentFacts]) -> int | None:
        """Return the first index that log GC keeps at opening, or None if it need keep nothing more than usual."""
        newest = (segment.first_index for segment in segments[-_NEWEST_KEPT:])
        return min(filter(None, (self._file.number, *newest)), default=None)

    def note(self, index: int) -> None:
        """Record a new anchor. It is not synced, because callers may be on an event loop."""
        index = max(index, 1)
        if index < self._file.number or (not self._is_renewed and index != self._file.number):
            with contextlib.suppress(DiskError):        # The anchor itself holds, also on a full disk.
                self._file.write(index, self._disk, sync=False)
        self._is_renewed = True

    def close(self) -> None:
        """Forget the anchors of earlier openings, if this one took none."""
        if self._file.number and not self._is_renewed:
            with contextlib.suppress(DiskError):
                self._disk.unlink(self._file.path)
