"""Asks an evicted replica's former peers whether they have its operations, since no leader compares their logs.

N1  The replica is redundant if a peer has applied its last operation.
N2  So it is if only pending operations are missing, and a majority of its voters has gone on without them. Otherwise
    they may have been acknowledged, and lost in an unsafe config change.
N3  It is stopped before it asks, so that no two evicted replicas rely on each other.
Runs on the event loop; an executor reads the log.
"""
from __future__ import annotations

import asyncio
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from consensus.raft.configuration import Config
from consensus.transport.peers import Peers
from consensus.transport.wire import parse
from kudu_servers.base.health import CHECK_HEALTH, call_peer
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.background.blocking import in_thread
from kudu_storage.background.tasks import start_task
from kudu_storage.common.majority import is_majority
from kudu_storage.errors import BadFrame, KuduStorageError, RemoteError, RpcError
from kudu_storage.protos import pb
from kudu_storage.rpc.core.codes import RpcCode

_TIMEOUT_S: Final = 2.0
_PAUSES_S: Final = (0.0, 0.2, 1.0)      # before each attempt; the peers may still be applying the eviction
_Operation = tuple[int, int, int]       # term, index and timestamp


class Verdict(Enum):
    REDUNDANT = auto()
    DIVERGED = auto()
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True)
class EvictedLog:
    """What must be known of a replica after it has stopped."""

    tablet_id: str
    me: str
    config: Config
    applied: _Operation
    last: _Operation

    @classmethod
    async def of(cls, tablet: ReplicatedTablet) -> EvictedLog | None:
        """Return None if the log cannot be read."""
        def read(index: int) -> _Operation:
            entry = next(iter(log.read(index, 1)), None) if index else None
            return (0, index, 0) if entry is None else (entry.term, index, entry.timestamp)

        log, config = tablet.store.log, tablet.member.raft.state.configs.active
        try:
            applied, last = await in_thread(lambda: (read(tablet.rows.applied_index), read(log.last.index)))
        except KuduStorageError:
            return None
        return cls(tablet.tablet_id, tablet.member.name, config, applied, last)

    async def compare(self, peers: Peers) -> Verdict:
        if not self.last[1]:
            return Verdict.REDUNDANT
        found: dict[str, pb.CheckHealthResponsePB] = {}
        for pause_s in _PAUSES_S:
            await asyncio.sleep(pause_s)
            asking = [start_task(self._ask(peers, peer.peer_id, found))
                      for peer in self.config.peers if peer.peer_id != self.me]
            try:
                for response in asyncio.as_completed(asking):
                    await response
                    if self._is_redundant(found):
                        return Verdict.REDUNDANT
            finally:
                for task in asking:
                    task.cancel()
                await asyncio.gather(*asking, return_exceptions=True)
            if any(_contradicts(one.history, self.applied) for one in found.values()):
                return Verdict.DIVERGED
            if not all(one.HasField("history") for one in found.values()):
                return Verdict.REDUNDANT        # Beside Kudu or an earlier release, each eviction would leave a copy.
        return Verdict.UNKNOWN

    def _is_redundant(self, found: dict[str, pb.CheckHealthResponsePB]) -> bool:
        aborting = [uuid for uuid, one in found.items() if uuid in self.config.voters
                    and _has(one.history, self.applied) and _contradicts(one.history, self.last)]
        return any(_has(one.history, self.last) for one in found.values()) \
            or is_majority(len(aborting), len(self.config.voters))

    async def _ask(self, peers: Peers, uuid: str, found: dict[str, pb.CheckHealthResponsePB]) -> None:
        request = pb.CheckHealthRequestPB(tablet_id=self.tablet_id, dest_uuid=uuid, with_history=True)
        try:
            reply = await call_peer(peers, uuid, CHECK_HEALTH, request.SerializeToString(), _TIMEOUT_S)
            found[uuid] = parse(pb.CheckHealthResponsePB, reply.message)
        except (RpcError, BadFrame) as error:
            if isinstance(error, RemoteError) and error.code != RpcCode.ERROR_SERVER_TOO_BUSY:
                found[uuid] = pb.CheckHealthResponsePB()


def _has(history: pb.HistoryPB, operation: _Operation) -> bool:
    return operation[1] <= history.applied_index and not _contradicts(history, operation)


def _contradicts(history: pb.HistoryPB, operation: _Operation) -> bool:
    """An unsafe config change may use a term again, but at a later time (stores/lineage.L1)."""
    term, index, timestamp = operation
    return any(start.term > term or start.timestamp > timestamp
               for start in history.term_starts if start.index <= index)
