"""Which Python values each column type takes: the rules of rows, keys, bounds, predicates and defaults. Pure.

- A value is converted without loss, or refused. Only FLOAT rounds, and it does so alike in writes and in predicates.
- A write stores no time outside the years 1 to 9999, and no bytes as text unless they are UTF-8.
- Kudu and earlier releases do store such cells. Reads return them as integers and with surrogate escapes, and keys and
  conditions take those, so that the rows can be repaired.
- A time without a zone is refused, unless the machine is in UTC or the column is recorded to hold such times. A date
  means its midnight in UTC.
- A member of an enum must agree with what the column records (enum_members.py).

The native encoders of rows only shortcut values that need no rule. Frames, files and SQL meet in
_native/rows/arrow_plans.pyx, which applies the same rules to entire columns.
"""
import datetime
import json
import math
import re
from array import array
from collections.abc import Callable
from decimal import Context, Decimal, Inexact
from typing import Any, Final
from uuid import UUID

from kudu_storage.common.caller_warnings import warn_caller
from kudu_storage.errors import InvalidArgument, OutOfRange, WrongType
from kudu_storage.schema.columns import ColumnSchema
from kudu_storage.schema.declarations import NAIVE_TIMES, recorded
from kudu_storage.schema.plain_values import (
    LOSES_DIGITS,
    NO_ZONE,
    OUTSIDE_CALENDAR,
    ZONE_ADVICE,
    check_recorded,
    is_local_time_utc,
    is_nan,
    plain_value_for,
)
from kudu_storage.schema.types import is_stored_as_text

# The years 1 to 9999, counted from 1970. They are the range of Python's times, and of Kudu's DATE.
DAYS: Final = range(-719_162, 2_932_897)
MICROS: Final = range(DAYS.start * 86_400_000_000, DAYS.stop * 86_400_000_000)
EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
MICROSECOND: Final = datetime.timedelta(microseconds=1)
NOT_UTF8: Final = "is not UTF-8, so it needs a binary column"
# What the rules raise. The text continues a sentence whose subject is the value.
MISFITS: Final = (TypeError, ValueError, OverflowError)

_OUT_OF_RANGE: Final = "is out of range"
_OTHER_TYPE: Final = "is not a value of that type"
_DOUBLE_DIGITS, _FLOAT_DIGITS = 15, 6       # of a decimal that comes back the same
_FLOAT_BITS: Final = 24
_FLOAT_END: Final = 2.0**128 - 2.0**103     # the least number that FLOAT rounds to infinity
_EXACT: Final = Context(prec=200, traps=[Inexact])
_BELOW_MICROSECONDS: Final = re.compile(r"[.,]\d{6}0*[1-9]")
_SURROGATE: Final = re.compile("[\ud800-\udfff]")


def fitting_value(column: ColumnSchema, value: Any, row: int | None = None) -> Any:
    """Return the value in the type that reads return, or None if it is missing. Raises InvalidArgument."""
    own, rule = RULES[column.type.name]
    if column.comment and type(value) is not own:
        check_recorded(column, value)
    try:
        plain = value if type(value) is own else plain_value_for(column, value)
        return None if plain is None else rule(column, plain)
    except MISFITS as error:
        raise refusal(column, value, error, row) from None


def storable_value(column: ColumnSchema, value: Any, row: int | None = None) -> Any:
    """Like fitting_value(), for a value that is written and not only compared."""
    found = fitting_value(column, value, row)
    if type(found) is int and column.type.name in ("DATE", "UNIXTIME_MICROS"):
        raise outside_calendar(column, value, row)
    if type(found) is str and not found.isascii() and _SURROGATE.search(found):
        if not isinstance(value, str):
            raise refusal(column, value, ValueError(NOT_UTF8), row)
        warn_of_unreadable(column)      # Reads return such text, so it can be written back.
    return found


def refusal(column: ColumnSchema, value: Any, reason: Exception, row: int | None = None) -> InvalidArgument:
    """Return the error for a value that a rule has refused. It is an instance of the reason's built-in class too."""
    kind = WrongType if isinstance(reason, TypeError) else OutOfRange if isinstance(reason, OverflowError) else \
        InvalidArgument
    place = "cannot hold this value" if row is None else f"row {row}"
    try:
        shown = repr(value)
    except (*MISFITS, RecursionError):      # It has too many digits or levels, or is a distant date of pyarrow.
        shown = f"the {type(value).__name__}"
    return kind(f"column {column.name!r} ({column.type.name}) {place}: {shown[:160]}{'...' * (len(shown) > 160)} "
                f"{'is NaN: None stands for NULL' if is_nan(value) else reason}")


def outside_calendar(column: ColumnSchema, value: Any, row: int | None = None) -> InvalidArgument:
    """Return the error for a date or time that Python could not read back."""
    unit = "days" if column.type.name == "DATE" else "microseconds"
    reason = f"{OUTSIDE_CALENDAR} in UTC" if isinstance(value, datetime.date | str) else \
        f"{_OUT_OF_RANGE}: a number counts the {unit} since 1970, within the years 1 to 9999"
    return refusal(column, value, OverflowError(reason), row)


def warn_of_unreadable(column: ColumnSchema) -> None:
    """Warn that a write stores a cell which reads cannot return in its column's type."""
    what = "text that is not UTF-8, which Arrow and SQL read only with strings_as_binary=True" \
        if column.type.is_binary else "a time outside the years 1 to 9999, which rows return as an integer"
    warn_caller(f"column {column.name!r} ({column.type.name}) is given {what}")


# -- numbers -----------------------------------------------------------------------------------------------------------
def _is_number(value: Any) -> bool:
    return isinstance(value, int | float | Decimal) and type(value) is not bool


def _integer(column: ColumnSchema, value: Any) -> int:
    """Frames with missing values, and DuckDB's sums, have integers as floats and decimals."""
    if type(value) is not int:
        if not _is_number(value):
            raise TypeError(f"{_OTHER_TYPE}: an integer is required")      # kudu-python's tests match these words.
        if value.is_nan() if isinstance(value, Decimal) else value != value:
            raise ValueError("is not an integer")
    bound = 1 << (8 * column.type.width_bytes - 1)
    if not -bound - 1 < value < bound:
        raise OverflowError(_OUT_OF_RANGE)
    if (whole := int(value)) != value:
        raise ValueError("is not an integer")
    return whole


def _real(column: ColumnSchema, value: Any) -> float:
    """Integers fit exactly, and decimals with all their digits."""
    is_single = column.type.width_bytes == 4
    if type(value) is float or isinstance(value, float):
        if is_single and (_FLOAT_END <= value < math.inf or -math.inf < value <= -_FLOAT_END):
            raise OverflowError(_OUT_OF_RANGE)
        return float(value)
    if not _is_number(value):
        raise TypeError("is not a float")
    exact = Decimal(value)
    found = float(exact)
    if not exact.is_finite():
        return found
    if abs(found) >= (_FLOAT_END if is_single else math.inf):
        raise OverflowError(_OUT_OF_RANGE)
    if exact == exact.to_integral_value():
        whole = abs(int(exact))
        fits = abs(found) == whole and not (is_single and whole and whole // (whole & -whole) >> _FLOAT_BITS)
    else:
        digits = _FLOAT_DIGITS if is_single else _DOUBLE_DIGITS
        fits = Decimal(f"{array('f', [found])[0] if is_single else found:.{digits}g}") == exact
    if not fits:
        raise ValueError(LOSES_DIGITS)
    return found


def _decimal(column: ColumnSchema, value: Any) -> Decimal:
    if type(value) is not Decimal and (isinstance(value, float) or not _is_number(value)):
        raise TypeError("is not a decimal.Decimal, an int or a finite float")
    exact, precision = Decimal(value), column.precision or 38
    if not exact.is_finite():
        raise ValueError("is not finite")
    if exact and exact.adjusted() >= precision - column.scale:
        raise OverflowError(f"{_OUT_OF_RANGE}: it has more than {precision} digits")
    try:
        return exact.quantize(Decimal((0, (1,), -column.scale)), context=_EXACT)
    except Inexact:
        raise ValueError(f"does not fit scale {column.scale}") from None


def _bool(column: ColumnSchema, value: Any) -> bool:
    if type(value) is not bool:
        raise TypeError("is not a bool")
    return value


# -- text and bytes ----------------------------------------------------------------------------------------------------
def _text(column: ColumnSchema, value: Any) -> str:
    text = value if type(value) is str else _as_text(column, value)
    if column.length and len(text) > column.length:
        raise ValueError(f"is longer than {column.length} characters")
    if not text.isascii() and _SURROGATE.search(text) and not _is_escaped_bytes(text):
        raise ValueError("cannot be encoded as UTF-8")
    return text


def _as_text(column: ColumnSchema, value: Any) -> str:
    if isinstance(value, str):
        return str.__str__(value)       # str() of an enum's member would be its name.
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value).decode("utf-8", "surrogateescape")
    if isinstance(value, UUID) or is_stored_as_text(type(value)):
        return str(value)
    # For a key, these hold the values of its columns.
    if isinstance(value, dict | frozendict | list) and not column.is_key:
        return json_text(value)
    raise TypeError("is not a str")


def _is_escaped_bytes(text: str) -> bool:
    try:
        return text.encode("utf-8", "surrogateescape").decode("utf-8", "surrogateescape") == text
    except UnicodeEncodeError:
        return False


def json_text(value: Any) -> str:
    """Return compact JSON that parses to an equal value, or raise WrongType. Sorted keys make it comparable."""
    try:
        text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"), sort_keys=True)
        is_same = json.loads(text.encode()) == value
    except (TypeError, ValueError, RecursionError) as error:
        raise WrongType(f"is not a JSON value: {error}") from None
    if not is_same:
        raise WrongType("is not a JSON value: it has a tuple, or a key that is not a str")
    return text


def _bytes(column: ColumnSchema, value: Any) -> bytes:
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if isinstance(value, UUID):
        return value.bytes
    raise TypeError("is not bytes")


# -- dates and times ---------------------------------------------------------------------------------------------------
def _time(column: ColumnSchema, value: Any) -> datetime.datetime | int:
    if isinstance(value, datetime.datetime):
        if value.utcoffset() is None:
            return _with_zone(column, value)
        if datetime.MINYEAR < value.year < datetime.MAXYEAR:
            return value
        value = (value - EPOCH) // MICROSECOND
    elif isinstance(value, str):
        time = time_of_text(value)
        if time.tzinfo is None and _needs_zone(column) and _has_time_of_day(value):
            raise ValueError(f"{NO_ZONE}; try: Z at its end for UTC, or an offset such as +02:00")
        return _time(column, time.replace(tzinfo=time.tzinfo or datetime.UTC))
    elif isinstance(value, datetime.date):
        return datetime.datetime(value.year, value.month, value.day, tzinfo=datetime.UTC)
    micros = _count(column, value)
    return EPOCH + micros * MICROSECOND if micros in MICROS else micros


def _with_zone(column: ColumnSchema, time: datetime.datetime) -> datetime.datetime:
    """Return a time that has no zone in UTC, or raise ValueError. The least and the greatest time have no zone."""
    if _needs_zone(column) and datetime.datetime.min < time < datetime.datetime.max:
        raise ValueError(f"{NO_ZONE}; try: {ZONE_ADVICE}")
    return time.replace(tzinfo=datetime.UTC)


def _needs_zone(column: ColumnSchema) -> bool:
    return not is_local_time_utc() and recorded(column).holds != NAIVE_TIMES


def _has_time_of_day(text: str) -> bool:
    return len(text) > len("2026-03-14")


def _day(column: ColumnSchema, value: Any) -> datetime.date | int:
    if isinstance(value, str):
        value = time_of_text(value)
    if isinstance(value, datetime.datetime):
        if value.utcoffset():
            raise ValueError("is in a time zone other than UTC, so its date is ambiguous")
        if value.time() != datetime.time():
            raise ValueError("has a time of day")
        return value.date()
    if isinstance(value, datetime.date):
        return value
    days = _count(column, value)
    return EPOCH.date() + datetime.timedelta(days) if days in DAYS else days


def _count(column: ColumnSchema, value: Any) -> int:
    """A float is refused, because it is likely to count seconds, as time.time() does."""
    if not isinstance(value, int) or type(value) is bool:
        raise TypeError(_OTHER_TYPE)
    return _integer(column, value)


def time_of_text(text: str) -> datetime.datetime:
    """Parse an ISO 8601 date or time. A date means midnight. Raises ValueError."""
    try:
        found = datetime.datetime.fromisoformat(text)
    except ValueError:
        raise ValueError("is not a date or time in ISO 8601, such as 2026-03-14 or 2026-03-14T09:30:00Z") from None
    if _BELOW_MICROSECONDS.search(text):
        raise ValueError(f"{LOSES_DIGITS}: times have microseconds")
    return found


# For each column type: the Python type that reads return, and the rule for a value of Python's own types.
RULES: Final[dict[str, tuple[type, Callable[[ColumnSchema, Any], Any]]]] = {
    **dict.fromkeys(("INT8", "INT16", "INT32", "INT64"), (int, _integer)),
    **dict.fromkeys(("FLOAT", "DOUBLE"), (float, _real)),
    **dict.fromkeys(("DECIMAL32", "DECIMAL64", "DECIMAL128"), (Decimal, _decimal)),
    **dict.fromkeys(("STRING", "VARCHAR"), (str, _text)),
    "BOOL": (bool, _bool),
    "BINARY": (bytes, _bytes),
    "UNIXTIME_MICROS": (datetime.datetime, _time),
    "DATE": (datetime.date, _day),
}
PYTHON_TYPES: Final = {name: own for name, (own, _) in RULES.items()}
