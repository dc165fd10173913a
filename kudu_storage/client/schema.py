"""Schemas with kudu-python's API: `kudu.schema`. Pure.

A schema that Kudu's client rejects is rejected here too, with the same message. But release 0.1.0 built some of those
for an embedded Tablet, and such programs keep working: the schema carries the error, and Client.create_table() raises
it. A schema that only Kudu's masters reject is rejected by build().

If this package is installed as `kudu` (as_kudu.py), build() behaves like Kudu's client: it rejects the first kind, and
builds the second.
"""
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from kudu_storage.errors import ClusterError, InvalidArgument, KuduInvalidArgument, KuduNotSupported, KuduStorageError
from kudu_storage.schema import builder as built
from kudu_storage.schema import row_values
from kudu_storage.schema.column_view import ColumnTypeAttributes, ColumnView
from kudu_storage.schema.rules import COMPRESSIONS, ENCODINGS
from kudu_storage.schema.schema import AUTO_INCREMENTING_NAME, ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME
from kudu_storage.schema.user_types import (
    TYPE_NUMBERS,
    TYPES,
    KuduType,
    binary,
    bool_,
    date,
    decimal,
    double,
    float_,
    int8,
    int16,
    int32,
    int64,
    string,
    unixtime_micros,
    user_type,
    varchar,
)

string_, double_ = string, double
INT8, INT16, INT32, INT64, STRING, BOOL, FLOAT, DOUBLE, BINARY, UNIXTIME_MICROS, DECIMAL, VARCHAR, DATE = range(13)
_DECIMAL_DIGITS_MAX, _VARCHAR_CHARACTERS_MAX = 38, 65535


@dataclass(frozen=True, repr=False)
class RefusedSchema(Schema):
    """A schema that no cluster accepts, with the error that Client.create_table() raises."""

    refusal: ClusterError | None = None

    def _check_keys(self) -> None:
        """Do nothing: the masters validate the key."""


def for_a_cluster(schema: Schema) -> Schema:
    """Return the schema, or raise the error of Kudu's client if no cluster accepts it."""
    if isinstance(schema, RefusedSchema) and schema.refusal is not None:
        raise schema.refusal
    return schema


class ColumnSpec(built.ColumnSpec):
    """The specification of one column. Each method returns this object, so that calls can be chained."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self._first_name = name
        self._said: dict[str, Any] = {}     # what Kudu's client looks at, as it was given
        self._unique = True

    def type(self, type_: KuduType | str | int) -> ColumnSpec:
        """Set the column's type, as a type constant, its name, or kudu-python's number for it."""
        if isinstance(type_, int):
            type_ = next((name for name, number in TYPE_NUMBERS.items() if number == type_), str(type_))
        super().type(type_)
        return self

    def encoding(self, encoding: str | int) -> ColumnSpec:
        """Set the encoding, as one of the `ENCODING_` constants or its name."""
        self._encoding = _setting("encoding", encoding, ENCODINGS)
        return self

    def compression(self, compression: str | int | None) -> ColumnSpec:
        """Set the compression codec, as one of the `COMPRESSION_` constants or its name."""
        self._compression = _setting("compression", "none" if compression is None else compression, COMPRESSIONS)
        return self

    def precision(self, precision: int) -> ColumnSpec:
        """Set the total number of digits of a decimal column."""
        self._said["precision"] = precision
        super().precision(precision)
        return self

    def scale(self, scale: int) -> ColumnSpec:
        """Set the number of fractional digits of a decimal column."""
        self._said["scale"] = scale
        super().scale(scale)
        return self

    def length(self, length: int) -> ColumnSpec:
        """Set the maximum number of characters of a varchar column."""
        self._said["length"] = length
        super().length(length)
        return self

    def rename(self, new_name: str) -> ColumnSpec:
        """Rename the column. This is valid only when a table is altered."""
        self._said["rename"] = new_name
        super().rename(new_name)
        return self

    def remove_default(self) -> ColumnSpec:
        """Remove the column's default. This is valid only when a table is altered."""
        self._said["remove_default"] = True
        super().clear_default()
        return self

    def mutable(self, is_mutable: bool = True) -> ColumnSpec:
        """Set whether the column can be updated after the row is inserted."""
        super().immutable(not is_mutable)
        return self

    def primary_key(self) -> ColumnSpec:
        """Make this column the primary key. For a compound key, use SchemaBuilder.set_primary_keys()."""
        self._unique = True
        super().primary_key()
        return self

    def non_unique_primary_key(self) -> ColumnSpec:
        """Make this column a non-unique primary key. Kudu adds an auto-incrementing key column."""
        self._unique = False
        super().primary_key()
        return self

    def _described(self, is_key: bool) -> ColumnSchema:
        """The column as it was said, whatever masters say to it."""
        encoding, self._encoding = self._encoding, "auto"
        try:
            column = self._build(is_key=False)
            return replace(column, encoding=ENCODINGS[encoding], is_key=is_key, nullable=column.nullable and not is_key)
        finally:
            self._encoding = encoding

    def _refusal(self) -> ClusterError | None:
        """Return the error that Kudu's client raises for this column, or None."""
        name, said, kind = self._first_name, self._said, self._type.name if self._type else ""
        if "rename" in said:
            return _unsupported(f"cannot rename a column during CreateTable: {name}")
        if "remove_default" in said:
            return _unsupported(f"cannot remove default during CreateTable: {name}")
        if not kind:
            return _invalid(f"no type provided for column: {name}")
        if kind == "decimal":
            if "precision" not in said:
                return _invalid(f"no precision provided for decimal column: {name}")
            if not 1 <= said["precision"] <= _DECIMAL_DIGITS_MAX:
                return _invalid(f"precision must be between 1 and {_DECIMAL_DIGITS_MAX}: {name}")
        elif kind == "varchar":
            if "length" not in said:
                return _invalid(f"no length provided for VARCHAR column: {name}")
            if not 1 <= said["length"] <= _VARCHAR_CHARACTERS_MAX:
                return _invalid(f"length must be between 1 and {_VARCHAR_CHARACTERS_MAX}: {name}")
        allowed = {"decimal": {"precision", "scale"}, "varchar": {"length"}}.get(kind, set())
        strange = next((word for word in ("precision", "scale", "length") if word in said and word not in allowed),
                       None)
        if strange is not None:
            return _invalid(f"{strange} is not valid on a {TYPE_NUMBERS[kind]} column: {name}")
        return None


class SchemaBuilder(built.SchemaBuilder):
    """Builds a table's schema, column by column."""

    _columns: list[ColumnSpec]          # type: ignore[assignment]      # all are made by add_column()

    def __init__(self) -> None:
        super().__init__()
        self._keys_unique = True

    def add_column(self, name: str, type_: KuduType | str | int | None = None, nullable: bool | None = None,
                   compression: str | int | None = None, encoding: str | int | None = None, primary_key: bool = False,
                   block_size: int | None = None, default: Any = None, precision: int | None = None,
                   scale: int | None = None, length: int | None = None, comment: str | None = None,
                   immutable: bool = False, *, non_unique_primary_key: bool = False) -> ColumnSpec:
        """Add a column. The optional arguments correspond to the methods of ColumnSpec.

        Returns:
            The column's specification, on which further attributes can be set.
        """
        spec = ColumnSpec(name)
        settings = {"type": type_, "nullable": nullable, "compression": compression, "encoding": encoding,
                    "block_size": block_size, "default": default, "precision": precision, "scale": scale,
                    "length": length, "comment": comment, "immutable": immutable or None,
                    "primary_key": primary_key or None, "non_unique_primary_key": non_unique_primary_key or None}
        for setting, value in settings.items():
            if value is not None:
                method = getattr(spec, setting)
                _ = method() if setting.endswith("primary_key") else method(value)
        self._columns.append(spec)
        return spec

    def copy_column(self, colschema: ColumnView) -> ColumnSpec:
        """Add a column with the name, type and nullability of a column of another schema."""
        stored = colschema.stored if isinstance(colschema, ColumnView) else colschema
        spec = self.add_column(stored.name, user_type(stored.type), stored.nullable)
        if stored.type.is_decimal:
            spec.precision(stored.precision).scale(stored.scale)
        return spec.length(stored.length) if stored.length else spec

    def set_primary_keys(self, key_names: Sequence[str]) -> SchemaBuilder:
        """Set the primary key columns, most significant first."""
        self._keys_unique = True
        super().set_primary_keys(key_names)
        return self

    def set_non_unique_primary_keys(self, key_names: Sequence[str]) -> SchemaBuilder:
        """Set the columns of a non-unique primary key. Kudu adds an auto-incrementing key column."""
        super().set_primary_keys(key_names)
        self._keys_unique = False
        return self

    def build(self) -> Schema:
        """Return the schema, without column IDs.

        Raises:
            KuduInvalidArgument: A column or the primary key is not valid.
            KuduNotSupported: A column has a setting that is valid only when a table is altered.
        """
        unique = self._keys_unique if self._keys is not None else all(spec._unique for spec in self._columns)
        refusal = self._refusal()
        if refusal is not None and (row_values.is_installed_as_kudu or not unique):
            raise refusal
        try:
            schema = super().build()
        except InvalidArgument as error:
            if isinstance(refusal, InvalidArgument):
                raise refusal from error
            if not row_values.is_installed_as_kudu:
                raise
            schema = self._described(_invalid(error.detail, advice=error.advice))
        else:
            if refusal is not None:
                schema = RefusedSchema(schema.columns, refusal=refusal)
        return schema if unique else _with_numbers(schema)

    def _described(self, refusal: ClusterError) -> Schema:
        """Build a schema that Kudu's client accepts but its masters reject, such as one with a key of type double."""
        keys = self._key_names()
        try:
            return RefusedSchema(tuple(spec._described(is_key=spec._name in keys) for spec in self._columns),
                                 refusal=refusal)
        except KuduStorageError:
            raise refusal from None

    def _refusal(self) -> ClusterError | None:
        """Return the error that Kudu's client raises for this schema, or None."""
        for spec in self._columns:
            refusal = spec._refusal()
            if refusal is not None:
                return refusal
        names = [spec._name for spec in self._columns]
        if AUTO_INCREMENTING_NAME in names:
            return _invalid(f"{AUTO_INCREMENTING_NAME} is a reserved column name")
        marked = [spec._name for spec in self._columns if spec._primary_key]
        if self._keys is None:
            if len(marked) > 1:
                return _invalid(f"multiple columns specified for primary key: {marked[0]}, {marked[1]}")
            if not marked:
                return _invalid("no primary key or non-unique primary key specified")
            return None if marked[0] == names[0] else _invalid("primary key column must be the first column")
        if marked:
            method = "SetPrimaryKey()" if self._keys_unique else "SetNonUniquePrimaryKey()"
            return _invalid(f"primary key specified by both {method} and on a specific column: {marked[0]}")
        for position, key in enumerate(self._keys):
            if key not in names:
                return _invalid(f"primary key column not defined: {key}")
            if names.index(key) != position:
                return _invalid(f"primary key columns must be listed first in the schema: {key}")
        return None


def schema_builder() -> SchemaBuilder:
    """Return a builder for a new table's schema."""
    return SchemaBuilder()


def _with_numbers(schema: Schema) -> Schema:
    """The key followed by the column in which servers number rows of the same key."""
    numbers = ColumnSchema(AUTO_INCREMENTING_NAME, BY_NAME["INT64"], is_key=True, auto_incrementing=True)
    keys = schema.key_column_count
    return replace(schema, columns=(*schema.columns[:keys], numbers, *schema.columns[keys:]))


def _setting(what: str, given: str | int, known: dict[str, int]) -> str:
    """Parse a case-insensitive name or kudu-python's number. Raises InvalidArgument, which is a ValueError."""
    if isinstance(given, int):
        found = next((name for name, number in known.items() if number == given), None)
    else:
        found = str(given).lower() if str(given).lower() in known else None
    if found is None:
        raise InvalidArgument(f"Invalid {what} type: {given}", advice=", ".join(known))
    return found


def _invalid(message: str, **place: Any) -> KuduInvalidArgument:
    return KuduInvalidArgument(message, status="Invalid argument", code=4, **place)


def _unsupported(message: str) -> KuduNotSupported:
    return KuduNotSupported(message, status="Not implemented", code=3)


KuduValue: Final = object       # of kudu-python's own use
__all__ = [
    "BINARY", "BOOL", "DATE", "DECIMAL", "DOUBLE", "FLOAT", "INT8", "INT16", "INT32", "INT64", "STRING", "TYPES",
    "UNIXTIME_MICROS", "VARCHAR", "ColumnSchema", "ColumnSpec", "ColumnTypeAttributes", "ColumnView", "KuduType",
    "KuduValue", "RefusedSchema", "Schema", "SchemaBuilder", "binary", "bool_", "date", "decimal", "double", "double_",
    "float_", "int8", "int16", "int32", "int64", "schema_builder", "string", "string_", "unixtime_micros", "varchar",
]
