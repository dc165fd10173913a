"""What a server serves: services, their methods and feature flags, and what a handler gets and gives.

A handler is called on the loop's thread with a Request, must not block, and gives one of
    bytes-like                       the serialized response
    Response(message, sidecars)      the same with sidecars; either may be several buffers, which are not joined
    LATER                            the handler (or whom it told) will call `request.respond` or `request.fail`, or use
                                     the request as it would a future (`set_result`, `set_exception`)
    a future of the first two        answered when it is done
    an awaitable of the first two    run as a task; for handlers that wait
or raises: CallRefused with a code of its choice, any other error of this package (ERROR_APPLICATION with its text), or
anything else (ERROR_APPLICATION without it, since it may hold what the peer must not see; the loop's handler tells it).

A method may also be served several requests at a time (`Service(together=...)`): its handler is called with Requests,
as many as one read brought, and answers them by `set_result` or `set_exception`. No Python runs for each of them here.

S1  Each request is answered at most once; a second answer is a bug and raises InternalError.
S2  An answer to a peer that is gone is dropped.
May not touch: sockets.
"""
from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from google.protobuf.message import DecodeError

from kudu_storage.errors import InternalError, InvalidArgument, KuduStorageError
from kudu_storage.rpc.codes import RpcCode
from kudu_storage.rpc.framing import Buffer, Payload, RequestFrame, RequestsFrame
from kudu_storage.rpc.negotiation import Identity


class Later:
    """The type of LATER."""

    __slots__ = ()


LATER: Final = Later()


class Response(NamedTuple):
    """A serialized response and its sidecars."""

    message: Payload
    sidecars: Sequence[Payload] = ()


Answer: TypeAlias = Payload | Response
Handler: TypeAlias = "Callable[[Request], Answer | Later | Awaitable[Answer]]"
TogetherHandler: TypeAlias = "Callable[[Requests], None]"
# What a handler may tell of a call (call_log.py): its tablet, and what it has reached when, by the loop's clock.
Steps: TypeAlias = list[tuple[str, float]]
Trace: TypeAlias = tuple[str, Sequence[tuple[str, float]]]


class CallRefused(KuduStorageError):
    """Raised by a handler: answer with this code. `extensions` are application errors by number, serialized."""

    kind = "call_refused"
    fields = (*KuduStorageError.fields, "code", "extensions")

    def __init__(self, detail: str, *, code: int = RpcCode.ERROR_APPLICATION,
                 extensions: Mapping[int, Buffer] | None = None, **place: Any) -> None:
        super().__init__(detail, **place)
        self.code = code
        self.extensions = dict(extensions or {})


class Peer(Protocol):
    """The connection that a request came by."""

    @property
    def user(self) -> str:
        """The name of `identity`."""

    @property
    def identity(self) -> Identity:
        """Who the peer is, and what proves it."""

    @property
    def is_confidential(self) -> bool:
        """Whether a secret may be sent to it."""

    @property
    def peer_text(self) -> str:
        """host:port of the peer."""

    @property
    def unsent_bytes(self) -> int:
        """Of answers that the peer has not taken yet: a service that answers with much looks here first."""

    @property
    def end_callbacks(self) -> list[Callable[[Exception | None], None]]:
        """Called once when the connection has ended, with the error if there was one. Add to it, remove from it.

        A peer whose process is killed is noticed here at once, long before any deadline.
        """

    def answer(self, request: Request, answer: Answer) -> None:
        """Send the answer."""

    def refuse(self, request: Request, code: int, text: str, extensions: Mapping[int, Buffer] | None = None,
               unsupported_flags: Sequence[int] = ()) -> None:
        """Send an ErrorStatusPB."""

    def refuse_for(self, request: Request, error: Exception) -> None:
        """Send what a handler's exception stands for."""

    def answer_all(self, requests: Requests, answers: Sequence[Answer | Exception]) -> None:
        """Send the answers, in the order of the requests; an exception as refuse_for()."""


class Request:
    """One request. The message and sidecars are views of received memory: copy what is kept beyond the answer."""

    __slots__ = ("answered", "call_id", "deadline", "message", "method", "peer", "received", "request_id",
                 "required_flags", "service", "sidecars", "size_bytes", "trace")

    def __init__(self, peer: Peer, frame: RequestFrame, deadline: float | None, size_bytes: int,
                 received: float = math.inf) -> None:
        (self.call_id, self.service, self.method, _, self.required_flags, self.request_id, self.message,
         self.sidecars) = frame
        self.peer = peer
        self.deadline = deadline        # by the loop's clock; None is none
        self.received = received        # by the same; never, if it was made in this process
        self.trace: Trace | None = None
        self.size_bytes = size_bytes
        self.answered = False

    def __repr__(self) -> str:
        return f"{self.service}.{self.method} (call {self.call_id} from {self.peer.peer_text})"

    def respond(self, message: Payload, sidecars: Sequence[Payload] = ()) -> None:
        """Answer. Buffers must not change until the peer has taken them."""
        self.peer.answer(self, Response(message, sidecars) if sidecars else message)

    def fail(self, text: str, code: int = RpcCode.ERROR_APPLICATION,
             extensions: Mapping[int, Buffer] | None = None) -> None:
        """Answer with an ErrorStatusPB."""
        self.peer.refuse(self, code, text, extensions)

    # -- in the place of a future: who has the result answers at once, without a turn of the loop ----------------------
    def done(self) -> bool:
        """Whether it was answered."""
        return self.answered

    def set_result(self, answer: Answer) -> None:
        """Answer, as if the handler had given this."""
        try:
            self.peer.answer(self, answer)
        except Exception as error:
            self.peer.refuse_for(self, error)

    def set_exception(self, error: Exception) -> None:
        """Answer, as if the handler had raised this."""
        self.peer.refuse_for(self, error)

    def mark_answered(self) -> None:
        """For the connection (S1)."""
        if self.answered:
            raise InternalError(f"{self!r} was answered twice")
        self.answered = True


class Requests:
    """Requests of one method and one peer that came together. Does as a future whose result is a list."""

    __slots__ = ("answered", "call_ids", "deadline", "messages", "method", "peer", "received", "service", "size_bytes")
    trace = None

    def __init__(self, peer: Peer, frame: RequestsFrame, deadline: float | None, received: float = math.inf) -> None:
        self.service, self.method, _, self.call_ids, self.messages, self.size_bytes = frame
        self.peer = peer
        self.deadline = deadline        # as a Request's, of all of them
        self.received = received
        self.answered = False

    @classmethod
    def of(cls, request: Request) -> Requests:
        """One that came alone, or with what only one can have. Raises CallRefused if it has sidecars."""
        if request.sidecars:
            raise CallRefused(f"Invalid argument: {request.method} takes no sidecars",
                              code=RpcCode.ERROR_INVALID_REQUEST)
        return cls(request.peer, RequestsFrame(request.service, request.method, 0, [request.call_id],
                                               [bytes(request.message)], request.size_bytes), request.deadline)

    def __repr__(self) -> str:
        return f"{len(self.call_ids)} x {self.service}.{self.method} (from {self.peer.peer_text})"

    def done(self) -> bool:
        """Whether they were answered."""
        return self.answered

    def set_result(self, answers: Sequence[Answer | Exception]) -> None:
        """Answer each, in their order. An exception refuses one, as if a handler had raised it."""
        if len(answers) != len(self.call_ids):
            raise InternalError(f"{len(answers)} answers to {self!r}")
        self.peer.answer_all(self, answers)

    def set_exception(self, error: Exception) -> None:
        """Refuse all of them."""
        self.peer.answer_all(self, [error] * len(self.call_ids))

    def one_by_one(self) -> list[Request]:
        """A Request for each, to be answered by itself."""
        requests = [Request(self.peer, RequestFrame(call_id, self.service, self.method, 0, (), None,
                                                    memoryview(message), ()), self.deadline, 0)
                    for call_id, message in zip(self.call_ids, self.messages, strict=True)]
        requests[-1].size_bytes = self.size_bytes       # the memory counts until the last is answered
        return requests

    def mark_answered(self) -> None:
        """For the connection (S1)."""
        if self.answered:
            raise InternalError(f"{self!r} were answered twice")
        self.answered = True


class Service:
    """A named set of methods, and the feature flags that their requests may require.

    together: methods that are served several requests at a time.
    """

    def __init__(self, name: str, methods: Mapping[str, Handler], feature_flags: Iterable[int] = (), *,
                 together: Mapping[str, TogetherHandler] | None = None) -> None:
        self.name = name
        self.together = dict(together or {})
        self.methods = {**methods, **{method: _alone(handler) for method, handler in self.together.items()}}
        self.feature_flags = frozenset(feature_flags)


def _alone(handler: TogetherHandler) -> Handler:
    def handle(request: Request) -> Later:
        handler(Requests.of(request))
        return LATER

    return handle


class ServiceRegistry:
    """Services by name. Shared by all connections of a server; services may be added while it runs."""

    def __init__(self, services: Iterable[Service] = ()) -> None:
        self._services: dict[str, Service] = {}
        self.together: dict[tuple[str, str], TogetherHandler] = {}      # by service and method
        for service in services:
            self.add(service)

    def add(self, service: Service) -> None:
        """Serve it from now on."""
        if service.name in self._services:
            raise InvalidArgument(f"service {service.name} is registered already")
        self._services[service.name] = service
        self.together.update({(service.name, method): handler for method, handler in service.together.items()})

    def remove(self, name: str) -> None:
        """Serve it no more; requests being handled are not touched."""
        for method in self._services.pop(name).together:
            del self.together[name, method]

    def find(self, name: str) -> Service | None:
        """The service of this name."""
        return self._services.get(name)

    def names(self) -> list[str]:
        """All services."""
        return sorted(self._services)


def parse_message(request_type: Any, request: Request) -> Any:
    """The request's message. One that cannot be parsed, or lacks a required field, is refused as Kudu refuses it."""
    try:
        message = request_type.FromString(request.message)
    except DecodeError as error:
        raise CallRefused(f"Invalid argument: invalid parameter for call: {error}",
                          code=RpcCode.ERROR_INVALID_REQUEST) from None
    if not message.IsInitialized():
        missing = ", ".join(message.FindInitializationErrors())
        raise CallRefused(f"Invalid argument: invalid parameter for call: missing fields: {missing}",
                          code=RpcCode.ERROR_INVALID_REQUEST)
    return message


def with_messages(request_type: Any, handle: Callable[[Any, Request], Any]) -> Handler:
    """A handler from a function that takes a parsed message (and the Request), and gives a message."""

    def handler(request: Request) -> Answer:
        answer: bytes = handle(parse_message(request_type, request), request).SerializeToString()
        return answer

    return handler
