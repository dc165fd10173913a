"""The errors with which a scan is rejected, with the codes that Kudu's clients act on. Pure."""
from typing import Any, Final

from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_storage.errors import CorruptionError, DiskError, NoSuchBlock
from kudu_storage.rpc import CallRefused, RpcCode

# The errors that reading a tablet's files can raise.
READ_ERRORS: Final = (CorruptionError, DiskError, NoSuchBlock, MemoryError)


def invalid(code: TabletError, text: str) -> TabletRefusal:
    """Return the error for an invalid request, which clients do not retry."""
    return TabletRefusal(code, AppStatus.INVALID_ARGUMENT, text)


def bad_spec(text: str) -> TabletRefusal:
    return invalid(TabletError.INVALID_SCAN_SPEC, text)


def busy(text: str) -> CallRefused:
    """Return the error after which clients retry the same request a little later."""
    return CallRefused(f"Service unavailable: {text}", code=RpcCode.ERROR_SERVER_TOO_BUSY)


def refusing(response_type: Any, refusal: TabletRefusal) -> bytes:
    """Return a serialized response with this error. Raises CallRefused where Kudu sends an RPC error instead."""
    if refusal.status is AppStatus.SERVICE_UNAVAILABLE \
            and refusal.code in (TabletError.THROTTLED, TabletError.UNKNOWN_ERROR):
        raise busy(refusal.text)
    response = response_type()
    refusal.fill(response.error)
    serialized: bytes = response.SerializeToString()
    return serialized
