"""Throttles the writes of flushes, compactions and tablet copies on a disk whose log writers wait for each sync.

A sync waits for everything that its disk was given earlier, of any file. So bulk data must not pile up, in the kernel
or in the disk's cache.

- While writers wait for a log on the same device, bulk data is synced, and space is freed, in slices. After each slice
  the device is left idle for as long as a slice takes, whichever thread has the next one.
- Otherwise nothing waits here. Writeback starts at once, so that the final sync has little left to do.
- Maintenance cannot starve: it has half of the device's time, in slices that grow if syncs are slow. Writers that are
  stalled for lack of memory sync nothing, so nothing waits here until they continue.

This guarantees no durability; the file's owner syncs it at the end. Does blocking I/O.
"""
import functools
import os
import time
from collections.abc import Callable
from typing import Final

from kudu_storage._native.base import Disk, FileCipher
from kudu_storage.common.background import threads
from kudu_storage.common.limits import KIB, MIB

SLICE_BYTES_MIN: Final = 256 * KIB
SLICE_BYTES_MAX: Final = 4 * MIB
HOLE_SLICE_BYTES: Final = 1 * MIB       # a file system that discards at once keeps the disk busy with a hole too
_BYTES_PER_S_MIN: Final = 64 * MIB      # a slice holds at least what this rate gives in the time that one takes
_REST_S_MAX: Final = 0.05
_SLICES_REMEMBERED: Final = 4


class Pace:
    """The pacing state of one device. Threads share it without a lock, because a lost update costs only one pause."""

    def __init__(self, clock: Callable[[], float] = time.monotonic,
                 sleep: Callable[[float], object] = threads.sleep) -> None:
        self._clock, self._sleep = clock, sleep
        # The durations of the latest slices. Only the shortest is used, so that a single stall has no effect.
        self._took_s = (0.0,) * _SLICES_REMEMBERED
        self._free_at_s = 0.0

    @property
    def slice_bytes(self) -> int:
        wanted = int(min(self._took_s) * _BYTES_PER_S_MIN)
        return min(max(wanted, SLICE_BYTES_MIN), SLICE_BYTES_MAX)

    def run_slice(self, work: Callable[[], object]) -> None:
        """Do one slice's work after the device's pause. Time that the caller spent computing counts toward the pause.
        """
        rest_s = min(*self._took_s, _REST_S_MAX)
        now_s = self._clock()
        turn_s = max(now_s, self._free_at_s)
        self._free_at_s = turn_s + 2 * rest_s           # other threads line up behind this slice
        if turn_s > now_s:
            self._sleep(turn_s - now_s)
        began_s = self._clock()
        work()
        ended_s = self._clock()
        self._took_s = (*self._took_s[1:], ended_s - began_s)
        self._free_at_s = max(self._free_at_s, ended_s + rest_s)


@functools.cache
def _pace_of(device: int) -> Pace:
    return Pace()


class PacedFile:
    """Throttled bulk I/O on one file, through any of its descriptors. One thread writes at a time. Raises as Disk does.
    """

    __slots__ = ("_device", "_disk", "_path", "_unsynced_bytes")

    def __init__(self, disk: Disk, path: str) -> None:
        self._disk, self._path = disk, path
        self._device: int | None = None
        self._unsynced_bytes = 0        # written at a pace since the last slice ended

    def write(self, fd: int, data: memoryview, offset: int, cipher: FileCipher | None = None) -> None:
        """Write all of these bytes, encrypted if the file has a cipher."""
        if cipher is not None:
            data = memoryview(cipher.apply(data, offset))
        while data and (pace := self._pace(fd)) is not None:
            slice_bytes = pace.slice_bytes
            # A short remainder goes with the slice before it: a sync of its own would cost as much as a whole one.
            size = slice_bytes if len(data) >= slice_bytes * 3 // 2 else len(data)
            self._disk.write(fd, data[:size], offset, self._path)
            data, offset = data[size:], offset + size
            self._unsynced_bytes += size
            if self._unsynced_bytes >= slice_bytes:
                self._unsynced_bytes = 0
                pace.run_slice(lambda: self._disk.sync(fd, self._path))
        if data:
            self._disk.write_behind(fd, data, offset, self._path)

    def punch_hole(self, fd: int, offset: int, size: int) -> None:
        """Free the space of a range."""
        end = offset + size
        while offset < end and (pace := self._pace(fd)) is not None:
            size = min(end - offset, HOLE_SLICE_BYTES)
            pace.run_slice(functools.partial(self._disk.punch_hole, fd, offset, size, self._path))
            offset += size
        if offset < end:
            self._disk.punch_hole(fd, offset, end - offset, self._path)

    def _pace(self, fd: int) -> Pace | None:
        """Return the pacing state of the file's device, or None if no writer is waiting for that device."""
        if self._device is None:
            try:
                self._device = os.fstat(fd).st_dev
            except OSError:
                return None             # the write tells what is wrong with the file
        return _pace_of(self._device) if self._disk.is_awaited(self._device) else None
