from asyncio import AbstractEventLoop, Future
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextvars import Context
from selectors import BaseSelector
from socket import socket
from typing import Any, Final, NamedTuple, Protocol, final, type_check_only

from kudu_storage._native.base import Durations, TimerWheel
from kudu_storage.errors import RpcError
from kudu_storage.rpc.call_log import CallRecord
from kudu_storage.rpc.connection import OnDone
from kudu_storage.rpc.core.framing import Buffer, Method, Payload, RequestFrame
from kudu_storage.rpc.core.values import ClientState, Later, Reply, ServerState
from kudu_storage.rpc.link import Link, LinkOwner
from kudu_storage.rpc.options import ConnectionOptions, ServerOptions
from kudu_storage.rpc.services import Answer, Peer, ServiceRegistry, TogetherHandler, Trace

# -- rpc_frames.pyx ----------------------------------------------------------------------------------------------------
type _Buffer = bytes | bytearray | memoryview
type _Payload = _Buffer | Sequence[_Buffer]
COPY_BYTES_MAX: Final[int]

@type_check_only
class _Method(Protocol):
    encoded: bytes      # the field remote_method of a header

class Frame(NamedTuple):
    """One frame: the header's bytes, and the main part as a view of the received buffer."""

    header: bytes
    main: memoryview

@final
class PooledBytes:
    """Uninitialized memory from the buffer pool, into which a large frame is received."""

    def __new__(cls, size: int) -> PooledBytes: ...

@final
class FrameReader:
    """Splits received bytes into frames. The caller receives into `room()`, reports the count, and takes frames."""

    frame_bytes_max: int    # length word included; may be changed between frames

    def __init__(self, frame_bytes_max: int = ..., chunk_bytes: int = ...) -> None: ...
    @property
    def last_bytes(self) -> int:
        """Size of the last whole frame."""
    @property
    def pending_bytes(self) -> int:
        """Bytes received that belong to no frame yet."""
    @property
    def capacity_bytes(self) -> int:
        """Memory held for bytes to come; frames handed out hold theirs themselves."""
    def room(self) -> memoryview:
        """Where the next bytes go; never empty once `next_frame` (or `take`) has said None."""
    def received(self, count: int) -> None:
        """So many bytes were written to the start of `room()`."""
    def feed(self, data: _Buffer) -> Iterator[Frame]:
        """The frames that end in `data`: for callers that have bytes already."""
    def take(self, count: int) -> bytes | None:
        """So many bytes outside of any frame (the connection header); None until they have come."""
    def next_frame(self) -> Frame | None:
        """The next whole frame; None until it has come. A BadFrame ends the stream: there is no way to go on."""
    def next_request(self) -> tuple[int, str, str, int, Sequence[int], bytes | None, memoryview,
                                    tuple[memoryview, ...]] | None:
        """next_frame() and parse_request() in one, but the request id stays serialized.

        None: it has not come, or is not as writers write it; next_frame() knows.
        """
    def next_requests(self, methods: dict[tuple[str, str], Any],
                      count_max: int) -> tuple[str, str, int, list[int], list[bytes], int] | None:
        """Requests one behind the other, of one of `methods` (service, method), with one timeout and no other field:
        service, method, timeout in ms, call ids, copies of the messages, and the bytes of their frames.

        At most `count_max`, and together no larger than one may be. None: next_request() knows.
        """
    def next_response(self) -> tuple[int, tuple[memoryview, tuple[memoryview, ...]]] | None:
        """The call id, and the message with its sidecars. None: as of next_request(), or it tells of an error."""

def size_bytes(payload: _Payload) -> int:
    """Bytes of a payload, all its parts together."""

def encode_request(call_id: int, method: _Method, message: _Payload, sidecars: Sequence[_Payload] = (), *,
                   timeout_ms: int = 0, required_flags: Sequence[int] = (), request_id: bytes = b"") -> list[_Buffer]:
    """A request as buffers to be written in order. `request_id` is a serialized RequestIdPB."""

def encode_control(call_id: int, message: bytes) -> bytes:
    """A request that names no method: a step of the negotiation, or the connection context."""

def encode_response(call_id: int, message: _Payload, sidecars: Sequence[_Payload] = (), *,
                    is_error: bool = False) -> list[_Buffer]:
    """A response as buffers to be written in order."""

def encode_responses(call_ids: list[int], messages: list[Any]) -> bytes | None:
    """A response to each call, as one buffer. None: not all are small and `bytes`; encode_response() them."""

# -- stream.pyx --------------------------------------------------------------------------------------------------------
class Outgoing:
    """One frame to be sent."""

    buffers: Sequence[Buffer]       # emptied when they are on their way
    size_bytes: int
    started: bool                   # its first byte was offered to the kernel
    dropped: bool                   # set by the owner; it has no effect once started
    ends_record: bool               # in TLS nothing that follows it is encrypted together with it

    def __init__(self, buffers: Sequence[Buffer], size_bytes: int, *, ends_record: bool = False) -> None: ...

class Stream:
    """The half of SocketLink that moves bytes. It calls `_report`, `_broke`, `_linger` and `_lose` of that class."""

    notify_below: int
    _loop: AbstractEventLoop
    _sock: socket
    _owner: LinkOwner
    _reading: bool
    _blocked: bool                  # no flush may begin: one runs, the kernel's buffer is full, or the stream is broken
    _closing: bool
    _closed: bool

    def __init__(self, loop: AbstractEventLoop, sock: socket, owner: LinkOwner) -> None: ...
    @property
    def queued_bytes(self) -> int: ...
    def hand_over(self, owner: LinkOwner) -> None: ...
    def send(self, out: Outgoing, *, now: bool) -> None: ...
    def _readable(self) -> None:
        """The loop's callback: receive, tell the owner, send its responses, and run the follow-ups."""
    def _flush(self) -> None: ...
    def _drop_all(self) -> None: ...

class Side:
    """What both sides of a connection do with a link. It calls `_take_frame` and `_fail` of its subclass."""

    peer_text: str
    _loop: AbstractEventLoop
    _link: Link | None
    _reader: FrameReader
    _last_active: float
    _frame_bytes_max: int           # once the connection is open

    def __init__(self, loop: AbstractEventLoop, frame_bytes_max: int) -> None: ...
    def _set_frame_bytes_max(self, frame_bytes_max: int) -> None: ...
    def room(self) -> memoryview:
        """Where the link receives into."""
    def received(self, count: int) -> None:
        """The link received so many bytes."""
    def _pump(self) -> None:
        """Handle the frames that have come."""

# -- inbound_call.pyx --------------------------------------------------------------------------------------------------
class Incoming:
    """The base of Request and Requests. Both act as a future that responds without waiting for a loop iteration."""

    peer: Peer
    """The connection and identity of the caller."""
    service: str
    """The name of the service."""
    method: str
    """The name of the method."""
    deadline: float | None
    """When the caller stops waiting, by the event loop's clock, or None."""
    received: float
    """When the request arrived, by the event loop's clock."""
    trace: Trace | None
    """The trace of this RPC, if it is traced."""
    size_bytes: int
    """The size of the request."""
    answered: bool
    """Whether a response has been sent."""

    def done(self) -> bool:
        """Return whether a response has been sent."""

@final
class Request(Incoming):
    """One inbound RPC.

    `message` and `sidecars` are views of the receive buffer. Copy whatever is needed after the response is sent.
    """

    call_id: int
    """The RPC's number on its connection."""
    message: memoryview
    sidecars: tuple[memoryview, ...]
    required_flags: Sequence[int]
    """The feature flags that the caller requires."""
    request_id_bytes: bytes | None
    """`request_id` as protobuf serializes it, or None."""

    @property
    def request_id(self) -> Any:
        """The RPC's request id, by which a result tracker recognizes retries, or None."""
    @request_id.setter
    def request_id(self, value: Any) -> None: ...
    def respond(self, message: Payload, sidecars: Sequence[Payload] = ()) -> None:
        """Send a successful response: a serialized message and optional sidecars."""
    def fail(self, text: str, code: int = ..., extensions: Mapping[int, Buffer] | None = None) -> None:
        """Send an error response. `extensions` maps field numbers to serialized application errors."""
    def set_result(self, answer: Answer) -> None:
        """Respond with what a handler would have returned."""
    def set_exception(self, error: Exception) -> None:
        """Respond as if the handler had raised `error`."""

@final
class Requests(Incoming):
    """RPCs for one method from one peer that arrived together. Acts as a future whose result is a list."""

    call_ids: list[int]
    """The RPCs' numbers on their connection."""
    messages: list[bytes]
    """The serialized requests, in the same order."""

    def set_result(self, answers: Sequence[Answer | Exception]) -> None:
        """Respond to each RPC with the corresponding item of `answers`."""
    def set_exception(self, error: Exception) -> None:
        """Respond to all of the RPCs as if the handler had raised `error`."""

def serve_alone(handler: TogetherHandler, request: Request) -> Later:
    """Give it a request that came with what only one can have. Raises CallRefused if that has sidecars."""

def serve_only(users: frozenset[str], handler: Callable[[Any], Any], call: Incoming) -> Any:
    """What the handler gives, if the caller is one of these users. Raises CallRefused otherwise."""

@final
class MethodLog:
    """The calls of one method that have ended."""

    durations: Durations
    refused_count: int
    sample: CallRecord | None
    sample_due: float

class CallCounts:
    """The half of CallLog that each call runs through. It calls `_record` of that class for a sample or a slow call."""

    slow_s: float
    methods: dict[tuple[str, str], MethodLog]

class Serving(Side):
    """The half of ServerConnection that each request runs through. It calls that class to refuse, wait and pause."""

    state: ServerState
    user: str                   # the name of the peer's identity
    running: dict[int, Request | Requests]      # by call id; only with a call log
    pending_calls: int          # requests without a response yet
    _pending_bytes: int         # their frames
    _paused: bool               # nothing is received
    _late: bool                 # frames being handled have waited in memory; deadlines may have passed

    def __init__(self, registry: ServiceRegistry, options: ServerOptions, loop: AbstractEventLoop) -> None: ...
    @property
    def unsent_bytes(self) -> int:
        """Bytes of responses that the peer has not taken yet."""
    def answer(self, request: Request, answer: Answer) -> None:
        """Send the response to a request."""
    def _handle(self, frame: RequestFrame) -> None: ...
    def _finish(self, request: Request, buffers: list[Buffer], refusal: int) -> None: ...

# -- loop_base.pyx -----------------------------------------------------------------------------------------------------
type _Poll = Callable[[int | None], list[tuple[int, int]]]

@final
class Handle:
    """A callback that is ready or waits for its time, with the methods of asyncio's Handle and TimerHandle."""

    def cancel(self) -> None: ...
    def cancelled(self) -> bool: ...
    def when(self) -> float: ...
    def get_context(self) -> Context: ...

class LoopBase:
    """Replaces these methods of asyncio's SelectorEventLoop. Both must get the same selector.

    Args:
        poll: Waits for the selector's descriptors, like the method of a `select.poll`. An EpollSelector needs none.
    """

    _poll: _Poll | None

    def __init__(self, selector: BaseSelector, poll: _Poll | None = None) -> None: ...
    def run_forever(self) -> None: ...
    def stop(self) -> None: ...
    def is_closed(self) -> bool: ...
    def time(self) -> float: ...
    def call_soon[*Arguments](self, callback: Callable[[*Arguments], object], *args: *Arguments,
                              context: Context | None = None) -> Any: ...
    def call_later[*Arguments](self, delay: float, callback: Callable[[*Arguments], object], *args: *Arguments,
                               context: Context | None = None) -> Any: ...
    def call_at[*Arguments](self, when: float, callback: Callable[[*Arguments], object], *args: *Arguments,
                            context: Context | None = None) -> Any: ...
    def _cancel_timers(self) -> None: ...

# -- outbound_call.pyx -------------------------------------------------------------------------------------------------
TICKS_PER_S: Final[int]

@final
class Call(Outgoing):
    """An outbound RPC in flight."""

    call_id: int
    """The RPC's number on its connection."""
    method: Method
    """The method that was called."""
    on_done: OnDone
    """The callback that gets the response or the error."""
    tick: int       # of its deadline; -1: it has none

    def cancel(self) -> bool:
        """Stop waiting, so that `on_done` is not called. The server may still execute the RPC.

        Returns:
            False if `on_done` has already been called.
        """
    def _prolong(self, extra_s: float) -> None:
        """Wait this much longer for the response than the timeout that the server gets."""

class Calling(Side):
    """The native base of ClientConnection, which runs for each RPC.

    It calls `forget`, `_expired`, `_call_gone`, `_why_unusable` and `_why_full` of that class.
    """

    state: ClientState
    on_next_call: Callable[[], None] | None     # called once, before the next call is sent on the open connection
    _calls: dict[int, Call]
    _early: deque[Call]     # made before the connection was open
    _early_bytes: int
    _deadlines: TimerWheel
    _room_waiters: deque[Future[None]]

    def __init__(self, options: ConnectionOptions, loop: AbstractEventLoop, call_id_end: int) -> None: ...
    @property
    def in_flight(self) -> int:
        """The number of RPCs that have no outcome yet."""
    @property
    def queued_bytes(self) -> int:
        """The bytes of requests that wait for the kernel, or for the connection to open."""
    @property
    def is_usable(self) -> bool:
        """Whether the connection is open or opening, so that a new RPC may succeed."""
    def start_call(self, method: Method, message: Payload, on_done: OnDone, *, sidecars: Sequence[Payload] = (),
                   timeout_s: float | None = None, required_flags: Sequence[int] = (), request_id: bytes = b"") -> Call:
        """Send a request; `on_done` gets the Reply or the error, once. Buffers must not change until then.

        Raises RpcBackpressure, ConnectionClosed, ConnectionLost or InvalidArgument if nothing of it will be sent.
        """
    def send_probe(self, method: Method) -> None:
        """Send an empty request that is no call: no limit applies to it, and its response is dropped."""
    def _on_outcome(self, call_id: int, outcome: Reply | RpcError) -> None:
        """End a call with what the peer said. Raises BadFrame."""
    def _complete(self, call: Call, outcome: Reply | RpcError) -> None: ...
