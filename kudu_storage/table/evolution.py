"""Compares today's schema of a program with its table, and returns the alterations or the refusal. Pure.

Releases of a program run side by side, start in any order and are rolled back. These rules make that safe:

- Alterations only add: a column, a default where there is none, or a fact in a column's record. No release undoes what
  another needs, so workers that start at once all come to an end.
- A field that is renamed keeps its column, which its alias finds. So running workers of older releases still read it.
- A column records all names of its field (schema/declarations.py). A release that would add an empty column under one
  of these names is refused, because the field's values are in the recorded one. Only a class that also has a field for
  that column can give the name to a new field.
- A column that the schema lacks is left alone, if a row can be inserted without it.
- A comment that leaves no room for a record does not keep a table from opening. Objects are written only once the
  members of their enums are recorded (enum_records.py).

The schema of a class is checked by these rules whenever it opens a table. Without `evolve` no column or default is
added, and a field's names are recorded only if it was renamed.
"""
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.cell_text import column_text
from kudu_storage.schema.class_schema import ClassSchema, declared
from kudu_storage.schema.comparison import check_same
from kudu_storage.schema.declarations import TIMES, Declaration, Enums, Member, comment_with, recorded, without_record
from kudu_storage.schema.enum_members import with_members
from kudu_storage.schema.rules import COMMENT_BYTES_MAX
from kudu_storage.schema.schema import ColumnSchema, Schema

ANOTHER_FIELD: Final = "add a field of another name that has a default, and copy the values to it"


class Alterations(NamedTuple):
    """`changed` are existing columns with a new comment or a first default. They keep their names."""

    added: tuple[ColumnSchema, ...] = ()
    changed: tuple[ColumnSchema, ...] = ()
    warnings: tuple[str, ...] = ()      # to log once the table is altered

    @property
    def is_empty(self) -> bool:
        return not self.added and not self.changed


def alterations_to_open(table: Schema, wanted: Schema, evolves: bool, path: str | None = None) -> Alterations:
    """Return what the table needs if it is opened with the wanted schema. Raises InvalidArgument."""
    if not evolves and not isinstance(wanted, ClassSchema):
        check_same(table, wanted, path)
        return Alterations()
    needed = alterations_for(table, wanted, evolves, path)
    if needed.added and not evolves:
        raise InvalidArgument("the table already exists with a different schema: it has no column "
                              + ", ".join(repr(column.name) for column in needed.added), path=path,
                              advice="evolve=True, which adds the columns of new fields")
    return needed


def alterations_for(table: Schema, wanted: Schema, evolves: bool, path: str | None = None) -> Alterations:
    """Return what the table needs for the wanted schema. Raises InvalidArgument with the column and the steps."""
    try:
        if evolves:
            _check_nested_aliases(wanted)
        matches = dict(_matches(table, wanted))
        _check_key(table, wanted, matches)
        added, changed = [], []
        for column in wanted:
            if (found := matches.get(column.name)) is None:
                added.append(_with_record(addable(column), wanted, column.name, evolves))
                continue
            _check_values(found, column, wanted)
            default = column.write_default if evolves and found.write_default is None else found.write_default
            altered = replace(_with_record(found, wanted, column.name, evolves), write_default=default)
            if altered != found:
                changed.append(altered)
        others = [column for column in table if column not in matches.values()]
        for column in others:
            _check_optional(column)
    except InvalidArgument as refusal:
        refusal.path = path
        raise
    return Alterations(tuple(added), tuple(changed), tuple(_possible_renames(added, others)))


def for_a_new_table(wanted: Schema, evolves: bool = False) -> Schema:
    """Return the schema to create a table with, which then needs no alterations. Raises InvalidArgument."""
    if evolves:
        _check_nested_aliases(wanted)
    elif not isinstance(wanted, ClassSchema):
        return wanted
    return Schema(tuple(_with_record(column, wanted, column.name, evolves) for column in wanted))


def _check_nested_aliases(wanted: Schema) -> None:
    """Only a table that evolves stores a nested field under two names (schema/nested_fields.py)."""
    for name in wanted.names:
        if (shadowed := declared(wanted, name).shadowed_alias) is not None:
            field, alias = shadowed
            raise InvalidArgument(f"in column {name!r}, {field} prefers its own name to its alias {alias!r}, so it "
                                  "would miss what an older release writes",
                                  advice=f"put {alias!r} first in its AliasChoices")


def _matches(table: Schema, wanted: Schema) -> Iterator[tuple[str, ColumnSchema]]:
    """Yield the name and the table's column of each field that has one, as reads and writes of objects find it."""
    columns = {name: one for name in wanted.names
               if (one := next((one for one in declared(wanted, name).names if one in table.names), None)) is not None}
    fields: dict[str, str] = {}
    for name, column in columns.items():
        if (first := fields.setdefault(column, name)) != name:
            renamed = first if name == column else name
            raise InvalidArgument(
                f"column {column!r} belongs to both fields {first!r} and {name!r}",
                advice=f"if it has the values of {renamed!r}, stop all releases that know only its old name, and "
                       f"alter_column({column!r}, rename_to={renamed!r}) with the table's alterer; otherwise start "
                       "once without that alias")
    for name in wanted.names:
        own = _own_names(wanted, name)
        found = next((column for column in table if column.name == columns.get(name)), None)
        for other in table:
            if other.name not in fields and (other.name in own or not set(own).isdisjoint(recorded(other).names)):
                raise _held_elsewhere(name, found, other)
        if found is not None:
            yield name, found


def _own_names(wanted: Schema, name: str) -> list[str]:
    """Return the names of a field, without aliases that are the names of other fields."""
    return [one for one in declared(wanted, name).names if one == name or wanted.find(one) is None]


def _held_elsewhere(name: str, found: ColumnSchema | None, other: ColumnSchema) -> InvalidArgument:
    if found is not None:
        return InvalidArgument(
            f"both columns {found.name!r} and {other.name!r} have held values of field {name!r}",
            advice=f"copy the values to keep into column {found.name!r}, and then drop_column({other.name!r}) with "
                   "the table's alterer")
    return InvalidArgument(
        f"the values of field {name!r} are in column {other.name!r}",
        advice=f"give the field the alias {other.name!r}; or stop all releases that know only that name, and "
               f"alter_column({other.name!r}, rename_to={name!r}) with the table's alterer")


def _check_key(table: Schema, wanted: Schema, matches: dict[str, ColumnSchema]) -> None:
    keys = [matches.get(column.name, column).name for column in wanted.key_columns]
    if keys != table.primary_keys():
        raise InvalidArgument(f"the table's primary key is {table.primary_keys()}, and cannot be changed to {keys}",
                              advice="keep the key, or open a table of another name and copy the rows to it")


def addable(column: ColumnSchema) -> ColumnSchema:
    """Return a new column. Raises InvalidArgument if the existing rows would have no value for it."""
    if not column.nullable and column.read_default is None:
        raise InvalidArgument(f"new column {column.name!r} is not nullable, so it needs a default for the existing "
                              "rows", advice="a constant default, or a type that allows None")
    return column


def _check_values(found: ColumnSchema, column: ColumnSchema, wanted: Schema) -> None:
    """Refuse a field whose values the column cannot hold, or that cannot hold the column's values."""
    steps = f"keep field {column.name!r} as it was, " + (
        "or open a table of another name and copy the rows to it" if column.is_key else ANOTHER_FIELD)
    held, holds = recorded(found).holds, declared(wanted, column.name).holds
    if held and holds and any(map(str.__ne__, held.split(), holds.split(), strict=False)):
        raise InvalidArgument(f"column {found.name!r} holds {held}, and cannot be changed to {holds}", advice=steps)
    if (found.nullable, type_text(found)) != (column.nullable, type_text(column)):
        if isinstance(wanted, ClassSchema) and found.nullable == column.nullable:
            steps += f"; if the column suits the field, pass types={{{column.name!r}: {type_text(found)!r}}} to " \
                     "schema_of()"
        raise InvalidArgument(f"column {found.name!r} is {_text(found)}, and cannot be changed to {_text(column)}",
                              advice=steps)


def _check_optional(column: ColumnSchema) -> None:
    if not column.nullable and column.write_default is None:
        raise InvalidArgument(
            f"column {column.name!r} has no field, and no row can be inserted without a value for it",
            advice="start once with the field and a constant default for it; or stop all releases that have the field, "
                   f"and drop_column({column.name!r}) with the table's alterer")


def _possible_renames(added: list[ColumnSchema], others: list[ColumnSchema]) -> Iterator[str]:
    """A rename without an alias cannot be told from one field that is removed and another that is added."""
    for column in added:
        if alike := [repr(one.name) for one in others if _text(one) == _text(column)]:
            yield (f"added column {column.name!r}, while the table has columns of its type without a field: "
                   f"{', '.join(alike)}; if the field was renamed, give it its former name as an alias")


def _with_record(column: ColumnSchema, wanted: Schema, name: str, evolves: bool) -> ColumnSchema:
    before, declaration = recorded(column), declared(wanted, name)
    names = _own_names(wanted, name) if evolves or name != column.name else ()
    holds = before.holds and TIMES if declaration.holds == TIMES else before.holds or declaration.holds
    after = before._replace(names=tuple(sorted({*before.names, *names})), holds=holds)
    with_enums = record_with_members(column, after, declaration.members)
    choices = with_enums, after, after._replace(holds=before.holds)     # The first that fits is taken.
    return with_record(column, next((one for one in choices if _excess_bytes(column, one) <= 0), after))


def record_with_members(column: ColumnSchema, record: Declaration, members: Sequence[Member]) -> Declaration:
    """Return the record with these members too, as short as its column needs it. Raises InvalidArgument."""
    def fits(enums: Enums) -> bool:
        return _excess_bytes(column, record._replace(enums=enums)) <= 0

    return record._replace(enums=with_members(record.enums or {}, members, column.name, fits) or None)


def with_record(column: ColumnSchema, record: Declaration) -> ColumnSchema:
    """Return the column with this record. Raises InvalidArgument if its comment has no room for it."""
    if record == recorded(column):
        return column
    if (excess_bytes := _excess_bytes(column, record)) > 0:
        text = without_record(column.comment).encode()[:-excess_bytes].decode(errors="ignore")
        shorter = replace(column, comment=comment_with(replace(column, comment=text), record))
        raise InvalidArgument(f"the comment of column {column.name!r} has no room for what its field declares",
                              advice=f"shorten it, as by {commenting(shorter)}" if text else
                              f"fewer or shorter aliases, so that all takes at most {COMMENT_BYTES_MAX} bytes")
    return replace(column, comment=comment_with(column, record))


def commenting(*columns: ColumnSchema) -> str:
    """Return the advice to give columns their comments."""
    return " and ".join(f"alter_column({one.name!r}).comment({one.comment!r})" for one in columns) \
        + " with the table's alterer"


def _excess_bytes(column: ColumnSchema, record: Declaration) -> int:
    return len(comment_with(column, record).encode()) - COMMENT_BYTES_MAX


def _text(column: ColumnSchema) -> str:
    return column_text(replace(column, name="", immutable=False)).strip()


def type_text(column: ColumnSchema) -> str:
    """Return the type as schema_of() takes it."""
    return _text(replace(column, nullable=True)).removesuffix(" NULLABLE").lower()
