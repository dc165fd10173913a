"""A file that holds one number, which is replaced with a single write and sync. Does blocking I/O.

Two records are written alternately, so a torn write leaves the other one. The intact one with the higher count is
valid:

    offset 0, 512   count u64, number u64, CRC-32 of both u32; little-endian
"""
from __future__ import annotations

import os
import struct
import zlib
from typing import Final

from kudu_storage._native.base.disk import Disk

_PLACES: Final = (0, 512)
_FIELDS: Final = struct.Struct("<QQ")
_RECORD_BYTES: Final = _FIELDS.size + 4


class NumberFile:
    """`number` is 0 while the file is missing or has no intact record. Use it from one thread at a time."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._count, self.number = _read(path)

    def write(self, number: int, disk: Disk, *, sync: bool = True) -> None:
        """Replace the number. After a DiskError, the file holds either the old or the new one."""
        count = self._count + 1
        data = _FIELDS.pack(count, number)
        fd = disk.open(self.path, os.O_WRONLY | os.O_CREAT)
        try:
            disk.write(fd, data + _checksum(data), _PLACES[count % 2], self.path)
            if sync:
                disk.sync(fd, self.path)
        finally:
            disk.close(fd)
        if count == 1 and sync:
            disk.sync_dir(os.path.dirname(self.path))
        self._count, self.number = count, number


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "little")


def _read(path: str) -> tuple[int, int]:
    try:
        with open(path, "rb") as file:
            data = file.read(_PLACES[1] + _RECORD_BYTES)
    except FileNotFoundError:
        return 0, 0
    records = [data[place:place + _RECORD_BYTES] for place in _PLACES]
    return max((_FIELDS.unpack_from(record) for record in records
                if record[_FIELDS.size:] == _checksum(record[:_FIELDS.size])), default=(0, 0))
