"""Asks an evicted or corrupt replica's peers whether they have its operations, since no leader compares their logs.

- The replica is redundant if a peer has applied its last operation.
- So it is if only pending operations are missing, and a majority of its voters has gone on without them. Otherwise they
  may have been acknowledged, and lost in an unsafe config change.
- It is stopped before it asks, so that no two evicted replicas rely on each other.
Runs on the event loop; an executor reads the log.
"""
import asyncio
from collections.abc import Collection
from enum import Enum, auto
from typing import Final

from consensus.transport.peers import Peers
from consensus.transport.wire import parse
from kudu_servers.base.health import CHECK_HEALTH, call_peer
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.majority import is_majority
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFrame, KuduStorageError, RemoteError, RpcError
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.tablet.replica.copy.log_end import LogEnd, Operation

_TIMEOUT_S: Final = 2.0
_PAUSES_S: Final = (0.0, 0.2, 1.0)      # before each attempt; the peers may still be applying the eviction


class Verdict(Enum):
    REDUNDANT = auto()
    DIVERGED = auto()
    UNKNOWN = auto()        # The peers may tell later.
    CANNOT_TELL = auto()    # One runs Kudu or an earlier release, or there is nothing to ask them.


async def end_of(tablet: ReplicatedTablet) -> LogEnd | None:
    """Return None if the log cannot be read."""
    def read(index: int) -> Operation:
        entry = next(iter(log.read(index, 1)), None) if index else None
        return (0, index, 0) if entry is None else (entry.term, index, entry.timestamp)

    log = tablet.store.log
    try:
        return await in_thread(lambda: LogEnd(read(tablet.rows.applied_index), read(log.last.index)))
    except KuduStorageError:
        return None


async def compare(end: LogEnd, tablet_id: str, asked: Collection[str], voters: Collection[str], peers: Peers
                  ) -> Verdict:
    """Ask some servers. `voters` are those of the replica's own config, or none if that is lost."""
    if not end.last[1]:
        return Verdict.REDUNDANT
    found: dict[str, pb.CheckHealthResponsePB] = {}
    for pause_s in _PAUSES_S:
        await asyncio.sleep(pause_s)
        asking = [start_task(_ask(peers, uuid, tablet_id, found)) for uuid in asked]
        try:
            for response in asyncio.as_completed(asking):
                await response
                if _is_redundant(end, voters, found):
                    return Verdict.REDUNDANT
        finally:
            for task in asking:
                task.cancel()
            await asyncio.gather(*asking, return_exceptions=True)
        if any(_contradicts(one.history, end.applied if voters else end.last) for one in found.values()):
            return Verdict.DIVERGED
        if not all(one.HasField("history") for one in found.values()):
            return Verdict.CANNOT_TELL
    return Verdict.UNKNOWN


def _is_redundant(end: LogEnd, voters: Collection[str], found: dict[str, pb.CheckHealthResponsePB]) -> bool:
    aborting = [uuid for uuid, one in found.items() if uuid in voters
                and _has(one.history, end.applied) and _contradicts(one.history, end.last)]
    return any(_has(one.history, end.last) for one in found.values()) or is_majority(len(aborting), len(voters))


async def _ask(peers: Peers, uuid: str, tablet_id: str, found: dict[str, pb.CheckHealthResponsePB]) -> None:
    request = pb.CheckHealthRequestPB(tablet_id=tablet_id, dest_uuid=uuid, with_history=True)
    try:
        reply = await call_peer(peers, uuid, CHECK_HEALTH, request.SerializeToString(), _TIMEOUT_S)
        found[uuid] = parse(pb.CheckHealthResponsePB, reply.message)
    except (RpcError, BadFrame) as error:
        if isinstance(error, RemoteError) and error.code != RpcCode.ERROR_SERVER_TOO_BUSY:
            found[uuid] = pb.CheckHealthResponsePB()


def _has(history: pb.HistoryPB, operation: Operation) -> bool:
    return operation[1] <= history.applied_index and not _contradicts(history, operation)


def _contradicts(history: pb.HistoryPB, operation: Operation) -> bool:
    """An unsafe config change may use a term again, but at a later time."""
    term, index, timestamp = operation
    return any(start.term > term or start.timestamp > timestamp
               for start in history.term_starts if start.index <= index)
