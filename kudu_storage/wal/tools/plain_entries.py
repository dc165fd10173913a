"""The columns that an export has for plain entries, which hold a program's own payloads. Pure.

    time               the wall-clock part of the timestamp
    request_id         CLIENT:SEQUENCE if a client of a RaftReplica proposed the entry; a retry has the same id
    payload            the bytes that the program appended, or that its state machine receives
    payload_encoding   only in text formats: "text" for UTF-8 without NUL, otherwise "base64"
"""
import base64
import struct
from typing import Final

from kudu_storage.common.hybrid_time import time_text, to_micros
from kudu_storage.common.protos import pb
from kudu_storage.schema import types
from kudu_storage.schema.schema import ColumnSchema

# Negative, so that they differ from the ids of a table's columns.
_TIME, _REQUEST_ID, _PAYLOAD, _ENCODING = range(-1, -5, -1)
# What precedes a client's payload. consensus/transport/client_wire.py defines it, but lies above this package.
_REQUEST_PREFIX: Final = bytes.fromhex("ff6b7372" "9d41c2e07a5bf3168e24d0b9")
_REQUEST_HEADER: Final = struct.Struct("<16x16sQ16x")


def entry_columns(*, as_text: bool) -> dict[int, ColumnSchema]:
    """Return the columns by id, for a text format or for one that has binary values."""
    kinds = {_TIME: ("time", "STRING" if as_text else "UNIXTIME_MICROS"), _REQUEST_ID: ("request_id", "STRING"),
             _PAYLOAD: ("payload", "STRING" if as_text else "BINARY")}
    if as_text:
        kinds[_ENCODING] = ("payload_encoding", "STRING")
    return {key: ColumnSchema(name, types.BY_NAME[kind], nullable=True) for key, (name, kind) in kinds.items()}


def entry_cells(message: pb.ReplicateMsg, *, as_text: bool) -> dict[int, bytes | None]:
    """Return a plain entry's cells for entry_columns()."""
    payload, request_id = message.noop_request.payload_for_tests, None
    if payload.startswith(_REQUEST_PREFIX) and len(payload) >= _REQUEST_HEADER.size:
        client, sequence = _REQUEST_HEADER.unpack_from(payload)
        payload, request_id = payload[_REQUEST_HEADER.size:], f"{client.hex()}:{sequence}".encode()
    if not as_text:
        return {_TIME: to_micros(message.timestamp).to_bytes(8, "little"), _REQUEST_ID: request_id, _PAYLOAD: payload}
    is_text = _is_text(payload)
    return {_TIME: time_text(message.timestamp).encode(), _REQUEST_ID: request_id,
            _PAYLOAD: payload if is_text else base64.b64encode(payload), _ENCODING: b"text" if is_text else b"base64"}


def _is_text(payload: bytes) -> bool:
    try:
        return "\0" not in payload.decode()
    except UnicodeDecodeError:
        return False
