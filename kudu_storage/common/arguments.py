"""Validation of arguments at the public API, with uniform error messages. Pure."""
import datetime
import os
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from kudu_storage.common.sizes import whole_number
from kudu_storage.common.times import DURATION_EXAMPLES, duration_seconds
from kudu_storage.errors import InvalidArgument, WrongType


def bounded(value: Any, what: str, least: int = 0, most: int | None = None) -> int:
    """Return an integer within the bounds. Raises WrongType, InvalidArgument."""
    number = whole_number(value, what)
    if number < least or (most is not None and number > most):
        bounds = f"{least} or more" if most is None else f"{least} to {most}"
        raise InvalidArgument(f"{what} is {number}, which is out of range", advice=bounds)
    return number


def seconds(value: Any, what: str = "a timeout") -> float | None:
    """Return the seconds of a duration, or None for no limit. Raises WrongType, and InvalidArgument for NaN."""
    if value is None:
        return None
    if isinstance(value, str | datetime.timedelta) and (spelled := duration_seconds(value)) is not None:
        return spelled
    try:
        if isinstance(value, str | bytes | bytearray):
            raise TypeError
        number = float(value)
    except OverflowError:
        return None if value > 0 else 0.0
    except (TypeError, ValueError):
        raise WrongType(f"{what} must be a number of seconds or None, not {value!r:.80}",
                        advice=f"a time such as {DURATION_EXAMPLES}" if isinstance(value, str) else None) from None
    if number != number:
        raise InvalidArgument(f"{what} must be a number of seconds, not NaN")
    return number


def milliseconds(value: Any, what: str) -> float | None:
    """Like seconds(), for an argument whose plain numbers are milliseconds. The result is in seconds."""
    number = seconds(value, what)
    return number if number is None or isinstance(value, str | datetime.timedelta) else number / 1000


def items(values: Any, what: str, advice: str | None = None) -> list[Any]:
    """Return an iterable as a list. Raises WrongType for anything else, including strings and bytes."""
    return list(_iterable(values, what, advice))


def _iterable(values: object, what: str, advice: str | None) -> Iterable[Any]:
    if isinstance(values, str | bytes | bytearray) or not isinstance(values, Iterable):
        raise WrongType(f"{what} needs a list, not {values!r:.80}", advice=advice)
    return values


def values_in(values: Any, what: str, advice: str, columns: Sequence[str]) -> Iterable[Any]:
    """Check an iterable of values of these columns. A data frame or a dict by column would yield names, and is refused.

    The caller must convert each value before it takes the next, because a generator may reuse one object.
    """
    is_frame = hasattr(type(values), "columns") and hasattr(type(values), "__arrow_c_stream__")
    if is_frame or (isinstance(values, Mapping) and values.keys() == set(columns)):
        one = f"its column, as in frame[{columns[0]!r}]" if len(columns) == 1 else \
            "its rows, as in frame.itertuples(index=False) with pandas or frame.rows() with polars"
        raise WrongType(f"{what} needs a list, not a {type(values).__name__} of columns", advice=f"pass {one}")
    return _iterable(values, what, advice)


def text(value: Any, what: str, advice: str | None = None) -> str:
    """Return a string. Raises WrongType for anything else."""
    if not isinstance(value, str):
        raise WrongType(f"{what} must be a string, not {value!r:.80}", advice=advice)
    return value


def path(value: Any, what: str = "a path") -> str:
    """Return a string, bytes or path object as a string. Raises WrongType, InvalidArgument."""
    try:
        found = os.fsdecode(value)
    except TypeError:
        raise WrongType(f"{what} must be a string or a path object, not {value!r:.80}") from None
    if "\0" in found:
        raise InvalidArgument(f"{found!r:.80} is not a valid path")
    return found


def directory(value: Any, rule: str) -> str:
    """Return a directory's absolute path. `rule` says what the argument must be. Raises WrongType, InvalidArgument."""
    try:
        found = os.fsdecode(value)
    except TypeError:
        raise WrongType(f"{rule}, not {type(value).__name__} {value!r:.40}") from None
    if not found or "\0" in found:
        raise InvalidArgument(f"{found!r:.80} is not a valid directory path")
    return os.path.abspath(found)
