"""Encodes Python values as raw cells. Pure. cell_text.py does the reverse."""
from __future__ import annotations

import datetime
import struct
from decimal import Context, Decimal, DecimalException, Inexact, InvalidOperation
from typing import TYPE_CHECKING, Any

from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.plain_values import check_day, fitting_value

if TYPE_CHECKING:
    from kudu_storage.schema.schema import ColumnSchema


def cell_of(column: ColumnSchema, value: Any) -> bytes:
    """Encode a Python value as the column's raw cell, for defaults and predicates. Raises InvalidArgument."""
    value = fitting_value(column, value)
    check_day(column, value)
    kind = column.type.name
    if kind == "BINARY":
        if isinstance(value, bytes | bytearray | memoryview):
            return bytes(value)
    elif column.type.is_binary:
        if isinstance(value, str):
            if column.length and len(value) > column.length:
                raise InvalidArgument(f"column {column.name!r}: {value!r} is longer than {column.length} characters")
            return value.encode("utf-8", "surrogateescape")
    elif kind in ("FLOAT", "DOUBLE"):
        if isinstance(value, int | float) and not isinstance(value, bool):
            return _real_cell(column, value)
    elif kind == "BOOL":
        if isinstance(value, bool):
            return bytes([value])
    else:
        return _integer_cell(column, _number(column, value))
    raise InvalidArgument(f"column {column.name!r} ({kind}) cannot hold {value!r}")


def _real_cell(column: ColumnSchema, value: float) -> bytes:
    try:
        return struct.pack("<f" if column.type.width_bytes == 4 else "<d", value)
    except OverflowError:
        raise InvalidArgument(f"column {column.name!r} ({column.type.name}): {value!r} is out of range") from None


def _number(column: ColumnSchema, value: Any) -> int:
    if column.type.is_decimal and isinstance(value, int | Decimal) and not isinstance(value, bool):
        return _unscaled(column, Decimal(value))
    if column.type.name == "UNIXTIME_MICROS" and isinstance(value, datetime.datetime) and value.utcoffset() is not None:
        return (value - datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)) // datetime.timedelta(microseconds=1)
    if column.type.name == "DATE" and isinstance(value, datetime.date) and not isinstance(value, datetime.datetime):
        return value.toordinal() - datetime.date(1970, 1, 1).toordinal()
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    raise InvalidArgument(f"column {column.name!r} ({column.type.name}) cannot hold {value!r}")


def _unscaled(column: ColumnSchema, value: Decimal) -> int:
    exact = Context(prec=200, traps=[Inexact, InvalidOperation])
    try:
        number = int(value.scaleb(column.scale, context=exact).to_integral_exact(context=exact))
    except DecimalException:
        raise InvalidArgument(f"column {column.name!r}: {value} does not fit scale {column.scale}") from None
    if column.precision and abs(number) >= 10 ** column.precision:
        raise InvalidArgument(f"column {column.name!r}: {value} has more than {column.precision} digits")
    return number


def _integer_cell(column: ColumnSchema, number: int) -> bytes:
    try:
        return number.to_bytes(column.type.width_bytes, "little", signed=True)
    except OverflowError:
        raise InvalidArgument(f"column {column.name!r} ({column.type.name}): {number} is out of range") from None
