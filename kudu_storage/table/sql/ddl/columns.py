"""Applies the columns of a statement to a schema builder or an alterer, of a cluster or of an embedded tablet."""
from collections.abc import Collection, Sequence
from typing import Any, Final, Protocol

from kudu_storage.errors import InvalidArgument, Unsupported
from kudu_storage.schema.builder import ColumnSpec
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.user_types import user_type
from kudu_storage.table.sql.ddl import statements as ddl
from kudu_storage.table.sql.ddl.names import column_name, find_name
from kudu_storage.table.sql.ddl.time_zones import Evaluator

ALTERED: Final = ddl.DdlResult(("Table has been altered.",), has_changed=True)


class Alterer(Protocol):
    """What the alterers of a cluster's table and of an embedded tablet have in common."""

    def add_column(self, name: str) -> ColumnSpec: ...
    def alter_column(self, name: str, rename_to: str | None = None) -> Any: ...
    def drop_column(self, name: str) -> object: ...


def define(spec: ColumnSpec, column: ddl.Column, evaluator: Evaluator) -> None:
    """Give a new column its type and attributes. Raises InvalidArgument."""
    for setting, value in column.settings.items():
        getattr(spec, setting)(value)
    if column.default is not None:
        built = spec.build()
        if (default := evaluator.value_of(built, column.default, is_default=True)) is None and not built.nullable:
            raise InvalidArgument(f"column {column.name!r} is NOT NULL, so its default cannot be NULL")
        spec.default(default)


def key_of(table: ddl.CreateTable, names: Sequence[str]) -> ddl.Key:
    """Return the primary key of a new table that has these columns. Raises InvalidArgument."""
    if table.key is not None:
        keys = [column_name(name, names) for name in table.key.columns]
        if keys != list(names[:len(keys)]):
            raise InvalidArgument(f"the primary key columns ({', '.join(keys)}) must be the first columns of the "
                                  "table, in that order")
        return ddl.Key(tuple(keys), table.key.is_unique)
    # As in Impala, the partition columns become a non-unique key if they are the first columns.
    levels = [level.columns for level in table.partition_by.hashes] + [table.partition_by.range_columns or ()]
    used = {column_name(name, names) for level in levels for name in level}
    if not used or used != set(names[:len(used)]):
        place = "after the last column" if table.query is None else "after the table's name"
        raise InvalidArgument("a Kudu table needs a primary key",
                              advice=f"PRIMARY KEY ({names[0]}) {place}, or CREATE TEMP TABLE for a table in memory")
    return ddl.Key(tuple(names[:len(used)]), is_unique=False)


def record_changes(alterer: Alterer, statement: ddl.ColumnStatement, schema: Schema,
                   evaluator: Evaluator) -> ddl.DdlResult:
    """Record a statement's steps, and return its result for when they are applied. There are none unless that says so.

    Raises InvalidArgument or Unsupported.
    """
    names = schema.names
    if isinstance(statement, ddl.DropColumn):
        alterer.drop_column(column_name(statement.name, names))
        return ALTERED
    if isinstance(statement, ddl.AlterColumn):
        old = schema.columns[names.index(column_name(statement.column.name, names))]
        if statement.new_name not in (None, old.name):
            _require_free(statement.new_name or "", set(names) - {old.name})
        return _change(alterer, statement, old, evaluator)
    for column in statement.columns:
        if not (statement.if_not_exists and find_name(column.name, schema.names)):
            _require_free(column.name, names)
            if column.settings.get("nullable") is False and column.default is None:
                raise InvalidArgument(f"new column {column.name!r} is NOT NULL, so it needs a DEFAULT for the existing "
                                      "rows")
            define(alterer.add_column(column.name), column, evaluator)
            names.append(column.name)
    return ALTERED if len(names) > len(schema) else ddl.DdlResult(("All columns already exist.",))


def _require_free(name: str, names: Collection[str]) -> None:
    if (found := find_name(name, names)) is not None:
        raise InvalidArgument(f"column {found!r} already exists")


def _change(alterer: Alterer, statement: ddl.AlterColumn, old: ColumnSchema, evaluator: Evaluator) -> ddl.DdlResult:
    settings = dict(statement.column.settings)
    fixed = {"type": user_type(old.type).name, "precision": old.precision, "scale": old.scale, "length": old.length,
             "nullable": old.nullable}
    for setting, value in fixed.items():
        if settings.pop(setting, value) != value:
            what = "nullability" if setting == "nullable" else setting
            raise Unsupported(f"column {old.name!r}: Kudu cannot change the {what} of a column",
                              advice="add a new column, and fill it with UPDATE")
    if statement.column.default is not None:
        settings["default"] = evaluator.value_of(old, statement.column.default, is_default=True)
    new_name = None if statement.new_name == old.name else statement.new_name
    if not settings and new_name is None:
        return ddl.DdlResult(("The column already has this definition.",))
    change = alterer.alter_column(old.name, new_name)
    for setting, value in settings.items():
        getattr(change, setting)(value)
    return ALTERED
