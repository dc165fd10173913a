"""Parses the header and the records of a protobuf container, whose layout is in pb_container.py. Pure."""
import struct
from typing import Final

lazy from google.protobuf.message import DecodeError, Message

from kudu_storage._native.base import crc32c
from kudu_storage.common.limits import PB_RECORD_BYTES_MAX
from kudu_storage.common.protos import missing_fields
from kudu_storage.errors import BadChecksum, BadFormat, ForeignFile, LimitExceeded, NewerVersion, Truncated

MAGIC: Final = b"kuducntr"
VERSION: Final = 2
# Kudu refuses files shorter than a version 2 header, version 1 files too: those have at least one record.
HEADER_BYTES: Final = 16
OTHER_COPY: Final = "another replica's copy of the tablet, or a backup of this file"
_U32: Final = struct.Struct("<I")


class RecordReader:
    """Iterates over the records of one container. `offset` is the start of the next, and advances only over intact
    records. The container begins at `start`, after the header of a file that was decrypted.
    """

    def __init__(self, data: bytes, path: str, start: int = 0) -> None:
        self.data = data
        self.path = path
        self.version = self._header(start)
        self.offset = start + (HEADER_BYTES if self.version >= 2 else HEADER_BYTES - _U32.size)

    def _header(self, start: int) -> int:
        data = self.data[start:start + HEADER_BYTES]
        if not any(data):
            raise Truncated("the container was never written: it is empty or all zeros", path=self.path, offset=0,
                            advice=OTHER_COPY)
        if not data.startswith(MAGIC) and not (len(data) < len(MAGIC) and MAGIC.startswith(data)):
            if start:
                raise undecryptable(self.path)
            raise ForeignFile(f"not a protobuf container: it starts with {data[:len(MAGIC)]!r} instead of {MAGIC!r}",
                              path=self.path, offset=0, advice="check that this is the file you meant")
        if len(data) < HEADER_BYTES:
            raise Truncated(f"the container has {len(data)} bytes, but its header alone needs {HEADER_BYTES}",
                            path=self.path, offset=len(data), advice=OTHER_COPY)
        version: int = _U32.unpack_from(data, len(MAGIC))[0]
        # Before the checksum: a later version may have moved or dropped it.
        if version > VERSION:
            raise NewerVersion(f"container version {version} is newer than {VERSION}", path=self.path,
                               offset=len(MAGIC),
                               advice="a newer version of kudu-storage, or check the disk: a corrupt version field "
                                      "looks the same")
        if version < 1:
            raise BadFormat(f"container version {version} does not exist", path=self.path, offset=len(MAGIC),
                            advice=OTHER_COPY)
        if version >= 2:
            self._compare(crc32c(data[:12]), start + 12, "header")
        return version

    def record(self) -> bytes:
        """Return the next record's body. Raises Truncated, BadChecksum or LimitExceeded, leaving the offset unchanged.
        """
        start = self.offset
        prefix = 8 if self.version >= 2 else 4
        self._require(start, prefix, "the length of the next message")
        if self.version >= 2:
            # The eight bytes first: looking to the end of the file at each record would take quadratic time.
            if not any(self.data[start:start + 8]) and self.data.count(0, start) == len(self.data) - start:
                raise Truncated("only zeros follow: the message was never written", path=self.path, offset=start,
                                advice=OTHER_COPY)
            self._compare(crc32c(self.data[start:start + 4]), start + 4, "message length", start)
        size: int = _U32.unpack_from(self.data, start)[0]
        if size > PB_RECORD_BYTES_MAX:
            raise LimitExceeded(f"a message of {size} bytes is above the limit of {PB_RECORD_BYTES_MAX}",
                                path=self.path, offset=start, advice=OTHER_COPY)
        body, end = start + prefix, start + prefix + size
        self._require(body, size + 4, f"a message of {size} bytes and its checksum", start)
        covered = self.data[body:end]
        seed = 0 if self.version >= 2 else crc32c(self.data[start:body])
        self._compare(crc32c(covered, seed), end, "message", start)
        self.offset = end + 4
        return covered

    def _require(self, offset: int, size: int, what: str, start: int | None = None) -> None:
        left = len(self.data) - offset
        if left < size:
            raise Truncated(f"the file ends {size - left} bytes before the end of {what}", path=self.path,
                            offset=offset if start is None else start, advice=OTHER_COPY)

    def _compare(self, actual: int, offset: int, what: str, start: int | None = None) -> None:
        stored: int = _U32.unpack_from(self.data, offset)[0]
        if stored != actual:
            raise BadChecksum(f"{what} checksum mismatch (stored {stored:#010x}, computed {actual:#010x})",
                              path=self.path, offset=0 if start is None else start,
                              advice=OTHER_COPY)


def parse_message[MessageT: Message](cls: type[MessageT], data: bytes, path: str,
                                     offset: int | None = None) -> MessageT:
    message: MessageT = cls()
    try:
        message.ParseFromString(data)
    except DecodeError as error:
        raise BadFormat(f"not a {cls.DESCRIPTOR.full_name}: {error}", path=path, offset=offset,
                        advice=OTHER_COPY) from None
    if not message.IsInitialized():
        missing = ", ".join(missing_fields(message))
        raise BadFormat(f"a {cls.DESCRIPTOR.full_name} lacks required fields: {missing}", path=path, offset=offset,
                        advice=OTHER_COPY)
    return message


def undecryptable(path: str) -> ForeignFile:
    """Return the error for an encrypted file whose plaintext does not start with the expected magic number."""
    return ForeignFile("the server key does not decrypt this file to the expected format: it is from another server "
                       "or from before a key rotation, or it is corrupt", path=path, offset=0)


def as_text(value: str | bytes) -> str:
    """Return a `string` field as str. proto2 allows invalid UTF-8, for which protobuf returns bytes."""
    return value.decode("utf-8", "surrogateescape") if isinstance(value, bytes) else value
