"""Handles a corrupt file that the scrub or a tablet copy finds in a running replica. Runs on the event loop.

The replica fails, as it does when a scan meets such a file, and the master re-replicates it. But no client is waiting
for that file, so this must not make things worse:

- The replica fails only if the other voters are a majority, and each is running, has caught up and knows of no
  corruption. Until then it keeps serving.
- A replica shows its own problem before it asks the others, so of two corrupt replicas at most one fails.
"""
import asyncio
import logging
import os
from typing import Final

from consensus.raft.inputs import AvoidLeading
from consensus.transport.peers import Peers
from consensus.transport.wire import parse
from kudu_servers.base.health import CHECK_HEALTH, call_peer
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.backoff import doubled_s
from kudu_storage.common.majority import is_majority
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, KuduStorageError, RpcError

_TIMEOUT_S: Final = 3.0
_FIRST_DELAY_S: Final = 1.0
_DELAY_MAX_S: Final = 30.0
_log = logging.getLogger(__name__)


class CorruptReplicas:
    """The replicas of a server that run although they have a corrupt file."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._failing: dict[ReplicatedTablet, asyncio.Task[None]] = {}

    def add(self, tablet: ReplicatedTablet, problem: str) -> None:
        """Fail a replica once that is safe, unless it is no longer corrupt by then."""
        if tablet not in self._failing:
            self._failing[tablet] = task = start_task(self._fail_when_safe(tablet, problem))
            task.add_done_callback(lambda _: self._failing.pop(tablet))

    def add_source(self, tablet: ReplicatedTablet, error: KuduStorageError) -> None:
        """Add a replica with a segment that cannot be copied. Only leaders are copied, so another one should lead."""
        if tablet.corrupt_segment is None:
            tablet.corrupt_segment = error.path
            tablet.store.advise(error)
            _log.error("tablet %s cannot be copied from this server: %s", tablet.tablet_id, error)
            tablet.member.driver.feed(AvoidLeading(True))
            self.add(tablet, f"a tablet copy has found a problem: {error}")

    def close(self) -> None:
        for task in self._failing.values():
            task.cancel()

    async def _fail_when_safe(self, tablet: ReplicatedTablet, problem: str) -> None:
        delay_s = _FIRST_DELAY_S
        while (before := tablet.status()) is not None and tablet.is_corrupt:
            await asyncio.sleep(delay_s)        # Meanwhile, healthy peers get what is committed now.
            delay_s = doubled_s(delay_s, _DELAY_MAX_S)
            if tablet.corrupt_segment is not None and not await in_thread(os.path.exists, tablet.corrupt_segment) \
                    and not tablet.has_ended:       # Log GC has removed it.
                tablet.corrupt_segment = None
                tablet.member.driver.feed(AvoidLeading(False))
            voters = before.committed_config.voters
            others = [uuid for uuid in voters if uuid != tablet.member.name]
            if not is_majority(len(others), len(voters)):
                continue
            indexes = await asyncio.gather(*(self._intact_index(uuid, tablet.tablet_id) for uuid in others))
            now = tablet.status()
            if now is not None and now.pending_config is None and now.committed_config == before.committed_config \
                    and min(indexes) >= before.commit_index and tablet.is_corrupt:
                # After a DiskError the replica would be reopened, although bootstrap does not read all its files.
                tablet.fail(CorruptionError(problem))

    async def _intact_index(self, uuid: str, tablet_id: str) -> int:
        """Return the commit index of a peer's replica, or -1 unless it says that it is running and intact."""
        request = pb.CheckHealthRequestPB(tablet_id=tablet_id, dest_uuid=uuid).SerializeToString()
        try:
            reply = await call_peer(self._peers, uuid, CHECK_HEALTH, request, _TIMEOUT_S)
            return int(parse(pb.CheckHealthResponsePB, reply.message).intact_commit_index)
        except RpcError:
            return -1
