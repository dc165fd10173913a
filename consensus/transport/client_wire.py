"""The RPCs between a replicated state machine and its clients. Pure.

Each group has a service of its own name. Numbers are little-endian.

    Propose     16 REQUEST_PREFIX | 16 client id | u64 sequence | u64 first incomplete | u64 known index | payload
    Query       payload
    ReadIndex   nothing
    Members     nothing; its outcome is a dict of their names and addresses
    Admin       a command's name and its arguments, as plain data (replica/admin_service.py)
    response    u64 log index | an outcome: one byte for its kind, and its data

A Propose request is logged as it is, so that every member learns its id with its payload. The errors of a replica, such
as NotLeader, are RPC errors. So they cannot be confused with an outcome, which comes from the state machine.
"""
import struct
from typing import Any, Final, NamedTuple

from kudu_storage.common.value_json import decode_value, encode_value
from kudu_storage.errors import BadFrame, ResultUnavailable
from kudu_storage.rpc.core.framing import Buffer, Method

# No encoding that people use begins like this: it is not UTF-8, and its last twelve bytes were drawn at random.
REQUEST_PREFIX: Final = bytes.fromhex("ff6b7372" "9d41c2e07a5bf3168e24d0b9")
REQUEST_HEADER: Final = struct.Struct("<16s16sQQQ")
_INDEX: Final = struct.Struct("<Q")
_BYTES, _VALUE, _ERROR = b"b", b"v", b"e"
# The outcome of a request that was not applied now, because the group may have forgotten an earlier attempt.
STALE: Final = b"s"
# The request at which each member hashes its state. It is always stale, so no release passes it to apply().
CHECK_REQUEST: Final = REQUEST_HEADER.pack(REQUEST_PREFIX, b"state hash check", 0, 1, 0)
# A stale request that does nothing. Logs that release 0.5.0 wrote can have it.
PROBE_REQUEST: Final = REQUEST_HEADER.pack(REQUEST_PREFIX, b"commit and apply", 0, 1, 0)


class Methods(NamedTuple):
    service: str
    propose: Method
    query: Method
    read_index: Method
    members: Method
    admin: Method
    compare: Method     # of another service, which is only for members (replica/comparison.py)


def methods_of(tablet_id: str) -> Methods:
    service = f"kudu_storage.ReplicaService.{tablet_id}"
    propose, query, read_index, members, admin = (
        Method(service, name) for name in ("Propose", "Query", "ReadIndex", "Members", "Admin"))
    return Methods(service, propose, query, read_index, members, admin,
                   Method(f"kudu_storage.MemberService.{tablet_id}", "Compare"))


def result_outcome(result: object) -> bytes:
    """Encode what the state machine has returned."""
    if type(result) is bytes:
        return _BYTES + result
    try:
        return _VALUE + encode_value(result)
    except Exception as error:      # No result may stop the members, whatever its methods raise.
        return error_outcome(ResultUnavailable(f"the request has run, but its result cannot be delivered: {error}"))


def error_outcome(error: BaseException) -> bytes:
    """Encode what the state machine has raised."""
    try:
        return _ERROR + encode_value(error)
    except Exception as unsent:
        return error_outcome(ResultUnavailable(f"the request has raised {type(error).__name__}, which cannot be "
                                               f"delivered: {unsent}"))


def encode_response(index: int, outcome: bytes = b"") -> bytes:
    return _INDEX.pack(index) + outcome


def decode_response(message: Buffer) -> tuple[int, bytes]:
    """Return the log index and the outcome. Raises BadFrame."""
    if len(message) < _INDEX.size:
        raise BadFrame(f"a replica's response has the invalid length of {len(message)} bytes")
    return _INDEX.unpack_from(message)[0], bytes(message[_INDEX.size:])


def result_of(outcome: bytes) -> Any:
    """Return or raise what the state machine did. Raises BadFrame too."""
    kind, data = outcome[:1], outcome[1:]
    if kind == _BYTES:
        return data
    if kind == _VALUE:
        return decode_value(data)
    if kind == _ERROR and isinstance(error := decode_value(data), Exception):
        raise error
    raise BadFrame(f"a replica's response has the unknown outcome {outcome[:20]!r}")
