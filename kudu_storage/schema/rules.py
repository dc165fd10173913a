"""Validation of table and column definitions, by the rules of Kudu's master. Pure.

It applies to new definitions. Invalid ones would keep a tablet server from starting or from reading the files, or could
not be expressed by its clients. Schemas that are already on disk are read as they are (schema/schema.py). Sources:
master/catalog_manager.cc (ValidateClientSchema), common/schema.cc (Schema::Reset), client/schema.cc and
client/value.cc, cfile/type_encodings.cc, cfile/block_compression.cc.
"""
from typing import Final

from kudu_storage.common.limits import COLUMN_COUNT_MAX, MIB
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import ColumnType

# Flags of a master, by default: --max_num_columns, --max_identifier_length, --max_column_comment_length.
COLUMN_COUNT_DEFAULT_MAX: Final = 300
NAME_BYTES_MAX: Final = 256
COMMENT_BYTES_MAX: Final = 256
# The third part of a key that is not unique. A tablet server that finds another column of that name does not start.
AUTO_INCREMENTING_NAME: Final = "auto_incrementing_id"
# Servers refuse to expand a larger block, and to write it (--max_cfile_block_size).
BLOCK_BYTES_MAX: Final = 16 * MIB
VARCHAR_LENGTH_MAX: Final = 65_535
DECIMAL_DIGITS_MAX: Final = {"DECIMAL32": 9, "DECIMAL64": 18, "DECIMAL128": 38}
# Days since 1970 of the years 1 to 9999.
_DATE_MIN: Final = -719_162
_DATE_MAX: Final = 2_932_896

ENCODINGS: Final = {"auto": 0, "plain": 1, "prefix": 2, "rle": 4, "dict": 5, "bitshuffle": 6}
COMPRESSIONS: Final = {"default": 0, "none": 1, "snappy": 2, "lz4": 3, "zlib": 4}
_BINARY_ENCODINGS: Final = frozenset({"auto", "plain", "prefix", "dict"})
_INTEGER_ENCODINGS: Final = frozenset({"auto", "plain", "rle", "bitshuffle"})
_REAL_ENCODINGS: Final = frozenset({"auto", "plain", "bitshuffle"})
_BOOL_ENCODINGS: Final = frozenset({"auto", "plain", "rle"})


# -- a whole table -----------------------------------------------------------------------------------------------------
def check_new_table(schema: Schema, table_name: str) -> None:
    """Raises InvalidArgument for a table that a master would not create."""
    check_table_name(table_name)
    if schema.key_column_count == 0:
        raise InvalidArgument("the schema has no primary key", advice="build the schema with schema_builder()")
    check_column_count(len(schema), COLUMN_COUNT_DEFAULT_MAX)
    for column in schema:
        check_column(column)


def check_column_count(count: int, allowed: int) -> None:
    if count > allowed:
        raise InvalidArgument(f"the schema has {count} columns, but a table may have at most {allowed}")


def check_column(column: ColumnSchema) -> None:
    """Raise InvalidArgument for a column that a master rejects, or that its clients cannot describe."""
    name, kind = column.name, column.type
    check_column_name(name, is_auto_incrementing=column.auto_incrementing)
    check_comment(name, column.comment)
    check_block_size(name, column.cfile_block_size)
    encoding = next((known for known, number in ENCODINGS.items() if number == column.encoding), str(column.encoding))
    check_encoding_of(name, kind, encoding)
    if column.compression not in COMPRESSIONS.values():
        raise InvalidArgument(f"column {name!r}: unknown compression {column.compression}",
                              advice=", ".join(f"{number}: {known}" for known, number in COMPRESSIONS.items()))
    if kind.is_decimal:
        check_decimal(name, column.precision, column.scale, DECIMAL_DIGITS_MAX[kind.name])
    if kind.name == "VARCHAR":
        check_varchar_length(name, column.length)
    for cell in (column.read_default, column.write_default):
        if cell is not None:
            check_default(column, cell)


# -- names and comments ------------------------------------------------------------------------------------------------
def check_table_name(name: object) -> None:
    """Raise InvalidArgument for an invalid table name."""
    _check_identifier("a table", name)


def check_column_name(name: object, *, is_auto_incrementing: bool = False) -> None:
    """Raise InvalidArgument for an invalid column name, including the reserved one."""
    _check_identifier("a column", name)
    if is_auto_incrementing and name != AUTO_INCREMENTING_NAME:
        raise InvalidArgument(f"an auto-incrementing column is called {AUTO_INCREMENTING_NAME!r}, not {name!r}")
    if name == AUTO_INCREMENTING_NAME and not is_auto_incrementing:
        raise InvalidArgument(f"{name!r} is a reserved name: Kudu uses it for the auto-incrementing column",
                              advice="another name")


def check_comment(column: str, comment: object) -> None:
    """Raise InvalidArgument for an invalid comment."""
    trouble = _text_trouble(comment, COMMENT_BYTES_MAX)
    if trouble is not None:
        raise InvalidArgument(f"column {column!r}: invalid comment {comment!r:.80}: {trouble}")


def _check_identifier(of: str, name: object) -> None:
    trouble = "it is empty" if name == "" else _text_trouble(name, NAME_BYTES_MAX)
    if trouble is not None:
        kind = InvalidArgument if isinstance(name, str) else WrongType
        raise kind(f"{name!r:.300} is not a valid name for {of}: {trouble}",
                   advice=f"1 to {NAME_BYTES_MAX} bytes of text")


def _text_trouble(text: object, bytes_max: int) -> str | None:
    """Return why a master rejects the text. Its decoder yields U+FFFD for invalid UTF-8, so it rejects that character
    too.
    """
    if not isinstance(text, str):
        return f"it is {type(text).__name__}, not str"
    try:
        size = len(text.encode())
    except UnicodeEncodeError:
        return "it has half a character (a lone surrogate)"
    if size > bytes_max:
        return f"it has {size} bytes, but at most {bytes_max} are allowed"
    if "\0" in text:
        return "it has a null character"
    return "it has the replacement character U+FFFD" if "\N{REPLACEMENT CHARACTER}" in text else None


# -- types and storage -------------------------------------------------------------------------------------------------
def check_block_size(column: str, block_bytes: int) -> None:
    """Raise InvalidArgument for an invalid block size. 0 selects the default."""
    if not 0 <= block_bytes <= BLOCK_BYTES_MAX:
        raise InvalidArgument(f"column {column!r}: invalid block size of {block_bytes} bytes",
                              advice=f"0 for the default, or up to {BLOCK_BYTES_MAX}: servers cannot read larger ones")


def check_decimal(column: str, precision: int, scale: int, digits_max: int) -> None:
    """Raise InvalidArgument for an invalid precision or scale."""
    if not 1 <= precision <= digits_max:
        raise InvalidArgument(f"column {column!r}: a decimal needs a precision of 1 to {digits_max}, not {precision}")
    if not 0 <= scale <= precision:
        raise InvalidArgument(f"column {column!r}: scale {scale} must be between 0 and the precision")


def check_varchar_length(column: str, length: int) -> None:
    """Raise InvalidArgument for an invalid length in characters."""
    if not 1 <= length <= VARCHAR_LENGTH_MAX:
        raise InvalidArgument(f"column {column!r}: a varchar needs a length of 1 to {VARCHAR_LENGTH_MAX}")


def check_encoding_of(column: str, kind: ColumnType, encoding: str) -> None:
    """Raise InvalidArgument if the type does not support the encoding."""
    if encoding not in _encodings_of(kind):
        raise InvalidArgument(f"column {column!r}: encoding {encoding!r} is not supported for type {kind.name.lower()}",
                              advice=", ".join(sorted(_encodings_of(kind))))


def _encodings_of(kind: ColumnType) -> frozenset[str]:
    if kind.is_binary:
        return _BINARY_ENCODINGS
    if kind.name == "BOOL":
        return _BOOL_ENCODINGS
    return _REAL_ENCODINGS if kind.name in ("FLOAT", "DOUBLE", "DECIMAL128") else _INTEGER_ENCODINGS


def check_default(column: ColumnSchema, cell: bytes) -> None:
    """Raise InvalidArgument if the cell is not a valid value of the column."""
    kind = column.type
    if kind.width_bytes and len(cell) != kind.width_bytes:
        raise InvalidArgument(f"column {column.name!r}: the default has {len(cell)} bytes, but a cell of {kind.name} "
                              f"has {kind.width_bytes}")
    if kind.name == "DATE" and not _DATE_MIN <= int.from_bytes(cell, "little", signed=True) <= _DATE_MAX:
        raise InvalidArgument(f"column {column.name!r}: the default is outside the years 1 to 9999")


assert COLUMN_COUNT_DEFAULT_MAX <= COLUMN_COUNT_MAX
