"""Converts the scalars of numpy, pandas and pyarrow to Python's own values, without loss. Pure.

They are known by their types' names: none of these libraries is imported.
"""
import datetime
import math
import sys
import time
from array import array
from collections.abc import Iterable
from decimal import Decimal
from enum import Enum
from typing import Any, Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.columns import ColumnList, ColumnSchema
from kudu_storage.schema.declarations import position_of_field
lazy from kudu_storage.schema.enum_members import check_value

LOSES_DIGITS: Final = "would lose digits"
OUTSIDE_CALENDAR: Final = "is outside the years 1 to 9999"
NO_ZONE: Final = "has no time zone, so it may mean UTC or this machine's local time"
ZONE_ADVICE: Final = "value.replace(tzinfo=UTC) for UTC, or value.astimezone() for local time"
_PLAIN: Final = frozenset({int, float, bool, str, bytes, datetime.datetime, datetime.date, Decimal})


def is_nan(value: Any) -> bool:
    return isinstance(value, float) and value != value


def is_local_time_utc() -> bool:
    """Whether the machine's clocks show UTC all year, so that a time without a zone has only one meaning."""
    return not (time.timezone or time.altzone)


def is_missing(value: Any) -> bool:
    """Whether the value is None, or what another library has in its place."""
    try:
        return type(value) not in _PLAIN and plain_value(value) is None
    except ValueError:
        return False


def plain_value(value: Any) -> Any:
    """Convert another library's scalar to Python's own, or None if it is missing. Raises ValueError if it would change.
    """
    kind = type(value)
    if kind in _PLAIN or value is None:
        return value
    if isinstance(value, Enum) and not isinstance(value, (*_PLAIN,)):
        return plain_value(value.value)
    library = kind.__module__.partition(".")[0]
    if library == "numpy":
        return _of_numpy(value, kind.__name__)
    if library == "pandas":
        if kind.__name__ in ("NAType", "NaTType"):
            return None
        return _of_timestamp(value) if isinstance(value, datetime.datetime) else value
    if library == "pyarrow" and hasattr(value, "as_py"):
        try:
            found = value.as_py()
        except OverflowError:
            raise ValueError(OUTSIDE_CALENDAR) from None
        return _of_timestamp(found) if isinstance(found, datetime.datetime) else plain_value(found)
    return value


def check_recorded(column: ColumnSchema, value: Any) -> None:
    """Raise InvalidArgument if the value has a member of an enum that disagrees with what the column records."""
    if isinstance(value, Enum | dict | frozendict | list):
        check_value(column, value)


def plain_value_for(column: ColumnSchema, value: Any) -> Any:
    """Like plain_value(), but in a DECIMAL column a finite float becomes its shortest decimal form: 19.9 is 19.90."""
    plain = plain_value(value)
    if not (isinstance(plain, float) and column.type.is_decimal and math.isfinite(plain)):
        return plain
    is_single = str(getattr(value, "dtype", "")) == "float32" or type(value).__name__ == "FloatScalar"
    return _shortest_of_single(plain) if is_single else Decimal(repr(float(plain)))


def _shortest_of_single(value: float) -> Decimal:
    """Return the shortest decimal that converts back to this 32-bit float."""
    texts = (f"{value:.{digits}g}" for digits in range(1, 10))
    return Decimal(next(text for text in texts if array("f", [float(text)])[0] == value))


def pandas_row(record: Any, schema: ColumnList) -> dict[Any, Any] | None:
    """A row of frame.iterrows() or itertuples() by column name, without the index. None for any other record.

    NaN marks a missing value in pandas, so it becomes None unless the column cannot be NULL.
    """
    name = type(record).__name__
    if name == "Pandas" and hasattr(record, "_fields"):
        values = record._asdict()
        if schema.find("Index") is None:
            values.pop("Index", None)
    elif name == "Series" and type(record).__module__.partition(".")[0] == "pandas":
        values = record.to_dict()
    else:
        return None
    keeps_nan = {column.name for column in schema if not column.nullable}
    return {key: None if is_nan(value) and key not in keeps_nan else value for key, value in values.items()}


def check_nan(schema: ColumnList, name: Any, nan: float) -> None:
    """Refuse a dict's NaN that may come from `frame.to_dict("records")`. `math.nan`, which reads return, never does."""
    if nan is math.nan or "pandas" not in sys.modules or (position := position_of_field(schema, name)) is None:
        return
    if (column := schema.columns[position]).nullable and column.type.name in ("FLOAT", "DOUBLE"):
        raise InvalidArgument(f"column {name!r} ({column.type.name}): this NaN may be a number, or a missing value of "
                              "pandas", advice="None or upsert_arrow(frame) for NULL, or math.nan for NaN")


def as_read(values: Iterable[Any]) -> list[Any]:
    """Return the values of a row that has come through a pickle with `math.nan` for NaN, as a read returns them."""
    return [value if value == value else math.nan for value in values]


def _of_numpy(value: Any, name: str) -> Any:
    if name == "MaskedConstant":
        return None
    if name == "timedelta64" or getattr(value, "ndim", None) != 0 or not hasattr(value, "item"):
        return value
    if name in ("ndarray", "MaskedArray"):
        return plain_value(value[()])
    if name == "datetime64":
        return _of_datetime64(value)
    if name == "longdouble":
        found = float(value)
        if found != value and value == value:
            raise ValueError(LOSES_DIGITS)
        return found
    return value.item()


def _of_datetime64(value: Any) -> Any:
    if value != value:              # NaT
        return None
    is_fine = value.dtype.name.endswith(("[ns]", "[ps]", "[fs]", "[as]"))
    try:
        micros = value.astype("datetime64[us]")
    except OverflowError:       # For such a distant day, older releases of numpy wrap around instead.
        raise ValueError(OUTSIDE_CALENDAR) from None
    if micros.astype(value.dtype) != value:
        raise ValueError(f"{LOSES_DIGITS}: times have microseconds" if is_fine else OUTSIDE_CALENDAR)
    if not isinstance(found := micros.item(), datetime.datetime):
        raise ValueError(OUTSIDE_CALENDAR)
    return found.date() if value.dtype.name.endswith(("D]", "W]", "M]", "Y]")) else found


def _of_timestamp(value: Any) -> datetime.datetime:
    if getattr(value, "nanosecond", 0):
        raise ValueError(f"{LOSES_DIGITS}: times have microseconds")
    return value.to_pydatetime() if hasattr(value, "to_pydatetime") else value      # type: ignore[no-any-return]
