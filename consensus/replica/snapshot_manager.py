"""Takes a state machine's snapshots, and runs log GC on what only the previous one needed. Runs in the event loop.

N1  Log GC removes only operations that are in a durable snapshot, and only up to the second-newest one, so that peers
    which lag a little can catch up from the log.
N2  A snapshot is taken between two operations, and its config is never ahead of its state.
An executor does the file I/O.
"""
from __future__ import annotations

import asyncio
import logging
from asyncio import AbstractEventLoop
from collections.abc import Awaitable, Callable

from consensus.replica.snapshots import StateSnapshot, read_bytes, write_snapshot
from kudu_storage.common.opid import OpId
from kudu_storage.errors import ReplicaClosed
from kudu_storage.fs import Disk
from kudu_storage.wal.anchors import Anchor
from kudu_storage.wal.log import Log

_log = logging.getLogger(__name__)


class SnapshotManager:
    """The snapshot of one replica, at `path`.

    Args:
        every_bytes: how many bytes of log make the next snapshot due.
        capture: returns the current state (N2).
    """

    def __init__(self, path: str, every_bytes: int, disk: Disk,
                 capture: Callable[[], Awaitable[StateSnapshot]]) -> None:
        self.path = path
        self.index = 0                      # of the newest durable one
        self.first_index = 1                # of the log, as of the last log GC
        self._every_bytes = every_bytes
        self._disk = disk
        self._capture = capture
        self.due_at_bytes = every_bytes     # the next snapshot is due when the log's marks exceed this
        self._task: asyncio.Task[OpId] | None = None
        self._anchor: Anchor | None = None

    def use(self, log: Log, loop: AbstractEventLoop, snapshot: StateSnapshot | None, first_index: int,
            logged_bytes: int = 0) -> None:
        """Start using a newly opened log and its snapshot, after which earlier runs have added `logged_bytes`."""
        self._log = log
        self._loop = loop
        self.index = 0 if snapshot is None else snapshot.last.index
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

    async def take(self) -> OpId:
        """Take a snapshot, or wait for the one in progress."""
        return await asyncio.shield(self._task or self._begin())

    async def quiet(self) -> None:
        """Wait until no snapshot is in progress."""
        while self._task is not None:
            await asyncio.wait([self._task])

    async def read(self) -> bytes:
        """Return the contents of the newest snapshot's file. Raises DiskError."""
        return await self._loop.run_in_executor(None, read_bytes, self.path)

    async def write(self, snapshot: StateSnapshot) -> None:
        """Replace the stored snapshot. Raises DiskError."""
        before, self.index = self.index, snapshot.last.index        # from now on no older one is written over it
        try:
            await self._loop.run_in_executor(None, write_snapshot, self.path, snapshot, self._disk)
        except BaseException:
            self.index = before
            raise

    def _begin(self) -> asyncio.Task[OpId]:
        self._task = self._loop.create_task(self._take())
        self._task.add_done_callback(self._ended)
        return self._task

    async def _take(self) -> OpId:
        snapshot = await self._capture()
        if snapshot.last.index > self.index:
            await self._loop.run_in_executor(None, self._keep, snapshot, self.index)
            self.index = snapshot.last.index
        return snapshot.last

    def _keep(self, snapshot: StateSnapshot, kept: int) -> None:
        write_snapshot(self.path, snapshot, self._disk)
        if kept > 0:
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
