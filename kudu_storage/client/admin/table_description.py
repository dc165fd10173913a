"""Parses the JSON table description of `kudu table create`. Pure.

    {"table_name": "t", "schema": {"columns": [{"column_name": "id", "column_type": "INT64"}],
     "key_column_names": ["id"]}, "partition": {"hash_partitions": [{"columns": ["id"], "num_buckets": 4}]}}

Names may also be in camelCase, as in protobuf's JSON mapping. Two quirks of Kudu's tool are kept, so that both create
the same table: columns are NOT NULL by default, and range columns are sorted by name.
"""
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kudu_storage.client.admin.arguments import cells_of, read_json, value_of, word_of
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.partitioning import HashLevel, KeyRange, Partitions, Row
from kudu_storage.client.schema import SchemaBuilder, for_a_cluster
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.user_types import TYPES

# Listed in the order of the numbers that stand for them in JSON.
ENCODINGS: Final = {"AUTO_ENCODING": "auto", "PLAIN_ENCODING": "plain", "PREFIX_ENCODING": "prefix", "RLE": "rle",
                     "DICT_ENCODING": "dict", "BIT_SHUFFLE": "bitshuffle"}
COMPRESSIONS: Final = {"DEFAULT_COMPRESSION": "default", "NO_COMPRESSION": "none", "SNAPPY": "snappy", "LZ4": "lz4",
                        "ZLIB": "zlib"}
_BOUNDS: Final = {"UNKNOWN_BOUND": None, "EXCLUSIVE": False, "INCLUSIVE": True}     # whether the bound is in the range


@dataclass(frozen=True, slots=True)
class TableDescription:
    """The arguments of Catalog.create()."""

    name: str
    schema: Schema
    partitions: Partitions
    num_replicas: int | None = None
    owner: str | None = None
    comment: str | None = None
    extra_configs: Mapping[str, str] | None = None
    dimension_label: str | None = None


def read_table(text: str) -> TableDescription:
    """Parse a description. Raises ClusterError for invalid JSON, and InvalidArgument with the path of a wrong field."""
    fields = _Object(read_json(text, code=statuses.INVALID_ARGUMENT), "")
    name = fields.text("table_name")
    if not name:
        raise InvalidArgument("Missing table name", advice='"table_name": "..."')
    schema = fields.one("schema", _schema_of)
    if schema is None:
        raise InvalidArgument("schema: the table has no columns", advice='"schema": {"columns": [...]}')
    partitions = fields.one("partition", lambda given: _partitions_of(given, schema)) or Partitions(range_columns=())
    found = TableDescription(
        name, schema, partitions, fields.number("num_replicas"), fields.text("owner"), fields.text("comment"),
        fields.one("extra_configs", lambda given: given.texts_by_name("configs")), fields.text("dimension_label"))
    fields.require_no_more()
    return found


# -- objects -----------------------------------------------------------------------------------------------------------
class _Object:
    """A JSON object and its path in the document. Fields that are never read are rejected at the end."""

    def __init__(self, given: Any, place: str) -> None:
        if not isinstance(given, dict):
            raise InvalidArgument(f"{place or 'a table'}: expected an object and got {word_of(given)}")
        self.place = place
        self._left = {re.sub("([A-Z])", r"_\1", name).lower(): value for name, value in given.items()
                      if value is not None}

    def at(self, name: str) -> str:
        return f"{self.place}.{name}" if self.place else name

    def wrong(self, name: str, value: Any, wanted: str) -> InvalidArgument:
        return InvalidArgument(f"{self.at(name)}: {value!r:.100} is not {wanted}")

    def require_no_more(self) -> None:
        for name in self._left:
            raise InvalidArgument(f"{self.at(name)}: there is no such field")

    def text(self, name: str) -> str | None:
        value = self._left.pop(name, None)
        if value is not None and not isinstance(value, str):
            raise self.wrong(name, value, "a string")
        return value

    def number(self, name: str) -> int | None:
        value = self._left.pop(name, None)
        if value is None:
            return None
        try:
            found = int(value)
            if isinstance(value, bool) or found != (int(value) if isinstance(value, str) else value):
                raise ValueError
        except (TypeError, ValueError, OverflowError):
            raise self.wrong(name, value, "an integer") from None
        return found

    def boolean(self, name: str) -> bool:
        value = self._left.pop(name, False)
        if not isinstance(value, bool):
            raise self.wrong(name, value, "true or false")
        return value

    def choice[Value](self, name: str, known: Mapping[str, Value]) -> Value | None:
        """Take an enum field, given by its case-insensitive name or by its number."""
        value = self._left.pop(name, None)
        if value is None:
            return None
        if isinstance(value, int) and not isinstance(value, bool) and 0 <= value < len(known):
            return list(known.values())[value]
        if str(value).upper() not in known:
            raise self.wrong(name, value, f"one of {', '.join(known)}")
        return known[str(value).upper()]

    def texts(self, name: str) -> list[str]:
        found = self._list(name)
        for value in found:
            if not isinstance(value, str):
                raise self.wrong(name, value, "a string")
        return found

    def one[Value](self, name: str, read: Callable[[_Object], Value]) -> Value | None:
        value = self._left.pop(name, None)
        return None if value is None else self._read(value, self.at(name), read)

    def many[Value](self, name: str, read: Callable[[_Object], Value]) -> list[Value]:
        return [self._read(value, f"{self.at(name)}[{i}]", read) for i, value in enumerate(self._list(name))]

    def texts_by_name(self, name: str) -> dict[str, str]:
        value = self._left.pop(name, {})
        if not isinstance(value, dict) or not all(isinstance(one, str) for one in value.values()):
            raise self.wrong(name, value, "an object of strings")
        return value

    def _list(self, name: str) -> list[Any]:
        value = self._left.pop(name, [])
        if not isinstance(value, list):
            raise self.wrong(name, value, "an array")
        return value

    @staticmethod
    def _read[Value](value: Any, place: str, read: Callable[[_Object], Value]) -> Value:
        inner = _Object(value, place)
        found = read(inner)
        inner.require_no_more()
        return found


# -- columns -----------------------------------------------------------------------------------------------------------
def _schema_of(given: _Object) -> Schema:
    builder = SchemaBuilder()
    given.many("columns", lambda column: _add_column(builder, column))
    builder.set_primary_keys(given.texts("key_column_names"))
    return for_a_cluster(builder.build())


def _add_column(builder: SchemaBuilder, given: _Object) -> None:
    name, kind = given.text("column_name") or "", given.text("column_type") or ""
    if kind.lower() not in TYPES:
        raise given.wrong("column_type", kind, f"one of {', '.join(TYPES).upper()}")
    spec = builder.add_column(
        name, kind, nullable=given.boolean("is_nullable"), comment=given.text("comment"),
        encoding=given.choice("encoding", ENCODINGS), compression=given.choice("compression", COMPRESSIONS),
        block_size=given.number("cfile_block_size"))
    attributes = given.one("type_attributes", lambda inner: {
        word: inner.number(word) for word in ("precision", "scale", "length")}) or {}
    for word, number in attributes.items():
        if number is not None:
            getattr(spec, word)(number)
    default = given.text("default_value")
    if default is not None:
        column = spec.build()
        spec.default(value_of(column, _plain(column, default)))


def _plain(column: ColumnSchema, text: str) -> Any:
    """Parse text as JSON, except for string, binary and decimal columns, which take it literally."""
    return text if column.type.is_binary or column.type.is_decimal else read_json(text)


# -- partitions --------------------------------------------------------------------------------------------------------
def _partitions_of(given: _Object, schema: Schema) -> Partitions:
    levels = tuple(given.many("hash_partitions", _level_of))
    found = given.one("range_partition", lambda inner: _ranges_of(inner, schema, levels))
    return found or Partitions(levels, ())


def _level_of(given: _Object) -> HashLevel:
    return HashLevel(tuple(given.texts("columns")), given.number("num_buckets") or 0, given.number("seed") or 0)


def hash_levels(text: str) -> tuple[HashLevel, ...]:
    """Parse `{"hash_schema": [{"columns": ["c0"], "num_buckets": 5}]}`. Raises the errors of read_table()."""
    fields = _Object(read_json(text, code=statuses.INVALID_ARGUMENT), "")
    levels = tuple(fields.many("hash_schema", _level_of))
    fields.require_no_more()
    return levels


def _ranges_of(given: _Object, schema: Schema, levels: tuple[HashLevel, ...]) -> Partitions:
    names = sorted(set(given.texts("columns")))
    columns = [position for position, column in enumerate(schema) if column.name in names]

    def bound(inner: _Object) -> tuple[bool, Row]:
        is_included = inner.choice("bound_type", _BOUNDS)
        if is_included is None:
            raise InvalidArgument(f"{inner.at('bound_type')} is missing", advice="inclusive, exclusive")
        return is_included, _row_of(schema, columns, inner.texts("bound_values"), inner.at("bound_values"))

    def key_range(inner: _Object) -> KeyRange:
        lower_included, lower = inner.one("lower_bound", bound) or (True, {})
        upper_included, upper = inner.one("upper_bound", bound) or (False, {})
        return KeyRange(lower, upper, lower_included, upper_included)

    def own_range(inner: _Object) -> KeyRange:
        found = inner.one("range_bounds", key_range) or KeyRange({}, {})
        return KeyRange(found.lower, found.upper, found.lower_included, found.upper_included,
                        tuple(inner.many("hash_schema", _level_of)))

    ranges = [*given.many("range_bounds", key_range), *given.many("custom_hash_schema_ranges", own_range)]
    splits = given.many("range_splits", lambda inner: _row_of(
        schema, columns, inner.texts("split_values"), inner.at("split_values")))
    return Partitions(levels, tuple(names), tuple(ranges), tuple(splits))


def _row_of(schema: Schema, columns: Sequence[int], texts: Sequence[str], place: str) -> Row:
    if len(texts) != len(columns) or not texts:
        raise InvalidArgument(f"{place}: {len(texts)} values for {len(columns)} range columns",
                              advice="one value for each, in the order of the table's columns")
    found = [schema.columns[position] for position in columns]
    return dict(zip(columns, cells_of(found, [_plain(column, text) for column, text in zip(found, texts, strict=True)]),
                    strict=True))
