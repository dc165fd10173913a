"""Watches the free space on a server's disks against --fs_wal_dir_reserved_bytes and --fs_data_dirs_reserved_bytes.

A shortage of space stops what makes a server grow: writes, new tablets and copies. Flushes, garbage collection and
deletions go on and may use the reserve, because they are how the server gets space back. The monitor also retries
the deletions that a shortage has failed, since an idle server would otherwise keep that space.
Runs on one loop's thread; an executor asks the file systems.
"""
import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from kudu_servers.base.flags import Flags
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.blocks.directories import DataDirectory
from kudu_storage.fs.files.space import DiskSpace, disk_space

# The next measurement comes before writes at this rate could have used up the space that is left.
_FILL_BYTES_PER_S: Final = 500 * MIB
_INTERVAL_MIN_S: Final = 0.05
_INTERVAL_MAX_S: Final = 5.0
_INTERVAL_WHEN_SHORT_S: Final = 0.5
_NO_LIMIT: Final = 1 << 62
_log = logging.getLogger(__name__)


class SpaceMonitor:
    """Measures free disk space periodically.

    Attributes:
        shortage: Which disk is down to its reserve, as a phrase for error messages, or None if there is space.
        log_bytes_max: A store that anchors this much log is flushed. It is a fraction of the space left on the WAL's
            disk, so that on a disk shared with the data the flush begins while its rowsets still fit.
        merge_bytes_max: The same fraction of the space left for data. A compaction writes before it frees any.
    """

    def __init__(self, flags: Flags, wal_root: Path) -> None:
        self.shortage: str | None = None
        self.log_bytes_max = self.merge_bytes_max = _NO_LIMIT
        self._flags, self._wal_root = flags, wal_root
        self._directories: Sequence[DataDirectory] = ()
        self._spaces: dict[Path, DiskSpace] = {}
        self._reported: set[Path] = set()       # the data directories whose failure was logged
        self._interval_s = _INTERVAL_MIN_S
        self._watchers: list[Callable[[], None]] = []
        self._due = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def watch(self, watcher: Callable[[], None]) -> None:
        """Call it now, and whenever the attributes change."""
        self._watchers.append(watcher)
        watcher()

    @property
    def fullest(self) -> DiskSpace:
        """The disk with the smallest share of free space, as last measured. Both sizes are 0 if none reports them."""
        return min(self._spaces.values(), key=lambda space: space.free_bytes / space.capacity_bytes,
                   default=DiskSpace(0, 0))

    def measure_data_disks(self) -> list[pb.DataDiskPB]:
        """Return each file system of the working data directories that reports its size. Blocks."""
        disks = {}
        for directory in self._directories:
            if directory.failure is None and (space := disk_space(directory.path)).capacity_bytes:
                with contextlib.suppress(OSError):
                    device = directory.path.stat().st_dev
                    disks[device] = pb.DataDiskPB(
                        device=device, capacity_bytes=space.capacity_bytes, free_bytes=space.free_bytes,
                        reserved_bytes=space.reserve_bytes(directory.reserved_bytes))
        return list(disks.values())

    async def start(self, directories: Sequence[DataDirectory], retry_deletions: Callable[[], None]) -> None:
        """Returns after the first measurement. `retry_deletions` may block; it is called before each later one."""
        self._directories = directories
        self._reported = {directory.path for directory in directories if directory.failure is not None}
        self._spaces = await in_thread(self._measure)
        self._flags.watch(self._apply_flags)
        self._task = start_task(self._run(retry_deletions))

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def _apply_flags(self) -> None:
        for directory in self._directories:
            directory.reserved_bytes = self._flags["fs_data_dirs_reserved_bytes"]
        self._evaluate()
        self._due.set()

    async def _run(self, retry_deletions: Callable[[], None]) -> None:
        def free_and_measure() -> dict[Path, DiskSpace]:
            retry_deletions()
            return self._measure()

        while True:
            self._due.clear()
            timer = asyncio.get_running_loop().call_later(self._interval_s, self._due.set)
            try:
                await self._due.wait()
            finally:
                timer.cancel()
            with contextlib.suppress(RuntimeError, MemoryError):        # no thread can be started just now
                self._spaces = await in_thread(free_and_measure)
            self._evaluate()

    def _measure(self) -> dict[Path, DiskSpace]:
        """Measure the disks. One that does not report its size counts as having space, until a write fails."""
        paths = [self._wal_root, *(directory.path for directory in self._directories if directory.failure is None)]
        spaces = {path: space for path in paths if (space := disk_space(path)).capacity_bytes}
        for directory in self._directories:
            if directory.failure is None and directory.path not in spaces:
                with contextlib.suppress(KuduStorageError):     # New blocks avoid it, so no write need notice its loss.
                    directory.check_place()
            if directory.failure is not None and directory.path not in self._reported:
                self._reported.add(directory.path)
                _log.error("a data directory has failed and will not be used; replicas that need it will fail: %s",
                           directory.failure)
        return spaces

    def _evaluate(self) -> None:
        wal_left_bytes, data_left_bytes = self._left_bytes()
        disks = ((wal_left_bytes, f"the disk of the WAL directory {self._wal_root} is", "fs_wal_dir_reserved_bytes"),
                 (data_left_bytes, "the disks of all data directories are", "fs_data_dirs_reserved_bytes"))
        shortage = " and ".join(f"{subject} nearly full (--{flag}={self._flags[flag]})"
                                for left_bytes, subject, flag in disks if left_bytes <= 0) or None
        fill_s = min(wal_left_bytes, data_left_bytes) / _FILL_BYTES_PER_S
        self._interval_s = _INTERVAL_WHEN_SHORT_S if shortage else min(max(fill_s, _INTERVAL_MIN_S), _INTERVAL_MAX_S)
        if shortage != self.shortage:
            _log.warning("%s", shortage or "the disks have space beyond their reserves again")
        judged = shortage, _fraction_of(wal_left_bytes), _fraction_of(data_left_bytes)
        if judged != (self.shortage, self.log_bytes_max, self.merge_bytes_max):
            self.shortage, self.log_bytes_max, self.merge_bytes_max = judged
            for watcher in self._watchers:
                watcher()

    def _left_bytes(self) -> tuple[int, int]:
        """Space beyond the reserves, for the WAL and for data. A log needs room for its next segment. Blocks can go to
        any data directory, so the one with most space counts."""
        flags, data = self._flags, dict(self._spaces)
        wal = data.pop(self._wal_root, None)
        wal_left_bytes = _NO_LIMIT if wal is None else \
            wal.usable_bytes(flags["fs_wal_dir_reserved_bytes"]) - flags["log_segment_size_mb"] * MIB
        return wal_left_bytes, max((space.usable_bytes(flags["fs_data_dirs_reserved_bytes"])
                                    for space in data.values()), default=_NO_LIMIT)


def _fraction_of(left_bytes: int) -> int:
    """Return a quarter of the bytes, at least 1, rounded down to a power of two so that it seldom changes."""
    return 1 << (max(left_bytes // 4, 1).bit_length() - 1)
