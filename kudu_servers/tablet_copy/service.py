"""The source side of a tablet copy: Kudu's TabletCopyService for the tablets of one server.

    service = TabletCopyService(tablets.get, server_uuid)       # tablets: {tablet id: kudu_storage.Tablet}
    registry.add(service.service())
    ...
    await service.close()

- A session holds a tablet's files as of one moment, for one requestor. A repeated request gets the same session, so a
  lost response costs nothing.
- A session expires after `idle_s` without an RPC. There are at most `sessions_max`.
- Peers can tie up at most `reads_max` chunks that are being read, and `unsent_bytes_max` of unread chunks per
  connection. Further requests fail with SERVER_TOO_BUSY, after which Kudu's clients retry.
An executor does the file I/O. Runs on one loop's thread.
"""
import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from kudu_servers.tablet_copy.ports import Held, Source
from kudu_servers.tablet_copy.wire import (
    PIECE_BYTES_MAX,
    REQUESTOR_BYTES_MAX,
    SERVICE,
    CopyCode,
    Status,
    encode_piece,
    file_of,
    missing,
    offer_of_results,
    piece_bytes,
    refusal,
)
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import shielded
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.common.tablet_files import WRITE_RESULTS, FileId
from kudu_storage.errors import CorruptionError, InvalidArgument, KuduStorageError, NotFound
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.proxy import typed_method
from kudu_storage.rpc.services import Answer, CallRefused, Handler, Request, Service, parse_message

_log = logging.getLogger(__name__)
# A larger superblock is fetched in pieces by clients that can, so that no message holds up the others.
_SUPERBLOCK_BYTES: Final = PIECE_BYTES_MAX


@dataclass(frozen=True, slots=True)
class SourceOptions:
    """Limits of a tablet copy source.

    Args:
        idle_s: A session expires after this many idle seconds, like Kudu's --tablet_copy_idle_timeout_sec.
        sessions_max: The most concurrent sessions.
        reads_max: The most concurrent disk reads.
        unsent_bytes_max: Requests for chunks are rejected while more bytes than this are queued on their connection.
    """

    idle_s: float = 600.0
    sessions_max: int = 10
    reads_max: int = 4
    unsent_bytes_max: int = 32 * MIB

    def __post_init__(self) -> None:
        if self.idle_s <= 0 or min(self.sessions_max, self.reads_max, self.unsent_bytes_max) < 1:
            raise InvalidArgument(f"an option of the tablet copy source is out of range: {self}")


class _Session:
    """One tablet's files for one requestor. `held` completes once they are held."""

    def __init__(self, session_id: bytes, held: asyncio.Future[Held], now: float) -> None:
        self.id, self.held, self.used_at = session_id, held, now
        self.timer: asyncio.TimerHandle | None = None


class TabletCopyService:
    """Serves copies of this server's tablets to other servers.

    Args:
        find: Returns the tablet with an id, or None. Called in the event loop; must not block.
        server_uuid: This server's UUID.
        options: Limits on sessions and reads.
        on_damage: Called in the event loop when a file of a tablet cannot be read.
    """

    def __init__(self, find: Callable[[str], Source | None], server_uuid: str,
                 options: SourceOptions | None = None, *,
                 on_damage: Callable[[str, KuduStorageError], None] | None = None) -> None:
        self._find, self._uuid, self._on_corruption = find, server_uuid.encode(), on_damage
        self.options = options or SourceOptions()
        self._sessions: dict[bytes, _Session] = {}
        self._reads = asyncio.Semaphore(self.options.reads_max)
        self._closed = False

    def service(self) -> Service:
        """Return the RPC service, to be added to a server's `ServiceRegistry`."""
        return Service(SERVICE, {
            "BeginTabletCopySession": self._typed("BeginTabletCopySession", self._begin),
            "CheckSessionActive": self._typed("CheckSessionActive", self._check_active),
            "FetchData": self._typed("FetchData", self._fetch),
            "EndTabletCopySession": self._typed("EndTabletCopySession", self._end),
        })

    @property
    def session_count(self) -> int:
        """The number of open tablet copy sessions."""
        return len(self._sessions)

    async def close(self) -> None:
        """End all sessions and accept no new ones."""
        self._closed = True
        await asyncio.gather(*(self._drop(session) for session in list(self._sessions.values())))

    async def drop_tablet(self, tablet_id: str) -> None:
        """End the sessions of a tablet that is about to be closed."""
        ending = b"-" + tablet_id.encode()
        for session in [session for session in self._sessions.values() if session.id.endswith(ending)]:
            await self._drop(session)

    def _typed(self, name: str, respond: Callable[[Any, Request], Any]) -> Handler:
        request_type = typed_method(SERVICE, name).request_type
        return lambda request: respond(parse_message(request_type, request), request)

    # -- sessions ------------------------------------------------------------------------------------------------------
    async def _begin(self, message: pb.BeginTabletCopySessionRequestPB, request: Request) -> Answer:
        session = self._session_of(message)
        try:
            held = await shielded(session.held)
        except KuduStorageError as error:
            raise refusal(CopyCode.UNKNOWN_ERROR, Status.ILLEGAL_STATE,
                          f"Error beginning tablet copy session: {error}") from error
        self._use(session)
        _log.info("serving a tablet copy to %s in session %r", request.peer.peer_text, session.id.decode("latin-1"))
        return await in_thread(self._begun, session.id, held, message.auto_download_superblock_in_batch)

    def _session_of(self, message: pb.BeginTabletCopySessionRequestPB) -> _Session:
        """Return the existing session, or create one."""
        requestor, tablet_id = message.requestor_uuid, message.tablet_id
        tablet = self._find(tablet_id.decode("ascii", "replace"))
        if tablet is None or self._closed:
            raise refusal(CopyCode.TABLET_NOT_FOUND, Status.NOT_FOUND,
                          f"Tablet not found: {tablet_id[:80].decode('ascii', 'backslashreplace')}")
        if not 0 < len(requestor) <= REQUESTOR_BYTES_MAX:
            raise refusal(CopyCode.INVALID_TABLET_COPY_REQUEST,
                          Status.INVALID_ARGUMENT, "requestor_uuid is not a valid UUID")
        session_id = requestor + b"-" + tablet_id
        session = self._sessions.get(session_id)
        if session is None:
            if len(self._sessions) >= self.options.sessions_max:
                raise CallRefused(f"too many tablet copy sessions are in progress: {len(self._sessions)}",
                                  code=RpcCode.ERROR_SERVER_TOO_BUSY)
            owner = f"copy for {requestor.decode('ascii', 'backslashreplace')}"
            loop = asyncio.get_running_loop()
            session = _Session(session_id, in_thread(tablet.hold_files, owner), loop.time())
            self._sessions[session_id] = session
            session.held.add_done_callback(lambda done: self._held(session, done))
        return session

    def _held(self, session: _Session, done: asyncio.Future[Held]) -> None:
        """Start the session's idle timer, or drop the session if its files could not be held."""
        if done.cancelled() or done.exception() is not None:
            self._forget(session)
        else:
            self._watch(session)

    def _begun(self, session_id: bytes, held: Held, can_fetch_superblock: bool) -> bytes:
        """Encode the response. Runs in an executor, because a superblock may be large."""
        response = typed_method(SERVICE, "BeginTabletCopySession").response_type(
            session_id=session_id, session_idle_timeout_millis=int(self.options.idle_s * 1000),
            wal_segment_seqnos=held.sequences, responder_uuid=self._uuid)
        response.initial_cstate.current_term = held.consensus.current_term
        response.initial_cstate.committed_config.CopyFrom(held.consensus.committed_config)
        if can_fetch_superblock and held.superblock.ByteSize() > _SUPERBLOCK_BYTES:
            response.superblock_is_too_large = True
        else:
            response.superblock.CopyFrom(held.superblock)
        data: bytes = response.SerializeToString()
        try:
            held.open(WRITE_RESULTS)
        except NotFound:
            return data
        return data + offer_of_results()

    def _use(self, session: _Session) -> None:
        session.used_at = asyncio.get_running_loop().time()

    def _watch(self, session: _Session) -> None:
        """End the session once it has been idle for too long. Each session has one timer."""
        if self._sessions.get(session.id) is not session:
            return
        loop = asyncio.get_running_loop()
        left = session.used_at + self.options.idle_s - loop.time()
        if left > 0:
            session.timer = loop.call_later(left, self._watch, session)
            return
        _log.warning("tablet copy session %s expired after being idle for %s s", session.id, self.options.idle_s)
        self._forget(session)
        in_thread(session.held.result().release)

    def _forget(self, session: _Session) -> None:
        if self._sessions.get(session.id) is session:
            del self._sessions[session.id]
        if session.timer is not None:
            session.timer.cancel()

    async def _drop(self, session: _Session) -> None:
        self._forget(session)
        try:
            held = await session.held
        except KuduStorageError:
            return
        await in_thread(held.release)

    def _known(self, session_id: bytes) -> _Session:
        session = self._sessions.get(session_id)
        if session is None:
            shown = session_id[:200].decode("ascii", "backslashreplace")
            raise refusal(CopyCode.NO_SESSION, Status.NOT_FOUND,
                          f'Tablet Copy session with Session ID "{shown}" not found')
        return session

    def _check_active(self, message: pb.CheckTabletCopySessionActiveRequestPB, _: Request) -> Answer:
        session = self._sessions.get(message.session_id)
        if session is not None and message.keepalive:
            self._use(session)
        response = typed_method(SERVICE, "CheckSessionActive").response_type(session_is_active=session is not None)
        data: bytes = response.SerializeToString()
        return data

    async def _end(self, message: pb.EndTabletCopySessionRequestPB, _: Request) -> Answer:
        session = self._known(message.session_id)
        if not message.is_success:
            _log.warning("tablet copy session %s failed on the destination: %s",
                         session.id, message.error.message[:1000])
        await self._drop(session)
        return b""

    # -- chunks --------------------------------------------------------------------------------------------------------
    async def _fetch(self, message: pb.FetchDataRequestPB, request: Request) -> Answer:
        session = self._known(message.session_id)
        self._use(session)
        file = file_of(message.data_id)
        async with self._reads:
            if request.peer.unsent_bytes > self.options.unsent_bytes_max:
                raise CallRefused("the tablet copy client has not yet read the chunks sent earlier",
                                  code=RpcCode.ERROR_SERVER_TOO_BUSY)
            held = await shielded(session.held)
            try:
                return await in_thread(_read_piece, held, file, message.offset, message.max_length)
            except CallRefused as refused:
                cause = refused.__cause__
                if isinstance(cause, CorruptionError) and self._on_corruption \
                        and self._sessions.get(session.id) is session:
                    self._on_corruption(held.superblock.tablet_id.decode("latin-1"), cause)
                raise


def _read_piece(held: Held, file: FileId, offset: int, wanted: int) -> tuple[bytes, bytes, bytes]:
    """Read a chunk of a file and encode the response. Runs in an executor."""
    try:
        opened = held.open(file)
        total = opened.length
        data = opened.read(offset, piece_bytes(total, offset, wanted))
        if offset + len(data) == total:
            held.note_read(file)
    except NotFound:
        raise missing(file) from None
    except CallRefused:
        raise
    except KuduStorageError as error:
        status = Status.CORRUPTION if isinstance(error, CorruptionError) else Status.IO_ERROR
        raise refusal(CopyCode.IO_ERROR, status, f"Unable to get piece of {file}: {error}") from error
    return encode_piece(data, offset, total)
