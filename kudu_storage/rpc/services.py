"""RPC services: their methods and feature flags, and the arguments and results of handlers.

A handler is called on the event loop with a Request. It must not block, and returns one of:
    bytes-like                       the serialized response
    Response(message, sidecars)      the same with sidecars; each may be several buffers, which are not concatenated
    LATER                            the handler (or its delegate) will call `request.respond` or `request.fail`, or use
                                     the request like a future (`set_result`, `set_exception`)
    a future of the first two        the response is sent when it is done
    an awaitable of the first two    it runs as a task; for handlers that wait
It may raise CallRefused with a code of its choice. Any other error of this package is sent as ERROR_APPLICATION with
its text, class and attributes. Any other exception is sent without its text, which may contain secrets, and goes to the
loop's exception handler.

A method can also handle several requests at a time (`Service(together=...)`). Its handler is called with the Requests
that arrived in one read, and responds by `set_result` or `set_exception`. No Python runs here for each of them.
A coroutine that it returns runs as a task.

- Each request gets at most one response. A second one is a bug, and raises InternalError.
- A response to a peer that has disconnected is dropped.
May not touch: sockets.
"""
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Protocol

from google.protobuf.message import DecodeError, Message

from kudu_storage.common.protos import missing_fields
from kudu_storage.errors import InvalidArgument
from kudu_storage.rpc.core._native import Request, Requests, serve_alone, serve_only
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.core.framing import Buffer, Payload
from kudu_storage.rpc.core.values import LATER, CallRefused, Later, Response
from kudu_storage.rpc.negotiation import Identity

__all__ = ["LATER", "Answer", "CallRefused", "Handler", "Later", "Peer", "Request", "Requests", "Response", "Service",
           "ServiceRegistry", "Steps", "TogetherHandler", "Trace", "only_for", "parse_message", "with_messages"]

type Answer = Payload | Response
type Handler = Callable[[Request], Answer | Later | Awaitable[Answer]]
type TogetherHandler = Callable[[Requests], object]
# A handler's trace of an RPC (call_log.py): its tablet, and each step with its time by the loop's clock.
type Steps = list[tuple[str, float]]
type Trace = tuple[str, Sequence[tuple[str, float]]]


class Peer(Protocol):
    """The connection on which a request arrived."""

    @property
    def user(self) -> str:
        """The user name of `identity`."""

    @property
    def identity(self) -> Identity:
        """The peer's identity, and how it was authenticated."""

    @property
    def is_confidential(self) -> bool:
        """Whether secrets may be sent to the peer."""

    @property
    def peer_text(self) -> str:
        """The peer's address as host:port."""

    @property
    def is_closed(self) -> bool:
        """Whether the connection has ended."""

    @property
    def unsent_bytes(self) -> int:
        """The bytes of responses that the peer has not read yet. A service with large responses checks this first."""

    @property
    def end_callbacks(self) -> list[Callable[[Exception | None], None]]:
        """A mutable list of functions that are called once when the connection ends, with the error if any.

        A peer whose process is killed is noticed here at once, long before any deadline.
        """

    def answer(self, request: Request, answer: Answer) -> None:
        """Send a successful response."""

    def refuse(self, request: Request, code: int, text: str, extensions: Mapping[int, Buffer] | None = None,
               unsupported_flags: Sequence[int] = ()) -> None:
        """Send an ErrorStatusPB."""

    def refuse_for(self, request: Request, error: Exception) -> None:
        """Send the error response for a handler's exception."""


class Service:
    """A named set of RPC methods.

    Args:
        name: The service's full name.
        methods: The handler of each method, by name.
        feature_flags: The feature flags that requests may require.
        together: Handlers that receive several requests at a time, by method name.
    """

    def __init__(self, name: str, methods: Mapping[str, Handler], feature_flags: Iterable[int] = (), *,
                 together: Mapping[str, TogetherHandler] | None = None) -> None:
        self.name = name
        self.together = dict(together or {})
        alone = {method: partial(serve_alone, handler) for method, handler in self.together.items()}
        self.methods: dict[str, Handler] = {**methods, **alone}
        self.feature_flags = frozenset(feature_flags)


def wrapped(service: Service, wrap: Callable[[str, Callable[[Any], Any]], Callable[[Any], Any]]) -> Service:
    """Return a service in which `wrap(method, handler)` takes the place of each handler, of either kind."""
    methods, together = ({method: wrap(method, handler) for method, handler in handlers.items()}
                         for handlers in (service.methods, service.together))
    return Service(service.name, methods, service.feature_flags, together=together)


def only_for(users: Iterable[str], handler: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Wrap a handler of either kind so that it rejects all callers but these users."""
    return partial(serve_only, frozenset(users), handler)


class ServiceRegistry:
    """Services by name. Shared by all connections of a server; services may be added while it runs."""

    def __init__(self, services: Iterable[Service] = ()) -> None:
        # Connections hold these two, so they are changed and never replaced.
        self.by_name: dict[str, Service] = {}
        self.together: dict[tuple[str, str], TogetherHandler] = {}      # by service and method
        for service in services:
            self.add(service)

    def add(self, service: Service) -> None:
        """Register a service."""
        if service.name in self.by_name:
            raise InvalidArgument(f"service {service.name} is already registered")
        self.by_name[service.name] = service
        self.together.update({(service.name, method): handler for method, handler in service.together.items()})

    def remove(self, name: str) -> None:
        """Unregister a service. Requests that are being handled are not affected."""
        for method in self.by_name.pop(name).together:
            del self.together[name, method]

    def find(self, name: str) -> Service | None:
        """Return the service with this name, or None."""
        return self.by_name.get(name)

    def names(self) -> list[str]:
        """The names of all registered services."""
        return sorted(self.by_name)


def parse_message[MessageT: Message](request_type: type[MessageT], request: Request) -> MessageT:
    """Parse the request's message. As in Kudu, one that is corrupt or lacks a required field is rejected."""
    try:
        message = request_type.FromString(request.message)  # type: ignore[arg-type]  # it takes any buffer
    except DecodeError as error:
        raise CallRefused(f"Invalid argument: invalid parameter for call: {error}",
                          code=RpcCode.ERROR_INVALID_REQUEST) from None
    if not message.IsInitialized():
        missing = ", ".join(missing_fields(message))
        raise CallRefused(f"Invalid argument: invalid parameter for call: missing fields: {missing}",
                          code=RpcCode.ERROR_INVALID_REQUEST)
    return message


def with_messages(request_type: Any, handle: Callable[[Any, Request], Any]) -> Handler:
    """Make a handler from a function that takes a parsed message and the `Request`, and returns a message."""

    def handler(request: Request) -> Answer:
        response: bytes = handle(parse_message(request_type, request), request).SerializeToString()
        return response

    return handler
