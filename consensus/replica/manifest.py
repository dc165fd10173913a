"""The list of the files of a snapshot that is a directory. It is stored in the snapshot file (snapshots.py). Pure.

    16 the directory's name | u64 the state machine's index | u32 entries
    for each entry: u64 bytes | u32 CRC-32C | u16 bytes of the path | the path, which ends with "/" for a directory

Numbers are little-endian. A directory is listed before its contents.
"""
import os
import re
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from kudu_storage.errors import BadFormat

NAME: Final = re.compile("[0-9a-f]{16}")
_HEAD: Final = struct.Struct("<16sQI")
_ENTRY: Final = struct.Struct("<QIH")


class Entry(NamedTuple):
    """A file or a subdirectory, by its path within the snapshot's directory."""

    path: str
    size_bytes: int = 0
    crc: int = 0

    @property
    def is_directory(self) -> bool:
        return self.path.endswith("/")


class Manifest(NamedTuple):
    """`machine_index` is what `applied_index()` returned when the snapshot was taken."""

    name: str
    machine_index: int
    entries: tuple[Entry, ...]

    @property
    def size_bytes(self) -> int:
        return sum(entry.size_bytes for entry in self.entries)

    def ranges(self, first: int, end: int) -> Iterator[tuple[Entry, int, int]]:
        """Map a range of the concatenated files to each file that it touches, with the offset and the size there."""
        begin = 0
        for entry in self.entries:
            low, high = max(first, begin), min(end, begin + entry.size_bytes)
            if low < high:
                yield entry, low - begin, high - low
            begin += entry.size_bytes


def encode_manifest(manifest: Manifest) -> bytes:
    parts = [_HEAD.pack(manifest.name.encode(), manifest.machine_index, len(manifest.entries))]
    for entry in manifest.entries:
        path = os.fsencode(entry.path)
        parts += _ENTRY.pack(entry.size_bytes, entry.crc, len(path)), path
    return b"".join(parts)


def decode_manifest(data: bytes, path: str | None = None) -> Manifest:
    """Raises BadFormat, also for a path that would lead out of the snapshot's directory."""
    entries = []
    try:
        name, machine_index, count = _HEAD.unpack_from(data)
        at = _HEAD.size
        for _ in range(count):
            size_bytes, crc, path_bytes = _ENTRY.unpack_from(data, at)
            at += _ENTRY.size + path_bytes
            entries.append(Entry(os.fsdecode(data[at - path_bytes:at]), size_bytes, crc))
    except struct.error as error:
        raise BadFormat(f"cannot parse the snapshot's list of files: {error}", path=path) from None
    if at != len(data) or not NAME.fullmatch(name.decode("latin-1")):
        raise BadFormat("the snapshot's list of files has an invalid length or name", path=path)
    for entry in entries:
        if "\0" in entry.path or {"", ".", ".."} & set(entry.path.removesuffix("/").split("/")):
            raise BadFormat(f"the snapshot lists the invalid path {entry.path!r:.80}", path=path)
    return Manifest(name.decode(), machine_index, tuple(entries))
