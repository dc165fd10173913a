"""The schema builder, with the names that kudu-python uses. Pure.

    builder = schema_builder()
    builder.add_column("id").type("int64").nullable(False).primary_key()
    builder.add_column("note", string, nullable=True, encoding="dict", compression="lz4")
    schema = builder.build()

Every column is nullable unless it says otherwise or is part of the key. What build() cannot accept is an
InvalidArgument that names the column.
"""
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from kudu_storage.errors import InvalidArgument, KuduStorageError, Unsupported
from kudu_storage.schema import types
from kudu_storage.schema.raw_cells import default_cell_of
from kudu_storage.schema.rules import (
    COLUMN_COUNT_DEFAULT_MAX,
    COMPRESSIONS,
    DECIMAL_DIGITS_MAX,
    ENCODINGS,
    check_block_size,
    check_column,
    check_column_count,
    check_column_name,
    check_decimal,
    check_encoding_of,
    check_varchar_length,
)
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import ColumnType
from kudu_storage.schema.user_types import TYPES, KuduType

ENCODING_AUTO, ENCODING_PLAIN, ENCODING_PREFIX = "auto", "plain", "prefix"
ENCODING_BIT_SHUFFLE, ENCODING_RLE, ENCODING_DICT = "bitshuffle", "rle", "dict"
COMPRESSION_DEFAULT, COMPRESSION_NONE = "default", "none"
COMPRESSION_SNAPPY, COMPRESSION_LZ4, COMPRESSION_ZLIB = "snappy", "lz4", "zlib"
_TYPES_BY_NAME = {**TYPES, "timestamp": TYPES["unixtime_micros"]}


class ColumnSpec:
    """The specification of one column. Each method returns this object, so that calls can be chained."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._type: KuduType | None = None
        self._nullable: bool | None = None
        self._primary_key = False
        self._encoding = ENCODING_AUTO
        self._compression = COMPRESSION_DEFAULT
        self._block_size = 0
        self._default: Any = None
        self._precision = 0
        self._scale = 0
        self._length = 0
        self._comment = ""
        self._immutable = False

    def type(self, type_: KuduType | str) -> ColumnSpec:
        """Set the column's type, as a type constant such as `int64` or as its name."""
        found = _TYPES_BY_NAME.get(type_.lower()) if isinstance(type_, str) else type_
        if not isinstance(found, KuduType):
            raise InvalidArgument(f"column {self._name!r}: unknown type {type_!r}", advice=", ".join(TYPES))
        self._type = found
        return self

    def nullable(self, is_nullable: bool = True) -> ColumnSpec:
        """Set whether the column accepts NULL. Columns outside the primary key do by default."""
        self._nullable = bool(is_nullable)
        return self

    def primary_key(self) -> ColumnSpec:
        """Make this column the primary key. For a compound key, use SchemaBuilder.set_primary_keys()."""
        self._primary_key = True
        return self

    def non_unique_primary_key(self) -> ColumnSpec:
        """Raise Unsupported: only the cluster client's builder creates non-unique primary keys."""
        raise Unsupported("embedded tablets do not support non-unique primary keys (auto-incrementing columns)")

    def encoding(self, encoding: str) -> ColumnSpec:
        """Set the encoding: "auto", "plain", "prefix", "bitshuffle", "rle" or "dict"."""
        self._encoding = named_setting("encoding", self._name, encoding, ENCODINGS)
        return self

    def compression(self, compression: str) -> ColumnSpec:
        """Set the compression codec: "default", "none", "snappy", "lz4" or "zlib"."""
        self._compression = named_setting("compression", self._name, compression, COMPRESSIONS)
        return self

    def block_size(self, block_size: int) -> ColumnSpec:
        """Set the target size in bytes of a CFile block before encoding; 0 selects the default."""
        check_block_size(self._name, block_size)
        self._block_size = block_size
        return self

    def default(self, value: Any) -> ColumnSpec:
        """Set the value for rows that do not set the column."""
        self._default = value
        return self

    def clear_default(self) -> ColumnSpec:
        """Remove the default value."""
        self._default = None
        return self

    def precision(self, precision: int) -> ColumnSpec:
        """Set the total number of digits of a decimal column."""
        self._precision = precision
        return self

    def scale(self, scale: int) -> ColumnSpec:
        """Set the number of fractional digits of a decimal column."""
        self._scale = scale
        return self

    def length(self, length: int) -> ColumnSpec:
        """Set the maximum number of characters of a varchar column."""
        self._length = length
        return self

    def comment(self, comment: str) -> ColumnSpec:
        """Set the column's comment."""
        self._comment = comment
        return self

    def immutable(self, is_immutable: bool = True) -> ColumnSpec:
        """Make the column immutable: an insert sets it, and updates of it are rejected."""
        self._immutable = bool(is_immutable)
        return self

    def rename(self, new_name: str) -> ColumnSpec:
        """Change the column's name."""
        self._name = new_name
        return self

    # -- what it comes to ----------------------------------------------------------------------------------------------
    def build(self) -> ColumnSchema:
        """Return the schema of a non-key column, without a column ID.

        Raises:
            InvalidArgument: The specification is not valid.
        """
        if self._primary_key:
            raise InvalidArgument(f"column {self._name!r}: the primary key of an existing table cannot be changed")
        try:
            return self._build(is_key=False)
        except InvalidArgument:
            raise
        except KuduStorageError as error:
            raise InvalidArgument(error.detail) from error

    def _build(self, is_key: bool) -> ColumnSchema:
        name = self._name
        check_column_name(name)
        if self._type is None:
            raise InvalidArgument(f"column {name!r} has no type")
        kind = self._stored_type()
        self._check_key(kind, is_key)
        check_encoding_of(name, kind, self._encoding)
        length = self._varchar_length(kind)
        column = ColumnSchema(
            name=name, type=kind, nullable=not is_key and self._nullable is not False, is_key=is_key,
            precision=self._precision, scale=self._scale, length=length, encoding=ENCODINGS[self._encoding],
            compression=COMPRESSIONS[self._compression], cfile_block_size=self._block_size, immutable=self._immutable,
            comment=self._comment)
        if self._default is not None:
            column = self._with_default(column)
        check_column(column)
        return column

    def _stored_type(self) -> ColumnType:
        assert self._type is not None
        if self._type.stored is not None:
            if self._precision or self._scale:
                raise InvalidArgument(f"column {self._name!r}: only decimals have a precision and a scale")
            return self._type.stored
        check_decimal(self._name, self._precision, self._scale, max(DECIMAL_DIGITS_MAX.values()))
        return types.BY_NAME[next(name for name, digits in DECIMAL_DIGITS_MAX.items() if self._precision <= digits)]

    def _check_key(self, kind: ColumnType, is_key: bool) -> None:
        if not is_key:
            return
        if not kind.is_key_type:
            raise InvalidArgument(f"column {self._name!r}: {self._type} cannot be part of a key")
        if self._nullable:
            raise InvalidArgument(f"column {self._name!r}: a key column cannot be nullable")
        if self._immutable:
            raise InvalidArgument(f"column {self._name!r}: a primary key column cannot be marked immutable")

    def _varchar_length(self, kind: ColumnType) -> int:
        if kind.name != "VARCHAR":
            if self._length:
                raise InvalidArgument(f"column {self._name!r}: a length applies only to VARCHAR columns")
            return 0
        check_varchar_length(self._name, self._length)
        return self._length

    def _with_default(self, column: ColumnSchema) -> ColumnSchema:
        cell = default_cell_of(column, self._default)
        return replace(column, read_default=cell, write_default=cell)


class SchemaBuilder:
    """Builds a table's schema. Key columns come first, then the others in the order they were added."""

    def __init__(self) -> None:
        self._columns: list[ColumnSpec] = []
        self._keys: list[str] | None = None

    def add_column(self, name: str, type_: KuduType | str | None = None, nullable: bool | None = None,
                   compression: str | None = None, encoding: str | None = None, primary_key: bool = False,
                   block_size: int | None = None, default: Any = None, precision: int | None = None,
                   scale: int | None = None, length: int | None = None, comment: str | None = None,
                   immutable: bool = False) -> ColumnSpec:
        """Add a column. The optional arguments correspond to the methods of ColumnSpec.

        Returns:
            The column's specification, on which further attributes can be set.
        """
        spec = column_spec(name, type_, nullable=nullable, compression=compression, encoding=encoding,
                           block_size=block_size, default=default, precision=precision, scale=scale, length=length,
                           comment=comment)
        if primary_key:
            spec.primary_key()
        if immutable:
            spec.immutable()
        self._columns.append(spec)
        return spec

    def set_primary_keys(self, key_names: Sequence[str]) -> SchemaBuilder:
        """Set the primary key columns, most significant first."""
        self._keys = [key_names] if isinstance(key_names, str) else list(key_names)
        return self

    def build(self) -> Schema:
        """Return the schema, without column IDs.

        Raises:
            InvalidArgument: A column or the primary key is not valid.
        """
        names = [spec._name for spec in self._columns]
        check_column_count(len(names), COLUMN_COUNT_DEFAULT_MAX)
        twice = next((name for name in names if names.count(name) > 1), None)
        if twice is not None:
            raise InvalidArgument(f"two columns are named {twice!r}")
        keys = self._key_names()
        missing = next((key for key in keys if key not in names), None)
        if missing is not None:
            raise InvalidArgument(f"primary key column {missing!r} is not defined", advice=", ".join(names))
        specs = {spec._name: spec for spec in self._columns}
        ordered = [*keys, *(name for name in names if name not in keys)]
        try:
            return Schema(tuple(specs[name]._build(name in keys) for name in ordered))
        except InvalidArgument:
            raise
        except KuduStorageError as error:
            raise InvalidArgument(error.detail) from error

    def _key_names(self) -> list[str]:
        marked = [spec._name for spec in self._columns if spec._primary_key]
        if self._keys is not None and marked and self._keys != marked:
            raise InvalidArgument("the key is given twice: by primary_key() and by set_primary_keys()")
        keys = self._keys if self._keys is not None else marked
        if not keys:
            raise InvalidArgument("the table has no primary key",
                                  advice="primary_key() on a column, or set_primary_keys()")
        if len(set(keys)) != len(keys):
            raise InvalidArgument("the key names a column twice")
        if self._keys is None and len(marked) > 1:
            raise InvalidArgument("several columns are marked as the key", advice="set_primary_keys([...])")
        return keys


def column_spec(name: str, type_: KuduType | str | None, **settings: Any) -> ColumnSpec:
    """Return a ColumnSpec with the given settings that are not None."""
    spec = ColumnSpec(name)
    if type_ is not None:
        spec.type(type_)
    for setting, value in settings.items():
        if value is not None:
            getattr(spec, setting)(value)
    return spec


def schema_builder() -> SchemaBuilder:
    """Return a new SchemaBuilder."""
    return SchemaBuilder()


def with_column_ids(schema: Schema, first_id: int = 10) -> Schema:
    """Return the schema as a tablet stores it, with an id for each column. Existing ids are kept."""
    if len(schema) == 0 or schema.columns[0].id is not None:
        return schema
    return Schema(tuple(replace(column, id=first_id + i) for i, column in enumerate(schema)))


def without_column_ids(schema: Schema) -> Schema:
    """The schema as a client sends it."""
    return Schema(tuple(replace(column, id=None) for column in schema))


def named_setting(what: str, column: str, value: str, known: dict[str, int]) -> str:
    """Return the known name that matches `value`, ignoring case. Raises InvalidArgument."""
    found = str(value).lower()
    if found not in known:
        raise InvalidArgument(f"column {column!r}: unknown {what} {value!r}", advice=", ".join(known))
    return found


def check_encoding(column: ColumnSchema, encoding: str) -> ColumnSchema:
    """Return the column if its type supports the encoding. Raises InvalidArgument."""
    check_encoding_of(column.name, column.type, encoding.lower())
    return column
