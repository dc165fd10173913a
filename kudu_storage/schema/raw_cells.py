"""Encodes Python values as raw cells, by the rules of cell_rules.py. Pure. cell_text.py does the reverse."""
import datetime
import struct
from decimal import Context, Decimal
from typing import Any, Final, cast

from kudu_storage.schema.cell_rules import EPOCH, MICROSECOND, fitting_value, outside_calendar, refusal, storable_value
from kudu_storage.schema.columns import ColumnSchema

_WIDE: Final = Context(prec=200)


def cell_of(column: ColumnSchema, value: Any) -> bytes:
    """Encode the value of a predicate or a bound. Raises InvalidArgument, also for a day such as 20260314."""
    found = fitting_value(column, value)
    if type(found) is int and column.type.name == "DATE":
        raise outside_calendar(column, value)
    return _encoded(column, found)


def any_cell_of(column: ColumnSchema, value: Any, row: int | None = None) -> bytes:
    """Encode a value that stands for a stored cell, whatever that is. Raises InvalidArgument."""
    return _encoded(column, fitting_value(column, value, row), row)


def default_cell_of(column: ColumnSchema, value: Any) -> bytes:
    """Encode a column's default, which is stored as a row's value is. Raises InvalidArgument."""
    return _encoded(column, storable_value(column, value))


def _encoded(column: ColumnSchema, value: Any, row: int | None = None) -> bytes:
    if value is None:
        raise refusal(column, value, TypeError("is not allowed: it cannot be NULL"), row)
    if column.type.is_binary:
        return value.encode("utf-8", "surrogateescape") if type(value) is str else bytes(value)
    if type(value) is float:
        return struct.pack("<f" if column.type.width_bytes == 4 else "<d", value)
    if type(value) is Decimal:
        value = value.scaleb(column.scale, context=_WIDE)
    elif isinstance(value, datetime.date):
        value = value.toordinal() - EPOCH.toordinal() if column.type.name == "DATE" else \
            (cast("datetime.datetime", value) - EPOCH) // MICROSECOND
    try:
        return int(value).to_bytes(column.type.width_bytes, "little", signed=True)
    except OverflowError:       # a decimal whose column does not say its precision
        raise refusal(column, value, OverflowError("is out of range"), row) from None
