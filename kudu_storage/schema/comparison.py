"""Checks an existing table against the schema that a caller has given for its creation. Pure."""
from collections.abc import Iterator

from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.cell_text import column_text, debug_text
from kudu_storage.schema.schema import ColumnSchema, Schema

_DIFFERENCES_SHOWN = 5


def wanted_schema(create: object) -> Schema | None:
    """Validate the `create` argument of open(). Raises WrongType."""
    if create is None or create is False:
        return None
    if not isinstance(create, Schema):
        raise WrongType(f"create must be the schema of the table to create, not {create!r:.80}",
                        advice="create=schema_of(...), or create=builder.build() with a builder from schema_builder()")
    return create


def check_same(there: Schema, wanted: Schema, path: str | None) -> None:
    """Raise InvalidArgument if the columns differ in the values they hold. Storage attributes may differ."""
    found = list(_differences(there, wanted))
    if found:
        shown = "; ".join(found[:_DIFFERENCES_SHOWN])
        more = f"; and {len(found) - _DIFFERENCES_SHOWN} more" if len(found) > _DIFFERENCES_SHOWN else ""
        raise InvalidArgument(f"the table already exists with a different schema: {shown}{more}", path=path,
                              advice="evolve=True, or open it without create and alter it, or another table name")


def check_version_column(stored: str | None, wanted: str | None, path: str | None) -> None:
    """Raise InvalidArgument if a version column is wanted that is not the table's."""
    if wanted is not None and wanted != stored:
        has = "no version column" if stored is None else f"the version column {stored!r}"
        raise InvalidArgument(f"the table has {has}, but version_column is {wanted!r}", path=path,
                              advice="open it without that option, and use the alterer's set_version_column()")


def _differences(there: Schema, wanted: Schema) -> Iterator[str]:
    names = there.names
    for column in wanted:
        place = there.find(column.name)
        has = None if place is None else _text(there.columns[place])
        if has is None:
            yield f"it has no column {column.name!r}"
        elif has != _text(column):
            yield f"column {column.name!r} is {has}, not {_text(column)}"
    yield from (f"it has a column {name!r}" for name in names if wanted.find(name) is None)
    if set(names) == set(wanted.names) and names != wanted.names:
        yield f"its columns come in the order {', '.join(there.names)}"


def _text(column: ColumnSchema) -> str:
    text = column_text(column).removeprefix(column.name).strip() + (" KEY" if column.is_key else "")
    return text if column.write_default is None else f"{text} DEFAULT {debug_text(column, column.write_default)}"
