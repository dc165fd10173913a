from collections.abc import Buffer, Callable, Iterable
from typing import Any, final

from consensus.transport.names import Names
from consensus.transport.routes import Route
from kudu_storage._native.wal import BatchChunk, CachedBatch
from kudu_storage.errors import RpcError
from kudu_storage.rpc.connection import ClientConnection, OnDone, Reply
from kudu_storage.rpc.core.framing import Method
from kudu_storage.rpc.services import Answer, Later, Request

# -- consensus_fields.pyx ----------------------------------------------------------------------------------------------
type _Id = tuple[int, int]        # term, index

def update_head(data: bytes) -> tuple[str, bytes, bytes, int, _Id, int, int, int, int, int] | None:
    """A ConsensusRequestPB without operations: tablet id, destination, caller, term, preceding operation, committed
    index, all replicated index, safe timestamp, last index, time floor. None: ask protobuf."""

def update_response(data: Buffer) -> tuple[int, _Id, _Id, int, int, bool] | None:
    """A ConsensusResponsePB without errors: term, last operation received, the last of them that is the leader's,
    committed index, time floor, whether its server quiesces. None: ask protobuf."""

def make_update_head(names: bytes, term: int, preceding: _Id, committed_index: int, all_replicated_index: int,
                     safe_timestamp: int, last_index: int, time_floor: int) -> bytes:
    """A ConsensusRequestPB. `names` are its fields that are no numbers, serialized. Timestamps of 0 are left out."""

def make_update_response(uuid: bytes, term: int, last_received: _Id, of_leader: _Id, committed_index: int,
                         time_floor: int, quiescing: bool = False) -> bytes:
    """A ConsensusResponsePB without errors."""

# -- consensus_ops.pyx -------------------------------------------------------------------------------------------------
# A batch of the cache, a chunk that the segment reader returned, or the bytes of a LogEntryBatchPB.
type _Part = CachedBatch | BatchChunk | Buffer
# (term, first index, last index, kind, bytes in the log, ChangeConfigRecordPB or None). Kinds: 0 the state machine's,
# 1 NO_OP without payload, 5 CHANGE_CONFIG (always a run of its own).
type _Run = tuple[int, int, int, int, int, bytes | None]

def ops_field(parts: Iterable[_Part], first: int, last: int) -> bytes:
    """Operations `first` to `last` as ConsensusRequestPB.ops: to be put behind the request's other fields.

    COMMITs and operations outside of the range are left out.
    Raises InvalidArgument if one is missing, BadFormat for bytes that are no batch.
    """

def prepare_ops(part: _Part, first: int, last: int, bytes_max: int) -> tuple[bytes, list[_Run], bool]:
    """What a part has of operations `first` to `last`, as ConsensusRequestPB.ops; what they are; whether that is all.

    Not all: with the next one they would have more than `bytes_max` in the log, as the first one may have by itself.
    Nothing, when the part ends before `first`. For other threads than the loop's: it works without the GIL.
    Raises BadFormat: no batch, or the operations that it has do not begin with `first` and follow each other.
    """

def split_request(data: Buffer) -> tuple[bytes, bytes, list[_Run], int]:
    """A ConsensusRequestPB: its other fields, its operations as a LogEntryBatchPB, what they are, highest timestamp.

    Raises BadFrame: bytes that are no message, operations that cannot be parsed or do not follow each other.
    """

def fixed64_field(data: Buffer, number: int) -> int:
    """The last fixed64 field of this number in a message; 0: there is none. Raises BadFrame."""

# -- fast_path_wire.pyx ------------------------------------------------------------------------------------------------
@final
class IncomingCall:
    """An RPC that awaits its response. The transport sends the response; the core passes this through unread."""

    route: Route | None
    @property
    def request(self) -> Request: ...
    def __new__(cls, request: Request) -> IncomingCall: ...
    def respond(self, data: bytes) -> None:
        """Respond, unless `Route.close` or a failure of the replica has already done so."""

class FastPathEntry:
    """The receiver of messages that qualify for the fast path: a driver."""

@final
class FastPathWire:
    """Encodes and decodes the updates and responses of one replica's fast path.

    Args:
        connection_to: returns a peer's connection, and the bytes with which each update to it begins.
        updated: gets (peer, seq, outcome) of each update whose outcome the fast path does not take.
    """

    driver: FastPathEntry | None
    @property
    def failing(self) -> set[str]:
        """Peers whose last RPC failed. Their next response takes the slow path, which records that they recovered."""
    def __new__(cls, me: str, names: Names, method: Method, timeout_s: float,
                connection_to: Callable[[str], tuple[ClientConnection | None, bytes]],
                updated: Callable[[str, int, Reply | RpcError], None]) -> FastPathWire: ...
    def on_done(self, to: str, seq: int, has_operations: bool) -> OnDone:
        """Return the callback for an update that the core sends. Its response may open the fast path."""

@final
class UpdateHandler:
    """Handles UpdateConsensus. `slow_path` gets each request that no fast path takes, with its split_request() or None.
    """

    def __new__(cls, routes: dict[str, Route],
                slow_path: Callable[[Request, Any], Answer | Later]) -> UpdateHandler: ...
    def __call__(self, request: Request) -> Answer | Later: ...
