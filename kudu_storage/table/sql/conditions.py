"""Turns a query engine's filter into Kudu's predicates. Pure.

An adapter translates the engine's expression into a `Condition`, with None for each part that it does not know.

- Every row that the engine would keep satisfies the predicates. If the result is exact, no other row does.
- A value is compared only if the column can hold exactly that value, so no engine's rules for casts matter.
- DuckDB and polars sort NaN above all numbers, while a predicate never matches it. So their lower bounds on a
  floating-point column are pushed down only beside a predicate that excludes NaN for them too.
"""
import datetime
import math
import struct
from collections.abc import Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Final, Literal, NamedTuple

from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.keys import prefix_end
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.predicates import Predicate

TestKind = Literal["eq", "ne", "lt", "le", "gt", "ge", "in", "null", "not_null", "prefix"]
# A longer list costs more to encode and to send to each tablet than it is likely to save.
IN_LIST_VALUES_MAX: Final = 65_536
# The comparison that holds with the operands swapped.
MIRRORED: Final[dict[TestKind, TestKind]] = {"eq": "eq", "ne": "ne", "lt": "gt", "le": "ge", "gt": "lt", "ge": "le"}
_NEGATED: Final[dict[TestKind, TestKind]] = {
    "eq": "ne", "ne": "eq", "lt": "ge", "le": "gt", "gt": "le", "ge": "lt", "null": "not_null", "not_null": "null"}


class Micros(int):
    """An instant, in microseconds since 1970 in UTC."""


@dataclass(frozen=True, slots=True)
class Test:
    """A test of one column against constants, which is unknown for NULL unless it is a NULL test."""

    column: str
    kind: TestKind
    values: Sequence[object] = ()


@dataclass(frozen=True, slots=True)
class And:
    parts: Sequence[Condition]


@dataclass(frozen=True, slots=True)
class Or:
    parts: Sequence[Condition]


@dataclass(frozen=True, slots=True)
class Not:
    part: Condition


type Condition = Test | And | Or | Not | None


class PushedDown(NamedTuple):
    """The predicates for a scan. Unless they are exact, the engine must apply its filter to the rows as well."""

    predicates: tuple[Predicate, ...]
    is_exact: bool


_NOTHING: Final = PushedDown((), False)


def push_down(schema: Schema, condition: Condition, *, nan_is_greatest: bool) -> PushedDown:
    """Return the predicates that follow from a condition."""
    pushed = _predicates(schema, condition, is_negated=False)
    if not nan_is_greatest:
        return pushed
    bounded = {one.column for one in pushed.predicates if one.kind in ("eq", "in", "lt", "le")}
    kept = tuple(one for one in pushed.predicates
                 if one.kind not in ("gt", "ge") or one.column in bounded or not is_real(schema, one.column))
    return PushedDown(kept, pushed.is_exact and len(kept) == len(pushed.predicates))


def is_real(schema: Schema, name: str) -> bool:
    """Whether the schema has a floating-point column of this name."""
    position = schema.find(name)
    return position is not None and schema.columns[position].type.name in ("FLOAT", "DOUBLE")


def _predicates(schema: Schema, condition: Condition, *, is_negated: bool) -> PushedDown:
    if condition is None:
        return _NOTHING
    if isinstance(condition, Not):
        return _predicates(schema, condition.part, is_negated=not is_negated)
    if isinstance(condition, Test):
        return _of_negated_test(schema, condition) if is_negated else _of_test(schema, condition)
    parts = [_predicates(schema, part, is_negated=is_negated) for part in condition.parts]
    if isinstance(condition, And) != is_negated:
        return PushedDown(tuple(one for part in parts for one in part.predicates), all(part.is_exact for part in parts))
    return _of_alternatives(parts)


def _of_alternatives(parts: Sequence[PushedDown]) -> PushedDown:
    """Return an IN list for each column that every alternative restricts to some values."""
    listed = [{one.column: one for one in part.predicates if one.kind in ("eq", "in")} for part in parts]
    lists = tuple(replace(first, kind="in", cells=tuple(cell for part in listed for cell in part[column].cells))
                  for column, first in listed[0].items() if all(column in part for part in listed))
    return PushedDown(lists, bool(lists) and all(part.is_exact and len(part.predicates) == 1 for part in parts))


def _of_negated_test(schema: Schema, test: Test) -> PushedDown:
    # The engines disagree on whether `not (NaN >= 1)` holds.
    if test.kind not in _NEGATED or (test.values and is_real(schema, test.column)):
        return _NOTHING
    return _of_test(schema, replace(test, kind=_NEGATED[test.kind]))


def _of_test(schema: Schema, test: Test) -> PushedDown:
    position = schema.find(test.column)
    if position is None or len(test.values) > IN_LIST_VALUES_MAX:
        return _NOTHING
    column = schema.columns[position]
    cells = tuple(cell for value in test.values if (cell := _exact_cell(column, value)) is not None)
    if len(cells) < len(test.values):
        return _NOTHING
    if test.kind == "prefix":
        return _of_prefix(column, cells[0])
    if test.kind != "ne":
        return PushedDown((Predicate(column.name, test.kind, cells, column),), True)
    if column.type.name == "BOOL":
        return PushedDown((Predicate(column.name, "eq", (bytes([not cells[0][0]]),), column),), True)
    return _NOTHING


def _of_prefix(column: ColumnSchema, prefix: bytes) -> PushedDown:
    if not column.type.is_binary:
        return _NOTHING
    bounds = [Predicate(column.name, "ge", (prefix,), column)]
    if (end := prefix_end(prefix)) is not None:
        bounds.append(Predicate(column.name, "lt", (end,), column))
    return PushedDown(tuple(bounds), True)


def _exact_cell(column: ColumnSchema, value: object) -> bytes | None:
    """Return the cell that holds exactly this value, or None."""
    if not _is_comparable(column, value):
        return None
    try:
        return cell_of(column, int(value) if isinstance(value, Micros) else value)
    except (InvalidArgument, UnicodeError):
        return None


def _is_comparable(column: ColumnSchema, value: object) -> bool:
    match column.type.name:
        case "BOOL":
            return type(value) is bool
        case "FLOAT" | "DOUBLE":
            return (type(value) is float or type(value) is int) and _is_exact_real(column, value)
        case "DECIMAL32" | "DECIMAL64" | "DECIMAL128":
            return type(value) is int or (type(value) is Decimal and value.is_finite())
        case "STRING" | "VARCHAR":
            return type(value) is str
        case "BINARY":
            return type(value) is bytes
        case "DATE":
            return type(value) is datetime.date
        case "UNIXTIME_MICROS":
            return type(value) is Micros
    return type(value) is int


def _is_exact_real(column: ColumnSchema, value: float) -> bool:
    """Whether the value is finite and needs no rounding. Servers treat a bound of infinity as no bound at all."""
    layout = "<f" if column.type.width_bytes == 4 else "<d"
    try:
        return math.isfinite(value) and bool(struct.unpack(layout, struct.pack(layout, value))[0] == value)
    except OverflowError:
        return False
