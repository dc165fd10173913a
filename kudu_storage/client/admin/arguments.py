"""Parses the arguments of commands: name patterns, column types, JSON values and predicates. Pure."""
import datetime
import json
import re
from collections.abc import Callable, Sequence
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from kudu_storage.client.cluster import statuses
from kudu_storage.client.schema import ColumnSpec
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.cell_rules import RULES
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.user_types import TYPES
from kudu_storage.table.predicates import Predicate, PredicateKind

# -- name patterns, as in Kudu's tool ----------------------------------------------------------------------------------
# `*` matches any characters, `?` matches one or none, and a backslash escapes the next character.
_SIGNS = {"*": ".*", "?": ".?"}


def name_filter(patterns: str) -> Callable[[str], bool]:
    """Return a test of whether a name matches any of the comma-separated patterns. Without any, all names match."""
    given = [pattern for pattern in patterns.split(",") if pattern]
    if not given:
        return lambda name: True
    matches = re.compile("|".join(map(_expression, given)), re.DOTALL).fullmatch
    return lambda name: matches(name) is not None


def _expression(pattern: str) -> str:
    return "".join(_SIGNS.get(part) or re.escape(part.removeprefix("\\") or "\\")
                   for part in re.findall(r"\\.|.", re.sub(r"\*+", "*", pattern), re.DOTALL))


# -- column types ------------------------------------------------------------------------------------------------------
_WRITTEN: Final = re.compile(r"(\w+)\s*(?:\(\s*(\d+)\s*(?:,\s*(\d+)\s*)?\))?")
# The meaning of a type's parameters, as in decimal(10, 2).
_SETTINGS: Final = {"decimal": ("precision", "scale"), "varchar": ("length",)}


def set_type(column: ColumnSpec, text: str) -> None:
    """Set the column's type and its attributes from the text. Raises InvalidArgument."""
    found = _WRITTEN.fullmatch(text.strip())
    kind = found[1].lower() if found is not None else ""
    if found is None or kind not in TYPES:
        raise InvalidArgument(f"data type {text} is not supported", advice=f"one of {', '.join(TYPES).upper()}")
    column.type(kind)
    numbers = [int(number) for number in found.groups()[1:] if number is not None]
    settings = _SETTINGS.get(kind, ())
    if len(numbers) > len(settings):
        raise InvalidArgument(f"data type {text} takes {len(settings) or 'no'} parameter(s) in parentheses")
    for setting, number in zip(settings, numbers, strict=False):
        getattr(column, setting)(number)


# -- JSON values -------------------------------------------------------------------------------------------------------
# Dates and times are the stored numbers, as in Kudu's tool, or ISO 8601 strings. Decimals are numbers or strings.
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


# -- predicates --------------------------------------------------------------------------------------------------------
# Parses `table scan --predicates`, such as `["AND", [">=", "id", 10], ["NOTNULL", "note"]]`.
_COMPARISONS: Final[dict[str, PredicateKind]] = {"=": "eq", "<": "lt", "<=": "le", ">": "gt", ">=": "ge"}
_NULLS: Final[dict[str, PredicateKind]] = {"NULL": "null", "NOTNULL": "not_null"}
_EXAMPLE: Final = '["AND", [">=", "column", 1], ["IN", "other", ["a", "b"]], ["NOTNULL", "third"]]'


def read_predicates(schema: Schema, text: str) -> tuple[Predicate, ...]:
    """Return the predicates, all of which must hold. Raises InvalidArgument or ClusterError."""
    if not text:
        return ()
    parts = read_array(text)
    if parts and (not isinstance(parts[0], str) or parts[0].upper() != "AND"):
        raise _wrong(parts[0], "only 'AND' is supported as predicate operator")
    return tuple(_predicate(schema, part) for part in parts[1:])


def _predicate(schema: Schema, part: Any) -> Predicate:
    if not isinstance(part, list):
        raise _wrong(part, "expected JSON array for predicates")
    if len(part) not in (2, 3):
        raise _wrong(part, "malformed predicate")
    operator, name, *values = part
    if not isinstance(operator, str):
        raise _wrong(operator, "predicate name must be a string")
    if not isinstance(name, str):
        raise _wrong(name, "column name must be a string")
    position = schema.find(name)
    if position is None:
        raise statuses.cluster_error(statuses.NOT_FOUND, f"no such column: {name}",
                                     advice=f"one of {', '.join(schema.names)}")
    column, word = schema.columns[position], operator.upper()
    if word in _NULLS:
        if values:
            raise _wrong(values[0], "unexpected value for NULL/NOT NULL predicate")
        return Predicate(name, _NULLS[word])
    if word != "IN" and word not in _COMPARISONS:
        raise _wrong(operator, "unsupported predicate")
    if not values:
        raise InvalidArgument(f"{_shown(part)}: missing value", advice=_EXAMPLE)
    if word != "IN":
        return Predicate(name, _COMPARISONS[word], tuple(cells_of([column], values)))
    if not isinstance(values[0], list):
        raise _wrong(values[0], f"expecting an array for IN (in-list) predicate values, not {word_of(values[0])}")
    return Predicate(name, "in", tuple(cells_of([column] * len(values[0]), values[0])))


def _wrong(given: Any, why: str) -> InvalidArgument:
    return InvalidArgument(f"{_shown(given)}: {why}", advice=_EXAMPLE)


def _shown(given: Any) -> str:
    return json.dumps(given, default=str, ensure_ascii=False)[:200]
