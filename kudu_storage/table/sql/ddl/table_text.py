"""Writes a table's definition as the CREATE TABLE statement that recreates it. Pure."""
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from kudu_storage.schema.partition import HashDimension, Partition, PartitionSchema
from kudu_storage.schema.rules import COMPRESSIONS, ENCODINGS
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.user_types import user_type
from kudu_storage.table.sql.ddl.column_clauses import COMPRESSION_WORDS, ENCODING_WORDS, TYPE_WORDS
from kudu_storage.table.sql.ddl.constants import literal_of
from kudu_storage.table.sql.sql_text import literal, quote

_TYPES: Final = {name: word for word, name in TYPE_WORDS.items()}
_ENCODINGS: Final = {ENCODINGS[name]: word for word, name in ENCODING_WORDS.items()}
_COMPRESSIONS: Final = {COMPRESSIONS[name]: word for word, name in COMPRESSION_WORDS.items()}
# The parser takes these for keywords where CREATE TABLE has a name.
_RESERVED: Final = frozenset({"PARTITION", "CONSTRAINT"})


def create_table_text(name: str, schema: Schema, partition_by: str = "", comment: str = "",
                      properties: Mapping[str, str] | None = None) -> str:
    """Return the statement, without the attributes that have their defaults. See partition_by_text()."""
    items = [*(_column_text(column) for column in schema if not column.auto_incrementing), key_text(schema)]
    pairs = [" = ".join(map(literal, pair)) for pair in sorted((properties or {}).items())]
    clauses = (f"CREATE TABLE {_name(name)} {_lines(items)}", partition_by,
               f"COMMENT {literal(comment)}" if comment else "", "STORED AS KUDU",
               f"TBLPROPERTIES {_lines(pairs)}" if pairs else "")
    return "\n".join(filter(None, clauses))


def key_text(schema: Schema) -> str:
    """Return `[NON UNIQUE] PRIMARY KEY (columns)`."""
    count = sum(not column.auto_incrementing for column in schema.key_columns)
    return f"{'NON UNIQUE ' * (count < schema.key_column_count)}PRIMARY KEY {_names(schema, range(count))}"


def type_text(column: ColumnSchema) -> str:
    """Return the column's type as CREATE TABLE has it."""
    kind = _TYPES[user_type(column.type).name]
    return kind + {"DECIMAL": f"({column.precision}, {column.scale})", "VARCHAR": f"({column.length})"}.get(kind, "")


def partition_by_text(rules: PartitionSchema, partitions: Iterable[Partition]) -> str:
    """Return the PARTITION BY clause of a table that has these partitions. It is empty for an unpartitioned table."""
    if not (levels := levels_text(rules)):
        return ""
    if not rules.range_columns:
        return f"PARTITION BY {levels}"
    return f"PARTITION BY {levels} {_lines([f'PARTITION {text}' for text in range_texts(rules, partitions)])}"


def levels_text(rules: PartitionSchema) -> str:
    """Return the levels of hash partitioning and the range columns, as they follow PARTITION BY."""
    levels = [_hash_text(rules.schema, dimension) for dimension in rules.hash_dimensions]
    return ", ".join([*levels, range_heading(rules)] if rules.range_columns else levels)


def range_heading(rules: PartitionSchema) -> str:
    """Return `RANGE (columns)`."""
    return f"RANGE {_names(rules.schema, rules.range_columns)}"


def range_texts(rules: PartitionSchema, partitions: Iterable[Partition], *,
                has_hash_schemas: bool = False) -> list[str]:
    """Return the ranges in order, each as it is written after the word PARTITION.

    With `has_hash_schemas`, a range names its hash schema even if that is the table's, and spells it as Impala does.
    """
    texts = []
    for start, end in sorted({partition.range_bounds for partition in partitions}):
        words = [_bounds_text(rules, start, end)]
        if (own := rules.dimensions_at(start)) != rules.hash_dimensions or has_hash_schemas:
            words += [_hash_text(rules.schema, dimension, space="" if has_hash_schemas else " ") for dimension in own]
        texts.append(" ".join(words))
    return texts


def _bounds_text(rules: PartitionSchema, start: bytes, end: bytes) -> str:
    if not start and not end:
        return "UNBOUNDED"
    # A master stores `<= 'a'` as `< 'a\0'`, and `'a' <` as `'a\0' <=`.
    lower, is_after_lower = _bound_text(rules, start)
    upper, is_after_upper = _bound_text(rules, end)
    if start and lower == upper and is_after_upper:
        return f"VALUE = {lower}"
    left = f"{lower} {'<' if is_after_lower else '<='} " if start else ""
    right = f" {'<=' if is_after_upper else '<'} {upper}" if end else ""
    return f"{left}VALUES{right}"


def _bound_text(rules: PartitionSchema, encoded: bytes) -> tuple[str, bool]:
    """Return the values of a bound, and whether the bound is really the next key after them."""
    if not encoded:
        return "", False
    columns = [rules.schema.columns[position] for position in rules.range_columns]
    given = dict(zip(rules.range_columns, rules.decode_range(encoded), strict=True))
    # Encoding fills in the least values of the columns that a shortened bound leaves out.
    complete = rules.encode_range([given.get(position) for position in range(rules.schema.key_column_count)])
    cells = [cell or b"" for cell in rules.decode_range(complete)]
    if is_after := columns[-1].type.is_binary and cells[-1].endswith(b"\0") and complete != b"\0":
        cells[-1] = cells[-1][:-1]
    text = ", ".join(map(literal_of, columns, cells, strict=False))
    return text if len(columns) == 1 else f"({text})", is_after


def _hash_text(schema: Schema, dimension: HashDimension, space: str = " ") -> str:
    seed = f" SEED {dimension.seed}" if dimension.seed else ""
    return f"HASH{space}{_names(schema, dimension.columns, space)} PARTITIONS {dimension.bucket_count}{seed}"


def _column_text(column: ColumnSchema) -> str:
    words = (_name(column.name), type_text(column), "" if column.nullable else "NOT NULL",
             f"ENCODING {_ENCODINGS[column.encoding]}" if column.encoding else "",
             f"COMPRESSION {_COMPRESSIONS[column.compression]}" if column.compression else "",
             "" if column.write_default is None else f"DEFAULT {literal_of(column, column.write_default)}",
             f"BLOCK_SIZE {column.cfile_block_size}" if column.cfile_block_size > 0 else "",
             "IMMUTABLE" if column.immutable else "",
             f"COMMENT {literal(column.comment)}" if column.comment else "")
    return " ".join(filter(None, words))


def _name(name: str) -> str:
    return name if name.isascii() and name.isidentifier() and name.upper() not in _RESERVED else quote(name)


def _names(schema: Schema, positions: Iterable[int], space: str = " ") -> str:
    return "(" + f",{space}".join(_name(schema.columns[position].name) for position in positions) + ")"


def _lines(items: Sequence[str]) -> str:
    return "(\n  " + ",\n  ".join(items) + "\n)" if items else "()"
