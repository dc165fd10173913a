from asyncio import AbstractEventLoop, Future
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, final

from kudu_storage._native.base.timer_wheel import TimerWheel
from kudu_storage.errors import RpcError
from kudu_storage.rpc.connection import OnDone
from kudu_storage.rpc.core.framing import Method, Payload
from kudu_storage.rpc.core.stream import Outgoing, Side
from kudu_storage.rpc.core.values import ClientState, Reply
from kudu_storage.rpc.options import ConnectionOptions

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
        """End a call with what the peer said. Raises BadFrame (rpc/connection.C6)."""
    def _complete(self, call: Call, outcome: Reply | RpcError) -> None: ...
