"""Takes a state machine's snapshots, and runs log GC on what only the previous one needed. Runs in the event loop.

- Log GC removes only operations that are in a durable snapshot, and only up to the second-newest one, so that peers
  which lag a little can catch up from the log.
- A snapshot is taken between two operations, and its config is never ahead of its state.
- A snapshot's directory is removed once a newer snapshot is durable and no pin is left. A directory whose snapshot file
  may or may not have been written stays until the next start.
An executor does the file I/O.
"""
import asyncio
import logging
from asyncio import AbstractEventLoop
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from consensus.replica.manifest import Manifest
from consensus.replica.snapshot_directories import SnapshotDirectories
from consensus.replica.snapshots import StateSnapshot, decode, read_bytes, write_snapshot
from kudu_storage.common.background.blocking import in_thread, to_the_end
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.common.opid import OpId
from kudu_storage.errors import ReplicaClosed
from kudu_storage.fs import Disk
from kudu_storage.wal.anchors import Anchor
from kudu_storage.wal.log import BaseLog

_log = logging.getLogger(__name__)


class Pin(NamedTuple):
    """A snapshot file's contents. Its directory and the log behind it, if it has one, stay until it is unpinned."""

    file: bytes
    manifest: Manifest | None = None
    anchor: Anchor | None = None


class SnapshotManager:
    """The snapshot of one replica, at `path`.

    Args:
        every_bytes: how many bytes of log make the next snapshot due.
        capture: returns the current state.
    """

    def __init__(self, path: str, every_bytes: int, disk: Disk,
                 capture: Callable[[], Awaitable[StateSnapshot]]) -> None:
        self.path = path
        self.index = 0                      # of the newest durable one
        self.opened_index = 0               # of the one that the log was opened with, which other code may have taken
        self.is_stored = False              # whether the file must exist; the scrub's thread reads it
        self.first_index = 1                # of the log, as of the last log GC
        self._every_bytes = every_bytes
        self._disk = disk
        self._capture = capture
        self.on_stored: Callable[[], None] = lambda: None
        self.due_at_bytes = every_bytes     # the next snapshot is due when the log's marks exceed this
        self._task: asyncio.Task[OpId] | None = None
        self._anchor: Anchor | None = None
        self.directories = SnapshotDirectories(path, disk)
        self.manifest: Manifest | None = None       # of the newest durable one
        self._pins: Counter[str] = Counter()        # by the name of the directory
        self._file_lock = asyncio.Lock()            # held while the snapshot file is replaced or pinned
        self._removals: set[asyncio.Future[None]] = set()

    def use(self, log: BaseLog, loop: AbstractEventLoop, snapshot: StateSnapshot | None, first_index: int,
            logged_bytes: int = 0) -> None:
        """Start using a newly opened log and its snapshot, after which earlier runs have added `logged_bytes`."""
        self._log = log
        self._loop = loop
        self.index = self.opened_index = 0 if snapshot is None else snapshot.last.index
        self.manifest = None if snapshot is None else snapshot.manifest
        self.is_stored = snapshot is not None
        self.first_index = first_index
        self.due_at_bytes = self._every_bytes - logged_bytes
        self._anchor = log.anchor(max(self.index, first_index, 1), "snapshot")

    def release_anchor(self) -> None:
        """Release the log anchor, as before the log is closed."""
        if self._anchor is not None:
            self._anchor.release()
            self._anchor = None

    def due(self, total_bytes: int) -> None:
        """Start a snapshot, because the log has grown to `total_bytes`, beyond `due_at_bytes`."""
        if self._task is None:
            self.due_at_bytes = total_bytes + self._every_bytes
            self._begin()

    def logged_since(self, total_bytes: int) -> int:
        """Return how many of the log's bytes follow the last snapshot that was due."""
        return total_bytes + self._every_bytes - self.due_at_bytes

    async def take(self, index: int = 0) -> OpId:
        """Take a snapshot, or wait for the one in progress if it includes this applied operation."""
        is_shared = self._task is not None
        last = await shielded(self._task or self._begin())
        return await self.take() if is_shared and last.index < index else last

    def replace(self, corrupt: Manifest) -> None:
        """Start a snapshot in place of one whose files are corrupt, unless that has been done."""
        if self._task is None and corrupt == self.manifest:
            self._begin()

    async def renew(self) -> None:
        """Store the state again even if it is unchanged, and run log GC on all that it covers, sparing nothing."""
        await self.quiet()
        await shielded(self._begin(renews=True))

    async def quiet(self) -> None:
        """Wait until no snapshot is being taken or removed."""
        while self._task is not None or self._removals:
            await asyncio.wait([self._task] if self._task is not None else self._removals)

    async def pin(self) -> Pin:
        """Return the newest snapshot, to send it. Raises DiskError or CorruptionError."""
        async with self._file_lock:
            file = await in_thread(read_bytes, self.path)
            snapshot = None if self.manifest is None else await in_thread(decode, file, self.path)
            if snapshot is None or snapshot.manifest is None:
                return Pin(file)
            anchor = self._log.anchor(max(snapshot.last.index, self.first_index), "snapshot transfer")
            self._pins[snapshot.manifest.name] += 1
            return Pin(file, snapshot.manifest, anchor)

    def unpin(self, pin: Pin) -> None:
        if pin.manifest is not None and pin.anchor is not None:
            pin.anchor.release()
            self._pins -= Counter([pin.manifest.name])
            self.discard(pin.manifest)

    def discard(self, manifest: Manifest | None) -> None:
        """Begin to remove a directory, unless it is needed."""
        if manifest is not None and manifest != self.manifest and manifest.name not in self._pins:
            removal = in_thread(self.directories.remove, manifest.name)
            self._removals.add(removal)
            removal.add_done_callback(self._removals.discard)

    async def write(self, snapshot: StateSnapshot) -> None:
        """Replace the stored snapshot. Raises DiskError."""
        before, self.index = self.index, snapshot.last.index        # from now on no older one is written over it
        try:
            async with self._file_lock:
                await self._store(snapshot)
        except BaseException:
            self.index = before
            raise

    async def write_unless_replaced(self, snapshot: StateSnapshot) -> None:
        """Store a snapshot of the state that the log was opened with, unless there is a newer one. Raises DiskError."""
        async with self._file_lock:
            if self.index == self.opened_index:
                await self._store(snapshot)
                self.index = max(self.index, snapshot.last.index)
            else:
                self.discard(snapshot.manifest)

    async def _store(self, snapshot: StateSnapshot) -> None:
        await to_the_end(write_snapshot, self.path, snapshot, self._disk)
        self.is_stored = True
        self.on_stored()
        replaced, self.manifest = self.manifest, snapshot.manifest
        self.discard(replaced)

    def _begin(self, *, renews: bool = False) -> asyncio.Task[OpId]:
        self._task = start_task(self._take(renews), self._loop)
        self._task.add_done_callback(self._ended)
        return self._task

    async def _take(self, renews: bool) -> OpId:
        snapshot = await self._capture()
        async with self._file_lock:
            kept = self.index
            if snapshot.last.index > kept or (renews and snapshot.last.index == kept > 0):
                await self._store(snapshot)
                self.index = max(self.index, snapshot.last.index)
                if kept := snapshot.last.index if renews else kept:
                    await in_thread(self._collect_log, kept)
            elif snapshot.last.index == kept > 0 and snapshot.manifest is not None:
                await self._store(snapshot)
            else:
                self.discard(snapshot.manifest)
        return snapshot.last

    def _collect_log(self, kept: int) -> None:
        anchor = self._log.anchor(max(kept, self._log.first_index), "snapshot")
        self.release_anchor()
        self._anchor = anchor
        self._log.gc()
        self.first_index = self._log.first_index

    def _ended(self, task: asyncio.Task[OpId]) -> None:
        self._task = None
        error = None if task.cancelled() else task.exception()
        if error is not None and not isinstance(error, ReplicaClosed):
            _log.error("failed to take a snapshot into %s: %s", self.path, error)
