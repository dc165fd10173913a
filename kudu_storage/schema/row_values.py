"""What the calls of kudu-python take beyond cell_rules.py. Pure.

A value that the rules refuse is replaced as kudu-python would replace it, and the rules then judge the replacement. No
replacement cuts a key or drops the fraction of a number.
"""
import contextlib
import datetime
from decimal import Decimal
from enum import IntEnum
from typing import Any, Final

from kudu_storage.errors import KuduInvalidArgument
from kudu_storage.schema.cell_rules import MISFITS, PYTHON_TYPES, RULES, refusal, time_of_text
from kudu_storage.schema.columns import ColumnSchema
from kudu_storage.schema.plain_values import check_recorded, plain_value, plain_value_for


class _Unset:
    """Stands for a column that an operation does not set."""

    def __repr__(self) -> str:
        return "UNSET"


class Leniency(IntEnum):
    """Which replacements are allowed. Each level includes the lower ones."""

    NONE = 0
    SAME_VALUE = 1      # 1 is True.
    UTC = 2             # A time without a zone is in UTC.
    ROUNDED = 3         # A number becomes the nearest float, a time its day, and "yes" True.
    TRUNCATED = 4       # Text is cut to the length of its column.

    @classmethod
    def of_sessions(cls, strict_values: bool | None) -> Leniency:
        """Return the level of a client's `new_insert()` and its relatives."""
        if strict_values is None and not is_installed_as_kudu:
            return cls.ROUNDED
        return cls.NONE if strict_values else cls.TRUNCATED

    @classmethod
    def of_bounds(cls, strict_values: bool | None) -> Leniency:
        """Return the level of a client's predicates, bounds and snapshot times."""
        return cls.UTC if cls.of_sessions(strict_values) is cls.TRUNCATED else cls.SAME_VALUE


is_installed_as_kudu = False        # set by install_as_kudu()
UNSET: Final = _Unset()
_TIME_FORMAT: Final = "%Y-%m-%dT%H:%M:%S.%f"     # Unlike ISO 8601, it needs no leading zeros.
_TRUE: Final = frozenset({"true", "t", "yes", "y", "on", "1", "\x01"})


def cell_value(column: ColumnSchema, value: Any, leniency: Leniency) -> Any:
    """Convert a value for a RowBatch. Raises an InvalidArgument that is also of the class that kudu-python raises."""
    own, rule = RULES[column.type.name]
    if column.comment and type(value) is not own:
        check_recorded(column, value)
    try:
        plain = value if type(value) is own else plain_value_for(column, value)
        if plain is not None:
            if own is datetime.datetime and leniency >= Leniency.UTC:
                plain = _in_utc(plain)
            found = rule(column, plain)
            # Once they are text, the RowBatch no longer refuses bytes that are not UTF-8.
            return found if leniency or not isinstance(plain, bytes | bytearray | memoryview) else bytes(plain)
    except MISFITS as reason:
        return _replaced(column, value, reason, leniency)
    if not column.nullable:
        raise _invalid(f"column not nullable: {column.name} {column.type.name} NOT NULL")
    return None


def _in_utc(value: Any) -> Any:
    time = time_of_text(value) if isinstance(value, str) else value
    return time.replace(tzinfo=datetime.UTC) if isinstance(time, datetime.datetime) and time.tzinfo is None else time


def _replaced(column: ColumnSchema, value: Any, reason: Exception, leniency: Leniency) -> Any:
    replacement = None
    with contextlib.suppress(*MISFITS):
        replacement = None if isinstance(reason, OverflowError) else _replacement(column, plain_value(value))
    if replacement is not None and replacement[1] <= leniency:
        try:
            return RULES[column.type.name][1](column, _in_utc(replacement[0]) if leniency >= Leniency.UTC
                                              and column.type.name == "UNIXTIME_MICROS" else replacement[0])
        except MISFITS as error:
            reason = error if isinstance(value, tuple) else reason
    elif replacement is not None and replacement[1] is Leniency.TRUNCATED and leniency is Leniency.ROUNDED:
        reason = ValueError(f"{reason}; try: value[:{column.length}], or a client with strict_values=False")
    refused = refusal(column, value, reason)
    raise (_invalid(refused.detail) if column.type.is_decimal and not isinstance(reason, TypeError) else refused) \
        from None


def _replacement(column: ColumnSchema, value: Any) -> tuple[Any, Leniency] | None:
    """Return what kudu-python stores for the value, and the leniency that this needs."""
    own = PYTHON_TYPES[column.type.name]
    if isinstance(value, bytes) and own in (str, bool):
        value = value.decode("utf-8", "surrogateescape")
    if own is int and isinstance(value, int | float | Decimal) and int(value) == value:
        return int(value), Leniency.SAME_VALUE
    if own is float and hasattr(value, "__float__"):
        return float(value), Leniency.SAME_VALUE if float(value) == value else Leniency.ROUNDED
    if own is bool and _has_right_truth(value):
        return bool(value), Leniency.SAME_VALUE if bool(value) == value else Leniency.ROUNDED
    if own is str and column.length and isinstance(value, str) and not column.is_key:
        return value[:column.length], Leniency.TRUNCATED
    if column.type.name == "DATE" and isinstance(value, datetime.datetime):
        return value.date(), Leniency.SAME_VALUE if value.time() == datetime.time() else Leniency.ROUNDED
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
