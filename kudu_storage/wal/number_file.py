"""A file that holds one number, which is replaced with a single write and sync. Does blocking I/O.

Two records are written alternately, so a torn write leaves the other one. The intact one with the higher count is
valid:

    offset 0, 512   count u64, number u64, CRC-32 of both u32; little-endian
    offset 20, 532  version u32, CRC-32 of the count, the number and the version u32; absent before 0.7.0
    offset 1024     optional: size u32, details, CRC-32 of the valid record's count and number and of the details u32
"""
import contextlib
import os
import struct
import zlib
from typing import Final

from kudu_storage._native.base import Disk, is_on_btrfs, write_in_place
from kudu_storage.common.disk_errors import disk_error
from kudu_storage.errors import DiskError, NewerVersion
from kudu_storage.fs.files.presence import exists

_PLACES: Final = (0, 512)
_FIELDS: Final = struct.Struct("<QQ")
_RECORD_BYTES: Final = _FIELDS.size + 4
_VERSION: Final = 1
_DETAILS_PLACE: Final = 1024
_BLOCK_BYTES: Final = 4096


class NumberFile:
    """`number` is 0 while the file is missing or has no intact record. Use it from one thread at a time.

    `details` are the bytes that were written with this number. They are empty if a crash has torn them.
    Reading raises DiskError or NewerVersion.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self._count, self.number, self._former, self.details = _read(path)

    @property
    def is_intact(self) -> bool:
        return self._count > 0

    @property
    def highest(self) -> int:
        """The highest number that the file can yield if a record becomes corrupt.

        It is above `number` if a crash has interrupted the write of a lower number. The next write() corrects that.
        """
        return max(self.number, self._former)

    def write(self, number: int, disk: Disk, *, sync: bool = True, details: bytes = b"") -> None:
        """Replace the number, which needs no free space unless it is the first.

        After a DiskError, the file holds either the old or the new one. A file that did not exist is removed again.
        """
        is_new = not self._count and not exists(self.path, follow_symlinks=False)
        try:
            self._write(number, disk, sync, details)
            if sync and self.highest > number:
                self._write(number, disk, sync, details)
        except DiskError:
            if is_new:
                with contextlib.suppress(DiskError):
                    disk.unlink(self.path)
                    disk.sync_dir(os.path.dirname(self.path))
            raise

    def clear(self, disk: Disk) -> None:
        """Durably empty the file. Raises DiskError."""
        fd = disk.open(self.path, os.O_WRONLY)
        try:
            disk.truncate(fd, 0)
            disk.sync(fd, self.path)
        finally:
            disk.close(fd)
        self._count, self.number, self._former, self.details = 0, 0, 0, b""

    def _write(self, number: int, disk: Disk, sync: bool, details: bytes) -> None:
        count = self._count + 1
        data = _FIELDS.pack(count, number)
        fd = disk.open(self.path, os.O_WRONLY | os.O_CREAT)
        try:
            if count == 1 and is_on_btrfs(fd) and write_in_place(fd):
                disk.allocate(fd, 0, _BLOCK_BYTES, self.path)
            disk.write(fd, data + _checksum(data) + _versioned(data, _VERSION), _PLACES[count % 2], self.path)
            if details:
                disk.write(fd, len(details).to_bytes(4, "little") + details + _checksum(data + details),
                           _DETAILS_PLACE, self.path)
            if sync:
                disk.sync(fd, self.path)
        finally:
            disk.close(fd)
        if count == 1 and sync:
            disk.sync_dir(os.path.dirname(self.path))
        self._count, self.number, self._former, self.details = count, number, self.number, details


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "little")


def _versioned(fields: bytes, version: int) -> bytes:
    encoded = version.to_bytes(4, "little")
    return encoded + _checksum(fields + encoded)


def _read(path: str) -> tuple[int, int, int, bytes]:
    """Return the valid record's count and number, the other record's number, and the details."""
    try:
        with open(path, "rb") as file:
            data = file.read(_DETAILS_PLACE + 4)
            size = min(int.from_bytes(data[_DETAILS_PLACE:], "little"), os.fstat(file.fileno()).st_size)
            details, checksum = file.read(size), file.read(4)
    except FileNotFoundError:
        return 0, 0, 0, b""
    except OSError as cause:
        raise disk_error("cannot read the file", cause, path) from cause
    for place in _PLACES:
        version = int.from_bytes(data[place + _RECORD_BYTES:place + _RECORD_BYTES + 4], "little")
        if version > _VERSION and data.startswith(_versioned(data[place:place + _FIELDS.size], version),
                                                  place + _RECORD_BYTES):
            raise NewerVersion(f"the file has version {version} of its encoding, which a later release has written",
                               path=path)
    records = [data[place:place + _RECORD_BYTES] for place in _PLACES]
    (_, former), (count, number) = sorted(
        _FIELDS.unpack_from(record) if record[_FIELDS.size:] == _checksum(record[:_FIELDS.size]) else (0, 0)
        for record in records)
    return count, number, former, details if checksum == _checksum(_FIELDS.pack(count, number) + details) else b""
