"""What a write can ask beyond Kudu's operations: expected values and increments. Pure."""
import math
from array import array
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kudu_storage._native.rows import Router, RowBatch
from kudu_storage._native.tablet import cell_value, is_number
from kudu_storage.common.arguments import items
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.cell_rules import fitting_value
from kudu_storage.schema.declarations import position_of_field
from kudu_storage.schema.raw_cells import any_cell_of
from kudu_storage.schema.records import key_by_name
from kudu_storage.schema.row_codec import given_operations
from kudu_storage.schema.schema import Schema

# Pairs of a column's index in the writer's schema and a raw cell, which is None for NULL.
Cells = tuple[tuple[int, bytes | None], ...]


class Condition(NamedTuple):
    """What an UPDATE or DELETE expects of its row. With `increments`, the values are added to the row's."""

    expected: Cells = ()
    increments: bool = False


class ExpectedRows(NamedTuple):
    """The conditions of all operations of a write, in bulk. conditional_writes.proto explains the fields."""

    columns: Sequence[int]
    rows: bytes
    indirect: bytes
    hold_ms: int = 0
    holder: int = 0

    def cells(self, schema: Schema) -> list[dict[int, bytes | None]]:
        """Return the key and the expected cells of each row, by column."""
        return [cells for _, cells in given_operations(self.rows, self.indirect, schema)]

    def one_by_one(self, schema: Schema) -> dict[int, Condition]:
        """Return the form that a leader of release 0.7 checks."""
        return {number: Condition(tuple((column, cells[column]) for column in self.columns))
                for number, cells in enumerate(self.cells(schema)) if self.columns}

    def at(self, batch: RowBatch, positions: Iterable[int]) -> ExpectedRows:
        """Return the conditions of some of the batch's operations."""
        rows, indirect = operations_at(batch.restored(batch.count, self.rows, self.indirect), positions)
        return self._replace(rows=rows, indirect=indirect)


# A Condition by the number of the operation in its write, or only an ExpectedRows under EVERY_ROW.
Conditions = Mapping[int, Any]
EVERY_ROW: Final = -1
INCREMENT: Final = Condition(increments=True)
# The longest time for which a leader delays other writes for a statement (table/row_changes.py).
HOLD_MS_MAX: Final = 1000
_TAKES_ALL: Final = Router(0, (), [(b"", b"", (), (0,))])


def expected_rows_in(conditions: Conditions | None) -> ExpectedRows | None:
    return conditions.get(EVERY_ROW) if conditions else None


def operations_at(batch: RowBatch, positions: Iterable[int]) -> tuple[bytes, bytes]:
    """Return the rows and the indirect data of one or more operations, whose positions are ascending."""
    (part,), _ = _TAKES_ALL.split(batch, positions if isinstance(positions, memoryview)
                                  else memoryview(array("q", positions)))
    return bytes(part.rows_data), bytes(part.indirect_data)


def expectation(schema: Schema, expect: Mapping[str, Any]) -> Condition:
    """Return the condition that a row has these values. Raises InvalidArgument."""
    return Condition(tuple((position, None if value is None else any_cell_of(schema.columns[position], value))
                           for position, value in _by_position(schema, expect, "expect")))


def key_record(schema: Schema, key: Any) -> dict[str, Any]:
    """Return a primary key, in any form that get() takes, as a dict by column name. Raises InvalidArgument."""
    if schema.key_column_count == 1 and type(key) in (int, str):        # The usual key needs no further check.
        return {schema.columns[0].name: key}
    names = schema.primary_keys()
    if type(key) is not tuple and type(key) is not dict:
        key = key_by_name(key, schema)
    values = key if isinstance(key, tuple | list | Mapping) else (key,)
    record = dict(values) if isinstance(values, Mapping) else dict(zip(names, values, strict=False))
    if len(values) != len(names) or record.keys() != set(names):
        raise InvalidArgument(f"{key!r:.80} is not a primary key", advice=f"a value for each of {', '.join(names)}")
    return record


def increment_record(schema: Schema, key: Any, amounts: Mapping[str, Any]) -> dict[str, Any]:
    """Return the record of the operation that stands for an increment. Raises InvalidArgument."""
    record = key_record(schema, key)
    for (position, amount), given in zip(_by_position(schema, amounts, "amounts"), amounts.values(), strict=True):
        column = schema.columns[position]
        if column.is_key or not is_number(column):
            raise InvalidArgument(f"column {column.name!r} cannot be incremented",
                                  advice="an integer, decimal or floating-point column outside the primary key")
        if amount is None or (isinstance(amount, float) and not math.isfinite(amount)):
            raise InvalidArgument(f"column {column.name!r} cannot be incremented by {given!r}")
        record[column.name] = amount
    return record


def values_of(schema: Schema, cells: Cells) -> dict[str, Any]:
    """Return cells as Python values by column name."""
    columns = schema.columns
    return {columns[position].name: cell_value(columns[position], cell) for position, cell in cells}


def _by_position(schema: Schema, values: Mapping[str, Any], what: str) -> list[tuple[int, Any]]:
    if not isinstance(values, Mapping):
        raise WrongType(f"{what} must be a dict of values by column name, not {values!r:.80}")
    if not values:
        raise InvalidArgument(f"{what} must name at least one column")
    return [(position := column_position(schema, name), fitting_value(schema.columns[position], value))
            for name, value in values.items()]


def column_position(schema: Schema, name: str) -> int:
    position = position_of_field(schema, name) if isinstance(name, str) else None
    if position is None:
        raise InvalidArgument(f"no column named {name!r}", advice=f"one of {', '.join(schema.names)}")
    return position


def projected_names(schema: Schema, columns: str | Sequence[str]) -> list[str]:
    """Return the schema's names of the columns that a read selects. Raises InvalidArgument."""
    given = [columns] if isinstance(columns, str) else items(columns, "columns", "a list of column names")
    names = [schema.columns[column_position(schema, name)].name for name in given]
    if len(set(names)) != len(names):
        raise InvalidArgument("a column appears twice in the projection")
    return names
