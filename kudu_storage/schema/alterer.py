"""Schema alterations (ALTER TABLE), built step by step with the names that kudu-python's alterer uses. Pure.

    alterer.add_column("note", string, nullable=True)
    alterer.alter_column("v", rename_to="value").default(7)
    alterer.drop_column("old")

A master's validation (schema/rules.py) applies only to what is new or changed, so an older, invalid table can be fixed.
Steps are applied in order, as on a master (master/catalog_manager.cc, ApplyAlterSchemaSteps; common/schema.cc):
- Key columns may be renamed, but not added or dropped. No column changes its type or nullability.
- A new column that is not nullable has a default. Older rows always read that default: `default()` of alter_column()
  changes only what later inserts get.
- A column keeps its id when it is renamed. A new column gets an id above all that are known to have been used.
"""
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from kudu_storage.common.limits import COLUMN_ID_MAX
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.builder import ColumnSpec, check_encoding, column_spec, named_setting
from kudu_storage.schema.declarations import new_comment
from kudu_storage.schema.raw_cells import default_cell_of
from kudu_storage.schema.rules import (
    COLUMN_COUNT_DEFAULT_MAX,
    COMPRESSIONS,
    ENCODINGS,
    check_block_size,
    check_column_count,
    check_column_name,
    check_comment,
    check_default,
    check_table_name,
)
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.user_types import KuduType

_Step = Callable[[list[ColumnSchema], Callable[[], int]], list[ColumnSchema]]


class ColumnChange:
    """The changes to make to one column. Each method returns this object, so that calls can be chained."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._steps: list[Callable[[ColumnSchema], ColumnSchema]] = []
        self._new_name: str | None = None

    def rename(self, new_name: str) -> ColumnChange:
        """Rename the column. Predicates and clients that use the old name no longer find it."""
        check_column_name(new_name)
        self._new_name = new_name
        return self

    def default(self, value: Any) -> ColumnChange:
        """Set the default for future inserts; existing rows do not change. None removes the default."""
        if value is None:
            return self.clear_default()
        return self._with(lambda column: _with_default(column, value))

    def clear_default(self) -> ColumnChange:
        """Remove the default. Future inserts get NULL, or must set the column if it is not nullable."""
        return self._with(lambda column: replace(column, write_default=None))

    remove_default = clear_default
    """Another name of clear_default()."""

    def encoding(self, encoding: str) -> ColumnChange:
        """Set the encoding of files that are written from now on."""
        number = ENCODINGS[named_setting("encoding", self._name, encoding, ENCODINGS)]
        return self._with(lambda column: replace(check_encoding(column, encoding), encoding=number))

    def compression(self, compression: str) -> ColumnChange:
        """Set the compression codec of files that are written from now on."""
        number = COMPRESSIONS[named_setting("compression", self._name, compression, COMPRESSIONS)]
        return self._with(lambda column: replace(column, compression=number))

    def block_size(self, block_size: int) -> ColumnChange:
        """Set the target block size in bytes, before encoding, of new files; 0 selects the default."""
        check_block_size(self._name, block_size)
        return self._with(lambda column: replace(column, cfile_block_size=block_size))

    def comment(self, comment: str) -> ColumnChange:
        """Set the column's comment. It keeps the record of a class at its end, unless it is empty."""
        def commented(column: ColumnSchema) -> ColumnSchema:
            check_comment(self._name, whole := new_comment(column, comment))
            return replace(column, comment=whole)

        check_comment(self._name, comment)
        return self._with(commented)

    def immutable(self, is_immutable: bool = True) -> ColumnChange:
        """Make the column immutable: an insert sets it, and updates of it are rejected."""
        return self._with(lambda column: _with_immutable(column, bool(is_immutable)))

    def _with(self, step: Callable[[ColumnSchema], ColumnSchema]) -> ColumnChange:
        self._steps.append(step)
        return self

    def _apply(self, columns: list[ColumnSchema], _: Callable[[], int]) -> list[ColumnSchema]:
        position = _position(columns, self._name)
        column = columns[position]
        for step in self._steps:
            column = step(column)
        if self._new_name is not None and self._new_name != self._name:
            _require_free(columns, self._new_name)
            column = replace(column, name=self._new_name)
        return [*columns[:position], column, *columns[position + 1:]]


class SchemaAlterer:
    """A list of alterations of one table; schema() computes the resulting schema."""

    def __init__(self) -> None:
        self._steps: list[_Step] = []
        self._table_name: str | None = None
        self._settings: dict[str, Any] = {}     # for table/column_settings.py

    def rename(self, table_name: str) -> SchemaAlterer:
        """Rename the table."""
        check_table_name(table_name)
        self._table_name = table_name
        return self

    def add_column(self, name: str, type_: KuduType | str | None = None, nullable: bool | None = None,
                   compression: str | None = None, encoding: str | None = None, default: Any = None,
                   block_size: int | None = None, precision: int | None = None, scale: int | None = None,
                   length: int | None = None, comment: str | None = None, immutable: bool = False) -> ColumnSpec:
        """Add a column after the existing ones. A column that is not nullable needs a default.

        Returns:
            The column's specification, on which further attributes can be set.
        """
        spec = column_spec(name, type_, nullable=nullable, compression=compression, encoding=encoding,
                           default=default, block_size=block_size, precision=precision, scale=scale, length=length,
                           comment=comment)
        if immutable:
            spec.immutable()
        self._steps.append(lambda columns, next_id: [*columns, _added(columns, spec.build(), next_id)])
        return spec

    def alter_column(self, name: str, rename_to: str | None = None) -> ColumnChange:
        """Alter a column, optionally renaming it. Set the changes on the returned ColumnChange."""
        change = ColumnChange(name)
        if rename_to is not None:
            change.rename(rename_to)
        self._steps.append(change._apply)
        return change

    def rename_column(self, name: str, new_name: str) -> SchemaAlterer:
        """Rename a column."""
        self.alter_column(name, new_name)
        return self

    def drop_column(self, name: str) -> SchemaAlterer:
        """Drop a column. Its data is no longer read, and the next compaction removes it."""
        self._steps.append(lambda columns, _: _without(columns, name))
        return self

    @property
    def table_name(self) -> str | None:
        """The table's new name, or None if the table is not renamed."""
        return self._table_name

    def schema(self, schema: Schema, next_id: int) -> Schema:
        """Return the result of applying the alterations to `schema`.

        Args:
            schema: The current schema, with column IDs.
            next_id: The ID of the first added column.

        Raises:
            InvalidArgument: An alteration is not valid for this schema.
        """
        last = next_id - 1

        def take_id() -> int:
            nonlocal last
            last += 1
            if last > COLUMN_ID_MAX:
                raise InvalidArgument(f"the table has run out of column IDs (the maximum is {COLUMN_ID_MAX})")
            return last

        columns = list(schema.columns)
        for step in self._steps:
            columns = step(columns, take_id)
        check_column_count(len(columns), max(COLUMN_COUNT_DEFAULT_MAX, len(schema)))
        return Schema(tuple(columns))


def planned(plan: Callable[[Schema], tuple[Sequence[ColumnSchema], Sequence[ColumnSchema]]]) -> SchemaAlterer:
    """Return an alteration that is planned from the schema that it alters, so that no other can come between.

    `plan` returns the columns to add, and those that replace the columns of their names.
    """
    def step(columns: list[ColumnSchema], next_id: Callable[[], int]) -> list[ColumnSchema]:
        added, changed = plan(Schema(tuple(columns)))
        by_name = {column.name: column for column in changed}
        return [*(by_name.get(one.name, one) for one in columns), *(_added(columns, one, next_id) for one in added)]

    alterer = SchemaAlterer()
    alterer._steps.append(step)
    return alterer


def _position(columns: list[ColumnSchema], name: str) -> int:
    for position, column in enumerate(columns):
        if column.name == name:
            return position
    raise InvalidArgument(f"no column named {name!r}", advice=f"one of {', '.join(c.name for c in columns)}")


def _require_free(columns: list[ColumnSchema], name: str) -> None:
    if any(column.name == name for column in columns):
        raise InvalidArgument(f"column {name!r} already exists")


def _added(columns: list[ColumnSchema], column: ColumnSchema, next_id: Callable[[], int]) -> ColumnSchema:
    _require_free(columns, column.name)
    if not column.nullable and column.read_default is None:
        raise InvalidArgument(f"new column {column.name!r} is not nullable, so it needs a default for the existing "
                              "rows",
                              advice="default=..., or nullable=True")
    return replace(column, id=next_id())


def _without(columns: list[ColumnSchema], name: str) -> list[ColumnSchema]:
    position = _position(columns, name)
    if columns[position].is_key:
        raise InvalidArgument(f"column {name!r} is part of the key and cannot be dropped")
    return [*columns[:position], *columns[position + 1:]]


def _with_default(column: ColumnSchema, value: Any) -> ColumnSchema:
    cell = default_cell_of(column, value)
    check_default(column, cell)
    return replace(column, write_default=cell)


def _with_immutable(column: ColumnSchema, is_immutable: bool) -> ColumnSchema:
    if column.is_key and is_immutable:
        raise InvalidArgument(f"column {column.name!r}: a primary key column cannot be marked immutable")
    return replace(column, immutable=is_immutable)
