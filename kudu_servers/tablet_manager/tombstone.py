"""A tombstoned replica, whose rows and log are deleted or not copied yet. It can only vote.

A group may need that vote to elect the leader that copies the tablet here again.

- It votes by the last OpId that its log had, and does not vote if that is unknown.
- A vote is durable before it is sent (R3). Requests are handled one at a time.
- This object has exclusive use of the consensus metadata from start() until close() returns.
Runs in one event loop; an executor reads and writes the file.
"""
import asyncio
import logging
import os

from consensus.member.metadata import MetadataFile
from consensus.raft.core import Raft
from consensus.raft.effects import PersistVote, Reply
from consensus.raft.inputs import Start
from consensus.raft.messages import VoteRequest, VoteResponse
from consensus.raft.state import Recovered
from consensus.raft.status import Status
from consensus.transport._native import IncomingCall
from consensus.transport.codes import AppStatus, TabletError, TabletRefusal, set_error
from consensus.transport.krpc import Endpoint
from consensus.transport.ports import TabletCopier
from consensus.transport.routes import Route
from consensus.transport.wire import encode_vote_response
from kudu_storage._native.base import HybridClock
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.common.protos import pb
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs import Disk
from kudu_storage.fs.consensus_metadata import read_consensus_metadata

_log = logging.getLogger(__name__)


class Tombstone:
    """Responds to vote requests for a tombstoned replica, and rejects all other RPCs.

    Args:
        last: the superblock's tombstone_last_logged_opid.
        copier: handles StartTabletCopy for this tablet.
        copying: whether a tablet copy is in progress, in which case leaders wait instead of requesting another.
    """

    def __init__(self, endpoint: Endpoint, tablet_id: str, cmeta_path: str, last: OpId | None, clock: HybridClock,
                 disk: Disk | None, copier: TabletCopier | None, *, copying: bool = False) -> None:
        self._endpoint, self._path, self._last, self._clock = endpoint, cmeta_path, last, clock
        self._disk = disk or Disk()
        self._route = Route(tablet_id, endpoint.names, self._received, None, None)
        self._route.copier = copier
        code = TabletError.TABLET_NOT_RUNNING if copying else TabletError.TABLET_NOT_FOUND
        self._route.refusal = TabletRefusal(code, AppStatus.ILLEGAL_STATE,
                                            f"Tablet not RUNNING: {'INITIALIZED' if copying else 'STOPPED'}")
        self._route.status = self.status
        self._voter: tuple[Raft, MetadataFile] | None = None
        self._lacked_resources = False      # a shortage stopped the voter, so the next request loads it again
        self._turn = asyncio.Lock()
        self._votes: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        """Start handling the tablet's RPCs. Without readable metadata it does not vote."""
        await self._load(sync=False)
        self._endpoint.service.add(self._route)

    async def _load(self, *, sync: bool) -> None:
        """Load the metadata. Use `sync` if an earlier write may have renamed the file without syncing the directory."""
        try:
            if sync:
                await in_thread(self._disk.sync_dir, os.path.dirname(self._path))
            self._voter = await in_thread(self._read)
        except (KuduStorageError, OSError) as error:
            self._lacked_resources = is_shortage(error)
            if self._last is not None:
                _log.warning("tombstoned tablet %s cannot vote: %s", self._route.tablet_id, error)

    async def close(self) -> None:
        """Stop handling RPCs, and wait until no write is in progress."""
        self._endpoint.service.remove(self._route)
        self._voter, self._lacked_resources = None, False
        if self._votes:
            await asyncio.wait(self._votes)

    def status(self) -> Status | None:
        """Return the term and config, or None if they are unknown."""
        return None if self._voter is None else self._voter[0].status()

    def _read(self) -> tuple[Raft, MetadataFile]:
        file = MetadataFile(self._path, read_consensus_metadata(self._path).message, self._endpoint.names, self._disk)
        raft = Raft(self._endpoint.me, Recovered(file.config, file.term, file.voted_for,
                                                 tombstone=self._last or MINIMUM_OPID))
        raft.step(Start(), 0, 0.0, 0)
        # The former replica may have promised timestamp lower bounds. The server's clock has passed them all.
        raft.state.times.raise_floor(self._clock.latest)
        return raft, file

    def _received(self, _: str, message: object, call: IncomingCall | None) -> None:
        if isinstance(message, VoteRequest) and call is not None:
            task = start_task(self._vote(message, call))
            self._votes.add(task)
            task.add_done_callback(self._votes.discard)

    async def _vote(self, request: VoteRequest, call: IncomingCall) -> None:
        async with self._turn:
            if self._voter is None and self._lacked_resources:
                await self._load(sync=True)
            if self._voter is None or self._last is None:
                call.respond(encode_vote_refusal("must be running to vote when last-logged opid is not known"))
                return
            raft, file = self._voter
            try:
                for effect in raft.step(request, 0, 0.0, self._clock.reading()):
                    if isinstance(effect, PersistVote):
                        await in_thread(file.write_vote, effect.term, effect.voted_for)
                    elif isinstance(effect, Reply) and isinstance(effect.message, VoteResponse):
                        call.respond(encode_vote_response(effect.message, self._endpoint.names))
            except (KuduStorageError, OSError) as error:
                self._voter = None      # the core has a vote that the disk may lack
                self._lacked_resources = is_shortage(error)
                _log.warning("tombstoned tablet %s could not record a vote: %s", self._route.tablet_id, error)
                call.respond(encode_vote_refusal(f"the vote could not be written: {error}"))


def encode_vote_refusal(why: str) -> bytes:
    """Encode the response of a replica that cannot consider the vote request."""
    message = pb.VoteResponsePB()
    set_error(message.error, TabletError.UNKNOWN_ERROR, AppStatus.ILLEGAL_STATE, why)
    data: bytes = message.SerializeToString()
    return data
