"""Persists an upper bound of a tablet's read timestamps, so that later writes come after them whatever the clock says.

The file is hidden, so neither Kudu's servers nor wal/reader.py take it for a segment. Two records are written
alternately; the intact one with the higher count is valid:

    offset 0, 512   count u64, hybrid time u64, CRC-32 of both u32; little-endian

P1  A time is promised once the record on disk is at or above it. The record advances by AHEAD at once, so promises cost
    one sync in that interval. After a crash, timestamps may be that far ahead of the clock.
P2  After close(), the record holds the last promised time.
"""
from __future__ import annotations

import os
import struct
import zlib
from typing import Final

from kudu_storage._native.base.disk import Disk
from kudu_storage._native.base.step_lock import StepLock
from kudu_storage._native.base.uninterrupted import uninterrupted
from kudu_storage.common.hybrid_time import from_micros

FILE: Final = ".kudu-storage.read-times"
AHEAD: Final = from_micros(1_000_000)
_PLACES: Final = (0, 512)
_TIME_MAX: Final = (1 << 64) - 1


class ReadTimes:
    """The read timestamp bound of one tablet whose log is open here. `bound` is at or above all promised times.

    A server keeps such a file for its clock, with another `name`, a smaller `ahead` and no `sync`.
    """

    def __init__(self, directory: str, disk: Disk | None = None, *, name: str = FILE, ahead: int = AHEAD,
                 sync: bool = True) -> None:
        self._path = os.path.join(directory, name)
        self._ahead, self._sync = ahead, sync
        self._disk = Disk() if disk is None else disk
        self._lock = StepLock("recording a read timestamp")
        self._count, self.bound = _read(self._path)
        self._promised = self.bound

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
        count = self._count + 1
        data = struct.pack("<QQ", count, time)
        is_new = not os.path.exists(self._path)
        fd = self._disk.open(self._path, os.O_WRONLY | os.O_CREAT)
        try:
            self._disk.write(fd, data + struct.pack("<I", zlib.crc32(data)), _PLACES[count % 2], self._path)
            if self._sync:
                self._disk.sync(fd, self._path)
        finally:
            self._disk.close(fd)
        if is_new and self._sync:
            self._disk.sync_dir(os.path.dirname(self._path))
        self._count, self.bound = count, time


def _read(path: str) -> tuple[int, int]:
    """Return the latest intact record's (count, hybrid time), or zeros if no time was promised yet."""
    try:
        with open(path, "rb") as file:
            data = file.read(_PLACES[1] + 20)
    except FileNotFoundError:
        return 0, 0
    found = [(0, 0)]
    for place in _PLACES:
        record = data[place:place + 20]
        if len(record) == 20 and struct.unpack("<I", record[16:])[0] == zlib.crc32(record[:16]):
            found.append(struct.unpack("<QQ", record[:16]))
    return max(found)
