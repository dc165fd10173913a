"""Builds the one query whose result has a statement's operations, and says which column each value is for. Pure."""
from collections.abc import Sequence
from dataclasses import dataclass

from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.sql.dml.parser import Change, Insert, Value
from kudu_storage.table.sql.sql_text import fold, quote
from kudu_storage.table.sql.sql_text.columns import column_names, default_of


@dataclass(frozen=True, slots=True)
class RowQuery:
    """A query.

    Attributes:
        columns: The table's column for each of the query's, or None if their names decide.
        key_count: So many of the first columns are keys that were read from the table, and need no conversion.
        cells: For VALUES, whose query returns one row: by column and by row, the place of each value in that row.
        read: The query ends with these columns of the changed row, in addition to `columns`.
        placeholders: The names of each column and of a placeholder that is its whole value.
    """

    text: str
    columns: Sequence[ColumnSchema] | None
    key_count: int = 0
    cells: Sequence[Sequence[int]] | None = None
    read: Sequence[ColumnSchema] = ()
    placeholders: Sequence[tuple[str, str]] = ()


def row_query(statement: Insert | Change, schema: Schema) -> RowQuery:
    """Raises InvalidArgument."""
    if isinstance(statement, Change):
        return _of_change(statement, schema)
    columns = None if statement.is_by_name else _inserted(statement, schema, statement.columns)
    if isinstance(statement.rows, str):
        return RowQuery(f"{statement.ctes} FROM ({statement.rows})" if statement.ctes else statement.rows, columns)
    return _of_values(statement, statement.rows, columns or ())


def matched_columns(statement: Insert | Change, query: RowQuery, schema: Schema,
                    names: Sequence[str]) -> dict[int, ColumnSchema]:
    """Return the table's columns by their places among those of the result, which has these names."""
    if query.columns is None:
        assert isinstance(statement, Insert)
        return dict(enumerate(_inserted(statement, schema, names)))
    places = list(range(len(names) - len(query.read)))
    if len(places) == len(query.columns) + 1:     # Impala leaves this column out of SELECT *
        numbered = {fold(column.name) for column in schema if column.auto_incrementing}
        places = [place for place in places if fold(names[place]) not in numbered]
    _check_count(len(places), query.columns, f" ({', '.join(names)})")
    return dict(zip(places, query.columns, strict=True))


def _of_change(change: Change, schema: Schema) -> RowQuery:
    changed = _named(schema, [name for name, _ in change.assignments])
    for column in changed:
        if column.is_key:
            raise InvalidArgument(f"cannot update {column.name!r}, because it is part of the primary key",
                                  advice="insert the rows under their new keys, and delete the old ones")
        if column.immutable:
            raise InvalidArgument(f"cannot update the immutable column {column.name!r}")
    cells = {column.name: f"{quote(change.alias)}.{quote(name)}"
             for column, name in zip(schema, column_names(schema), strict=True)}
    keys = [cells[name] for name in schema.primary_keys()]
    compared = ", ".join(map(as_compared_by_kudu, keys, schema.key_columns, strict=True))
    values = [_or_default(value, column) for (_, value), column in zip(change.assignments, changed, strict=True)]
    read = _returned_columns(change, schema)
    query = (f"{', '.join([*keys, *values, *(cells[column.name] for column in read)])} FROM {change.tables} "
             f"WHERE ({change.condition})")
    if change.is_join:      # a row may have several matches, and an outer join may return none of the table's
        query = f"DISTINCT ON ({compared}) {query} AND {keys[0]} IS NOT NULL"
    return RowQuery(f"{change.ctes} SELECT {query}", [*schema.key_columns, *changed], len(keys), read=read,
                    placeholders=_placeholders([value for _, value in change.assignments], changed))


def _placeholders(values: Sequence[Value], columns: Sequence[ColumnSchema], prefix: str = "") -> list[tuple[str, str]]:
    return [(column.name, prefix + value.tokens[0].text) for value, column in zip(values, columns, strict=True)
            if value is not None and value.kind == "placeholder" and len(value.tokens) == 1]


def _returned_columns(change: Change, schema: Schema) -> list[ColumnSchema]:
    """Return the columns that a statement names, to save their lookup.

    Text that is only tested for a value need not be UTF-8, so DuckDB must not get it.
    """
    words = ["", "", *(fold(token.text) for token in change.reading), ""]
    tested = {word for place, word in enumerate(words) if words[place + 1:place + 4] == ["is", "not", "null"]}
    named = {word for place, word in enumerate(words[2:-1], 2)
             if change.reading[place - 2].kind in ("word", "name") and words[place + 1] not in ("(", ".")
             and (words[place - 1] != "." or words[place - 2] == fold(change.alias))}
    return [column for column, name in zip(schema, map(fold, column_names(schema)), strict=True)
            if not column.is_key and name in named and not (name in tested and column.type.is_binary)]


def as_compared_by_kudu(value: str, column: ColumnSchema) -> str:
    """Return an expression that is equal only for equal cells, whatever the connection's collation."""
    return f"encode({value})" if column.type.name in ("STRING", "VARCHAR") else value


def _of_values(insert: Insert, rows: Sequence[Sequence[Value]], columns: Sequence[ColumnSchema]) -> RowQuery:
    """DuckDB would cast a column of VALUES to a common type, and may round. So each value gets a column of its own."""
    for row in rows:
        _check_count(len(row), columns)
    values: list[str] = []
    places: dict[str, int] = {}     # of constants, which are computed only once

    def place_of(cell: Value, column: ColumnSchema, prefix: str) -> int:
        text = _or_default(cell, column, prefix)
        is_constant = cell is None or len(cell.tokens) == 1
        if (place := places.setdefault(text, len(values)) if is_constant else len(values)) == len(values):
            values.append(f'{text} AS "value {place}"')
        return place

    cells = [[place_of(row[index], column, prefix) for prefix in insert.prefixes for row in rows]
             for index, column in enumerate(columns)]
    return RowQuery(f"{insert.ctes} SELECT {', '.join(values)}", columns, cells=cells, placeholders=[
        pair for prefix in insert.prefixes for row in rows for pair in _placeholders(row, columns, prefix)])


def _inserted(insert: Insert, schema: Schema, names: Sequence[str]) -> list[ColumnSchema]:
    columns = _named(schema, names) or [column for column in schema if not column.auto_incrementing]
    given = {column.name for column in columns}
    for column in schema:
        if column.auto_incrementing:
            if insert.operation == "upsert":
                raise InvalidArgument(f"UPSERT needs a unique primary key, which {insert.table!r} lacks",
                                      advice="INSERT or UPDATE")
            if column.name in given:
                raise InvalidArgument(f"cannot insert into {column.name!r}, because Kudu assigns its values")
        elif column.name not in given and (column.is_key or not (column.nullable or default_of(column))):
            why = "is part of the primary key" if column.is_key else "is NOT NULL and has no default"
            raise InvalidArgument(f"column {column.name!r} needs a value, because it {why}")
    return columns


def _named(schema: Schema, names: Sequence[str]) -> list[ColumnSchema]:
    known = dict(zip(map(fold, column_names(schema)), schema, strict=True))
    found: dict[str, ColumnSchema] = {}
    for name in names:
        if (key := fold(name)) not in known:
            raise InvalidArgument(f"no column named {name!r}", advice=f"one of {', '.join(column_names(schema))}")
        if key in found:
            raise InvalidArgument(f"column {name!r} is given twice")
        found[key] = known[key]
    return list(found.values())


def _or_default(value: Value, column: ColumnSchema, prefix: str = "") -> str:
    return (default_of(column) or "NULL") if value is None else f"({value.sql(prefix)})"


def _check_count(count: int, columns: Sequence[ColumnSchema], found: str = "") -> None:
    if count != len(columns):
        raise InvalidArgument(f"each row needs a value for each of the columns "
                              f"({', '.join(column.name for column in columns)}), but one has {count}{found}")
