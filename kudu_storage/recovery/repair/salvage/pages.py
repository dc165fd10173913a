"""Finds the pages of a column file whose header, index or footer is corrupt, by their checksums. Read-only.

The pages get a new index and footer in a temporary copy, whose reader validates them as usual (docs/formats/cfile.md).
"""
import contextlib
import itertools
import os
import struct
import tempfile
from collections.abc import Iterator
from typing import Final, NamedTuple

lazy from google.protobuf.message import DecodeError

from kudu_storage._native.base import crc32c, decompress
from kudu_storage._native.stores import CFileReader
from kudu_storage.common.process.temporary_files import temporary_root
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFormat
from kudu_storage.fs.blocks.manager import ReadableBlock
from kudu_storage.fs.files.encryption import content_offset, encrypted
from kudu_storage.fs.files.server_keys import key_for_reading
from kudu_storage.schema.schema import ColumnSchema

_MAGIC: Final = b"kuducfl2"
_HEADER_BYTES: Final = 16
_PAGE_BYTES_MIN: Final = 9          # Four zeros are the checksum of nothing.
_NODE_BYTES_MAX: Final = 32 << 10   # More pages may follow a larger leaf of an index.
_RESIDUE: Final = 0xB798B438        # of CRC-32C, after any bytes and their checksum
_PLAIN, _PREFIX, _RLE, _DICT, _BIT_SHUFFLE = 1, 2, 4, 5, 6
_NO_COMPRESSION: Final = 1


class Pages(NamedTuple):
    """A reader of a file's first pages, and whether they are known to be all."""

    reader: CFileReader
    is_complete: bool


def find_pages(block: ReadableBlock, column: ColumnSchema, files: contextlib.ExitStack) -> Pages:
    """Read up to the first corrupt page. `column` stands in for a corrupt footer. Raises CorruptionError, DiskError."""
    data = block.read()
    footer = (stored := _footer_of(data)) or _footer_like(column)
    roots = {tree.root_block.offset for tree in (footer.posidx_info, footer.validx_info) if tree.HasField("root_block")}
    entries: list[bytes] = []
    count, is_complete, pages = 0, False, _checked_pages(data, footer.compression)
    for offset, size, page in pages:
        if _is_leaf(page, len(entries)):
            is_complete = len(page) <= _NODE_BYTES_MAX
            break
        entries.append(b"\4" + count.to_bytes(4, "big") + _varint(offset) + _varint(size))
        if (count := count + _cell_count(page, footer, column)) >> 31:
            raise BadFormat("the column file has another encoding than its column", path=block.path)
        if is_complete := offset + size in roots:
            break
    if stored is None and footer.encoding == _DICT:     # The dictionary follows the indexes.
        offset, size, _ = next((one for one in pages if not _is_leaf(one[2], len(entries))), (0, 0, b""))
        footer.dict_block_ptr.offset, footer.dict_block_ptr.size = offset, size
    if not entries:
        raise BadFormat("the column file has no intact page", path=block.path)
    is_complete &= stored is None or stored.num_values == count
    content, key = _indexed(data, entries, count, footer), key_for_reading(os.path.dirname(block.path))
    copy, cipher = encrypted(content, key)
    file = files.enter_context(tempfile.TemporaryFile(dir=temporary_root()))        # noqa: SIM115
    file.write(copy)
    file.flush()
    return Pages(CFileReader(file.fileno(), content_offset(key), len(content), cipher=cipher), is_complete)


def _footer_of(data: bytes) -> pb.CFileFooterPB | None:
    start = len(data) - 12 - int.from_bytes(data[-4:], "little")
    with contextlib.suppress(DecodeError):
        if start > _HEADER_BYTES and _sealed(data[start:])[-4:] == data[start - 4:start]:
            return pb.CFileFooterPB.FromString(data[start:-12])
    return None


def _footer_like(column: ColumnSchema) -> pb.CFileFooterPB:
    default = _DICT if column.type.is_binary else _RLE if column.type.name == "BOOL" else _BIT_SHUFFLE
    return pb.CFileFooterPB(data_type=column.type.number, encoding=column.encoding or default, incompatible_features=1,
                            compression=column.compression or _NO_COMPRESSION, is_type_nullable=column.nullable)


def _checked_pages(data: bytes, codec: int) -> Iterator[tuple[int, int, bytes]]:
    """Yield the offset, the stored size and the content of each page."""
    table = [crc32c(bytes([byte]), 0xFFFFFFFF) ^ 0xFFFFFFFF for byte in range(256)]
    start, crc = _HEADER_BYTES, 0xFFFFFFFF
    for end, byte in enumerate(memoryview(data)[start:], start + 1):
        if (crc := table[(crc ^ byte) & 0xFF] ^ (crc >> 8)) == _RESIDUE and end - start >= _PAGE_BYTES_MIN:
            page = data[start:end - 4]
            if codec > _NO_COMPRESSION:
                size = int.from_bytes(page[:4], "little")
                page = page[4:] if size == len(page) - 4 else decompress(page[4:], codec, size)
            yield start, end - start, page
            start, crc = end, 0xFFFFFFFF


def _is_leaf(page: bytes, entry_count: int) -> bool:
    return page.endswith(_trailer(entry_count))


def _trailer(entry_count: int) -> bytes:
    message = b"\x08" + _varint(entry_count) + b"\x10\0"
    return message + struct.pack("<I", len(message))


def _cell_count(page: bytes, footer: pb.CFileFooterPB, column: ColumnSchema) -> int:
    if footer.is_type_nullable:
        size = next((place for place, byte in enumerate(page[:5], 1) if byte < 0x80), 0)
        return sum((byte & 0x7F) << 7 * place for place, byte in enumerate(page[:size]))
    if footer.encoding == _PREFIX:
        return int.from_bytes(page[1:2 + (page[0] >> 6)], "little")
    at = {_DICT: 8, _BIT_SHUFFLE: 4, _PLAIN: 4 * column.type.is_binary}.get(footer.encoding, 0)
    return int.from_bytes(page[at:at + 4], "little")


def _indexed(data: bytes, entries: list[bytes], count: int, footer: pb.CFileFooterPB) -> bytes:
    starts = itertools.accumulate(map(len, entries[:-1]), initial=0)
    node = b"".join(entries) + struct.pack(f"<{len(entries)}I", *starts) + _trailer(len(entries))
    node = _sealed(struct.pack("<I", len(node)) + node if footer.compression > _NO_COMPRESSION else node)
    footer.ClearField("validx_info")
    footer.num_values, root = count, footer.posidx_info.root_block
    root.offset, root.size = len(data), len(node)
    end = (message := footer.SerializeToString()) + _MAGIC + struct.pack("<I", len(message))
    return b"".join([_sealed(_MAGIC + bytes(4)), data[_HEADER_BYTES:], node, _sealed(end)[-4:], end])


def _sealed(data: bytes) -> bytes:
    return data + struct.pack("<I", crc32c(data))


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)
