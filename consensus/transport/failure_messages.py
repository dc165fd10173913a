"""Describes, for log lines and status reports, why an RPC to a peer failed. Pure."""
import re
from typing import Final

from consensus.transport.codes import TabletError
from consensus.transport.wire import parse
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFrame, RpcError
from kudu_storage.rpc.connection import Reply

# An update's response has its error in the same field.
_response_pb = pb.VoteResponsePB
# All RPCs fail in the same ways, so the method's name is removed from the message.
_CALL: Final = re.compile(r"^kudu[\w.]+(:| on) ")
_SAYS: Final = {
    TabletError.WRONG_SERVER_UUID: "a server with a different UUID is running at the peer's address",
    TabletError.TABLET_NOT_FOUND: "the peer's server has no replica of this group",
}


def why_failed(outcome: Reply | RpcError) -> str:
    """Describe an RPC error, or a response that rejects the RPC."""
    if isinstance(outcome, RpcError):
        return _CALL.sub("", str(outcome))
    try:
        response = parse(_response_pb, outcome.message)
    except BadFrame as bad:
        return f"the peer sent an invalid response: {bad}"
    if not response.HasField("error"):
        return "the peer sent an invalid response"
    error = response.error
    said = str(error.status.message) or f"error {error.code}"
    return f"{_SAYS[error.code]}: {said}" if error.code in _SAYS else said
