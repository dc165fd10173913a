"""Prints a column file's values as `kudu fs dump cfile` does, reading one batch at a time."""
from collections.abc import Callable, Iterator
from typing import Any, Final

lazy from google.protobuf.message import DecodeError

from kudu_storage._native.stores import CFileReader, ColumnCursor
from kudu_storage.common.protos import message_class
from kudu_storage.errors import BadFormat
from kudu_storage.schema.cell_text import debug_text
from kudu_storage.schema.schema import ColumnSchema

_BATCH_ROWS = 4096
_MAGIC_BYTES: Final = 8


def value_texts(reader: CFileReader) -> Iterator[str]:
    """Yield a string for each row, or "NULL". Bytes that are not UTF-8 become surrogate escapes. Decimals are unscaled.
    """
    column = ColumnSchema("value", reader.type, nullable=True)
    cursor = ColumnCursor(reader)
    for first in range(0, reader.num_values, _BATCH_ROWS):
        block = cursor.read_block(first, min(_BATCH_ROWS, reader.num_values - first))
        for row in range(len(block)):
            yield debug_text(column, block.cells(row)[0])


def header_and_footer(read: Callable[[int, int], bytes], length: int) -> tuple[Any, Any]:
    """Return a column file's kudu.cfile.CFileHeaderPB and CFileFooterPB. Raises BadFormat.

    `read(offset, size)` returns bytes of the file. A CFileReader has already opened it, and so validated the sizes.
    """
    header_bytes = int.from_bytes(read(_MAGIC_BYTES, 4), "little")
    footer_bytes = int.from_bytes(read(length - 4, 4), "little")
    parts = (("kudu.cfile.CFileHeaderPB", _MAGIC_BYTES + 4, header_bytes),
             ("kudu.cfile.CFileFooterPB", length - _MAGIC_BYTES - 4 - footer_bytes, footer_bytes))
    messages = []
    for name, offset, size in parts:
        message: Any = message_class(name)()
        try:
            message.ParseFromString(read(offset, size))
        except DecodeError as error:
            raise BadFormat(f"{name} cannot be parsed: {error}", offset=offset) from None
        messages.append(message)
    return messages[0], messages[1]
