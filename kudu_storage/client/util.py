"""Conversions of kudu-python's `kudu.util`. Pure."""
import datetime
from decimal import Context, Decimal, getcontext
from typing import Any, Final

from kudu_storage.common.hybrid_time import LOGICAL_BITS

_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_EPOCH_DAY: Final = _EPOCH.toordinal()


def to_unixtime_micros(timestamp: datetime.datetime | str | tuple[str, str],
                       format: str = "%Y-%m-%dT%H:%M:%S.%f") -> int:
    """Convert a datetime, a string or a (string, format) pair to microseconds since 1970.

    A time without a zone is in UTC.
    """
    if isinstance(timestamp, str):
        timestamp = datetime.datetime.strptime(timestamp, format)
    elif isinstance(timestamp, tuple):
        timestamp = datetime.datetime.strptime(timestamp[0], timestamp[1])
    if not isinstance(timestamp, datetime.datetime):
        raise ValueError("Invalid timestamp type. You must provide a datetime.datetime or a string.")
    if timestamp.tzinfo is None:
        timestamp = timestamp.replace(tzinfo=datetime.UTC)
    return (timestamp - _EPOCH) // datetime.timedelta(microseconds=1)


def from_unixtime_micros(unixtime_micros: int) -> datetime.datetime:
    """Convert microseconds since 1970 to a UTC datetime."""
    if not isinstance(unixtime_micros, int):
        raise ValueError("Invalid unixtime_micros value. You must provide an integer value.")
    return _EPOCH + datetime.timedelta(microseconds=unixtime_micros)


def from_hybridtime(hybridtime: int) -> datetime.datetime:
    """Convert a hybrid timestamp to a UTC datetime, plus one microsecond so that a snapshot includes it."""
    return from_unixtime_micros((hybridtime >> LOGICAL_BITS) + 1)


def get_decimal_scale(decimal: Decimal) -> int:
    """Return the number of digits after the decimal point."""
    exponent = decimal.as_tuple().exponent
    return max(0, -exponent) if isinstance(exponent, int) else 0


def to_unscaled_decimal(decimal: Decimal, context: Context | None = None) -> Any:
    """Return the decimal's digits as an integral value, without the decimal point."""
    context = context or getcontext()
    return decimal.scaleb(get_decimal_scale(decimal), context).to_integral_exact(None, context)


def from_unscaled_decimal(unscaled_decimal: int, scale: int, context: Context | None = None) -> Decimal:
    """Return the decimal that has these digits, `scale` of them after the decimal point."""
    context = context or getcontext()
    return Decimal(unscaled_decimal, context).scaleb(-scale, context)


def unix_epoch_days_to_date(ndays: int) -> datetime.date:
    """Convert days since 1970 to a date."""
    return datetime.date.fromordinal(_EPOCH_DAY + ndays)


def date_to_unix_epoch_days(date: datetime.date) -> int:
    """Convert a date to days since 1970."""
    return date.toordinal() - _EPOCH_DAY


def indent(text: str, spaces: int) -> str:
    """Indent each line of the text by `spaces` spaces."""
    return "\n".join(" " * spaces + line for line in text.split("\n"))


__all__ = ["Context", "Decimal", "date_to_unix_epoch_days", "from_hybridtime", "from_unixtime_micros",
           "from_unscaled_decimal", "get_decimal_scale", "getcontext", "indent", "to_unixtime_micros",
           "to_unscaled_decimal", "unix_epoch_days_to_date"]
