"""The errors for writes that are rejected, in Kudu's codes. Clients act on the status: after ILLEGAL_STATE or ABORTED
they try another replica, and they retry on a server that is too busy.
"""
import asyncio
from typing import Final

from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_storage._native.base import system_us
from kudu_storage.common.hybrid_time import AHEAD_US_MAX, to_micros
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument, NotLeader, ProposalsFull, ReplicaClosed, Timeout
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.services import CallRefused, Request
from kudu_storage.table.marks import ALTERED
from kudu_storage.tablet.replica.replicated import timestamp_of
from kudu_storage.tablet.replica.replicated.admission import Unfit

_UNKNOWN, _MISMATCHED = TabletError.UNKNOWN_ERROR, TabletError.MISMATCHED_SCHEMA
# Other kinds are MISMATCHED_SCHEMA with INVALID_ARGUMENT.
_UNFIT: Final = {
    "bad_schema": (_UNKNOWN, AppStatus.INVALID_ARGUMENT),
    "column_ids": (TabletError.INVALID_SCHEMA, AppStatus.INVALID_ARGUMENT),
    "cut_off": (_MISMATCHED, AppStatus.CORRUPTION),
    "bad_indirect": (_MISMATCHED, AppStatus.CORRUPTION),
    "unknown_type": (_MISMATCHED, AppStatus.NOT_SUPPORTED),
    "numbers_used_up": (_MISMATCHED, AppStatus.ILLEGAL_STATE),
    "other_partition": (_UNKNOWN, AppStatus.NOT_FOUND),
    "too_many_rows": (_UNKNOWN, AppStatus.INVALID_ARGUMENT),
}


def unparsed(why: str) -> CallRefused:
    return CallRefused(f"Invalid argument: invalid parameter for call: {why}", code=RpcCode.ERROR_INVALID_REQUEST)


def unfit(why: Unfit) -> TabletRefusal | CallRefused:
    if why.kind == "unparsed":
        return unparsed(why.text)
    if why.kind == "forbidden":
        return CallRefused(f"Not authorized: {why.text}", code=RpcCode.FATAL_UNAUTHORIZED)
    return TabletRefusal(*_UNFIT.get(why.kind, (_MISMATCHED, AppStatus.INVALID_ARGUMENT)), why.text)


def altered() -> TabletRefusal:
    return TabletRefusal(_MISMATCHED, AppStatus.INVALID_ARGUMENT, ALTERED)


def stale(client: bytes, number: int) -> CallRefused:
    return CallRefused(f"Incomplete: Request with id {{ client_id: {client.decode('ascii', 'replace')!r} "
                       f"seq_no: {number} }} is stale.", code=RpcCode.ERROR_REQUEST_STALE)


def clock_unconfirmed() -> TabletRefusal:
    return throttled("the server has restarted or its time has jumped, and no master or peer has confirmed its clock")


def too_far_ahead() -> TabletRefusal:
    return TabletRefusal(_UNKNOWN, AppStatus.INVALID_ARGUMENT,
                         f"the propagated timestamp is over {AHEAD_US_MAX} us ahead of this server's clock")


def invalid(why: str) -> TabletRefusal:
    return TabletRefusal(_UNKNOWN, AppStatus.INVALID_ARGUMENT, why)


def unsupported(why: str) -> TabletRefusal:
    return TabletRefusal(_UNKNOWN, AppStatus.NOT_SUPPORTED, why)


def not_leader(uuid: str, role: str) -> TabletRefusal:
    return TabletRefusal(_UNKNOWN, AppStatus.ILLEGAL_STATE,
                         f"replica {uuid} is not leader of this config: current role {role}")


def not_running(why: str) -> TabletRefusal:
    return TabletRefusal(TabletError.TABLET_NOT_RUNNING, AppStatus.ILLEGAL_STATE, f"Tablet not RUNNING: {why}")


def throttled(why: str) -> TabletRefusal:
    return TabletRefusal(TabletError.THROTTLED, AppStatus.SERVICE_UNAVAILABLE, why)


def of_member(error: Exception) -> TabletRefusal:
    """Convert an error from a Member to Kudu's codes."""
    if isinstance(error, ProposalsFull):
        return throttled(f"rejecting write request: {error.detail}")
    if isinstance(error, ReplicaClosed):
        return not_running(error.detail)
    # A write that may be applied yet must not be sent again without a request id, so it is not ABORTED.
    status = AppStatus.TIMED_OUT if isinstance(error, Timeout) else \
        AppStatus.INVALID_ARGUMENT if isinstance(error, InvalidArgument) else \
        AppStatus.ILLEGAL_STATE if isinstance(error, NotLeader) else AppStatus.ABORTED
    return TabletRefusal(_UNKNOWN, status, str(error))


def refuse_write(request: Request, refusal: TabletRefusal) -> None:
    if refusal.code is TabletError.THROTTLED:
        request.fail(f"Service unavailable: {refusal.text}", RpcCode.ERROR_SERVER_TOO_BUSY)
        return
    response = pb.WriteResponsePB()
    refusal.fill(response.error)
    request.respond(response.SerializeToString())


def respond_after_commit_wait(request: Request, response: bytes) -> None:
    """Respond once this machine's clock has passed the write's timestamp (COMMIT_WAIT)."""
    ahead_us = min(to_micros(timestamp_of(response)) + 1 - system_us(), AHEAD_US_MAX)
    asyncio.get_running_loop().call_later(max(ahead_us, 0) / 1e6, request.set_result, response)
