"""Bounds that lie between two values of their column, as 3.9 does for an integer. Pure.

Such a bound is rounded in the direction that selects the same rows as the exact one would.
"""
import contextlib
import datetime
import math
import struct
from decimal import ROUND_FLOOR, Context, Decimal
from typing import Any, Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.cell_rules import MISFITS, PYTHON_TYPES
from kudu_storage.schema.columns import ColumnSchema
from kudu_storage.schema.plain_values import check_recorded, plain_value_for
from kudu_storage.schema.raw_cells import cell_of

_DOWNWARDS: Final = Context(prec=200, rounding=ROUND_FLOOR)


def cell_below(column: ColumnSchema, value: Any) -> bytes | None:
    """Return the greatest cell below a value that the column has refused, or None if it was refused for another reason.
    """
    with contextlib.suppress(*MISFITS, ArithmeticError, InvalidArgument):
        check_recorded(column, value)
        if (below := _value_below(column, value)) is not None:
            return cell_of(column, below)
    return None


def key_cell_above(column: ColumnSchema, value: Any) -> bytes | None:
    """Like cell_below(), but return the least cell above the value, for a key column."""
    if column.type.name == "DATE" and isinstance(value, datetime.datetime):
        value = value.replace(tzinfo=None)      # The client's rows take the day in the value's own zone.
    if (below := cell_below(column, value)) is None:
        return None
    if column.type.is_binary:
        return below + b"\0"
    with contextlib.suppress(OverflowError):
        return (int.from_bytes(below, "little", signed=True) + 1).to_bytes(len(below), "little", signed=True)
    return None


def least_key_cell(column: ColumnSchema) -> bytes:
    """Return a cell that is above no other of a key column."""
    return b"" if column.type.is_binary else bytes(column.type.width_bytes - 1) + b"\x80"


def _value_below(column: ColumnSchema, value: Any) -> Any:
    own = PYTHON_TYPES[column.type.name]
    if own is datetime.datetime:
        return _in_microseconds(value)
    if own is datetime.date:
        time = _in_microseconds(value)
        return time.date() if isinstance(time, datetime.datetime) and not time.utcoffset() else None
    plain = plain_value_for(column, value)
    if own is str:
        return plain[:column.length] if column.length and isinstance(plain, str) else None
    if type(plain) is bool or not isinstance(plain, int | float | Decimal):
        return None
    if own is float:
        return _real_below(Decimal(plain), is_single=column.type.width_bytes == 4)
    return Decimal(plain).quantize(Decimal((0, (1,), -column.scale)), context=_DOWNWARDS)


def _in_microseconds(value: Any) -> Any:
    """Cut off the nanoseconds of text, or of a time of pandas, numpy or pyarrow."""
    if isinstance(value, str):
        return datetime.datetime.fromisoformat(value)
    if hasattr(value, "to_pydatetime"):
        return value.to_pydatetime(warn=False)
    if type(value).__name__ == "datetime64" and value.dtype.name.endswith("[ns]"):
        return value.astype("datetime64[us]").item()
    if type(value).__name__ == "TimestampScalar" and value.type.unit == "ns":
        epoch = datetime.datetime(1970, 1, 1, tzinfo=value.type.tz and datetime.UTC)
        return epoch + datetime.timedelta(microseconds=value.value // 1000)
    return value if isinstance(value, datetime.datetime) else None


def _real_below(exact: Decimal, *, is_single: bool) -> float | None:
    real, bits = ("<f", "<I") if is_single else ("<d", "<Q")
    [nearest] = struct.unpack(real, cell := struct.pack(real, float(exact)))
    if not math.isfinite(nearest):
        return None
    if Decimal(nearest) > exact:        # The bits of floats of one sign are ordered by magnitude.
        cell = struct.pack(bits, struct.unpack(bits, cell)[0] + (1 if exact < 0 else -1))
    return float(struct.unpack(real, cell)[0])
