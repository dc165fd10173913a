"""The codes of ErrorStatusPB, and the one function that converts them to exceptions. Pure."""
from enum import IntEnum
from typing import Final

from kudu_storage.common.value_json import decode_value, encode_value
from kudu_storage.errors import (
    BadFrame,
    KuduStorageError,
    NoSuchMethod,
    RemoteError,
    RequestRefused,
    ServerTooBusy,
    ServerUnavailable,
)
from kudu_storage.rpc.core.framing import Buffer, parse_error

# The extension of ErrorStatusPB that holds a handler's error as plain data. Kudu skips it.
_ORIGINAL_FIELD: Final = 2001


class RpcCode(IntEnum):
    """ErrorStatusPB.RpcErrorCodePB. The connection is closed after a code that starts with FATAL."""

    ERROR_APPLICATION = 1
    ERROR_NO_SUCH_METHOD = 2
    ERROR_NO_SUCH_SERVICE = 3
    ERROR_SERVER_TOO_BUSY = 4
    ERROR_INVALID_REQUEST = 5
    ERROR_REQUEST_STALE = 6
    ERROR_UNAVAILABLE = 7
    FATAL_UNKNOWN = 10
    FATAL_SERVER_SHUTTING_DOWN = 11
    FATAL_INVALID_RPC_HEADER = 12
    FATAL_DESERIALIZING_REQUEST = 13
    FATAL_VERSION_MISMATCH = 14
    FATAL_UNAUTHORIZED = 15
    FATAL_INVALID_AUTHENTICATION_TOKEN = 16
    ERROR_INVALID_AUTHORIZATION_TOKEN = 17
    FATAL_INVALID_JWT = 18


_FATAL = frozenset(code for code in RpcCode if code.name.startswith("FATAL_"))
_CLASSES: dict[int, type[RemoteError]] = {
    RpcCode.ERROR_NO_SUCH_METHOD: NoSuchMethod,
    RpcCode.ERROR_NO_SUCH_SERVICE: NoSuchMethod,
    RpcCode.ERROR_SERVER_TOO_BUSY: ServerTooBusy,
    RpcCode.ERROR_INVALID_REQUEST: RequestRefused,
    RpcCode.ERROR_UNAVAILABLE: ServerUnavailable,
    RpcCode.FATAL_SERVER_SHUTTING_DOWN: ServerUnavailable,
    RpcCode.FATAL_DESERIALIZING_REQUEST: RequestRefused,
}


def code_name(code: int) -> str:
    """Return the code's name, or "code N" if this version does not know it."""
    try:
        return RpcCode(code).name
    except ValueError:
        return f"code {code}"


def is_fatal(code: int) -> bool:
    """Return whether the peer closes the connection after this code."""
    return code in _FATAL


def extensions_for(error: KuduStorageError) -> dict[int, Buffer]:
    """Return the extensions that become the caller's `RemoteError.original`."""
    return {_ORIGINAL_FIELD: encode_value(error)}


def remote_error(data: Buffer, what: str = "") -> RemoteError:
    """Return the exception for an ErrorStatusPB in response to the RPC `what`. Raises BadFrame."""
    status = parse_error(data)
    detail = f"{what}: " if what else ""
    detail += f"{code_name(status.code)}: {status.message}"
    if status.unsupported_flags:
        detail += f" ({', '.join(map(str, status.unsupported_flags))})"
    extensions = dict(status.extensions)
    original = _original(extensions.pop(_ORIGINAL_FIELD, None))
    return _CLASSES.get(status.code, RemoteError)(detail, code=status.code, extensions=extensions,
                                                 unsupported_flags=status.unsupported_flags, original=original)


def _original(data: bytes | None) -> KuduStorageError | None:
    try:
        found = None if data is None else decode_value(data)
    except BadFrame:
        return None
    return found if isinstance(found, KuduStorageError) else None
