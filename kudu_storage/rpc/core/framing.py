"""Parses and builds the frames of Kudu RPC. Pure: no socket, no clock, no policy.

A frame has the same layout in both directions (see docs/formats/krpc.md):
    u32 big-endian   number of bytes that follow
    varint           size of the header         then the header: RequestHeader or ResponseHeader
    varint           size of the main part      then the message, followed by its sidecars

- A length is compared with its limit before memory is allocated for it, and memory grows only as bytes arrive.
- Parsed frames are memoryviews of the receive buffer, which is reused only when no view is left. So they stay valid,
  but each keeps its entire buffer alive: copy a small one to keep it.
- Encoding copies no message above COPY_BYTES_MAX. It returns a list of buffers to be written in order.
- rpc_frames.pyx splits and assembles frames, and parses headers in their canonical encoding. The code here parses any
  other header with protobuf, and words the errors.
- Any input results in frames or in BadFrame, never in another exception.
"""
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from kudu_storage._native.base import bytes_field
from kudu_storage.common.limits import RPC_SIDECARS_MAX
from kudu_storage.common.protos import pb
from kudu_storage.common.varint import encode_varint as _plain_varint
from kudu_storage.errors import BadFrame, FrameTooLarge, InvalidArgument
from kudu_storage.rpc.core._native import (
    COPY_BYTES_MAX,
    Frame,
    FrameReader,
    encode_control,
    encode_request,
    encode_response,
    size_bytes,
)
from kudu_storage.rpc.core.values import Buffer, Payload

__all__ = ["CALL_ID_MAX", "CONNECTION_CONTEXT_CALL_ID", "COPY_BYTES_MAX", "NEGOTIATE_CALL_ID", "Buffer", "ErrorStatus",
           "Frame", "FrameReader", "Method", "Payload", "RequestFrame", "ResponseFrame", "encode_control",
           "encode_error", "encode_request", "encode_response", "encode_varint", "parse_error", "parse_request",
           "parse_response", "parse_response_header", "size_bytes", "split_sidecars"]

NEGOTIATE_CALL_ID: Final = -33
CONNECTION_CONTEXT_CALL_ID: Final = -3
CALL_ID_MAX: Final = 2**31 - 1

_request_header = pb.RequestHeader
_response_header = pb.ResponseHeader
_NONE: Final[tuple[memoryview, ...]] = ()


class RequestFrame(NamedTuple):
    """A parsed request. As in Kudu, a `timeout_ms` of 0 means no timeout."""

    call_id: int
    service: str
    method: str
    timeout_ms: int
    required_flags: Sequence[int]
    request_id: "pb.RequestIdPB | None"
    message: memoryview
    sidecars: tuple[memoryview, ...]


class ResponseFrame(NamedTuple):
    """A parsed response. The message of an error response is an ErrorStatusPB."""

    call_id: int
    is_error: bool
    message: memoryview
    sidecars: tuple[memoryview, ...]


def _read_varint(buffer: Buffer, at: int, end: int) -> tuple[int, int]:
    """Return a varint of at most 32 bits, and the offset after it."""
    value = shift = 0
    while at < end and shift < 35:
        byte = buffer[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            if value >> 32:
                break
            return value, at
        shift += 7
    raise BadFrame("a length in the RPC frame is truncated or exceeds 32 bits")


def parse_request(frame: Frame) -> RequestFrame:
    """The request in a frame. Raises BadFrame."""
    try:
        header = _request_header.FromString(frame.header)
    except DecodeError as error:
        raise BadFrame(f"cannot parse the RPC request header: {error}") from None
    call_id: int = header.call_id
    if call_id < 0 or not header.HasField("call_id") or not header.HasField("remote_method"):
        raise BadFrame(f"the RPC request lacks a valid call id or a method (call id {call_id})")
    remote = header.remote_method
    try:
        service, method = remote.service_name, remote.method_name
    except UnicodeDecodeError:
        service = method = ""
    # Invalid UTF-8 is returned as bytes, or raises, depending on protobuf's version.
    if not service or not method or service.__class__ is not str or method.__class__ is not str:
        raise BadFrame("the RPC request's service or method name is missing or not valid UTF-8")
    message, sidecars = frame.main, _NONE
    if offsets := header.sidecar_offsets:
        message, sidecars = split_sidecars(message, offsets)
    request_id = None
    if header.HasField("request_id"):
        request_id = header.request_id
        if not request_id.IsInitialized():
            raise BadFrame("the RPC's request id lacks a required field")
    return RequestFrame(call_id, service, method, header.timeout_millis, header.required_feature_flags, request_id,
                        message, sidecars)


def parse_response(frame: Frame) -> ResponseFrame:
    """The response in a frame. Raises BadFrame."""
    header = parse_response_header(frame.header)
    message, sidecars = frame.main, _NONE
    if offsets := header.sidecar_offsets:
        message, sidecars = split_sidecars(message, offsets)
    return ResponseFrame(header.call_id, header.is_error, message, sidecars)


def parse_response_header(data: bytes) -> pb.ResponseHeader:
    """Parse a response header, which must have a call id."""
    try:
        header = _response_header.FromString(data)
    except DecodeError as error:
        raise BadFrame(f"cannot parse the RPC response header: {error}") from None
    if not header.HasField("call_id"):
        raise BadFrame("the RPC response has no call id")
    return header


def split_sidecars(main: memoryview, offsets: Sequence[int]) -> tuple[memoryview, tuple[memoryview, ...]]:
    """Return the message and its sidecars. Each part ends where the next one starts."""
    if len(offsets) > RPC_SIDECARS_MAX:
        raise FrameTooLarge(f"the RPC has {len(offsets)} sidecars; at most {RPC_SIDECARS_MAX} are allowed")
    bounds = [*offsets, len(main)]
    sidecars = []
    for first, end in pairwise(bounds):
        if end < first:
            raise BadFrame(f"an RPC sidecar has the invalid range {first} to {end} in a body of {len(main)} bytes")
        sidecars.append(main[first:end])
    return main[:bounds[0]], tuple(sidecars)


# -- encoding ----------------------------------------------------------------------------------------------------------
def encode_varint(value: int) -> bytes:
    """Encode a varint. As in protobuf, a negative number is its 64-bit two's complement."""
    return _plain_varint(value & 2**64 - 1)


class Method:
    """A method of an RPC service, with its encoded request header field. Create it once and use it on any connection.
    """

    __slots__ = ("encoded", "name", "service")

    def __init__(self, service: str, name: str) -> None:
        if not service or not name:
            raise InvalidArgument("an RPC method needs a service name and a method name")
        self.service = service
        """The name of the service."""
        self.name = name
        """The name of the method."""
        remote_method = bytes_field(1, service.encode()) + bytes_field(2, name.encode())
        self.encoded = bytes_field(6, remote_method)

    def __repr__(self) -> str:
        return f"{self.service}.{self.name}"


# -- ErrorStatusPB -----------------------------------------------------------------------------------------------------
class ErrorStatus(NamedTuple):
    """An ErrorStatusPB. Extensions (application errors) are kept as bytes, by number."""

    code: int
    message: str
    extensions: Mapping[int, bytes]
    unsupported_flags: tuple[int, ...]


def encode_error(call_id: int, code: int, message: str, extensions: Mapping[int, Buffer] | None = None,
                 unsupported_flags: Sequence[int] = ()) -> list[Buffer]:
    """Encode an error response."""
    body = bytes_field(1, message.encode("utf-8", "replace")) + b"\x10" + encode_varint(code)
    for flag in unsupported_flags:
        body += b"\x18" + encode_varint(flag)
    for number, data in (extensions or {}).items():
        body += bytes_field(number, data)
    return encode_response(call_id, body, is_error=True)


def parse_error(data: Buffer) -> ErrorStatus:
    """Parse an ErrorStatusPB by hand: an unknown code and unknown extensions are kept. Raises BadFrame."""
    # Kudu's servers omit the code when a service responds with an extension, as tablet copy does.
    code, message, flags = 1, "", []
    extensions: dict[int, bytes] = {}
    for number, value in _fields(bytes(data)):
        if isinstance(value, bytes):
            if number == 1:
                message = value.decode("utf-8", "replace")
            elif number >= 100:
                extensions[number] = extensions.get(number, b"") + value    # as protobuf merges a message sent twice
        elif number == 2:
            code = value
        elif number == 3:
            flags.append(value & 0xFFFFFFFF)
    return ErrorStatus(code, message, extensions, tuple(flags))


def _fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    at, end = 0, len(data)
    while at < end:
        tag, at = _read_varint(data, at, end)
        kind = tag & 7
        if kind == 0:
            value, at = _read_long_varint(data, at, end)
            yield tag >> 3, value
            continue
        if kind == 2:
            size, at = _read_varint(data, at, end)
        elif kind in (1, 5):
            size = 8 if kind == 1 else 4
        else:
            raise BadFrame(f"the RPC error status has a field of unknown wire type {kind}")
        if size > end - at:
            raise BadFrame("the RPC error status ends in the middle of a field")
        if kind == 2:
            yield tag >> 3, data[at:at + size]
        at += size


def _read_long_varint(data: bytes, at: int, end: int) -> tuple[int, int]:
    value = shift = 0
    while at < end and shift < 70:
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
        shift += 7
    raise BadFrame("a varint in the RPC frame is truncated")
