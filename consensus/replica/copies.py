"""Sends the leader's snapshot to peers that can no longer catch up from its log. Runs in the event loop; opens nothing.

- A directory may take longer to send and to load than the leader takes for its next two snapshots. So it is pinned,
  with the log behind it, until the peer has caught up. Otherwise the peer would need one snapshot after another.
- A peer that makes no progress loses its pin after PIN_S, so that it cannot fill the leader's disk.
- A learner may be unable to repeat an error whose cause has passed, and would diverge after each copy. So it gets a
  snapshot from after the last error, if one can be taken.
- A snapshot from before this member's start may be of earlier code, and lack a table that later operations need. So a
  peer gets a fresh one, if it can be taken.
"""
import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final

from consensus.raft.progress import Progress, Sending
from consensus.replica.directory_transfer import send_directory
from consensus.replica.snapshot_manager import Pin, SnapshotManager
from kudu_storage.errors import CorruptionError, KuduStorageError, RemoteError, ReplicaError

PIN_S: Final = 600.0
_OFFER_PAUSES: Final = 8


class CopySender:
    """Sends one snapshot at a time to each peer that needs one, until it is installed or no longer needed.

    A peer may appear to need one only because its server did not know the group yet. While there is no snapshot the log
    is complete, so such a peer is simply tried again.

    Args:
        send: sends (peer, message), and returns once the peer has handled it, or raises.
        progress_of: returns a peer's progress, or None unless this replica leads it.
        done: called when the peer has the snapshot.
        failed: called with (peer, reason) after a failed attempt, which is then retried.
        start: starts a task that the owner supervises.
        index_wanted: returns the operation that this peer's snapshot should include, or 0.
        is_log_complete: whether a log from the first operation on is known to have the entire state.
    """

    def __init__(self, *, snapshots: SnapshotManager, send: Callable[[str, bytes], Awaitable[None]],
                 progress_of: Callable[[str], Progress | None], done: Callable[[str], None],
                 failed: Callable[[str, str], None], start: Callable[[Coroutine[Any, Any, None]], None],
                 retry_s: float, index_wanted: Callable[[str], int], is_log_complete: bool = True) -> None:
        self._index_wanted, self._is_log_complete = index_wanted, is_log_complete
        self._snapshots = snapshots
        self._send = send
        self._progress_of = progress_of
        self._done = done
        self._failed = failed
        self._start = start
        self._retry_s = retry_s
        self._loop = asyncio.get_running_loop()
        self._pinned_until: dict[str, float] = {}       # of each peer that is being served
        self._failed_at: dict[str, float] = {}          # the last offer to each peer

    def needs(self, peer: str) -> None:
        if peer not in self._pinned_until:
            self._pinned_until[peer] = -math.inf
            self._start(self._serve(peer))

    def offer(self, peer: str, index: int) -> bool:
        """Send a fresh snapshot to a peer that has the log. Returns False for a while after a failure."""
        if self._loop.time() < self._failed_at.get(peer, -math.inf) + _OFFER_PAUSES * self._retry_s:
            return False
        if peer not in self._pinned_until:
            self._pinned_until[peer] = -math.inf
            self._start(self._send_fresh(peer, index))
        return True

    async def _send_fresh(self, peer: str, index: int) -> None:
        try:
            await self._take(index)
            pin = await self._snapshots.pin()
            try:
                await self._send_snapshot(peer, pin, lambda: True)
            finally:
                self._snapshots.unpin(pin)
        except KuduStorageError as error:
            self._failed_at[peer] = self._loop.time()
            self._failed(peer, f"the peer needs a fresh snapshot, which could not be sent: {error}")
        finally:
            del self._pinned_until[peer]
            if self._is_wanted(peer):
                self.needs(peer)

    def _is_wanted(self, peer: str) -> bool:
        progress = self._progress_of(peer)
        return progress is not None and progress.sending is Sending.COPY

    async def _serve(self, peer: str) -> None:
        pin: Pin | None = None
        try:
            if 0 < self._snapshots.index < (wanted := max(self._index_wanted(peer), self._snapshots.opened_index + 1)):
                with contextlib.suppress(Exception):        # It has been logged.
                    await self._snapshots.take(wanted)
            while self._is_wanted(peer):
                if not self._snapshots.index and self._is_log_complete:
                    await asyncio.sleep(self._retry_s)
                    self._done(peer)
                    return
                try:
                    if not self._snapshots.index:
                        await self._take(self._index_wanted(peer))
                    pin = pin or await self._snapshots.pin()
                    if await self._send_snapshot(peer, pin, partial(self._is_wanted, peer)):
                        self._done(peer)
                        if pin.manifest is not None:
                            self._start(self._hold_log(peer, pin))
                            pin = None
                        return
                except KuduStorageError as error:
                    self._failed(peer, f"the peer needs a snapshot, which could not be sent: {error}")
                    cause = error.original if isinstance(error, RemoteError) else error
                    if pin is not None and pin.manifest is not None and isinstance(cause, CorruptionError):
                        self._pinned_until[peer] = -math.inf
                        self._snapshots.replace(pin.manifest)
                    if pin is not None and self._loop.time() > self._pinned_until[peer]:
                        self._snapshots.unpin(pin)
                        pin = None
                    await asyncio.sleep(self._retry_s)
        finally:
            del self._pinned_until[peer]
            if pin is not None:
                self._snapshots.unpin(pin)

    async def _take(self, index: int) -> None:
        try:
            await self._snapshots.take(index)
        except Exception as error:      # The state machine may raise anything.
            raise ReplicaError(f"failed to take it: {error}") from error

    async def _send_snapshot(self, peer: str, pin: Pin, is_wanted: Callable[[], bool]) -> bool:
        def go_on() -> bool:
            self._pinned_until[peer] = self._loop.time() + PIN_S
            return is_wanted()

        if pin.manifest is None:
            await self._send(peer, pin.file)
            return True
        return await send_directory(pin.file, pin.manifest, self._snapshots.directories, partial(self._send, peer),
                                    go_on)

    async def _hold_log(self, peer: str, pin: Pin) -> None:
        """Keep the pin until the peer has reached the newest snapshot, behind which the log is retained anyway."""
        matched, until = 0, self._loop.time() + PIN_S
        try:
            while (progress := self._progress_of(peer)) is not None and progress.sending is not Sending.COPY \
                    and progress.match_index < self._snapshots.index and self._loop.time() < until:
                if progress.match_index > matched:
                    matched, until = progress.match_index, self._loop.time() + PIN_S
                await asyncio.sleep(self._retry_s)
        finally:
            self._snapshots.unpin(pin)
