"""Converts Kudu's statuses to exceptions, with the texts that Kudu's own clients use. Pure."""
from typing import Any, Final

from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    ClusterError,
    KuduAborted,
    KuduInvalidArgument,
    KuduNotAuthorized,
    KuduNotFound,
    KuduNotSupported,
    KuduTimedOut,
)

# kudu.AppStatusPB.ErrorCode
OK: Final = 0
NOT_FOUND, CORRUPTION, NOT_SUPPORTED, INVALID_ARGUMENT, IO_ERROR, ALREADY_PRESENT = range(1, 7)
RUNTIME_ERROR, NETWORK_ERROR, ILLEGAL_STATE, NOT_AUTHORIZED, ABORTED, REMOTE_ERROR = range(7, 13)
SERVICE_UNAVAILABLE, TIMED_OUT, UNINITIALIZED, CONFIGURATION_ERROR, INCOMPLETE = range(13, 18)
END_OF_FILE, CANCELLED, IMMUTABLE = range(18, 21)

_WORDS: Final = {
    NOT_FOUND: "Not found", CORRUPTION: "Corruption", NOT_SUPPORTED: "Not implemented",
    INVALID_ARGUMENT: "Invalid argument", IO_ERROR: "IO error", ALREADY_PRESENT: "Already present",
    RUNTIME_ERROR: "Runtime error", NETWORK_ERROR: "Network error", ILLEGAL_STATE: "Illegal state",
    NOT_AUTHORIZED: "Not authorized", ABORTED: "Aborted", REMOTE_ERROR: "Remote error",
    SERVICE_UNAVAILABLE: "Service unavailable", TIMED_OUT: "Timed out", UNINITIALIZED: "Uninitialized",
    CONFIGURATION_ERROR: "Configuration error", INCOMPLETE: "Incomplete", END_OF_FILE: "End of file",
    CANCELLED: "Cancelled", IMMUTABLE: "Immutable",
}
_CLASSES: Final = {
    NOT_FOUND: KuduNotFound, NOT_SUPPORTED: KuduNotSupported, INVALID_ARGUMENT: KuduInvalidArgument,
    TIMED_OUT: KuduTimedOut, NOT_AUTHORIZED: KuduNotAuthorized, ABORTED: KuduAborted,
}
# kudu-python gives these three their message alone; all others begin with the status.
_WITHOUT_WORD: Final = frozenset({NOT_FOUND, NOT_SUPPORTED, INVALID_ARGUMENT})


def status_word(code: int) -> str:
    """Return Kudu's name for a status code."""
    return _WORDS.get(code, "Unknown error")


def status_text(code: int, message: str) -> str:
    """Format a status as Kudu does."""
    return f"{status_word(code)}: {message}"


def cluster_error(code: int, message: str, **place: Any) -> ClusterError:
    """Return the exception for a status code and message."""
    text = message if code in _WITHOUT_WORD else status_text(code, message)
    return _CLASSES.get(code, ClusterError)(text, status=status_word(code), code=code, **place)


def is_denial(error: ClusterError) -> bool:
    """Return whether the user was denied access, which a tablet server reports as a remote error."""
    return error.code == NOT_AUTHORIZED or error.detail.startswith("Remote error: Not authorized")


def error_of(status: pb.AppStatusPB) -> ClusterError:
    """Return the exception for a status in a response."""
    return cluster_error(status.code, status.message)
