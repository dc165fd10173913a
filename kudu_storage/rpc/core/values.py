"""The values that the native classes share with connections, callers and handlers. Pure."""
from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Any, Final, NamedTuple

from kudu_storage.errors import KuduStorageError
from kudu_storage.rpc.core.codes import RpcCode

type Buffer = bytes | bytearray | memoryview
# A message or a sidecar: one buffer, or several that are sent one after the other.
type Payload = Buffer | Sequence[Buffer]


class Later:
    """The type of LATER, which a handler returns when it will respond through the Request itself."""

    __slots__ = ()


LATER: Final = Later()


class Response(NamedTuple):
    """A serialized response and its sidecars."""

    message: Payload
    sidecars: Sequence[Payload] = ()


class CallRefused(KuduStorageError):
    """Raised by an RPC handler to send an error response.

    Args:
        detail: The error message.
        code: The RPC error code.
        extensions: Serialized application errors, by field number.
    """

    kind = "call_refused"
    fields = (*KuduStorageError.fields, "code", "extensions")

    def __init__(self, detail: str, *, code: int = RpcCode.ERROR_APPLICATION,
                 extensions: Mapping[int, Buffer] | None = None, **place: Any) -> None:
        super().__init__(detail, **place)
        self.code = code
        self.extensions = dict(extensions or {})


class Reply(NamedTuple):
    """The response to an RPC, as views of the receive buffer. Copy whatever is kept for long."""

    message: memoryview
    sidecars: tuple[memoryview, ...]


class ClientState(Enum):
    """The state of a client connection."""

    NEW = "new"
    CONNECTING = "connecting"
    NEGOTIATING = "negotiating"
    OPEN = "open"
    CLOSING = "closing"
    CLOSED = "closed"


class ServerState(Enum):
    """The state of a server connection."""

    HEADER = "before the connection header"
    NEGOTIATING = "negotiating"
    OPEN = "open"
    DRAINING = "draining"
    CLOSED = "closed"
