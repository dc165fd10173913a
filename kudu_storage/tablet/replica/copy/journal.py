"""The journal of a tablet copy: a file beside the superblock that lists the downloaded blocks, so that it can resume.

    bytes  field
       12  "kuducopy", u32 version 1
       32  uuid of the source
        4  CRC-32C of these
    then for each block: 8 id at the source | 8 local id | 8 length | 4 CRC-32C of these

Integers are little-endian. Anything after the last intact record was being written at a crash.

- A record is durable when `add` returns, and its block was durable before.
- The name has Kudu's infix for temporary files, so a Kudu server that starts here removes it and aborts the copy.
"""
import os
import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from kudu_storage._native.base import Disk, crc32c
from kudu_storage.fs.files.layout import TEMPORARY_INFIX
from kudu_storage.fs.files.presence import read_if_present
from kudu_storage.fs.files.replacement import replace_file

_HEAD: Final = struct.Struct("<8sI32s")
_RECORD: Final = struct.Struct("<QQQ")
_CRC: Final = struct.Struct("<I")
_MAGIC: Final = b"kuducopy"


class KeptBlock(NamedTuple):
    """A completely downloaded block. `id` is its block id on the destination."""

    id: int
    length: int


class CopyJournal:
    """The journal of one copy. Not thread-safe. Does blocking I/O."""

    def __init__(self, superblock_path: str, disk: Disk) -> None:
        self.path = f"{superblock_path}{TEMPORARY_INFIX}.copy"
        self.source = ""
        self.blocks: dict[int, KeptBlock] = {}      # by the source's ids
        self._disk = disk
        self._size_bytes = 0

    def load(self) -> bool:
        """Load an earlier copy's journal. Returns False if there is no readable one. Raises DiskError."""
        self.blocks = {}
        data = read_if_present(self.path, "the tablet copy journal") or b""
        begin = _HEAD.size + _CRC.size
        if len(data) < begin or _CRC.unpack_from(data, _HEAD.size)[0] != crc32c(data[:_HEAD.size]):
            return False
        magic, version, source = _HEAD.unpack_from(data)
        if (magic, version) != (_MAGIC, 1):
            return False
        self.source = source.decode("latin-1")
        self._size_bytes = begin
        self._load_records(data)
        return True

    def _load_records(self, data: bytes) -> None:
        size = _RECORD.size + _CRC.size
        for at in range(self._size_bytes, len(data) - size + 1, size):
            if _CRC.unpack_from(data, at + _RECORD.size)[0] != crc32c(data[at:at + _RECORD.size]):
                return
            source_id, block_id, length = _RECORD.unpack_from(data, at)
            self.blocks[source_id] = KeptBlock(block_id, length)
            self._size_bytes = at + size

    def begin(self, source: str) -> None:
        """Durably start an empty journal for a copy from the server `source`."""
        head = _HEAD.pack(_MAGIC, 1, source.encode("latin-1"))
        replace_file(self.path, head + _CRC.pack(crc32c(head)), disk=self._disk, verbatim=True)
        self.source, self.blocks, self._size_bytes = source, {}, len(head) + _CRC.size

    def add(self, blocks: Iterable[tuple[int, KeptBlock]]) -> None:
        """Durably record blocks, keyed by their ids at the source."""
        found = dict(blocks)
        records = [_RECORD.pack(source_id, *kept) for source_id, kept in found.items()]
        data = b"".join(record + _CRC.pack(crc32c(record)) for record in records)
        descriptor = self._disk.open(self.path, os.O_WRONLY)
        try:
            self._disk.write(descriptor, data, self._size_bytes, self.path)
            self._disk.sync(descriptor, self.path)
        finally:
            self._disk.close(descriptor)
        self._size_bytes += len(data)
        self.blocks.update(found)

    def remove(self) -> None:
        """Remove the journal, because the copy is complete or aborted."""
        if os.path.exists(self.path):
            self._disk.unlink(self.path)
        self.blocks = {}
