"""The retry policy: maps the error of a failed attempt to the next action. Pure.

Like Kudu's clients, it recognizes a deposed leader by the status alone (ILLEGAL_STATE, ABORTED), because servers give
no better code for it.
"""
from enum import Enum
from typing import Final

from kudu_storage.client.cluster import statuses
from kudu_storage.errors import (
    BadFrame,
    CallTimeout,
    ConnectionClosed,
    ConnectionLost,
    NegotiationFailed,
    RemoteError,
    RpcBackpressure,
    RpcError,
    ServerTooBusy,
    ServerUnavailable,
    TokenRefused,
)


class Next(Enum):
    """What to do after an attempt."""

    FAIL = "report the error to the caller"
    AGAIN = "wait, then ask the same server again"
    OTHER_LEADER = "this server does not lead: ask the one that does"
    OTHER_SERVER = "this server cannot be reached: ask another replica, and the master where they are"
    LOOK_UP = "the tablet is not there: ask the master where it is"
    AUTHENTICATE = "get a new token for this user, then ask again"
    AUTHORIZE = "get a new token for this table, then ask again"
    REOPEN = "the scanner is gone: open another one"


# ErrorStatusPB.RpcErrorCodePB
INVALID_AUTHENTICATION_TOKEN: Final = 16
INVALID_AUTHORIZATION_TOKEN: Final = 17
# kudu.tserver.TabletServerErrorPB.Code
MISMATCHED_SCHEMA, TABLET_NOT_FOUND, SCANNER_EXPIRED, TABLET_NOT_RUNNING = 5, 6, 7, 12
NOT_THE_LEADER, WRONG_SERVER_UUID, THROTTLED, TABLET_FAILED = 15, 16, 19, 20
# kudu.master.MasterErrorPB.Code
MASTER_NOT_INITIALIZED, MASTER_NOT_THE_LEADER = 6, 7

_SERVER: Final = {
    TABLET_NOT_FOUND: Next.LOOK_UP, SCANNER_EXPIRED: Next.REOPEN, TABLET_NOT_RUNNING: Next.OTHER_SERVER,
    NOT_THE_LEADER: Next.OTHER_LEADER, WRONG_SERVER_UUID: Next.LOOK_UP, THROTTLED: Next.AGAIN,
    TABLET_FAILED: Next.OTHER_SERVER,
}
_STATUS: Final = {
    statuses.ILLEGAL_STATE: Next.OTHER_LEADER, statuses.ABORTED: Next.OTHER_LEADER,
    statuses.SERVICE_UNAVAILABLE: Next.AGAIN,
    # A new leader of Kudu says this of a retry if it is still preparing the attempt that it received as a follower.
    statuses.ALREADY_PRESENT: Next.AGAIN,
}


def after_call(error: RpcError) -> Next:
    """Return the action after an RPC-level error: there was no response, or an ErrorStatusPB in its place."""
    if isinstance(error, RemoteError):
        if error.code == INVALID_AUTHENTICATION_TOKEN:
            return Next.AUTHENTICATE
        if error.code == INVALID_AUTHORIZATION_TOKEN:
            return Next.AUTHORIZE
        return Next.AGAIN if isinstance(error, ServerTooBusy | ServerUnavailable) else Next.FAIL
    if isinstance(error, RpcBackpressure):
        return Next.AGAIN
    if isinstance(error, TokenRefused):
        return Next.AUTHENTICATE
    if isinstance(error, NegotiationFailed):
        if error.code == INVALID_AUTHENTICATION_TOKEN:      # the CA that came with the token has expired
            return Next.AUTHENTICATE
        # The caller must fix TlsRequired and AuthenticationRefused. An aborted handshake is the server's fault.
        return Next.OTHER_SERVER if type(error) is NegotiationFailed else Next.FAIL
    if isinstance(error, ConnectionLost | CallTimeout | ConnectionClosed):
        return Next.OTHER_SERVER
    return Next.OTHER_SERVER if isinstance(error, BadFrame) else Next.FAIL


def after_tablet_error(code: int, status: int) -> Next:
    """Return the action after a TabletServerErrorPB with this code and status code."""
    return _SERVER.get(code) or _STATUS.get(status, Next.FAIL)


def after_master_error(code: int, status: int) -> Next:
    """Return the action after a MasterErrorPB with this code and status code."""
    if code in (MASTER_NOT_INITIALIZED, MASTER_NOT_THE_LEADER):
        return Next.OTHER_LEADER
    return Next.AGAIN if status == statuses.SERVICE_UNAVAILABLE else Next.FAIL
