"""A table's schema, and the partial rows that it creates, with the names that kudu-python gives them. Pure."""
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.schema import types
from kudu_storage.schema.columns import ColumnList
from kudu_storage.schema.columns import ColumnSchema as ColumnSchema
lazy from kudu_storage.schema.bounds import key_cell_above, least_key_cell
lazy from kudu_storage.schema.cell_text import column_text, debug_text, type_name
lazy from kudu_storage.schema.column_view import ColumnView
lazy from kudu_storage.schema.declarations import position_of_field, without_record
lazy from kudu_storage.schema.origins import Changes
lazy from kudu_storage.schema.plain_values import check_nan, is_nan, pandas_row
lazy from kudu_storage.schema.raw_cells import any_cell_of, cell_of
lazy from kudu_storage.schema.records import Record, check_positions, row_by_name
lazy from kudu_storage.schema.row_codec import RowOp
lazy from kudu_storage.schema.row_values import UNSET, Leniency, cell_value

AUTO_INCREMENTING_NAME: Final = "auto_incrementing_id"


class Schema(ColumnList):
    """A table's columns in order, with the primary key columns first."""

    __slots__ = ()

    @classmethod
    def from_pb(cls, pb: Any) -> Schema:
        """Convert a kudu.SchemaPB. Raises Unsupported or BadFormat."""
        return cls(tuple(ColumnSchema.from_pb(c) for c in pb.columns))

    def to_pb(self, pb: Any) -> None:
        """Fill an empty kudu.SchemaPB."""
        for column in self.columns:
            column.to_pb(pb.columns.add())

    def project(self, names: Sequence[str]) -> Schema:
        """Return a schema of the named columns, in the given order.

        The columns keep `is_key` only if the key columns among them come first.

        Raises:
            InvalidArgument: A name is not a column of this schema.
        """
        picked = []
        for name in names:
            position = self.find(name)
            if position is None:
                raise InvalidArgument(f"no column named {name!r}", advice=f"one of {', '.join(self.names)}")
            picked.append(self.columns[position])
        return Schema(tuple(picked)) if [c.is_key for c in picked] == sorted((c.is_key for c in picked), reverse=True) \
            else Schema(tuple(_without_key(c) for c in picked))

    def __repr__(self) -> str:
        lines = "".join(f"    {column_text(column)},\n" for column in self.columns)
        return f"Schema (\n{lines}    PRIMARY KEY ({', '.join(self.primary_keys())})\n)"

    # -- kudu-python's names -------------------------------------------------------------------------------------------
    def __getitem__(self, key: int | str) -> ColumnView:
        """A column as kudu-python shows it, by position or name."""
        if isinstance(key, str):
            position = self.find(key)
            if position is None:
                raise KeyError(key)
            return self.at(position)
        return self.at(key)

    def at(self, i: int) -> ColumnView:
        """Return the column at position `i`; negative positions count from the end."""
        if not -len(self.columns) <= i < len(self.columns):
            raise IndexError(f"Column index {i} is not in range")
        return ColumnView(self.columns[i])

    def equals(self, other: Schema) -> bool:
        """Return whether both schemas have the same columns, ignoring column IDs and what a class has recorded."""
        if self is other or self == other:
            return True
        own, others = ([replace(c, id=None, comment=without_record(c.comment)) for c in one] for one in (self, other))
        return own == others

    def primary_key_indices(self) -> list[int]:
        """Return the positions of the primary key columns."""
        return list(range(self.key_column_count))

    def new_row(self, record: Record = None) -> PartialRow:
        """Return a partial row of this schema, for use as a scan bound or a range partition bound."""
        return BoundRow(self, record, Leniency.of_bounds(None))

    @staticmethod
    def get_auto_incrementing_column_name() -> str:
        """Return the name of the column that Kudu adds to a non-unique primary key."""
        return AUTO_INCREMENTING_NAME


class PartialRow:
    """A row of which only some columns are set, by name or by position, as in kudu-python."""

    __slots__ = ("_leniency", "schema", "values")

    def __init__(self, schema: Schema, record: Record = None, _kind: RowOp | None = None,
                 _leniency: Leniency | None = None) -> None:
        self._leniency = Leniency.of_sessions(None) if _leniency is None else _leniency
        self.schema = schema
        """The schema whose columns the row has."""
        self.values: list[Any] = [UNSET] * len(schema)
        if record is not None:
            self._set_columns(record, _kind)

    def from_record(self, record: Record) -> None:
        """Set columns from a dict keyed by name or position, an object with fields, or a sequence in column order."""
        self._set_columns(record, None)

    def _set_columns(self, record: Record, kind: RowOp | None) -> None:
        """`kind` is that of the operation which the row is for."""
        is_dict = isinstance(record, dict) and type(record) is not Changes
        if type(record) not in (tuple, dict):
            record = _by_name(record, self.schema, kind)
        if isinstance(record, Mapping):
            for key, value in record.items():
                if is_dict and type(value) is float and value != value and self._leniency < Leniency.TRUNCATED:
                    check_nan(self.schema, key, value)
                # An object is matched by its own aliases, because a read would not find any other column.
                position = position_of_field(self.schema, key) if is_dict and isinstance(key, str) else None
                if position is None:
                    self[key] = value
                else:
                    self.set_loc(position, value)
        elif isinstance(record, Sequence) and not isinstance(record, str | bytes):
            for position, value in enumerate(record):
                self.set_loc(position, value)
        else:
            raise TypeError(f"Invalid record type <{type(record).__name__}> for PartialRow.from_record().")

    def __setitem__(self, key: str | int, value: Any) -> None:
        if isinstance(key, str):
            self.set_field(key, value)
        else:
            self.set_loc(key, value)

    def set_field(self, key: str, value: Any) -> None:
        """Set the named column. Raises KeyError if there is no such column."""
        position = self.schema.find(key)
        if position is None:
            raise KeyError(key)
        self.set_loc(position, value)

    def set_loc(self, i: int, value: Any) -> None:
        """Set the column at position `i`. Raises IndexError if there is no such column."""
        if not 0 <= i < len(self.values):
            raise IndexError(f"Column index {i} is not in range")
        self.values[i] = cell_value(self.schema.columns[i], value, self._leniency)

    def set_field_null(self, key: str) -> None:
        """Do nothing, as in kudu-python. To set NULL, use `row[key] = None`."""

    def set_loc_null(self, i: int) -> None:
        """Do nothing, as in kudu-python. To set NULL, use `row[i] = None`."""

    def cells(self) -> dict[int, bytes]:
        """Return the encoded cells of the columns that have a value, by position."""
        return {i: cell_of(self.schema.columns[i], value) for i, value in enumerate(self.values)
                if value is not UNSET and value is not None}

    def __repr__(self) -> str:
        """Format the row as Kudu's tools do: `int64 k=1, string s="x"`."""
        return ", ".join(f"{type_name(column)} {column.name}={self._text_of(i)}"
                         for i, column in enumerate(self.schema) if self.values[i] is not UNSET)

    def _text_of(self, i: int) -> str:
        column, value = self.schema.columns[i], self.values[i]
        return debug_text(column, None if value is None else any_cell_of(column, value))


class BoundRow(PartialRow):
    """A partial row for the bound of a scan or of a range partition. It keeps a value between two keys as it is."""

    __slots__ = ("_cells_above",)

    def __init__(self, schema: Schema, record: Record, leniency: Leniency) -> None:
        self._cells_above: dict[int, bytes] = {}        # of such values, by position
        super().__init__(schema, record, None, leniency)

    def set_loc(self, i: int, value: Any) -> None:
        """Set the column at position `i`. Raises IndexError if there is no such column."""
        if not 0 <= i < self.schema.key_column_count:
            super().set_loc(i, value)
            return
        try:
            self.values[i] = cell_value(self.schema.columns[i], value, self._leniency)
            self._cells_above.pop(i, None)
        except InvalidArgument:
            if (above := key_cell_above(self.schema.columns[i], value)) is None:
                raise
            self.values[i], self._cells_above[i] = value, above

    def cells(self) -> dict[int, bytes]:
        """Return the encoded cells of the least key that is not below the bound, by position."""
        columns, first = self.schema.columns, min(self._cells_above, default=len(self.values))
        return {i: cell_of(columns[i], value) if i < first else self._cells_above[i] if i == first else
                least_key_cell(columns[i]) for i, value in enumerate(self.values)
                if value is not UNSET and value is not None}

    def _text_of(self, i: int) -> str:
        return repr(self.values[i]) if i in self._cells_above else super()._text_of(i)


def _by_name(record: Any, schema: Schema, kind: RowOp | None) -> Any:
    """Convert a record with names to a dict. A named tuple whose names do not fit the table stays a sequence."""
    named = None if type(record) is list else pandas_row(record, schema)
    if named is None:
        return row_by_name(record, schema, kind)
    if not isinstance(record, tuple):
        return named
    keys = {column.name for column in schema.key_columns if not column.auto_incrementing}
    if keys <= named.keys() <= set(schema.names):
        return named
    if list(named) != schema.names[1:len(record)]:      # Otherwise the index, which has no name, is the first column.
        check_positions(record, schema, schema.names)
    nullable = {position for position, column in enumerate(schema) if column.nullable}
    return [None if position in nullable and is_nan(value) else value for position, value in enumerate(record)]


def with_deleted_column(schema: Schema, name: str) -> Schema:
    """Return the schema of a diff scan: the columns of `schema` plus a BOOL. All ids are dropped, because that column
    has none.
    """
    columns = tuple(replace(c, id=None) for c in schema)
    return Schema((*columns, ColumnSchema(name, types.BY_NAME["BOOL"])))


def _without_key(column: ColumnSchema) -> ColumnSchema:
    return replace(column, is_key=False)
