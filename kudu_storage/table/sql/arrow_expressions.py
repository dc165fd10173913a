"""Reads a pyarrow.compute.Expression, which has no accessors, from the form in which pyarrow pickles it.

That form is an Arrow IPC file with one row. The schema's metadata lists the nodes in prefix order, as the keys "call",
"field_ref", "literal", "options" and "end". The values of "literal" and "options" are indexes of columns.
Source: Serialize() in Arrow's cpp/src/arrow/compute/expression.cc.
"""
import ctypes
import sys
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import pyarrow
import pyarrow.ipc

from kudu_storage.table.sql.conditions import (
    IN_LIST_VALUES_MAX,
    MIRRORED,
    And,
    Condition,
    Micros,
    Not,
    Or,
    Test,
    TestKind,
)

_COMPARISONS: Final[dict[str, TestKind]] = {
    "equal": "eq", "not_equal": "ne", "less": "lt", "less_equal": "le", "greater": "gt", "greater_equal": "ge"}
_MICROS_PER_UNIT: Final = {"s": 1_000_000, "ms": 1000, "us": 1}


class Reading(NamedTuple):
    """An expression as a condition, and the columns that it reads. Both are None if it cannot be read."""

    condition: Condition
    columns: list[str] | None


class _Field(NamedTuple):
    name: str


class _Literal(NamedTuple):
    scalar: Any


class _Call(NamedTuple):
    function: str
    arguments: list[_Field | _Literal | _Call]
    options: Any


def read_expression(expression: Any) -> Reading:
    """Return what can be known about an expression."""
    try:
        row = pyarrow.ipc.open_file(expression.__reduce__()[1][0]).get_batch(0)
        entries = list(_metadata(row.schema))
        rest = iter(entries)
        condition = _condition(_node(*next(rest), rest, row))
    except (pyarrow.ArrowException, LookupError, TypeError, ValueError, OverflowError, RecursionError):
        return Reading(None, None)      # nested fields, fields by position, or another version's form
    return Reading(condition, [value for key, value in entries if key == "field_ref"])


def _metadata(schema: Any) -> Iterator[tuple[str, str]]:
    """Yield a schema's metadata from Arrow's C interface, because `schema.metadata` drops keys that repeat."""
    capsule = schema.__arrow_c_schema__()       # owns the memory that is read below
    pointer_of = ctypes.PYFUNCTYPE(ctypes.POINTER(ctypes.c_void_p), ctypes.py_object, ctypes.c_char_p)(
        ("PyCapsule_GetPointer", ctypes.pythonapi))
    address = pointer_of(capsule, b"arrow_schema")[2]       # ArrowSchema begins with format, name and metadata
    if not address:
        raise ValueError("the expression has no nodes")

    def take(size_bytes: int) -> bytes:
        nonlocal address
        address += size_bytes
        return ctypes.string_at(address - size_bytes, size_bytes)

    def number() -> int:
        return int.from_bytes(take(4), sys.byteorder)

    for _ in range(number()):
        yield take(number()).decode(), take(number()).decode()


def _node(key: str, value: str, rest: Iterator[tuple[str, str]], row: Any) -> _Field | _Literal | _Call:
    if key == "field_ref":
        return _Field(value)
    if key == "literal":
        return _Literal(row.column(int(value))[0])
    if key != "call":
        raise ValueError(f"unknown node {key!r}")
    arguments, options = [], None
    for inner_key, inner_value in rest:
        if inner_key == "end":
            break
        if inner_key == "options":
            options = row.column(int(inner_value))[0]
        else:
            arguments.append(_node(inner_key, inner_value, rest, row))
    return _Call(value, arguments, options)


def _condition(node: _Field | _Literal | _Call) -> Condition:
    match node:
        case _Field(name):
            return Test(name, "eq", [True])
        case _Call("and_kleene", parts):
            return And([_condition(part) for part in parts])
        case _Call("or_kleene", parts):
            return Or([_condition(part) for part in parts])
        case _Call("invert", [part]):
            return Not(_condition(part))
        case _Call("is_valid", [_Field(name)]):
            return Test(name, "not_null")
        case _Call("is_null", [_Field(name)], options) if options is None or not options["nan_is_null"].as_py():
            return Test(name, "null")
        case _Call("is_in", [_Field(name)], options):
            return Test(name, "in", [_value(one) for one in options["value_set"].values[:IN_LIST_VALUES_MAX + 1]])
        case _Call("starts_with", [_Field(name)], options) if not options["ignore_case"].as_py():
            return Test(name, "prefix", [options["pattern"].as_py()])
        case _Call(function, [_Field(name), _Literal(scalar)]) if function in _COMPARISONS:
            return Test(name, _COMPARISONS[function], [_value(scalar)])
        case _Call(function, [_Literal(scalar), _Field(name)]) if function in _COMPARISONS:
            return Test(name, MIRRORED[_COMPARISONS[function]], [_value(scalar)])
    return None


def _value(scalar: Any) -> object:
    """Return a constant in the type that `conditions` expects. None is never pushed down."""
    kind = scalar.type
    if not scalar.is_valid or pyarrow.types.is_date64(kind):        # it may hold part of a day
        return None
    if not pyarrow.types.is_timestamp(kind):
        return scalar.as_py()
    if kind.tz is None or (kind.unit == "ns" and scalar.value % 1000):
        return None
    return Micros(scalar.value // 1000 if kind.unit == "ns" else scalar.value * _MICROS_PER_UNIT[kind.unit])
