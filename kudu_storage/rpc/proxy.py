"""RPCs with protobuf messages: a service's methods and their types, over any connection or channel.

    proxy = Proxy(connection, "kudu.server.GenericService")
    status = await proxy.call("GetStatus", timeout_s=5)
    reply = await proxy.call("Scan", request, CallOptions(timeout_s=30, required_flags=(1,)))
    reply.message.data.num_rows, reply.sidecars[0]

May not touch: files.
"""
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any, NamedTuple, Protocol

from google.protobuf.message import DecodeError, Message

from kudu_storage.common.protos import message_class, missing_fields, pool
from kudu_storage.errors import BadFrame, InvalidArgument
from kudu_storage.rpc.connection import Reply
from kudu_storage.rpc.core.framing import Method, Payload


@dataclass(frozen=True, slots=True)
class CallOptions:
    """Options of one RPC.

    Args:
        timeout_s: The timeout, which is also sent to the server so that it can drop an expired RPC; None means none.
        sidecars: Buffers sent after the request message.
        required_flags: Feature flags that the server must support. Otherwise the RPC fails with `RequestRefused`.
        request_id: A serialized RequestIdPB, for RPCs that must execute exactly once.
    """

    timeout_s: float | None = 10.0
    sidecars: Sequence[Payload] = ()
    required_flags: Sequence[int] = ()
    request_id: bytes = b""


DEFAULTS = CallOptions()


class Answer(NamedTuple):
    """A parsed response and its sidecars (views of received memory)."""

    message: Any
    sidecars: tuple[memoryview, ...]


class Caller(Protocol):
    """What a proxy sends RPCs through: a ClientConnection or a Channel."""

    async def call(self, method: Method, message: Payload, *, sidecars: Sequence[Payload] = (),
                   timeout_s: float | None = None, required_flags: Sequence[int] = (),
                   request_id: bytes = b"") -> Reply:
        """Send a request and wait for its response."""


class TypedMethod(NamedTuple):
    """A method with its message types."""

    method: Method
    request_type: Any
    response_type: Any

    def parse_response(self, reply: Reply) -> Answer:
        """Parse a response. Raises BadFrame."""
        try:
            return Answer(self.response_type.FromString(reply.message), reply.sidecars)
        except DecodeError as error:
            raise BadFrame(f"{self.method}: cannot parse the response: {error}") from None


@cache
def typed_method(service: str, name: str) -> TypedMethod:
    """Look a method up in this package's protobuf definitions. Raises InvalidArgument if it is not there."""
    try:
        found = pool().FindServiceByName(service).FindMethodByName(name)
    except KeyError:
        raise InvalidArgument(f"this version's protobuf definitions have no method {name} in service "
                              f"{service}") from None
    return TypedMethod(Method(service, name), message_class(found.input_type.full_name),
                       message_class(found.output_type.full_name))


class Proxy:
    """Calls the methods of one service on one server, with protobuf requests and responses."""

    def __init__(self, caller: Caller, service: str) -> None:
        self.caller = caller
        """The channel or connection through which it sends RPCs."""
        self.service = service
        """The name of the service."""

    async def call(self, method: str, request: Message | None = None, options: CallOptions = DEFAULTS) -> Answer:
        """Send an RPC and return its parsed response. If `request` is omitted, an empty one is sent.

        Raises what the connection raises. The caller must check any `error` field in the response.
        """
        typed = typed_method(self.service, method)
        if request is None:
            request = typed.request_type()
        if not request.IsInitialized():
            raise InvalidArgument(f"{typed.method}: the request lacks {', '.join(missing_fields(request))}")
        reply = await self.caller.call(typed.method, request.SerializeToString(), sidecars=options.sidecars,
                                       timeout_s=options.timeout_s, required_flags=options.required_flags,
                                       request_id=options.request_id)
        return typed.parse_response(reply)
