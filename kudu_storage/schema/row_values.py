"""What the client's rows take beyond cell_rules.py, because kudu-python takes it. Pure.

A value that the rules refuse is replaced as kudu-python would replace it, and the rules then judge the replacement. One
that means the same, as 1 does for True, is taken silently. Any other gives a warning.
"""
from __future__ import annotations

import contextlib
import datetime
from decimal import Decimal
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final

from kudu_storage.common.caller_warnings import warn_caller
from kudu_storage.errors import KuduInvalidArgument
from kudu_storage.schema.cell_rules import MISFITS, PYTHON_TYPES, RULES, refusal
from kudu_storage.schema.plain_values import plain_value, plain_value_for

if TYPE_CHECKING:
    from kudu_storage.schema.schema import ColumnSchema


class _Unset:
    """Stands for a column that an operation does not set."""

    def __repr__(self) -> str:
        return "UNSET"


class Leniency(IntEnum):
    """Which replacements are allowed. Each level includes the lower ones."""

    NONE = 0
    SAME_VALUE = 1
    ROUNDED = 2
    TRUNCATED = 3


UNSET: Final = _Unset()
_TIME_FORMAT: Final = "%Y-%m-%dT%H:%M:%S.%f"     # Unlike ISO 8601, it needs no leading zeros.
_TRUE: Final = frozenset({"true", "t", "yes", "y", "on", "1", "\x01"})


def cell_value(column: ColumnSchema, value: Any, leniency: Leniency = Leniency.TRUNCATED) -> Any:
    """Convert a value for a RowBatch. Raises an InvalidArgument that is also of the class that kudu-python raises."""
    own, rule = RULES[column.type.name]
    try:
        plain = value if type(value) is own else plain_value_for(column, value)
        if plain is not None:
            found = rule(column, plain)
            # Once they are text, the RowBatch no longer refuses bytes that are not UTF-8.
            return found if leniency or not isinstance(plain, bytes | bytearray | memoryview) else bytes(plain)
    except MISFITS as reason:
        return _replaced(column, value, reason, leniency)
    if not column.nullable:
        raise _invalid(f"column not nullable: {column.name} {column.type.name} NOT NULL")
    return None


def _replaced(column: ColumnSchema, value: Any, reason: Exception, leniency: Leniency) -> Any:
    with contextlib.suppress(*MISFITS):
        replacement = None if isinstance(reason, OverflowError) else _replacement(column, plain_value(value))
        if replacement is not None and replacement[1] <= leniency:
            found = RULES[column.type.name][1](column, replacement[0])
            if replacement[1] > Leniency.SAME_VALUE:
                # The message lacks the value, so that Python shows it only once for each line of the program.
                warn_caller(f"column {column.name!r} ({column.type.name}): a value that {reason} is changed to fit, "
                            "as in kudu-python; a client with strict_values=True refuses it")
            return found
    error = refusal(column, value, reason)
    raise (_invalid(error.detail) if column.type.is_decimal and not isinstance(reason, TypeError) else error) from None


def _replacement(column: ColumnSchema, value: Any) -> tuple[Any, Leniency] | None:
    """Return what kudu-python stores for the value, and the leniency that this needs."""
    own = PYTHON_TYPES[column.type.name]
    if isinstance(value, bytes) and own in (str, bool):
        value = value.decode("utf-8", "surrogateescape")
    if own is int and isinstance(value, int | float | Decimal):
        return int(value), Leniency.SAME_VALUE if int(value) == value else Leniency.TRUNCATED
    if own is float and hasattr(value, "__float__"):
        return float(value), Leniency.SAME_VALUE if float(value) == value else Leniency.ROUNDED
    if own is bool and _has_right_truth(value):
        return bool(value), Leniency.SAME_VALUE if bool(value) == value else Leniency.TRUNCATED
    if own is str and column.length and isinstance(value, str):
        return value[:column.length], Leniency.TRUNCATED
    if column.type.name == "DATE" and isinstance(value, datetime.datetime):
        return value.date(), Leniency.SAME_VALUE if value.time() == datetime.time() else Leniency.TRUNCATED
    if column.type.name == "UNIXTIME_MICROS" and isinstance(value, str | tuple):
        text, layout = (value, _TIME_FORMAT) if isinstance(value, str) else value
        return datetime.datetime.strptime(text, layout), Leniency.SAME_VALUE
    return None


def _has_right_truth(value: Any) -> bool:
    """Python takes NaN for true, and any text, even one that says no."""
    if isinstance(value, str):
        return not value or value.strip().lower() in _TRUE
    return not value.is_nan() if isinstance(value, Decimal) else bool(value == value)


def _invalid(detail: str) -> KuduInvalidArgument:
    return KuduInvalidArgument(detail, status="Invalid argument", code=4)
