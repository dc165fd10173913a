from asyncio import AbstractEventLoop
from collections.abc import Callable, Mapping, Sequence
from typing import Any, final

from kudu_storage.common.durations import Durations
from kudu_storage.rpc.call_log import CallRecord
from kudu_storage.rpc.core.framing import Buffer, Payload, RequestFrame
from kudu_storage.rpc.core.stream import Side
from kudu_storage.rpc.core.values import Later, ServerState
from kudu_storage.rpc.options import ServerOptions
from kudu_storage.rpc.services import Answer, Peer, ServiceRegistry, TogetherHandler, Trace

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
    _paused: bool               # nothing is received (rpc/server.V1)
    _late: bool                 # frames being handled have waited in memory; deadlines may have passed

    def __init__(self, registry: ServiceRegistry, options: ServerOptions, loop: AbstractEventLoop) -> None: ...
    @property
    def unsent_bytes(self) -> int:
        """Bytes of responses that the peer has not taken yet."""
    def answer(self, request: Request, answer: Answer) -> None:
        """Send the response to a request."""
    def _handle(self, frame: RequestFrame) -> None: ...
    def _finish(self, request: Request, buffers: list[Buffer], refusal: int) -> None: ...
