"""Checks the `.crc` files that Hadoop puts beside the files of Kudu's job on a local disk.

One has a magic number, the size of a chunk, and the CRC-32 of each chunk, all big-endian.
Source: Hadoop's ChecksumFileSystem.java.
"""
import struct
import zlib
from typing import Final

from kudu_storage.common.limits import MIB
from kudu_storage.errors import BadChecksum, BadFormat
from kudu_storage.fs.object_stores.paths import Location

_HEADER: Final = struct.Struct(">4si")
_MAGIC: Final = b"crc\0"


def checksum_name(name: str) -> str:
    return f".{name}.crc"


def verify_file(path: Location, checksums: Location) -> None:
    """Compare a file with its checksum file. Raises CorruptionError or OSError."""
    with path.open("rb") as file, checksums.open("rb") as sums:
        magic, chunk_bytes = _HEADER.unpack(sums.read(_HEADER.size).ljust(_HEADER.size, b"\0"))
        if magic != _MAGIC or not 0 < chunk_bytes <= 64 * MIB:
            raise BadFormat("this is not a checksum file of Hadoop", path=str(checksums))
        while True:
            data = memoryview(file.read(max(MIB // chunk_bytes, 1) * chunk_bytes))
            found = [zlib.crc32(data[start:start + chunk_bytes]) for start in range(0, len(data), chunk_bytes)]
            if struct.pack(f">{len(found)}I", *found) != sums.read(4 * len(found) or 1):
                raise BadChecksum(f"the file does not match its checksums in {checksums.name}", path=str(path))
            if not data:
                return
