"""Converts the values of single rows as kudu-python does: what fits is converted, and the rest is a TypeError. Pure.

The columns of entire frames are converted natively and more strictly (_native/rows/arrow_rows). As in kudu-python, an
integer column drops a fraction, a date the time of day, and a VARCHAR what exceeds its length. Unlike there, a decimal
column keeps a value whatever its scale, or rejects it.
"""
from __future__ import annotations

import datetime
from collections.abc import Callable
from decimal import Context, Decimal, Inexact
from typing import TYPE_CHECKING, Any, Final

from kudu_storage.errors import InvalidArgument, KuduInvalidArgument
from kudu_storage.schema.plain_values import PYTHON_TYPES, fitting_value, is_nan, plain_value_for

if TYPE_CHECKING:
    from kudu_storage.schema.schema import ColumnSchema


class _Unset:
    """Stands for a column that an operation does not set."""

    def __repr__(self) -> str:
        return "UNSET"


UNSET: Final = _Unset()
_TIME_FORMAT: Final = "%Y-%m-%dT%H:%M:%S.%f"
_FALSE: Final = frozenset({"false", "f", "no", "n", "off", "0"})
_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)


def cell_value(column: ColumnSchema, value: Any) -> Any:
    """Convert a value for a RowBatch. Raises TypeError, OverflowError, ValueError, or KuduInvalidArgument for a
    forbidden NULL.
    """
    kind = column.type.name
    if type(value) is not PYTHON_TYPES[kind]:
        value = plain_value_for(column, value)
    if value is None:
        if not column.nullable:
            raise KuduInvalidArgument(f"column not nullable: {column.name} {column.type.name} NOT NULL",
                                      status="Invalid argument", code=4)
        return None
    return _CONVERSIONS[kind](column, value)


def _whole(column: ColumnSchema, value: Any) -> int:
    if isinstance(value, float | Decimal):
        value = int(value)              # a fraction is cut off, as in C
    if not isinstance(value, int):
        raise TypeError(f"an integer is required for column {column.name!r}, not {type(value).__name__}")
    bound = 1 << (8 * column.type.width_bytes - 1)
    if not -bound <= value < bound:
        raise OverflowError(f"value too large to convert to {column.type.name.lower()}: column {column.name!r}, "
                            f"{value}")
    return int(value)


def _real(column: ColumnSchema, value: Any) -> float:
    if isinstance(value, str | bytes) or not hasattr(value, "__float__"):
        raise TypeError(f"must be real number, not {type(value).__name__}: column {column.name!r}")
    return float(value)


def _bool(column: ColumnSchema, value: Any) -> bool:
    """Python's truth of the value, except where that would store True for what is missing or says false."""
    if type(value) is not bool and (is_nan(value) or (isinstance(value, str) and value.strip().lower() in _FALSE)):
        raise InvalidArgument(f"column {column.name!r} (BOOL) cannot hold {value!r}", advice="True, False or None")
    return bool(value)


def _text(column: ColumnSchema, value: Any) -> str:
    if isinstance(value, bytes):
        value = value.decode("utf-8", "surrogateescape")
    if not isinstance(value, str):
        raise TypeError(f"expected str or bytes for column {column.name!r}, not {type(value).__name__}")
    return value[:column.length] if column.length else value      # Kudu's varchar: the rest is cut off


def _bytes(column: ColumnSchema, value: Any) -> bytes:
    if not isinstance(value, bytes | bytearray | memoryview):
        raise TypeError(f"expected bytes for column {column.name!r}, not {type(value).__name__}")
    return bytes(value)


def _decimal(column: ColumnSchema, value: Any) -> Decimal:
    if not isinstance(value, Decimal):
        if not isinstance(value, int) or isinstance(value, bool):
            raise TypeError(f"expected Decimal for column {column.name!r}, not {type(value).__name__}")
        value = Decimal(value)
    try:
        found: Decimal = value.quantize(Decimal(1).scaleb(-column.scale), context=Context(prec=76, traps=[Inexact]))
    except ArithmeticError:
        raise KuduInvalidArgument(f"value {value} does not fit column {column.name!r}, which has scale {column.scale}",
                                  status="Invalid argument", code=4) from None
    if found.is_nan() or found.copy_abs() >= Decimal(10) ** (column.precision - column.scale):
        raise KuduInvalidArgument(f"value {value} out of range for decimal column {column.name!r} of precision "
                                  f"{column.precision}", status="Invalid argument", code=4)
    return found


def _time(column: ColumnSchema, value: Any) -> datetime.datetime:
    """Convert a value to a datetime, by default in UTC. Text is ISO 8601, unless given as (text, format)."""
    if isinstance(value, tuple) and len(value) == 2:
        value = datetime.datetime.strptime(*value)
    elif isinstance(value, str):
        try:
            value = datetime.datetime.strptime(value, _TIME_FORMAT)     # unlike ISO 8601, it needs no leading zeros
        except ValueError:
            value = fitting_value(column, value)
    elif isinstance(value, datetime.date) and not isinstance(value, datetime.datetime):
        value = fitting_value(column, value)
    elif isinstance(value, int) and not isinstance(value, bool):
        value = _EPOCH + datetime.timedelta(microseconds=value)
    if not isinstance(value, datetime.datetime):
        raise ValueError(f"Invalid timestamp type for column {column.name!r}: {type(value).__name__}. You must provide "
                         "either a datetime.datetime or a string.")
    return value.replace(tzinfo=datetime.UTC) if value.tzinfo is None else value


def _day(column: ColumnSchema, value: Any) -> datetime.date:
    if isinstance(value, datetime.datetime):
        value = value.date()
    elif isinstance(value, str):
        value = fitting_value(column, value)
    if not isinstance(value, datetime.date):
        raise TypeError(f"expected datetime.date for column {column.name!r}, not {type(value).__name__}")
    return value


_CONVERSIONS: Final[dict[str, Callable[[ColumnSchema, Any], Any]]] = {
    "INT8": _whole, "INT16": _whole, "INT32": _whole, "INT64": _whole, "FLOAT": _real, "DOUBLE": _real, "BOOL": _bool,
    "STRING": _text, "VARCHAR": _text, "BINARY": _bytes, "UNIXTIME_MICROS": _time, "DATE": _day,
    "DECIMAL32": _decimal, "DECIMAL64": _decimal, "DECIMAL128": _decimal,
}
