"""The values that the native classes share with connections, callers and handlers. Pure."""
from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Any, Final, NamedTuple

from kudu_storage.errors import KuduStorageError
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.core.framing import Buffer, Payload


class Later:
    """The type of LATER."""

    __slots__ = ()


LATER: Final = Later()


class Response(NamedTuple):
    """A serialized response and its sidecars."""

    message: Payload
    sidecars: Sequence[Payload] = ()


class CallRefused(KuduStorageError):
    """Raised by a handler: answer with this code. `extensions` are application errors by number, serialized."""

    kind = "call_refused"
    fields = (*KuduStorageError.fields, "code", "extensions")

    def __init__(self, detail: str, *, code: int = RpcCode.ERROR_APPLICATION,
                 extensions: Mapping[int, Buffer] | None = None, **place: Any) -> None:
        super().__init__(detail, **place)
        self.code = code
        self.extensions = dict(extensions or {})


class Reply(NamedTuple):
    """The answer to a call: views of the memory that it was received in. Copy what is to be kept for long."""

    message: memoryview
    sidecars: tuple[memoryview, ...]


class ClientState(Enum):
    """Where a client's connection is."""

    NEW = "new"
    CONNECTING = "connecting"
    NEGOTIATING = "negotiating"
    OPEN = "open"
    CLOSING = "closing"
    CLOSED = "closed"


class ServerState(Enum):
    """Where a server's connection is."""

    HEADER = "before the connection header"
    NEGOTIATING = "negotiating"
    OPEN = "open"
    DRAINING = "draining"
    CLOSED = "closed"
