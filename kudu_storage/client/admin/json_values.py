"""Parses the JSON values in commands' arguments: keys, bounds, defaults and predicates. Pure.

Dates and times are the stored numbers, as in Kudu's tool, or ISO 8601 strings. Decimals are numbers or strings.
"""
import datetime
import json
from collections.abc import Sequence
from decimal import Decimal, InvalidOperation
from typing import Any

from kudu_storage.client.cluster import statuses
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.cell_rules import RULES
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.schema import ColumnSchema

_WORDS = {bool: "a boolean", int: "an integer", Decimal: "a number", str: "text", list: "an array",
          dict: "an object", type(None): "null"}


def read_json(text: str, *, code: int = statuses.CORRUPTION) -> Any:
    """Parse JSON, with fractions as Decimals. Raises ClusterError with `code`, which in Kudu varies by command."""
    try:
        return json.loads(text, parse_float=Decimal)
    except (ValueError, RecursionError) as error:
        raise statuses.cluster_error(code, f"JSON text is corrupt: {error}: {text!r:.200}",
                                     advice="put single quotes around the JSON, so that the shell does not change "
                                            "it") from None


def read_array(text: str) -> list[Any]:
    """Parse a JSON array. Raises ClusterError or InvalidArgument."""
    found = read_json(text)
    if not isinstance(found, list):
        raise InvalidArgument(f"expected a JSON array and got {word_of(found)}: {text!r:.200}", advice="[1, \"a\"]")
    return found


def word_of(value: Any) -> str:
    """Name the JSON type of a value, for an error message."""
    return _WORDS.get(type(value), type(value).__name__)


def value_of(column: ColumnSchema, given: Any) -> Any:
    """Convert a JSON value to the column's Python value. Raises InvalidArgument."""
    try:
        found = _value_of(column, given)
    except (ValueError, InvalidOperation) as error:
        raise _wrong_value_error(column, given, f" ({error})" if isinstance(error, ValueError) else "") from None
    if found is None:
        raise _wrong_value_error(column, given)
    return found


def cells_of(columns: Sequence[ColumnSchema], given: Sequence[Any]) -> list[bytes]:
    """Convert one JSON value for each column to a raw cell. Raises InvalidArgument."""
    return [cell_of(column, value_of(column, one)) for column, one in zip(columns, given, strict=True)]


def _wrong_value_error(column: ColumnSchema, given: Any, why: str = "") -> InvalidArgument:
    shown = json.dumps(given, default=str, ensure_ascii=False)
    return InvalidArgument(f"unable to parse value for column '{column.name}' of type {column.type.name}: "
                           f"{word_of(given)}, {shown:.100}{why}")


def _value_of(column: ColumnSchema, given: Any) -> Any:
    """Convert a JSON value to the column's type, or return None if its kind does not fit."""
    kind = column.type.name
    if column.type.is_binary:
        text = "" if given is None else given
        return None if not isinstance(text, str) else text.encode() if kind == "BINARY" else text
    if kind == "BOOL":
        return given if isinstance(given, bool) else None
    if isinstance(given, bool):
        return None
    if kind in ("FLOAT", "DOUBLE"):
        return float(given) if isinstance(given, int | Decimal) else None
    if column.type.is_decimal:
        return Decimal(given) if isinstance(given, int | Decimal | str) else None
    if isinstance(given, str) and kind == "DATE":
        return datetime.date.fromisoformat(given)
    if isinstance(given, str) and kind == "UNIXTIME_MICROS":
        return RULES[kind][1](column, given)
    return given if isinstance(given, int) else None
