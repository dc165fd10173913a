"""Error messages for values and rows that cannot be parsed. Pure."""
import datetime
import re
from collections.abc import Mapping
from typing import Any, Final

from kudu_storage.common.limits import MIB
from kudu_storage.errors import Choice, RowFileError
from kudu_storage.schema.plain_values import NO_ZONE
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.table.row_files.spellings import Spelling, epochs_of

# Words, and what RowFileError takes beside them: an option with its choices, or an advice.
_Cause = tuple[str, dict[str, Any]]

ROW_BYTES_MAX: Final = 16 * MIB
_SHOWN: Final = 60
_SHEET_ERRORS: Final = re.compile(r"#(REF!|VALUE!|DIV/0!|NAME\?|NUM!|NULL!|####*|SPILL!|CALC!)")
_SHEET_DAY_ZERO: Final = datetime.date(1899, 12, 30)
_SHEET_DAYS: Final = range(20_000, 80_000)          # 1954 to 2119
_AMOUNT: Final = r"[-+]?[\d.,' \u00a0\u202f]*\d"
_WITH_UNIT: Final = re.compile(rf"{_AMOUNT}\s*[^\d\s].{{0,15}}|[^\d\s-]{{1,4}}\s*{_AMOUNT}", re.ASCII)
CAUSE_WORDS: Final[Mapping[str, str]] = {
    "range": "is out of range",
    "calendar": "is not a valid date or time",
    "fine": "has fractions of a microsecond, which the column cannot store",
    "time of day": "has a time of day, and the column has dates",
    "short year": "has a year of two digits",
    "skipped": "does not exist in that time zone: the clocks were set forward",
    "twice": "occurs twice in that time zone: the clocks were set back",
    "no zone": NO_ZONE,
    "mark": "can be read in several ways",
    "order": "is not written in the order that the option dates says",
}


# -- values ------------------------------------------------------------------------------------------------------------
def value_error(fault: str, spelling: Spelling, text: str, line: int) -> RowFileError:
    """Return the error for a cell, whose `text` is as in the file."""
    column = spelling.column
    why, more = _why(fault, spelling, text)
    shown = '""' if fault == "empty" else repr(text if len(text) <= _SHOWN else f"{text[:_SHOWN]}...")
    return RowFileError(f"column {column.name!r} ({column.type.name}): {'' if fault == 'null' else f'{shown} '}{why}",
                        line=line, column=column.name, **more)


def _why(fault: str, spelling: Spelling, text: str) -> _Cause:
    column = spelling.column
    if fault == "null":
        return _no_value(column)
    if fault == "cut off":
        return _cut_off(text)
    if fault in ("other", "number"):
        return _other(spelling, text.strip())
    if fault == "fraction":
        return _fraction(spelling, text)
    if fault == "word":
        return ("stands for NULL in other columns of the file, and may be text here",
                _asks("null", Choice((text,), "it is NULL here too"), Choice((), "it is text")))
    if fault == "empty":
        return ("stands for NULL in other columns of the file, and may be an empty string here",
                _asks("empty", Choice("null", "it is NULL here too"), Choice("text", "it is text")))
    if fault == "digits":
        return f"has more digits than the column can store (precision {column.precision}, scale {column.scale})", {}
    if fault == "long":
        return f"has more than {column.length} characters", {}
    return CAUSE_WORDS[fault], asks_for_zone(fault)


def asks_for_zone(fault: str) -> dict[str, Any]:
    choices = Choice("UTC", "it is in UTC"), Choice("Europe/Berlin", "it is in that zone")
    return _asks("zone", *choices) if fault == "no zone" else {}


def _asks(option: str, *choices: Choice) -> dict[str, Any]:
    return {"option": option, "choices": choices}


def _no_value(column: ColumnSchema) -> _Cause:
    if not column.is_key:
        return "there is no value, and the column cannot be NULL", {}
    more = _asks("empty", Choice("text", "it is an empty string")) if column.type.is_binary else {}
    return "there is no value, and each row needs its key", more


def _cut_off(text: str) -> _Cause:
    """1.23E+15: what a spreadsheet shows of 1234567890123456, and writes into CSV."""
    digits, _, power = text.strip().lower().partition("e")
    missing = int(power or 0) - len(digits.replace(",", ".").partition(".")[2])
    count = f"last {missing} digits are" if missing > 1 else "last digit is"
    return (f"was cut off by a spreadsheet: its {count} not in the file",
            {"advice": "format the column as integers in the spreadsheet, and save it again"})


def _fraction(spelling: Spelling, text: str) -> _Cause:
    more: dict[str, Any] = {}
    if re.fullmatch(r"\s*-?\d{1,3}\.\d{3}\s*", text) and "point" not in spelling.seen:
        more = _asks("decimal", Choice(",", "the point is a thousands separator"))
    return "is not an integer", more


def _other(spelling: Spelling, text: str) -> _Cause:
    """Explain why a text is not a value of the column's type."""
    kind = spelling.column.type.name
    if kind == "BINARY":
        return "is not valid in the selected binary encoding", _asks("binary", *map(Choice, ("base64", "hex", "text")))
    if spelling.column.type.is_binary:
        what = "an object or list" if text[:1] in "{[" else "not a string"
        return f"is {what} in JSON, but the column holds strings", {}
    if _SHEET_ERRORS.match(text):
        return "is a spreadsheet's error in place of a value", {"advice": "fix the formula, or clear the cell"}
    if text == spelling.column.name:
        return "is the column's name: the header is repeated here", {"advice": "remove the line"}
    if kind in ("DATE", "UNIXTIME_MICROS"):
        return _no_moment(kind, text)
    return ("is neither true nor false", {}) if kind == "BOOL" else _no_number(spelling, text)


def _no_number(spelling: Spelling, text: str) -> _Cause:
    mark = spelling.plan.get("decimal")
    if mark and re.fullmatch(r"[-+]?[\d.,]+", text):
        seen = spelling.seen.get("point" if mark == "." else "comma")
        name = f"decimal {'point' if mark == '.' else 'comma'}"
        return f"is not a number with a {name}{f', which the column uses according to {seen}' if seen else ''}", {}
    if _WITH_UNIT.fullmatch(text):
        return "has a unit or sign beside its number", {"advice": "remove it: the column holds plain numbers"}
    return "is not a number", {}


def _no_moment(kind: str, text: str) -> _Cause:
    if (number := re.fullmatch(r"(\d+)([.,]\d+)?", text, re.ASCII)) and int(number[1]) in _SHEET_DAYS:
        day = _SHEET_DAY_ZERO + datetime.timedelta(days=int(number[1]))
        return (f"is a number, by which spreadsheets mean {day.isoformat()}",
                {"advice": "have the spreadsheet show the column as dates, and save it again"})
    if re.fullmatch(r"-?\d+(\.\d+)?", text):
        choices = epochs_of(text, midnights=kind == "DATE")
        if choices:
            return "is a number, and may count seconds or parts of them since 1970", _asks("epoch", *choices)
    return "is not a date" if kind == "DATE" else "is not a timestamp", {}


# -- rows --------------------------------------------------------------------------------------------------------------
def row_error(fault: str, line: int, text: str, field: int = 0, expected: int = 0) -> RowFileError:
    """Return the error for an entire row. `field` counts the fields before the fault, and `expected` the named ones."""
    why, more = _row_cause(fault, field, text, expected)
    return RowFileError(why, line=line, **more)


def undecoded_error(escaped: str, encoding: str, line: int) -> RowFileError:
    """Return the error for a row with invalid bytes, which are given as surrogate escapes."""
    shown = escaped[:_SHOWN].encode(errors="surrogateescape")
    return RowFileError(
        f"the text is not {encoding.upper()}: it has {shown!r}", line=line, option="encoding",
        advice="save the file as UTF-8, or set the option encoding if the entire file has another encoding")


def _row_cause(fault: str, field: int, text: str, expected: int) -> _Cause:
    shown = repr(text[:_SHOWN])
    if fault == "open quote":
        return (f"a quote opens in field {field + 1}, and none closes it in the rest of the file or in "
                f"{ROW_BYTES_MAX // MIB} MiB", {})
    if fault == "behind quote":
        return (f"field {field + 1} continues after its closing quote: {shown}",
                _asks("escape", Choice("\\", "quotes inside fields are escaped with a backslash")))
    if fault == "more fields":
        return (f"field {field + 1} is {shown}, but only {expected} fields are expected",
                {"advice": "quotes around text with separators in it"})
    if fault == "fewer fields":
        return (f"the row has {'1 field' if field == 1 else f'{field} fields'}, but {expected} are expected",
                _asks("short_rows", Choice(True, "empty fields were left out at the end of rows")))
    if fault == "cut":
        return "the file ends in the middle of this row: it is truncated", {}
    if fault == "open array":
        return "the file ends before the ] that closes its array: it is truncated", {}
    if fault == "long row":
        return f"the row has more than {ROW_BYTES_MAX // MIB} MiB", {}
    if fault == "escape":
        return f"a string has an escape sequence for half of a character: {shown}", {}
    if fault == "no object":
        return f"there is {shown} where an object {{...}} should begin", {}
    if fault == "same key":
        return f"a second value for the same column: {shown}", {}
    return f"invalid JSON: {shown}", {}
