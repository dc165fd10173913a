"""Converts an ErrorStatusPB to an exception. Pure."""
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
from kudu_storage.rpc.core.codes import RpcCode, code_name
from kudu_storage.rpc.core.framing import Buffer, parse_error

# The extension of ErrorStatusPB that holds a handler's error as plain data. Kudu skips it.
_ORIGINAL_FIELD: Final = 2001
_CLASSES: dict[int, type[RemoteError]] = {
    RpcCode.ERROR_NO_SUCH_METHOD: NoSuchMethod,
    RpcCode.ERROR_NO_SUCH_SERVICE: NoSuchMethod,
    RpcCode.ERROR_SERVER_TOO_BUSY: ServerTooBusy,
    RpcCode.ERROR_INVALID_REQUEST: RequestRefused,
    RpcCode.ERROR_UNAVAILABLE: ServerUnavailable,
    RpcCode.FATAL_SERVER_SHUTTING_DOWN: ServerUnavailable,
    RpcCode.FATAL_DESERIALIZING_REQUEST: RequestRefused,
}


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
