"""The file of a state machine's snapshot, beside the log: replaced durably. Does blocking I/O.

    bytes  what
        8  "kuduraft"
        4  version: 3 for a directory, 2 if clients have sent requests, and otherwise 1
        8  term     \\  of the last operation that is in it
        8  index    /
        4  bytes of the configuration that was committed then, a RaftConfigPB
        8  bytes of the state
        4  CRC-32C of all of that
        .  the configuration, the state
        4  CRC-32C of these
From version 2 on, the state begins with the 8-byte size of the table of requests (request_table.pyx), and that table.
In version 3, the rest of the state is the list of the directory's files (manifest.py).
Numbers are little-endian. Log GC may remove the operations up to `index`, but only once the file is durable.
"""
import os
import secrets
import struct
from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple

from consensus.replica.manifest import Manifest, decode_manifest, encode_manifest
from kudu_storage._native.base import crc32c
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.opid import OpId
from kudu_storage.errors import BadChecksum, DiskError, ForeignFile, LimitExceeded, NewerVersion, Truncated
from kudu_storage.fs import Disk
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.encryption import FileCipher, read_content
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.files.replacement import replace_file

_MAGIC: Final = b"kuduraft"
_HEAD: Final = struct.Struct("<8sIqqIQ")
_SIZE: Final = struct.Struct("<Q")
_CRC: Final = struct.Struct("<I")
CONFIG_BYTES_MAX: Final = 1 << 20


class StateSnapshot(NamedTuple):
    """A state machine's state as of an operation."""

    last: OpId
    config: bytes
    data: bytes
    requests: bytes = b""
    manifest: Manifest | None = None        # in place of `data`


def encode(snapshot: StateSnapshot) -> bytes:
    version = 3 if snapshot.manifest is not None else 2 if snapshot.requests else 1
    requests = b"" if version == 1 else _SIZE.pack(len(snapshot.requests)) + snapshot.requests
    state = snapshot.data if snapshot.manifest is None else encode_manifest(snapshot.manifest)
    head = _HEAD.pack(_MAGIC, version, *snapshot.last, len(snapshot.config), len(requests) + len(state))
    body = b"".join((snapshot.config, requests, state))
    return b"".join((head, _CRC.pack(crc32c(head)), body, _CRC.pack(crc32c(body))))


def write_snapshot(path: str, snapshot: StateSnapshot, disk: Disk) -> None:
    """Raises DiskError."""
    replace_file(path, encode(snapshot), disk=disk)


def read_snapshot(path: str) -> StateSnapshot | None:
    """Return the stored snapshot, or None if there is none. Raises CorruptionError or DiskError."""
    return decode(read_bytes(path), path) if exists(path) else None


def read_bytes(path: str) -> bytes:
    """Return the file's contents. Raises DiskError."""
    try:
        return read_content(path)
    except OSError as error:
        raise DiskError(f"cannot read the snapshot: {error.strerror}", path=path) from error


def decode(data: bytes, path: str | None = None) -> StateSnapshot:
    """The snapshot in a file's bytes. Raises CorruptionError."""
    size = _HEAD.size
    if len(data) < size + 4:
        raise Truncated(f"the snapshot is truncated: its {len(data)} bytes are less than a header", path=path)
    magic, version, term, index, config_bytes, data_bytes = _HEAD.unpack_from(data)
    if magic != _MAGIC:
        raise ForeignFile("the file is not a state machine snapshot", path=path)
    if version not in (1, 2, 3):
        raise NewerVersion(f"the snapshot has format version {version}; this release supports only versions 1 to 3",
                           path=path)
    if _CRC.unpack_from(data, size)[0] != crc32c(data[:size]):
        raise BadChecksum("the snapshot is corrupt: the checksum of its header does not match", path=path, offset=0)
    if config_bytes > CONFIG_BYTES_MAX:
        raise LimitExceeded(f"the Raft config in the snapshot is too large: {config_bytes} bytes", path=path)
    begin, end = size + 4, size + 4 + config_bytes + data_bytes
    if len(data) != end + 4:
        raise Truncated(f"the snapshot has {len(data)} bytes, but its header specifies {end + 4}", path=path)
    if _CRC.unpack_from(data, end)[0] != crc32c(data[begin:end]):
        raise BadChecksum("the snapshot is corrupt: the checksum of its contents does not match",
                          path=path, offset=begin)
    table_begin = table_end = begin + config_bytes
    if version >= 2:
        table_begin += _SIZE.size
        table_end = table_begin + int.from_bytes(data[table_end:table_begin], "little")
        if table_end > end:
            raise Truncated("the snapshot is too short for its table of requests", path=path)
    snapshot = StateSnapshot(OpId(term, index), data[begin:begin + config_bytes], data[table_end:end],
                             data[table_begin:table_end])
    return snapshot._replace(data=b"", manifest=decode_manifest(snapshot.data, path)) if version == 3 else snapshot


def snapshot_path(directory: str, tablet_id: str) -> str:
    return kinds.SNAPSHOT.path(directory, tablet_id)


# A temporary file that collects the chunks of an incoming snapshot, so that they are not held in memory.
# It need not survive a crash: a file left by an earlier process is overwritten. The event loop touches no file. An
# encrypted replica gives each chunk a key that exists only in memory, because an offset can be written again.
class SpoolFile:
    """Implements consensus.transport.snapshot_transfer.Spool. One call at a time."""

    def __init__(self, path: str, disk: Disk, *, is_encrypted: bool = False) -> None:
        self.path = path
        self._disk = disk
        self._is_encrypted = is_encrypted
        self._ciphers: dict[int, FileCipher] = {}       # by the offsets of the chunks, in ascending order

    async def write(self, offset: int, data: bytes) -> None:
        """Write at `offset`, and discard whatever followed it."""
        await in_thread(partial(self._write, offset, data))

    async def read(self) -> bytes:
        return bytes(await in_thread(self._read))

    async def clear(self) -> None:
        await in_thread(self._clear)

    def _write(self, offset: int, data: bytes) -> None:
        if self._is_encrypted:
            self._ciphers = {start: cipher for start, cipher in self._ciphers.items() if start < offset}
            self._ciphers[offset] = FileCipher(secrets.token_bytes(32))
            data = self._ciphers[offset].apply(data, 0)
        descriptor = self._disk.open(self.path, os.O_WRONLY | os.O_CREAT)
        try:
            self._disk.truncate(descriptor, offset)
            self._disk.write(descriptor, data, offset, self.path)
        finally:
            self._disk.close(descriptor)

    def _read(self) -> bytes:
        try:
            with open(self.path, "rb") as file:
                if not self._is_encrypted:
                    return file.read()
                chunks = pairwise([*self._ciphers, os.fstat(file.fileno()).st_size])
                return b"".join(self._ciphers[start].apply(file.read(max(end - start, 0)), 0) for start, end in chunks)
        except OSError as error:
            raise DiskError(f"cannot read the snapshot received from the leader: {error.strerror}",
                            path=self.path) from error

    def _clear(self) -> None:
        if os.path.exists(self.path):
            self._disk.unlink(self.path)
