"""The arguments of `get_range()` on every table, which become a range of encoded keys. Pure.

- A bound is a whole key, or the values of its first columns. These stand for all keys that begin with them.
- A prefix may end within a text. That of a whole key always does, and any other if an Ellipsis follows its values.
- Every argument that is given narrows the range. A range without keys is no error.
"""
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kudu_storage._native.rows import BlockFilter, BlockMerge, ColumnBlock, KeyEncoder, RowLayout
from kudu_storage.common.arguments import bounded
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.keys import KEY_SEPARATOR, decode_key, encode_key_cell, prefix_end
from kudu_storage.schema.origins import Source
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import projected_names
from kudu_storage.table.keyed_columns import with_key
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.result import Row, row_type_of
from kudu_storage.table.row_writes import key_as_record

_MERGED_ROWS_MAX: Final = 16_384
# `lower`, `upper`, `after`, `prefix`, `limit`, `columns` and `descending`, as the caller has given them.
type RangeArguments = tuple[Any, Any, Any, Any, int | None, str | Sequence[str] | None, bool]


class WantedRange(NamedTuple):
    """The first `limit` rows with encoded keys in [lower, upper), and of them the columns in `names`.

    None means no bound, no limit, or all columns. A bound need not be a whole key.
    """

    lower: bytes
    upper: bytes | None
    limit: int | None
    names: tuple[str, ...] | None
    is_descending: bool = False

    @property
    def is_empty(self) -> bool:
        return self.limit == 0 or (self.upper is not None and self.upper <= self.lower)

    def names_in(self, schema: Schema) -> tuple[str, ...]:
        """Return the names of the columns to read."""
        return tuple(schema.names) if self.names is None else self.names

    def keyed(self, schema: Schema) -> WantedRange:
        """Return the range with the columns that merge_ranges() needs."""
        return self._replace(names=tuple(with_key(schema, self.names_in(schema))))


class KeyRanges:
    """Checks the arguments, and makes the rows, for one schema of one table. Threads may share it."""

    def __init__(self, schema: Schema, table: Hashable) -> None:
        self.schema = schema
        self._names, self._key_names = tuple(schema.names), tuple(schema.primary_keys())
        self._sources = Source.of(table, schema, False), Source.of(table, schema, True)
        self._whole_keys = KeyEncoder(RowLayout(schema))
        self._prefixes = {count: KeyEncoder(RowLayout(Schema(schema.columns[:count])))
                          for count in range(1, len(self._key_names))}

    def range_of(self, arguments: RangeArguments) -> WantedRange:
        """Raises InvalidArgument."""
        lower, upper, after, prefix, limit, columns, descending = arguments
        if limit is not None:
            limit = bounded(limit, "a limit of rows")
        names = None if columns is None else tuple(projected_names(self.schema, columns))
        first = b"" if lower is None else self._encoded(lower)[0]
        end = None if upper is None else self._encoded(upper)[0]
        if prefix is not None:
            least, beyond = self._prefix_span(prefix)
            first, end = max(first, least), end if beyond is None else beyond if end is None else min(end, beyond)
        if descending:
            if after is not None:
                end = self._encoded(after)[0] if end is None else min(end, self._encoded(after)[0])
            return WantedRange(first, end, limit, names, True)
        if after is not None:
            if (beyond := self._span(after)[1]) is None:
                return WantedRange(first, end, 0, names)
            first = max(first, beyond)
        return WantedRange(first, end, limit, names)

    def _prefix_span(self, prefix: Any) -> tuple[bytes, bytes | None]:
        is_partial = type(prefix) in (tuple, list) and len(prefix) > 1 and prefix[-1] is ...
        encoded, is_whole = self._encoded(values := prefix[:-1] if is_partial else prefix)
        column = self.schema.columns[(len(self._key_names) if is_whole else len(key_as_record(values))) - 1]
        if column.type.is_binary and is_whole:
            return encoded, prefix_end(encoded)
        if not is_partial:
            return self._span(values)
        if not column.type.is_binary:
            raise InvalidArgument(f"a prefix cannot end within column {column.name!r}, which is not a string")
        text = self._prefixes[len(values)].cells_of(values)[-1]
        head, beyond = encoded.removesuffix(encode_key_cell(column, text, is_last=False)), prefix_end(text)
        return encoded.removesuffix(KEY_SEPARATOR), prefix_end(head) if beyond is None else (
            head + encode_key_cell(column, beyond, is_last=False))

    def _span(self, key: Any) -> tuple[bytes, bytes | None]:
        """Return the bounds of the encoded keys that begin with these values."""
        encoded, is_whole = self._encoded(key)
        return encoded, encoded + b"\0" if is_whole else prefix_end(encoded)

    def _encoded(self, key: Any) -> tuple[bytes, bool]:
        """Return the encoded values, and whether they are a whole key."""
        if isinstance(key, Row) and not all(map(type(key)._names.__contains__, self._key_names)):
            raise InvalidArgument("a row is a bound only if it has all primary key columns",
                                  advice=f"include {', '.join(self._key_names)} in `columns`")
        if self._prefixes:
            values = key_as_record(key)
            # An object with fields stands for one row, so it must have the whole key.
            if (type(values) in (tuple, list) or isinstance(values, Mapping)) and len(values) in self._prefixes:
                return self._encoded_prefix(values), False
        return self._whole_keys.encode(key), True

    def _encoded_prefix(self, values: Sequence[Any] | Mapping[str, Any]) -> bytes:
        if isinstance(values, Mapping) and values.keys() != set(self._key_names[:len(values)]):
            raise InvalidArgument(f"a bound needs the first of the primary key columns {', '.join(self._key_names)}, "
                                  f"but has {', '.join(map(str, values))}")
        return b"".join([encode_key_cell(column, cell, is_last=False) for column, cell in zip(
            self.schema.columns, self._prefixes[len(values)].cells_of(values), strict=False)])

    def row_type(self, names: tuple[str, ...] | None, is_latest: bool) -> type[Row]:
        """Return the type of rows that know their table, as those of a scan do."""
        return row_type_of(self._names if names is None else names, self._sources[is_latest])

    def rows(self, names: tuple[str, ...] | None, blocks: Iterable[ColumnBlock], is_latest: bool) -> list[Row]:
        row_type, rows = self.row_type(names, is_latest), []
        for block in blocks:
            rows += block.to_rows(row_type)
        return rows


def merge_ranges(sources: Sequence[Iterable[ColumnBlock]], schema: Schema, keys: WantedRange) -> list[ColumnBlock]:
    """Merge the rows of `keys.keyed()` from sources that have no key in common, and apply the limit."""
    names, left_count = with_key(schema, shown := keys.names_in(schema)), keys.limit
    merged = BlockMerge([filter(len, blocks) for blocks in sources], schema.project(names),
                        [names.index(name) for name in schema.primary_keys()],
                        min(left_count or _MERGED_ROWS_MAX, _MERGED_ROWS_MAX), columns=len(shown),
                        descending=keys.is_descending)
    blocks = []
    while left_count != 0 and (block := next(merged, None)) is not None:
        if left_count is not None:
            left_count -= len(block := BlockFilter(block.schema, block.schema, ()).apply(block, left_count))
        blocks.append(block)
    return blocks


def least_key_from(schema: Schema, bound: bytes) -> bytes | None:
    """Return the least whole key that is not below a WantedRange's bound, or None if there is none."""
    rest, whole = bound, b""
    for position, column in enumerate(schema.key_columns, 1):
        if not column.type.is_binary:
            part = rest[:column.type.width_bytes].ljust(column.type.width_bytes, b"\0")
        elif position < schema.key_column_count:
            part = rest.partition(KEY_SEPARATOR)[0] + KEY_SEPARATOR
        else:
            part = rest
        rest, whole = rest[len(part):], whole + part
    if not rest:
        return whole
    return None if (beyond := prefix_end(whole)) is None else least_key_from(schema, beyond)


def implied_predicates(schema: Schema, keys: WantedRange) -> tuple[Predicate, ...]:
    """Return predicates on the first key columns that hold for all keys of the range, for pruning partitions."""
    if (least := least_key_from(schema, keys.lower)) is None:
        return ()
    upper = None if keys.upper is None else least_key_from(schema, keys.upper)
    found, shared = [], b""     # the encoded values that all keys begin with
    for position, (column, cell) in enumerate(zip(schema.key_columns, decode_key(schema, least), strict=True)):
        is_last = position + 1 == schema.key_column_count
        longer = shared + encode_key_cell(column, cell, is_last=is_last)
        beyond = longer + b"\0" if is_last else prefix_end(longer)
        if (end := None if beyond is None else least_key_from(schema, beyond)) is None or (
                upper is not None and upper <= end):
            found.append(Predicate(column.name, "eq", (cell,)))
            shared = longer
            continue
        found.append(Predicate(column.name, "ge", (cell,)))
        if upper is not None and upper.startswith(shared):
            last = decode_key(schema, upper)[position]
            is_left_out = upper == least_key_from(schema, shared + encode_key_cell(column, last, is_last=is_last))
            found.append(Predicate(column.name, "lt" if is_left_out else "le", (last,)))
        break
    return tuple(found)
