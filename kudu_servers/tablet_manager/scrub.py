"""The scrub of a server's replicas, which share one thread and one rate. Runs on the event loop.

A replica with a corrupt file fails, as it does when a scan meets the file, and the master re-replicates it. But no
client is waiting for that file, so the scrub must not make things worse:

F1  The replica fails only if the other voters are a majority, and each is running, has caught up and knows of no
    corruption. Until then it keeps serving.
F2  A replica shows its own problem before it asks the others, so of two corrupt replicas at most one fails.
F3  A master's replica never fails, because nothing re-replicates it.
"""
from __future__ import annotations

import asyncio
import errno
import weakref
from typing import Final

from consensus.transport.peers import Peers
from consensus.transport.wire import parse
from kudu_servers.base.health import CHECK_HEALTH, call_peer
from kudu_servers.tablet_manager.files import MASTERS_TABLET
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.background.tasks import start_task
from kudu_storage.common.backoff import doubled_s
from kudu_storage.common.majority import is_majority
from kudu_storage.errors import CorruptionError, KuduStorageError, RpcError
from kudu_storage.local_replica.replicated.losses import LOSSES
from kudu_storage.protos import pb
from kudu_storage.scrub.store_scrub import Scrubber, start_scrub
from kudu_storage.scrub.tablets import tablet_listing
from kudu_storage.wal.scrub_options import ScrubOptions

_TIMEOUT_S: Final = 3.0
_FIRST_DELAY_S: Final = 1.0
_DELAY_MAX_S: Final = 30.0


class ServerScrub:
    """Raises OutOfMemory if its thread cannot be started."""

    def __init__(self, options: ScrubOptions, peers: Peers) -> None:
        self._options, self._peers = options, peers
        self._loop = asyncio.get_running_loop()
        self._failing: dict[ReplicatedTablet, asyncio.Task[None]] = {}
        self._scrubber = Scrubber(options.bytes_per_s)
        self._scrubber.start()

    def add(self, tablet: ReplicatedTablet) -> None:
        """Scrub a replica until it is closed. Call it in an executor."""
        store, reference = tablet.store, weakref.ref(tablet)
        start_scrub(store.log, self._options, tablet_listing(*store.holder.files),
                    lambda error: self._loop.call_soon_threadsafe(self._found, reference(), error), self._scrubber,
                    store.advise)

    def close(self) -> None:
        self._scrubber.close()
        for task in self._failing.values():
            task.cancel()

    def _found(self, tablet: ReplicatedTablet | None, error: KuduStorageError) -> None:
        is_lost = isinstance(error, LOSSES) or getattr(error, "errno", None) == errno.EIO
        if is_lost and tablet is not None and tablet.tablet_id != MASTERS_TABLET and tablet not in self._failing:
            self._failing[tablet] = task = start_task(self._fail_when_safe(tablet, error))
            task.add_done_callback(lambda _: self._failing.pop(tablet))

    async def _fail_when_safe(self, tablet: ReplicatedTablet, error: KuduStorageError) -> None:
        delay_s = _FIRST_DELAY_S
        while (before := tablet.status()) is not None and tablet.has_scrub_problems:
            await asyncio.sleep(delay_s)        # Meanwhile, healthy peers get what is committed now.
            delay_s = doubled_s(delay_s, _DELAY_MAX_S)
            voters = before.committed_config.voters
            others = [uuid for uuid in voters if uuid != tablet.member.name]
            if not is_majority(len(others), len(voters)):
                continue
            indexes = await asyncio.gather(*(self._intact_index(uuid, tablet.tablet_id) for uuid in others))
            now = tablet.status()
            if now is not None and now.pending_config is None and now.committed_config == before.committed_config \
                    and min(indexes) >= before.commit_index and tablet.has_scrub_problems:
                # After a DiskError the replica would be reopened, although bootstrap does not read all its files.
                tablet.fail(CorruptionError(f"the scrub has found a problem: {error}"))

    async def _intact_index(self, uuid: str, tablet_id: str) -> int:
        """Return the commit index of a peer's replica, or -1 unless it says that it is running and intact."""
        request = pb.CheckHealthRequestPB(tablet_id=tablet_id, dest_uuid=uuid).SerializeToString()
        try:
            reply = await call_peer(self._peers, uuid, CHECK_HEALTH, request, _TIMEOUT_S)
            return int(parse(pb.CheckHealthResponsePB, reply.message).intact_commit_index)
        except RpcError:
            return -1
