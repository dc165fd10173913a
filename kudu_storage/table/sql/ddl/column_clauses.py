"""Parses column definitions and primary keys. Pure."""
from typing import Any, Final

from kudu_storage.errors import InvalidArgument, Unsupported
from kudu_storage.table.sql.ddl.constants import read_constant
from kudu_storage.table.sql.ddl.statements import Column, Key
from kudu_storage.table.sql.sql_text import Reader

# Impala's keywords, and the schema builder's names for them.
TYPE_WORDS: Final = {
    "BOOLEAN": "bool", "TINYINT": "int8", "SMALLINT": "int16", "INT": "int32", "BIGINT": "int64", "FLOAT": "float",
    "DOUBLE": "double", "DECIMAL": "decimal", "STRING": "string", "VARCHAR": "varchar", "BINARY": "binary",
    "DATE": "date", "TIMESTAMP": "unixtime_micros"}
ENCODING_WORDS: Final = {"AUTO_ENCODING": "auto", "PLAIN_ENCODING": "plain", "PREFIX_ENCODING": "prefix", "RLE": "rle",
                         "DICT_ENCODING": "dict", "BIT_SHUFFLE": "bitshuffle"}
COMPRESSION_WORDS: Final = {"DEFAULT_COMPRESSION": "default", "NO_COMPRESSION": "none", "SNAPPY": "snappy",
                            "LZ4": "lz4", "ZLIB": "zlib"}
_TYPE_ALIASES: Final = {
    "INTEGER": "INT", "REAL": "DOUBLE", "DOUBLE PRECISION": "DOUBLE", "BOOL": "BOOLEAN", "TEXT": "STRING",
    "BLOB": "BINARY", "NUMERIC": "DECIMAL", "TIMESTAMPTZ": "TIMESTAMP", "TIMESTAMP WITH TIME ZONE": "TIMESTAMP"}
_DEFAULT_PRECISION: Final = 9
_KEYS: Final = ("PRIMARY KEY", "NON UNIQUE PRIMARY KEY")
_NO_CONSTRAINTS: Final = "Kudu enforces only the primary key and NOT NULL"
_CONSTRAINTS: Final = dict.fromkeys(("UNIQUE", "CHECK", "REFERENCES", "FOREIGN KEY", "CONSTRAINT"), _NO_CONSTRAINTS)
_SWITCHES: Final = {"NULL": ("nullable", True), "NOT NULL": ("nullable", False), "IMMUTABLE": ("immutable", True),
                    "MUTABLE": ("immutable", False), _KEYS[0]: ("key", True), _KEYS[1]: ("key", False)}
_ATTRIBUTES: Final = (*_SWITCHES, "ENCODING", "COMPRESSION", "DEFAULT", "BLOCK_SIZE", "COMMENT")
_AFTER_DEFAULT: Final = frozenset(words.split()[0] for words in (*_ATTRIBUTES, *_CONSTRAINTS))


def read_key(reader: Reader) -> Key | None:
    """Read `[NON UNIQUE] PRIMARY KEY (columns)`, if that comes next."""
    words = reader.take_any(*_KEYS)
    return None if words is None else Key(reader.list_of(reader.name), words == "PRIMARY KEY")


def read_table_columns(reader: Reader) -> tuple[tuple[Column, ...], Key | None]:
    """Read the column list of a new table."""
    def read_item() -> tuple[Column | None, Key | None]:
        if reader.sees("FOREIGN KEY", "UNIQUE (", "CHECK (", "CONSTRAINT"):
            reader.refuse(_CONSTRAINTS)
        if (key := read_key(reader)) is not None:
            return None, key
        name = reader.name()
        return _with_attributes(reader, name, _read_type(reader, name))

    items = reader.list_of(read_item)
    keys = [key for _, key in items if key is not None]
    if len(keys) > 1:
        raise InvalidArgument("a table has only one primary key", advice="PRIMARY KEY (a, b) after the last column")
    return tuple(column for column, _ in items if column is not None), next(iter(keys), None)


def read_column(reader: Reader) -> Column:
    """Read the name, type and attributes of a column of an existing table."""
    name = reader.name()
    return read_attributes(reader, name, _read_type(reader, name))


def read_attributes(reader: Reader, name: str, settings: dict[str, Any]) -> Column:
    """Read the attributes of a column of an existing table, and add them to `settings`."""
    if not settings and not reader.sees(*_ATTRIBUTES):
        raise reader.error("DEFAULT, ENCODING, COMPRESSION, BLOCK_SIZE, COMMENT, IMMUTABLE or MUTABLE")
    column, key = _with_attributes(reader, name, settings)
    if key is not None:
        raise Unsupported(f"column {name!r}: the primary key of an existing table cannot be changed")
    return column


def _read_type(reader: Reader, name: str) -> dict[str, Any]:
    word = reader.take_any(*_TYPE_ALIASES, *TYPE_WORDS)
    if reader.sees("ARRAY", "["):
        raise Unsupported(f"column {name!r} is an array; array columns are not supported")
    if word is None:
        if not reader or reader.sees(",", ")", *_ATTRIBUTES):
            raise reader.error(f"the type of column {name!r}")
        raise Unsupported(f"column {name!r}: SQL for Kudu tables has no type {reader.name().upper()}",
                          advice=f"one of {', '.join(TYPE_WORDS)}")
    settings: dict[str, Any] = {"type": TYPE_WORDS[_TYPE_ALIASES.get(word, word)]}
    if settings["type"] == "decimal":
        settings.update(precision=_DEFAULT_PRECISION, scale=0)
        if reader.take("("):
            settings.update(precision=reader.integer(), scale=reader.integer() if reader.take(",") else 0)
            reader.expect(")")
    elif word == "VARCHAR":
        if not reader.take("("):
            return {"type": "string"}
        settings["length"] = reader.integer()
        reader.expect(")")
    return settings


def _with_attributes(reader: Reader, name: str, settings: dict[str, Any]) -> tuple[Column, Key | None]:
    while (words := reader.take_any(*_ATTRIBUTES)) is not None:
        setting, value = _SWITCHES.get(words) or (words.lower(), _read_value(reader, words))
        if setting in settings:
            raise InvalidArgument(f"column {name!r}: {words} repeats or contradicts an earlier attribute")
        settings[setting] = value
    reader.refuse(_CONSTRAINTS)
    key = Key((name,), settings.pop("key")) if "key" in settings else None
    default = settings.pop("default", None)
    return Column(name, settings, default), key


def _read_value(reader: Reader, attribute: str) -> object:
    match attribute:
        case "ENCODING":
            return ENCODING_WORDS[reader.expect(*ENCODING_WORDS)]
        case "COMPRESSION":
            return COMPRESSION_WORDS[reader.expect(*COMPRESSION_WORDS)]
        case "DEFAULT":
            return read_constant(reader, _AFTER_DEFAULT)
        case "BLOCK_SIZE":
            return reader.integer()
    return reader.string()
