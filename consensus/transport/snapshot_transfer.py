"""Transfers state machine snapshots over Kudu RPC to followers that can no longer catch up from the leader's log.

Kudu has no such RPC, since its replicas are copied as files (kudu_servers/tablet_copy). This is a separate service
beside ConsensusService.

    Install   32 tablet id | u32 snapshot's CRC-32C | u64 its size | u64 offset | u32 chunk's CRC-32C | the chunk
    response  u64: the bytes received so far, which is the full size once the snapshot is installed

- An empty chunk asks how much has been received. So after any interruption a sender resumes behind the last chunk that
  arrived. A different snapshot starts at 0.
- Only received bytes take up space, whatever size was announced, and they wait in a Spool, not in memory. The
  snapshot's checksum is verified before it is used.
- A snapshot has at most SNAPSHOT_BYTES_MAX, and each replica receives one at a time.
- A complete snapshot is confirmed only once more, for a sender that has lost the response. After that it is received
  again, because the replica may have ignored it, as it does before its readmission.
May not touch: files. Runs on one loop's thread.
"""
import asyncio
import struct
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple, Protocol
from weakref import WeakKeyDictionary

from consensus.transport.krpc import Endpoint, KrpcTransport
from consensus.transport.ports import ReplicaAdmin
from kudu_storage._native.base import crc32c
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import shielded
from kudu_storage.common.limits import MIB
from kudu_storage.errors import BadFrame, FrameTooLarge, RpcError
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.core.framing import Method
from kudu_storage.rpc.services import CallRefused, Request, Service

SNAPSHOT_BYTES_MAX: Final = 4096 * MIB
PIECE_BYTES: Final = 1 * MIB
PIECE_TIMEOUT_S: Final = 30.0
_SERVICE: Final = "kudu_storage.SnapshotService"
_INSTALL: Final = Method(_SERVICE, "Install")
_HEAD: Final = struct.Struct("<32sIQQI")
_RESPONSE: Final = struct.Struct("<Q")
_services: WeakKeyDictionary[Endpoint, SnapshotService] = WeakKeyDictionary()

OnCopy = Callable[[bytes], Awaitable[None]]


class Spool(Protocol):
    """Holds the chunks received so far. One call at a time; each may raise a KuduStorageError."""

    async def write(self, offset: int, data: bytes) -> None:
        """Write at `offset`, and discard whatever followed it. Earlier bytes are kept, even if this fails."""

    async def read(self) -> bytes:
        """Return all chunks, joined."""

    async def clear(self) -> None: ...


class SnapshotId(NamedTuple):
    """Identifies the snapshot that a chunk belongs to."""

    crc: int
    size: int


class SnapshotChunk(NamedTuple):
    tablet_id: str
    snapshot_id: SnapshotId
    offset: int
    data: bytes


class Inbox:
    """The snapshot that one replica is receiving."""

    def __init__(self, on_copy: OnCopy, spool: Spool) -> None:
        self._on_copy, self._spool = on_copy, spool
        self._snapshot_id: SnapshotId | None = None        # the snapshot being received
        self._size = 0                          # the bytes received; the full size means that it is installed
        self._lock = asyncio.Lock()             # a request that timed out may be retried while it still runs

    async def take(self, piece: SnapshotChunk) -> int:
        """Store a chunk, and return the bytes received of its snapshot. Raises CallRefused, or the installation's
        error."""
        async with self._lock:
            here = self._size if piece.snapshot_id == self._snapshot_id else 0
            if here == piece.snapshot_id.size:
                self._snapshot_id = None  # It is confirmed only once more, since the replica may have ignored it.
            if here == piece.snapshot_id.size or not piece.data:
                return here
            if piece.offset != here or here + len(piece.data) > piece.snapshot_id.size:
                raise CallRefused(f"received a snapshot chunk at offset {piece.offset}, but {here} of "
                                  f"{piece.snapshot_id.size} bytes have arrived",
                                  code=RpcCode.ERROR_INVALID_REQUEST)
            if not here:
                self._snapshot_id = None              # the previous snapshot's bytes are discarded
            await self._spool.write(here, piece.data)
            if here + len(piece.data) == piece.snapshot_id.size:
                await self._install(piece.snapshot_id)
            self._snapshot_id, self._size = piece.snapshot_id, here + len(piece.data)
            return self._size

    async def _install(self, snapshot_id: SnapshotId) -> None:
        self._snapshot_id = None
        try:
            data = await self._spool.read()
            crc = await in_thread(crc32c, data)
            if SnapshotId(crc, len(data)) != snapshot_id:
                raise CallRefused("the received chunks do not match the announced snapshot",
                                  code=RpcCode.ERROR_INVALID_REQUEST)
            await self._on_copy(data)
        finally:
            await self._spool.clear()


class SnapshotService:
    """The receiving side of one endpoint."""

    def __init__(self) -> None:
        self.replicas: dict[str, Inbox] = {}

    def service(self) -> Service:
        return Service(_SERVICE, {"Install": self._install})

    async def _install(self, request: Request) -> bytes:
        piece = parse_piece(request.message)
        inbox = self.replicas.get(piece.tablet_id)
        if inbox is None:
            raise CallRefused(f"this server has no replica of {piece.tablet_id}", code=RpcCode.ERROR_APPLICATION)
        # Finish the write even if the caller is gone, so that two writes never overlap.
        return _RESPONSE.pack(await shielded(inbox.take(piece)))


def parse_piece(message: Any) -> SnapshotChunk:
    """Raises BadFrame."""
    if len(message) < _HEAD.size:
        raise BadFrame(f"a snapshot chunk has the invalid length of {len(message)} bytes")
    tablet_id, whole_crc, total, offset, crc = _HEAD.unpack_from(message)
    data = bytes(message[_HEAD.size:])
    if not 0 < total <= SNAPSHOT_BYTES_MAX:
        raise FrameTooLarge(f"the snapshot has {total} bytes; the limit is {SNAPSHOT_BYTES_MAX}")
    if crc32c(data) != crc:
        raise BadFrame("a snapshot chunk is corrupt: its checksum does not match")
    return SnapshotChunk(tablet_id.rstrip(b"\0").decode("ascii", "replace"), SnapshotId(whole_crc, total), offset, data)


def encode_piece(piece: SnapshotChunk) -> bytes:
    return _HEAD.pack(piece.tablet_id.encode(), *piece.snapshot_id, piece.offset, crc32c(piece.data)) + piece.data


class CopyingTransport(KrpcTransport):
    """KrpcTransport that also carries snapshots: consensus.member.ports.Network."""

    allows_fast_path = True
    on_copy: OnCopy | None = None

    def __init__(self, endpoint: Endpoint, tablet_id: str, admin: ReplicaAdmin | None, spool: Spool) -> None:
        super().__init__(endpoint, tablet_id, admin)
        self._spool = spool

    async def start(self, deliver: Any, on_connection: Any = None) -> None:
        service = _services.get(self.endpoint)
        if service is None:
            service = _services[self.endpoint] = SnapshotService()
            self.endpoint.registry.add(service.service())
        if self.on_copy is not None:
            await self._spool.clear()
            service.replicas[self.tablet_id] = Inbox(self.on_copy, self._spool)
        await super().start(deliver, on_connection)

    async def stop(self) -> None:
        service = _services.get(self.endpoint)
        if service is not None:
            service.replicas.pop(self.tablet_id, None)
        await super().stop()

    async def copy(self, to: str, data: bytes) -> None:
        """Send a snapshot and wait until it is installed, resuming any earlier attempt. Raises RpcError."""
        whole = SnapshotId(await in_thread(crc32c, data), len(data))
        offset = await self._send_piece(to, SnapshotChunk(self.tablet_id, whole, 0, b""))
        while offset < len(data):
            came = await self._send_piece(to, SnapshotChunk(self.tablet_id, whole, offset,
                                                            data[offset:offset + PIECE_BYTES]))
            if not offset < came <= len(data):
                raise BadFrame(f"peer {to} reported an invalid snapshot position: {came} of {len(data)} bytes, after a "
                               f"chunk at offset {offset}")
            offset = came

    async def _send_piece(self, to: str, piece: SnapshotChunk) -> int:
        """Send a chunk, and return the bytes that the peer has received."""
        done: asyncio.Future[int] = asyncio.get_running_loop().create_future()

        def ended(outcome: Any) -> None:
            if done.done():
                return
            if isinstance(outcome, RpcError):
                done.set_exception(outcome)
            elif len(outcome.message) != _RESPONSE.size:
                done.set_exception(BadFrame(f"peer {to} sent an invalid response of {len(outcome.message)} bytes to a "
                                            "snapshot chunk"))
            else:
                done.set_result(_RESPONSE.unpack(outcome.message)[0])

        self.endpoint.peers.start_call(to, _INSTALL, [encode_piece(piece)], ended, PIECE_TIMEOUT_S)
        return await done
