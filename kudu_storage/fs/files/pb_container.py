"""Protobuf containers: the files that hold consensus metadata, superblocks, instance files and block records.

    version 2:  0   8  "kuducntr"                      version 1: no checksum over the header; a record is
                8   4  version                                    4 n | n body | 4 crc of the length and the body
                12  4  crc of bytes 0..11
                then records until the end of the file:
                    4 n | 4 crc of those 4 bytes | n body | 4 crc of the body

Integers are little-endian, and checksums are plain CRC-32C. Record 0 describes the type of all others
(ContainerSupHeaderPB), so a container can be read without knowing its schema. See also docs/formats/metadata.md.

- A record is returned only if its length, checksums and position in the file are valid.
- A length from the file is checked against PB_RECORD_BYTES_MAX and the remaining bytes before it is used.
- A container is replaced atomically: it is written under a temporary name, synced, and then renamed.

Reads entire files, with blocking I/O. May not touch: sockets, tablets, logs.
"""
import os
import struct
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache, cached_property
from typing import Any, Final

lazy from google.protobuf.descriptor_pool import DescriptorPool
lazy from google.protobuf.message import Message
lazy from google.protobuf.message_factory import GetMessageClass

from kudu_storage._native.base import Disk, crc32c
from kudu_storage.common.limits import PB_RECORD_BYTES_MAX
from kudu_storage.common.protos import file_descriptor_set, missing_fields, pb
from kudu_storage.errors import BadFormat, CorruptionError, InvalidArgument, LimitExceeded, NotFound, Truncated
from kudu_storage.fs.files.encryption import cipher_of, content_offset, decrypted
from kudu_storage.fs.files.pb_records import HEADER_BYTES, MAGIC, OTHER_COPY, VERSION, RecordReader, parse_message
from kudu_storage.fs.files.pb_records import as_text as as_text
from kudu_storage.fs.files.presence import read_if_present
from kudu_storage.fs.files.replacement import replace_file

__all__ = ["PbContainer", "read_container", "read_single", "write_container", "write_single"]

_U32: Final = struct.Struct("<I")
_PLAINTEXT_TYPES: Final = ("kudu.InstanceMetadataPB", "kudu.DirInstanceMetadataPB")     # never encrypted, as in Kudu
_DESCRIPTIONS_MAX: Final = 32
_DESCRIPTION_BYTES_MAX: Final = 128 << 10
_descriptions: Final[dict[bytes, Any]] = {}     # it only grows, so threads need no lock


@dataclass(frozen=True)
class PbContainer:
    """A container in memory. Only a tolerant read sets `error`, to the problem after the last valid record."""

    path: str
    version: int
    size_bytes: int
    type_name: str                   # such as "kudu.consensus.ConsensusMetadataPB"
    descriptor_set: Any              # google.protobuf.FileDescriptorSet: the schema the writer had; do not change it
    records: list[bytes]             # serialized messages of that type, in file order
    offsets: list[int]               # where each record starts, then where the last one ends
    error: CorruptionError | None = None

    @cached_property
    def message_class(self) -> type[Message]:
        """The record type as the container's own descriptors define it. Raises BadFormat if they do not."""
        return _class_from_descriptors(self)

    def parse(self, record: bytes) -> Message:
        """Parse one record with the container's own schema. Raises BadFormat."""
        return parse_message(self.message_class, record, self.path)


# -- reading -----------------------------------------------------------------------------------------------------------
def read_container(path: str | os.PathLike[str], *, tolerant: bool = False) -> PbContainer:
    """Read and verify an entire container.

    With `tolerant`, corruption after the type's description is stored in `error`, and the records before it are
    returned. Raises NotFound, DiskError, ForeignFile, NewerVersion, BadChecksum, Truncated, LimitExceeded, BadFormat
    or MissingKey.
    """
    name = os.fspath(path)
    if (stored := read_if_present(name)) is None:
        raise NotFound("no such file", path=name)
    cipher = cipher_of(stored, name)
    return parse_container(decrypted(stored, cipher), name, tolerant=tolerant, start=content_offset(cipher))


def read_single[MessageT: Message](path: str | os.PathLike[str], message_class: type[MessageT], *,
                                   former_name: str | None = None) -> MessageT:
    """Read a container that must hold exactly one message of that type. Raises as `read_container` does.

    Args:
        former_name: The type's name in files of older releases. Kudu itself does not compare names.
    """
    container = read_container(path)
    expected = message_class.DESCRIPTOR.full_name
    if container.type_name not in (expected, former_name):
        raise BadFormat(f"the container holds {container.type_name}, not {expected}", path=container.path,
                        offset=HEADER_BYTES, advice="check that this is the file you meant")
    if not container.records:
        raise Truncated("the container ends before its message", path=container.path, offset=container.offsets[0],
                        intact="the description of its type is intact", advice=OTHER_COPY)
    if len(container.records) > 1:
        raise BadFormat(f"the container holds {len(container.records)} messages instead of one",
                        path=container.path, offset=container.offsets[1], advice="kudu-storage pbc dump shows them all")
    return parse_message(message_class, container.records[0], container.path, container.offsets[0])


def parse_container(data: bytes, path: str, *, tolerant: bool = False, start: int = 0) -> PbContainer:
    """Like `read_container`, for plaintext from `start` on. `path` is used only in error messages."""
    reader = RecordReader(data, path, start)
    offset = reader.offset
    header = _description(reader.record(), path, offset)
    records: list[bytes] = []
    offsets = [reader.offset]
    error: CorruptionError | None = None
    try:
        while reader.offset < len(data):
            records.append(reader.record())
            offsets.append(reader.offset)
    except CorruptionError as trouble:
        trouble.intact = _intact(len(records))
        if not tolerant:
            raise
        error = trouble
    return PbContainer(path, reader.version, len(data), as_text(header.pb_type), header.protos, records, offsets, error)


def _description(record: bytes, path: str, offset: int) -> Any:
    """Parse a ContainerSupHeaderPB. It is cached: thousands of files share one, and parsing it dominates their cost."""
    header = _descriptions.get(record)
    if header is None:
        header = parse_message(pb.ContainerSupHeaderPB, record, path, offset)
        if len(_descriptions) < _DESCRIPTIONS_MAX and len(record) <= _DESCRIPTION_BYTES_MAX:
            _descriptions[record] = header
    return header


def _intact(count: int) -> str | None:
    return None if count == 0 else "the message before it is intact" if count == 1 else \
        f"the {count} messages before it are intact"


def _class_from_descriptors(container: PbContainer) -> type[Message]:
    pool = DescriptorPool()
    try:
        for file in _imports_first(container.descriptor_set.file):
            pool.AddSerializedFile(file.SerializeToString())
        return GetMessageClass(pool.FindMessageTypeByName(container.type_name))
    except (TypeError, KeyError, ValueError) as error:
        raise BadFormat(f"the container's own description of {container.type_name} is not usable: {error}",
                        path=container.path, advice=OTHER_COPY) from None


def _imports_first(files: Iterable[Any]) -> list[Any]:
    """Sort file descriptors so that each follows its imports, as the descriptor pool requires. Kudu's are unsorted.

    This does not recurse, because the file controls the import depth. Cyclic imports come in any order, and the pool
    then reports them.
    """
    waiting = {file.name: file for file in files}
    ordered: list[str] = []
    started: set[str] = set()
    for name in waiting:
        stack = [name]
        while stack:
            top = stack[-1]
            if top in started:      # and all that it needs is done
                ordered.append(stack.pop())
            else:
                started.add(top)
                stack += [needed for needed in waiting[top].dependency if needed in waiting and needed not in started]
    return [waiting[name] for name in dict.fromkeys(ordered)]


# -- writing -----------------------------------------------------------------------------------------------------------
def write_single(path: str | os.PathLike[str], message: Message, *, durable: bool = True,
                 disk: Disk | None = None, mode: int | None = None) -> None:
    """Atomically replace `path` with a container of this one message.

    With `durable`, the bytes and the name are on disk on return. Raises DiskError, and then the old file stays.
    """
    write_container(path, message.DESCRIPTOR.full_name, [serialize(message)], durable=durable, disk=disk, mode=mode)


def write_container(path: str | os.PathLike[str], type_name: str, records: Iterable[bytes], *,
                    durable: bool = True, disk: Disk | None = None, mode: int | None = None) -> None:
    """Like `write_single`, for any number of serialized messages of one of our own types."""
    name = os.fspath(path)
    replace_file(name, container_bytes(type_name, records), durable=durable, disk=disk,
                 verbatim=type_name in _PLAINTEXT_TYPES, mode=mode)


def container_bytes(type_name: str, records: Iterable[bytes]) -> bytes:
    """Encode a version 2 container. Raises LimitExceeded for a message that no reader would accept."""
    return b"".join([_container_start(type_name), *map(record_bytes, records)])


@cache
def _container_start(type_name: str) -> bytes:
    """Return the bytes before the first record. They are cached, because they take longer to encode than a record."""
    header = MAGIC + _U32.pack(VERSION)
    description = pb.ContainerSupHeaderPB()
    description.protos.CopyFrom(file_descriptor_set(type_name))
    description.pb_type = type_name
    return b"".join([header, _U32.pack(crc32c(header)), record_bytes(serialize(description))])


def record_bytes(body: bytes) -> bytes:
    """A serialized message as a version 2 container stores it. Raises LimitExceeded."""
    if len(body) > PB_RECORD_BYTES_MAX:
        raise LimitExceeded(f"a message of {len(body)} bytes is above the limit of {PB_RECORD_BYTES_MAX}")
    length = _U32.pack(len(body))
    return b"".join((length, _U32.pack(crc32c(length)), body, _U32.pack(crc32c(body))))


def serialize(message: Message) -> bytes:
    """Serialize a message. Raises InvalidArgument, listing them, if required fields are not set."""
    if not message.IsInitialized():
        raise InvalidArgument(f"a {message.DESCRIPTOR.full_name} lacks required fields: "
                              + ", ".join(missing_fields(message)))
    return bytes(message.SerializeToString())
