"""RPCs to the source of a tablet copy. Each is retried, so a broken connection costs only one chunk.

- After a transient failure (a lost connection, a timeout or a busy server) an RPC is retried with exponential backoff,
  until none has succeeded for as long as `Patience` allows.
- All other errors are raised at once: rejections by the source, invalid responses, and a server that requires TLS.
May not touch: files. Runs on one loop's thread.
"""
import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from consensus.transport.addresses import split_address
from kudu_servers.tablet_copy.wire import (
    SERVICE,
    FileChunk,
    check_piece,
    copy_error,
    data_id_of,
    decode_piece,
    offers_results,
)
from kudu_storage.common.backoff import doubled_s
from kudu_storage.common.protos import pb
from kudu_storage.common.tablet_files import FileId
from kudu_storage.errors import (
    AuthenticationRefused,
    BadFrame,
    KuduStorageError,
    NegotiationFailed,
    RemoteError,
    RpcError,
    TlsRequired,
)
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.options import ConnectionOptions
from kudu_storage.rpc.proxy import CallOptions, Proxy, typed_method

_PAUSE_S_MAX: Final = 5.0
# The most segments that one session may list. Each costs a file and an RPC.
_SEGMENTS_MAX: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class Patience:
    """The timeouts of a tablet copy's RPCs, in seconds.

    Args:
        call_s: The timeout of one RPC.
        pause_s: The delay before the first retry.
        first_s: How long failures are retried before any RPC has succeeded.
        all_s: How long failures are retried after that.
    """

    call_s: float = 30.0
    pause_s: float = 0.05
    first_s: float = 5.0
    all_s: float = 60.0


class Begun(NamedTuple):
    """A started session. `source_uuid` is "" if the server sent none. `superblock` is None if it must be fetched."""

    session_id: bytes
    source_uuid: str
    superblock: "pb.TabletSuperBlockPB | None"
    sequences: tuple[int, ...]
    term: int
    config: "pb.RaftConfigPB"
    has_write_results: bool = False


class RemoteSource:
    """One server that tablets are copied from."""

    def __init__(self, address: str, patience: Patience | None = None,
                 options: ConnectionOptions | None = None) -> None:
        """Raises InvalidArgument unless the address is "host:port"."""
        host, port = split_address(address)
        self.address, self.patience = address, patience or Patience()
        self._channel = Channel(host, port, options)
        self._proxy = Proxy(self._channel, SERVICE)
        self._loop = asyncio.get_running_loop()
        self._succeeded_at: float | None = None
        self._failing_since: float | None = None

    async def close(self) -> None:
        await self._channel.close()

    async def begin(self, requestor_uuid: str, tablet_id: str) -> Begun:
        """Begin a tablet copy session. Raises CopyRefused or RpcError."""
        found = await self._call("BeginTabletCopySession", requestor_uuid=requestor_uuid.encode(),
                                 tablet_id=tablet_id.encode(), auto_download_superblock_in_batch=True)
        if len(found.wal_segment_seqnos) > _SEGMENTS_MAX:
            raise BadFrame(f"the tablet copy source lists too many log segments: {len(found.wal_segment_seqnos)}")
        if found.initial_cstate.current_term < 0 or not found.initial_cstate.committed_config.peers:
            raise BadFrame("the tablet copy source sent an invalid consensus state")
        if not found.superblock_is_too_large and not found.HasField("superblock"):
            raise BadFrame("the tablet copy source sent no superblock")
        return Begun(found.session_id, found.responder_uuid.decode("latin-1"),
                     None if found.superblock_is_too_large else found.superblock, tuple(found.wal_segment_seqnos),
                     found.initial_cstate.current_term, found.initial_cstate.committed_config, offers_results(found))

    async def fetch(self, session_id: bytes, file: FileId, offset: int, wanted: int,
                    total: int | None = None) -> FileChunk:
        """Fetch and verify at most `wanted` bytes. `total` is the file's length, if known. Raises CopySessionLost,
        CopyRefused or RpcError."""
        chunk = await self._call("FetchData", decode_piece, session_id=session_id, data_id=data_id_of(file),
                                 offset=offset, max_length=wanted)
        return check_piece(chunk, file, offset, wanted, total)

    async def end(self, session_id: bytes, error: str | None = None) -> None:
        """End the session, without retries: it would expire anyway."""
        request = typed_method(SERVICE, "EndTabletCopySession").request_type(
            session_id=session_id, is_success=error is None)
        if error is not None:
            request.error.code, request.error.message = 999, error[:1000]
        try:
            await self._proxy.call("EndTabletCopySession", request, CallOptions(timeout_s=self.patience.first_s))
        except RpcError:
            return

    async def _call(self, name: str, decode: Callable[[memoryview], Any] | None = None, **fields: Any) -> Any:
        typed = typed_method(SERVICE, name)
        request = typed.request_type(**fields).SerializeToString()
        pause_s = self.patience.pause_s
        while True:
            try:
                reply = await self._channel.call(typed.method, request, timeout_s=self.patience.call_s)
                response = (decode or typed.response_type.FromString)(reply.message)
            except DecodeError as error:
                raise BadFrame(f"{typed.method}: cannot parse the response: {error}") from None
            except RpcError as error:
                problem = copy_error(error) if isinstance(error, RemoteError) else error
                if not is_transient(problem) or not self._may_retry(pause_s):
                    raise problem from None
            else:
                self._succeeded_at, self._failing_since = self._loop.time(), None
                return response
            await asyncio.sleep(pause_s)
            pause_s = doubled_s(pause_s, _PAUSE_S_MAX)

    def _may_retry(self, pause_s: float) -> bool:
        """Return whether a retry after this pause is within the time limit."""
        now = self._loop.time()
        if self._failing_since is None:
            self._failing_since = now
        limit = self.patience.first_s if self._succeeded_at is None else self.patience.all_s
        return now + pause_s - self._failing_since < limit


def is_transient(error: KuduStorageError) -> bool:
    """Whether the same call may succeed soon. Pure."""
    if isinstance(error, NegotiationFailed):
        return not isinstance(error, (TlsRequired, AuthenticationRefused))
    return isinstance(error, RpcError) and error.retry and error.kind != "copy_session_lost"
