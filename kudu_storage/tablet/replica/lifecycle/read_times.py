"""Persists an upper bound of a tablet's read timestamps, so that later writes come after them whatever the clock says.

The file (wal/number_file.py) is hidden, so neither Kudu's servers nor wal/reader.py take it for a segment.

- A time is promised once the record on disk is at or above it. The record advances by AHEAD at once, so promises cost
  one sync in that interval. After a crash, timestamps may be that far ahead of the clock.
- After close(), the record holds the last promised time.
"""
import os
from typing import Final

from kudu_storage._native.base import Disk, StepLock, uninterrupted
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.fs.files import kinds
from kudu_storage.wal.number_file import NumberFile

FILE: Final = kinds.READ_TIMES.name
AHEAD: Final = from_micros(1_000_000)
_TIME_MAX: Final = (1 << 64) - 1


class ReadTimes:
    """The read timestamp bound of one tablet whose log is open here. `bound` is at or above all promised times.

    A server keeps such a file for its clock, with another `name`, a smaller `ahead` and no `sync`.
    """

    def __init__(self, directory: str, disk: Disk | None = None, *, name: str = FILE, ahead: int = AHEAD,
                 sync: bool = True) -> None:
        self._file = NumberFile(os.path.join(directory, name))
        self._ahead, self._sync = ahead, sync
        self._disk = Disk() if disk is None else disk
        self._lock = StepLock("recording a read timestamp")
        self._promised = self.bound = self._file.number

    def promise(self, time: int) -> None:
        """Ensure that later operations are above this hybrid time, even after a restart. Raises NoSpace, DiskError."""
        if time > self._promised:
            with uninterrupted, self._lock:
                if time > self.bound:
                    self._write(min(time + self._ahead, _TIME_MAX))
                self._promised = max(self._promised, time)

    def forget(self) -> int:
        """Return the bound, and let the next promise replace it even with a lower one."""
        with self._lock:
            bound, self.bound, self._promised = self.bound, 0, 0
            return bound

    def close(self) -> None:
        """Record the last promised time. Raises as promise(); timestamps may then be ahead of the clock, as after a
        crash.
        """
        with uninterrupted, self._lock:
            if self.bound != self._promised:
                self._write(self._promised)

    def _write(self, time: int) -> None:
        self._file.write(time, self._disk, sync=self._sync)
        self.bound = time
