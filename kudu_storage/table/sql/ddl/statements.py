"""Parsed DDL statements, and the result of one. Names are as they were written, without their quotes. Pure."""
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple


class Constant(NamedTuple):
    """A constant expression, as the tokens of DuckDB's SQL. Its value depends on the column; see constants.py."""

    tokens: tuple[str, ...]

    def __str__(self) -> str:
        return " ".join(self.tokens)


@dataclass(frozen=True, slots=True)
class Column:
    """A column definition. `settings` has the arguments of ColumnSpec's methods by their names, such as "type"."""

    name: str
    settings: Mapping[str, Any] = field(default_factory=dict)
    default: Constant | None = None


@dataclass(frozen=True, slots=True)
class Key:
    """A primary key."""

    columns: tuple[str, ...]
    is_unique: bool = True


@dataclass(frozen=True, slots=True)
class Hash:
    """A level of hash partitioning. No columns stand for those of the primary key."""

    columns: tuple[str, ...]
    buckets: int
    seed: int = 0


@dataclass(frozen=True, slots=True)
class Bound:
    """One side of a range, with a value for each range column."""

    values: tuple[Constant, ...]
    is_included: bool


@dataclass(frozen=True, slots=True)
class Range:
    """A range partition. A side that is None is unbounded, and `hashes` is None if it has the table's."""

    lower: Bound | None
    upper: Bound | None
    hashes: tuple[Hash, ...] | None = None


@dataclass(frozen=True, slots=True)
class PartitionBy:
    """A table's partitioning. `range_columns` is None without a RANGE clause, and empty for the primary key's."""

    hashes: tuple[Hash, ...] = ()
    range_columns: tuple[str, ...] | None = None
    ranges: tuple[Range, ...] = ()


@dataclass(frozen=True, slots=True)
class Statement:
    """A statement about one table."""

    table: str

    @property
    def is_write(self) -> bool:
        """Whether the statement may change anything. The others are allowed on a read-only connection."""
        return not isinstance(self, ShowCreateTable | ShowPartitions | ShowRangePartitions | DescribeFormatted)


@dataclass(frozen=True, slots=True)
class CreateTable(Statement):
    """CREATE TABLE. It has exactly one of `columns`, `query` (the text after AS) and `like` (another table)."""

    if_not_exists: bool = False
    columns: tuple[Column, ...] = ()
    key: Key | None = None
    partition_by: PartitionBy = PartitionBy()
    comment: str | None = None
    properties: Mapping[str, str] = field(default_factory=dict)
    query: str | None = None
    like: str | None = None


@dataclass(frozen=True, slots=True)
class DropTable(Statement):
    """DROP TABLE. With `purge`, the table cannot be recalled even if the masters soft-delete by default."""

    if_exists: bool = False
    purge: bool = False


@dataclass(frozen=True, slots=True)
class ShowCreateTable(Statement):
    """SHOW CREATE TABLE."""


@dataclass(frozen=True, slots=True)
class ShowPartitions(Statement):
    """SHOW PARTITIONS."""


@dataclass(frozen=True, slots=True)
class ShowRangePartitions(Statement):
    """SHOW RANGE PARTITIONS, or with `has_hash_schemas` SHOW HASH SCHEMA."""

    has_hash_schemas: bool = False


@dataclass(frozen=True, slots=True)
class DescribeFormatted(Statement):
    """DESCRIBE FORMATTED and DESCRIBE EXTENDED."""


@dataclass(frozen=True, slots=True)
class AddColumns(Statement):
    """ALTER TABLE ... ADD COLUMN and ADD COLUMNS."""

    columns: tuple[Column, ...]
    if_not_exists: bool = False


@dataclass(frozen=True, slots=True)
class DropColumn(Statement):
    """ALTER TABLE ... DROP COLUMN."""

    name: str


@dataclass(frozen=True, slots=True)
class AlterColumn(Statement):
    """ALTER TABLE ... ALTER COLUMN, CHANGE and RENAME COLUMN. `column` has the old name and the new attributes."""

    column: Column
    new_name: str | None = None


@dataclass(frozen=True, slots=True)
class AddRange(Statement):
    """ALTER TABLE ... ADD RANGE PARTITION."""

    range: Range
    if_not_exists: bool = False


@dataclass(frozen=True, slots=True)
class DropRange(Statement):
    """ALTER TABLE ... DROP RANGE PARTITION."""

    range: Range
    if_exists: bool = False


@dataclass(frozen=True, slots=True)
class RenameTable(Statement):
    """ALTER TABLE ... RENAME TO."""

    new_name: str


@dataclass(frozen=True, slots=True)
class SetOwner(Statement):
    """ALTER TABLE ... SET OWNER USER."""

    owner: str


@dataclass(frozen=True, slots=True)
class SetProperties(Statement):
    """ALTER TABLE ... SET TBLPROPERTIES and UNSET TBLPROPERTIES. An empty value resets a property."""

    properties: Mapping[str, str]


ColumnStatement = AddColumns | DropColumn | AlterColumn


@dataclass(frozen=True, slots=True)
class DdlResult:
    """The result of most statements: one column of text, which is named `column`.

    `has_changed` is False for SHOW, and if IF EXISTS or IF NOT EXISTS left nothing to do.
    """

    rows: Sequence[str]
    column: str = "summary"
    has_changed: bool = False


@dataclass(frozen=True, slots=True)
class Listing:
    """The result of a statement that shows several columns. `columns` has DuckDB's type for each name."""

    columns: Mapping[str, str]
    rows: Sequence[Sequence[str | int | None]]
