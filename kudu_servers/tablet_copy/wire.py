"""Converts the files, chunks and errors of a tablet copy to and from Kudu's messages (tserver/tablet_copy.proto). Pure.

Everything from a peer is validated before it is used: offsets against the file's length, lengths against limits, bytes
against their checksum, and a file's length against the one reported earlier.
"""
import re
import struct
from enum import IntEnum
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from kudu_storage._native.base import crc32c, field_prefix, varint_field
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.common.tablet_files import SUPERBLOCK, FileId, FileKind, block, segment
from kudu_storage.errors import BadFrame, CopyRefused, CopySessionLost, KuduStorageError, RemoteError
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.services import CallRefused

SERVICE: Final = "kudu.tserver.TabletCopyService"
# Kudu's --tablet_copy_transfer_chunk_size_bytes.
PIECE_BYTES_MAX: Final = 4 * MIB
# Longer than any uuid. It becomes a part of the session's id, which each call repeats.
REQUESTOR_BYTES_MAX: Final = 64
_EXTENSION: Final = 102
_BLOCK, _SEGMENT, _SUPERBLOCK = 1, 2, 3
_error_pb = pb.TabletCopyErrorPB
_data_id_pb = pb.DataIdPB
_extras_pb = pb.CopyExtrasPB
_fetched_pb = pb.FetchDataResponsePB
_CRC: Final = struct.Struct("<I")
_SIZE: Final = rb"([\x80-\xff]{0,3}[\x00-\x7f])"        # varints of 28 and 56 bits at most
_PLACE: Final = rb"([\x80-\xff]{0,7}[\x00-\x7f])"
_HEAD: Final = re.compile(rb"\x0a" + _SIZE + rb"\x08" + _PLACE + rb"\x12" + _SIZE)
_TAIL: Final = re.compile(rb"\x1d(.{4})\x20" + _PLACE, re.DOTALL)


class CopyCode(IntEnum):
    """TabletCopyErrorPB.Code."""

    UNKNOWN_ERROR = 1
    NO_SESSION = 2
    TABLET_NOT_FOUND = 3
    BLOCK_NOT_FOUND = 4
    WAL_SEGMENT_NOT_FOUND = 5
    INVALID_TABLET_COPY_REQUEST = 6
    IO_ERROR = 7


class Status(IntEnum):
    """The values of AppStatusPB.ErrorCode that a tablet copy source uses."""

    NOT_FOUND = 1
    CORRUPTION = 2
    INVALID_ARGUMENT = 4
    IO_ERROR = 5
    ILLEGAL_STATE = 9


# Errors that a new session may resolve.
_LOST: Final = frozenset({CopyCode.NO_SESSION, CopyCode.BLOCK_NOT_FOUND, CopyCode.WAL_SEGMENT_NOT_FOUND})


# -- errors ------------------------------------------------------------------------------------------------------------
def refusal(code: CopyCode, status: Status, text: str) -> CallRefused:
    """Return a tablet copy error for a handler to raise."""
    error = _error_pb(code=int(code))
    error.status.code, error.status.message = int(status), text
    return CallRefused(text, code=RpcCode.ERROR_APPLICATION, extensions={_EXTENSION: error.SerializeToString()})


def copy_error(error: RemoteError) -> KuduStorageError:
    """Map a source's ErrorStatusPB to a tablet copy error. An error from another layer is returned unchanged."""
    data = error.extensions.get(_EXTENSION)
    if data is None:
        return error
    try:
        found = _error_pb.FromString(data)
    except DecodeError:
        return BadFrame("the tablet copy source returned an error that cannot be parsed")
    kind = CopySessionLost if found.code in _LOST else CopyRefused
    return kind(f"the tablet copy source rejected the request: {found.status.message or error.detail}"[:1000],
                code=found.code)


# -- files -------------------------------------------------------------------------------------------------------------
def file_of(data_id: pb.DataIdPB) -> FileId:
    """The file that a DataIdPB names. Raises CallRefused."""
    has_block, has_segment = data_id.HasField("block_id"), data_id.HasField("wal_segment_seqno")
    if data_id.type == _BLOCK and has_block and not has_segment:
        return block(data_id.block_id.id)
    if data_id.type == _SEGMENT and has_segment and not has_block:
        return segment(data_id.wal_segment_seqno)
    if data_id.type == _SUPERBLOCK and not has_block and not has_segment:
        return SUPERBLOCK
    raise refusal(CopyCode.INVALID_TABLET_COPY_REQUEST, Status.INVALID_ARGUMENT,
                  "Invalid DataId: it must identify exactly one file")


def data_id_of(file: FileId) -> pb.DataIdPB:
    """Return the DataIdPB that identifies a file."""
    if file.kind is FileKind.SUPERBLOCK:
        return _data_id_pb(type=_SUPERBLOCK)
    if file.kind is FileKind.SEGMENT:
        return _data_id_pb(type=_SEGMENT, wal_segment_seqno=file.number)
    message = _data_id_pb(type=_BLOCK)
    message.block_id.id = file.number
    return message


def missing(file: FileId) -> CallRefused:
    """Return the error for a file that the session does not hold."""
    code = CopyCode.WAL_SEGMENT_NOT_FOUND if file.kind is FileKind.SEGMENT else CopyCode.BLOCK_NOT_FOUND
    return refusal(code, Status.NOT_FOUND, f"{file} not found")


def offer_of_results() -> bytes:
    """Return the field that is appended to a BeginTabletCopySessionResponsePB whose session holds WRITE_RESULTS."""
    return bytes(_extras_pb(has_write_results=True).SerializeToString())


def offers_results(begun: Any) -> bool:
    return bool(_extras_pb.FromString(begun.SerializePartialToString()).has_write_results)


# -- chunks ------------------------------------------------------------------------------------------------------------
class FileChunk(NamedTuple):
    """A chunk of a file, at an offset that the caller knows, and the file's total length."""

    data: bytes | memoryview
    total: int


def piece_bytes(length: int, offset: int, wanted: int) -> int:
    """Return how many of the `wanted` bytes at `offset` to send from a file of `length` bytes. Raises CallRefused."""
    if offset >= length:
        raise refusal(CopyCode.INVALID_TABLET_COPY_REQUEST, Status.INVALID_ARGUMENT,
                      f"Requested offset ({offset}) is beyond the data size ({length})")
    return min(length - offset, wanted if 0 < wanted < PIECE_BYTES_MAX else PIECE_BYTES_MAX)


def encode_piece(data: bytes, offset: int, total: int) -> tuple[bytes, bytes, bytes]:
    """Encode a FetchDataResponsePB as three buffers, without copying the data.

        0A <size> | 08 <offset> 12 <size> <data> 1D <crc32, 4 bytes> 20 <total>
    """
    head = varint_field(1, offset) + field_prefix(2, len(data))
    tail = b"\x1d" + _CRC.pack(crc32c(data)) + varint_field(4, total)
    return field_prefix(1, len(head) + len(data) + len(tail)) + head, data, tail


class Chunk(NamedTuple):
    """The fields of a DataChunkPB."""

    offset: int
    data: memoryview
    crc32: int
    total_data_length: int


def decode_piece(response: memoryview) -> Any:
    """The DataChunkPB of a FetchDataResponsePB. Raises DecodeError.

    With the field order of encode_piece, which is also Kudu's, the result is a Chunk whose data is not copied.
    """
    head = _HEAD.match(response)
    if head is not None:
        chunk_bytes, offset, data_bytes = map(_number, head.groups())
        end = head.end() + data_bytes
        tail = _TAIL.fullmatch(response[end:])
        if tail is not None and head.end(1) + chunk_bytes == len(response):
            return Chunk(offset, response[head.end():end], _CRC.unpack(tail[1])[0], _number(tail[2]))
    return _fetched_pb.FromString(response).chunk


def _number(varint: bytes) -> int:
    return sum((byte & 0x7F) << 7 * place for place, byte in enumerate(varint))


def check_piece(chunk: pb.DataChunkPB, file: FileId, offset: int, wanted: int, total: int | None) -> FileChunk:
    """Verify the DataChunkPB received for this range of a file. Raises CopyRefused.

    `total` is the file's length as reported earlier.
    """
    data = chunk.data
    wrong = None
    if chunk.offset != offset:
        wrong = f"data at offset {chunk.offset}"
    elif not 0 < len(data) <= wanted:
        wrong = f"{len(data)} bytes"
    elif offset + len(data) > chunk.total_data_length:
        wrong = f"{len(data)} bytes of a file of {chunk.total_data_length}"
    elif total is not None and chunk.total_data_length != total:
        wrong = f"a file length of {chunk.total_data_length} bytes instead of {total}"
    elif crc32c(data) != chunk.crc32:
        wrong = "bytes whose checksum does not match"
    if wrong is not None:
        raise CopyRefused(f"the tablet copy source sent {wrong} when asked for {wanted} bytes at offset {offset} of "
                          f"{file}")
    return FileChunk(data, chunk.total_data_length)
