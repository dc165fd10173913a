"""Schemas in one expression: from a dict of column types, or from the columns of a data frame. Pure."""
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from kudu_storage._native.rows import arrow_fields
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.arrow_types import BINARIES, TEXTS, ArrowField, decimal_of, is_time
from kudu_storage.schema.builder import SchemaBuilder, schema_builder
from kudu_storage.schema.class_schema import ClassSchema
from kudu_storage.schema.frames import is_nameless_index, with_named_index
from kudu_storage.schema.schema import Schema
from kudu_storage.schema.user_types import KuduType
lazy from kudu_storage.table.class_columns import columns_of, declarations_of

# Unsigned integers get the smallest type that holds all of them.
_KINDS: Final = {"b": "bool", "c": "int8", "C": "int16", "s": "int16", "S": "int32", "i": "int32", "I": "int64",
                 "l": "int64", "e": "float", "f": "float", "g": "double", "tdD": "date", "tdm": "date",
                 **dict.fromkeys(TEXTS, "string"), **dict.fromkeys(BINARIES, "binary")}
_DECIMAL_DIGITS_MAX: Final = 38
_COLUMN: Final = re.compile(r"(\w+)(?: ?\( ?(\d{1,9})(?: ?, ?(\d{1,9}))? ?\))?(?: (key|not null))?")


def schema_of(columns: Any, primary_key: str | Sequence[str] | None = None, *,
              types: Mapping[str, str] | None = None) -> Schema:
    """Return the schema for a new table, embedded or in a cluster. Its key columns come first.

        schema_of({"id": "int64 key", "name": "string not null", "price": "decimal(9, 2)"})
        schema_of(frame, primary_key=["host", "at"])
        schema_of(User, primary_key="id", types={"age": "int16"})

    The types are bool, int8, int16, int32, int64, float, double, decimal(P, S), string, varchar(N), binary, date and
    timestamp, which Kudu calls unixtime_micros. For encodings, defaults and comments, use `schema_builder()`.

    Args:
        columns: The types by column name, each with an optional `key` or `not null`. Or an Arrow schema, or a table or
            frame of pyarrow, polars, pandas or DuckDB. Or the class of a dataclass, a named tuple or a pydantic model.
        primary_key: The key's columns, most significant first, unless `columns` marks them.
        types: For a class, the column types of some fields, instead of those that follow from their annotations.

    Raises:
        InvalidArgument: A type or the key is not valid.
    """
    keys = [primary_key] if isinstance(primary_key, str) else list(primary_key or ())
    defaults: dict[str, Any] = {}
    declarations = None
    key_advice = '{"id": "int64 key", ...}'
    if isinstance(columns, type):
        declarations = declarations_of(columns)
        columns, defaults = columns_of(columns, types or {})
        key_advice = 'primary_key="id"'
    elif types is not None:
        raise InvalidArgument("types applies only to the fields of a class")
    if not isinstance(columns, Mapping) or hasattr(columns, "__arrow_c_schema__"):
        if not any(hasattr(columns, name) for name in ("__arrow_c_schema__", "__arrow_c_stream__")):
            raise WrongType(f"columns must be a dict of types, an Arrow schema or a data frame, not {columns!r:.80}")
        if not keys:
            raise InvalidArgument("a table needs a primary key column", advice='primary_key="id"')
        return schema_builder_from(columns, keys).build()
    builder, marked = column_specs(columns, keys, defaults)
    if marked and keys:
        raise InvalidArgument("the key is given twice: by `key` in a column's type, and by primary_key")
    if not marked and not keys:
        raise InvalidArgument("a table needs a primary key column", advice=key_advice)
    schema = builder.set_primary_keys(marked or keys).build()
    return schema if declarations is None else ClassSchema(schema.columns, declarations)


def column_specs(columns: Mapping[str, Any], keys: Sequence[str],
                 defaults: Mapping[str, Any]) -> tuple[SchemaBuilder, list[str]]:
    """Return a builder that has the columns of a dict of types, and the names of those that are marked `key`."""
    builder, marked = schema_builder(), []
    for name, text in columns.items():
        found = _COLUMN.fullmatch(" ".join(str(text).lower().split()))
        if found is None:
            raise InvalidArgument(f"column {name}: {text!r:.80} is not a type with an optional `key` or `not null`",
                                  advice='"int64 key", "string", "varchar(20) not null", "decimal(9, 2)"')
        size, scale = (None if digits is None else int(digits) for digits in found.group(2, 3))
        length, precision = (size, None) if found[1] == "varchar" else (None, size)
        builder.add_column(name, found[1], nullable=found[4] is None and name not in keys, length=length,
                           precision=precision, scale=scale,
                           default=None if name in keys or found[4] == "key" else defaults.get(name))
        if found[4] == "key":
            marked.append(name)
    return builder, marked


def schema_builder_from(data: Any, primary_keys: str | Sequence[str], *,
                        types: Mapping[str, KuduType | str] | None = None) -> SchemaBuilder:
    """Return a SchemaBuilder that has the columns of a data frame, Arrow table or Arrow schema.

    Args:
        data: of pandas, polars, pyarrow, DuckDB: what has __arrow_c_stream__ or __arrow_c_schema__.
        primary_keys: the columns of the key, most significant first.
        types: by column, instead of what the frame says: for columns whose type Kudu does not have.
    Raises InvalidArgument, naming the column, where the type is not plain: uint64, all NULL, lists.
    """
    keys = [primary_keys] if isinstance(primary_keys, str) else list(primary_keys)
    found = [field for field in arrow_fields(with_named_index(data, keys))
             if field.name in keys or not is_nameless_index(field.name)]
    fields = {field.name: field for field in found}
    if len(fields) < len(found):
        raise InvalidArgument("the Arrow data has two columns of the same name")
    given = dict(types or {})
    unknown = next((name for name in [*keys, *given] if name not in fields), None)
    if unknown is not None:
        raise InvalidArgument(f"no column named {unknown!r}", advice=f"one of {', '.join(fields)}")
    builder = schema_builder()
    for name, field in fields.items():
        settings = {"type_": given[name]} if name in given else _settings_of(field)
        builder.add_column(name, nullable=field.nullable and name not in keys,
                           comment=field.metadata.get("kudu.comment"), **settings)
    return builder.set_primary_keys(keys)


def _settings_of(field: ArrowField) -> dict[str, Any]:
    """Arguments of add_column()."""
    if field.is_foreign:
        raise InvalidArgument(f"column {field.name!r}: Kudu has no type for {field.words}", advice="a cast")
    if field.metadata.get("kudu.type") == "VARCHAR" and field.format in TEXTS:
        return {"type_": "varchar", "length": int(field.metadata.get("kudu.length", 0))}
    if field.format in _KINDS:
        return {"type_": _KINDS[field.format]}
    if field.format.startswith("w:"):
        return {"type_": "binary"}
    if is_time(field.format):
        return {"type_": "unixtime_micros"}
    if field.format.startswith("d:"):
        precision, scale, _ = decimal_of(field.format)
        if 0 <= scale <= precision <= _DECIMAL_DIGITS_MAX:
            return {"type_": "decimal", "precision": precision, "scale": scale}
    advice = {"n": "all its values are NULL: types={...} names its type",
              "L": "types={...} with int64, or a cast to a decimal"}
    raise InvalidArgument(f"column {field.name!r}: Kudu has no type for Arrow's {field.words}",
                          advice=advice.get(field.format, "a cast, or leave the column out"))
