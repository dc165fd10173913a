"""The codes of ErrorStatusPB. Pure."""
from enum import IntEnum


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


def code_name(code: int) -> str:
    """Return the code's name, or "code N" if this version does not know it."""
    try:
        return RpcCode(code).name
    except ValueError:
        return f"code {code}"


def is_fatal(code: int) -> bool:
    """Return whether the peer closes the connection after this code."""
    return code in _FATAL
