"""The zone maps of column files, read and computed the slow way. The layout is in docs/formats/cfile.md."""
import math
import struct
from collections.abc import Sequence
from typing import Any, NamedTuple

from support.files import cfiles

from kudu_storage.schema.types import ColumnType

KEY = "kudu_storage.zone_map"
HEAD = struct.Struct("<BIQI")       # version, rows of a zone, offset and size of the block
HAS_VALUE, HAS_NULL, HAS_NAN, HIGH_IS_PREFIX = 1, 2, 4, 8
BOUND_BYTES_MAX = 64


class Zone(NamedTuple):
    """The bounds are values, or None if the zone has none."""

    flags: int
    low: Any
    high: Any


def value_of(kind: ColumnType, cell: bytes) -> Any:
    if kind.is_binary:
        return cell
    if kind.name in ("FLOAT", "DOUBLE"):
        return struct.unpack("<f" if len(cell) == 4 else "<d", cell)[0]
    return int.from_bytes(cell, "little", signed=True)


def zone_of(kind: ColumnType, cells: Sequence[bytes | None]) -> Zone:
    present = [value_of(kind, cell[:BOUND_BYTES_MAX]) for cell in cells if cell is not None]
    values = [value for value in present if not (isinstance(value, float) and math.isnan(value))]
    is_prefix = kind.is_binary and len(max(values, default=b"")) == BOUND_BYTES_MAX
    flags = (HAS_VALUE * bool(values) + HAS_NULL * (None in cells) + HAS_NAN * (len(values) < len(present))
             + HIGH_IS_PREFIX * is_prefix)
    return Zone(flags, min(values, default=None), max(values, default=None))


def _zones_in(kind: ColumnType, data: bytes) -> list[Zone]:
    zones, at = [], 0
    while at < len(data):
        flags, bounds, at = data[at], [], at + 1
        for _ in range(2):
            size, at = (data[at], at + 1) if kind.is_binary else (kind.width_bytes, at)
            bounds.append(value_of(kind, data[at:at + size]) if flags & HAS_VALUE else None)
            at += size
        zones.append(Zone(flags, *bounds))
    return zones


def footer_entry(data: bytes) -> bytes:
    [value] = [pair.value for pair in cfiles.footer_of(data).metadata if pair.key == KEY]
    return bytes(value)


def block_of(data: bytes) -> tuple[int, int]:
    """The offset and size of the map's block."""
    return HEAD.unpack_from(footer_entry(data))[2:]


def read_slowly(kind: ColumnType, data: bytes) -> tuple[Zone, list[Zone]]:
    """The bounds of the whole file, and those in the map's block."""
    footer, (offset, size) = cfiles.footer_of(data), block_of(data)
    pointer = type(footer.dict_block_ptr)(offset=offset, size=size)
    [whole] = _zones_in(kind, footer_entry(data)[HEAD.size:])
    return whole, _zones_in(kind, cfiles.body_of(data, pointer, footer.compression)) if size else []


def with_footer_entry(data: bytes, value: bytes | None) -> bytes:
    """The file with another entry in its footer. With None, the entry and the map's block are taken out."""
    footer, (offset, size) = cfiles.footer_of(data), block_of(data)
    blocks = data[:len(data) - 16 - int.from_bytes(data[-4:], "little")]
    [place] = [place for place, pair in enumerate(footer.metadata) if pair.key == KEY]
    if value is None:
        del footer.metadata[place]
        blocks = blocks[:offset] + blocks[offset + size:]
    else:
        footer.metadata[place].value = value
    tail = footer.SerializeToString()
    tail += b"kuducfl2" + struct.pack("<I", len(tail))
    return blocks + struct.pack("<I", cfiles.crc32c(tail)) + tail
