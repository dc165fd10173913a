"""Parses one number, date, time or truth value as people write it, without a locale. Pure.

Nothing is rounded here. A text that can be read in two ways is a Misfit until the options say which way is right.
"""
import datetime
import re
from decimal import Context, Decimal
from typing import Final

from kudu_storage.schema.cell_rules import DAYS, EPOCH, MICROS, MICROSECOND, RULES
from kudu_storage.table.row_files.options import ReadOptions
lazy from kudu_storage.schema.schema import ColumnSchema

BLANKS: Final = " \t\r\n\u00a0"
SIGN: Final = "[-+\u2212]?"
GROUP_MARKS: Final = " '\u00a0\u202f\u2009\u2019"       # They separate thousands with either decimal mark.
OTHER_MARK: Final = {".": ",", ",": "."}
# JSON numbers in this range count microseconds beyond doubt: as milliseconds they would be thousands of years ahead.
_SURE_MICROS: Final = range(10**14, MICROS.stop)
# Those below this bound are taken for microseconds too. They lie in the first 100 seconds of 1970, as test data does.
_TINY_MICROS: Final = 10**8

_NUMBER_LENGTH_MAX: Final = 1200        # The smallest double has 1,074 digits when it is written in full.
_POWER_MAX: Final = 100_000             # With a larger exponent, a number is infinite or zero in every column.
_EXACT: Final = Context(prec=_NUMBER_LENGTH_MAX)
# Groups have three digits, or all but the last have two, as in India.
_NUMBERS: Final = {mark: re.compile(
    rf"(?P<sign>{SIGN})(?P<whole>\d*|\d{{1,3}}(?P<group>[{GROUP_MARKS}{other}])"
    rf"(?:(?:\d{{3}}(?P=group))*|(?:\d\d(?P=group))+)\d{{3}})"
    rf"(?:[{mark}](?P<fraction>\d*))?(?:[eE](?P<power>[-+]?\d+))?", re.ASCII)
    for mark, other in OTHER_MARK.items()}
_NOT_FINITE: Final = frozenset({"nan", "inf", "-inf", "infinity", "-infinity"})
_TRUE: Final = "true 1 1.0 yes t y on wahr ja vrai oui verdadero vero si sí sim"
_FALSE: Final = "false 0 0.0 no f n off falsch nein faux non falso não"
_TRUTHS: Final = dict.fromkeys(_TRUE.split(), "true") | dict.fromkeys(_FALSE.split(), "false")

_SPACE: Final = "[ \u00a0\u202f]"
_PART: Final = r"(\d++|[a-z]++\.?)"
_BETWEEN: Final = rf"([-/]|[.,]{_SPACE}*|{_SPACE}+)"
_DATE: Final = re.compile(rf"(\d{{4}})(\d\d)(\d\d)(?=(?:\d{{6}})?(?!\d))|{_PART}{_BETWEEN}{_PART}{_BETWEEN}(\d++)\.?",
                          re.ASCII | re.IGNORECASE)
_TIME: Final = re.compile(
    rf"(?:t|,?{_SPACE}+)?(\d\d|\d(?=:))(:?)(\d\d)(?:\2(\d\d)(?:[.,](\d++))?)?{_SPACE}*(?:([ap])\.?m\.?{_SPACE}*)?"
    r"(z|utc|gmt|([-+])([01]\d|2[0-3])(?::?([0-5]\d))?)?", re.ASCII | re.IGNORECASE)
_MONTH_NAMES: Final = "january february march april may june july august september october november december"
_MONTHS: Final = {name[:size]: number for number, name in enumerate(_MONTH_NAMES.split(), 1) for size in (3, None)} \
    | {"sept": 9}
MICRO_POWERS: Final = {"s": 6, "ms": 3, "us": 0, "ns": -3}
_MICROS_PER_DAY: Final = 86_400_000_000


class Misfit(Exception):
    """A text is no value of its column. The argument names the fault, and causes.py words it."""


def usual_text(text: str, column: ColumnSchema, options: ReadOptions, is_literal: bool = False) -> str:
    """Return the value as Arrow writes it. The column is not of text, and `is_literal` means JSON without quotes."""
    match column.type.name:
        case "BOOL":
            if text.lower() not in _TRUTHS:
                raise Misfit("other")
            return _TRUTHS[text.lower()]
        case "DATE":
            return _date(text, options, is_literal).isoformat()
        case "UNIXTIME_MICROS":
            return _time(text, options, is_literal).isoformat()
        case "FLOAT" | "DOUBLE":
            return text if text.lower() in _NOT_FINITE else _real(number(text, options.decimal), column)
    return f"{Decimal(_fitting(_uncut(number(text, options.decimal)), column)):f}"


# -- numbers -----------------------------------------------------------------------------------------------------------
def number(text: str, mark: str | None) -> Decimal:
    """Parse 1234.5, -1.234,50, 1 234 or 1.2345E+03 to its last digit. `mark` is the decimal mark, if it is known."""
    if mark is None and ("." in text or "," in text):
        is_number = text.strip(".,") and any(pattern.fullmatch(text) for pattern in _NUMBERS.values())
        raise Misfit("mark" if is_number else "other")
    found = _NUMBERS[mark or "."].fullmatch(text) if len(text) <= _NUMBER_LENGTH_MAX else None
    if found is None or not (found["whole"] or found["fraction"]):
        raise Misfit("other")
    sign, whole, group, fraction, power = found.groups("")
    exponent = max(-_POWER_MAX, min(int(power or 0), _POWER_MAX))
    return Decimal(f"{'' if sign in '+' else '-'}{whole.replace(group, '')}.{fraction}e{exponent}")


def unsure_number(mark: str) -> str:
    """Return the pattern of numbers such as 1.234, in which the mark may also separate thousands."""
    return rf"^{SIGN}[1-9]\d?\d?[{mark}]\d{{3}}$"


def _uncut(value: Decimal) -> Decimal:
    """Refuse 1.23E+15, which a spreadsheet writes for a number whose other digits it has dropped."""
    if value and int(value.as_tuple().exponent) > 0:
        raise Misfit("cut off")
    return value


def _fitting(value: Decimal | float, column: ColumnSchema) -> Decimal | float:
    try:
        fitting: Decimal | float = RULES[column.type.name][1](column, value)
    except OverflowError:
        raise Misfit("range") from None
    except ValueError:
        raise Misfit("digits" if column.scale else "fraction") from None
    return fitting


def _real(value: Decimal, column: ColumnSchema) -> str:
    """Keep all digits, so that a FLOAT is rounded only once."""
    if abs(_fitting(float(value), column)) == float("inf"):
        raise Misfit("range")
    return _EXACT.to_sci_string(value)


# -- dates and times ---------------------------------------------------------------------------------------------------
def moment(text: str, order: str | None = None, century: int | None = None) -> datetime.datetime:
    """Parse 2026-12-31, 31 Dec 2026, 12/31/2026 11:59 PM or 20261231T235959+0100.

    `order` is that of a date that begins with neither a full year nor a month's name. `century` is the first of the
    hundred years in which years of two digits fall.
    """
    date = _DATE.match(text)
    if date is None:
        raise Misfit("other")
    try:
        day = datetime.datetime(*(map(int, date.group(1, 2, 3)) if date[1] else _day(date, order, century)))
        return day if date.end() == len(text) else _with_time(day, _TIME.fullmatch(text, date.end()))
    except ValueError:
        raise Misfit("calendar") from None


def _day(date: re.Match[str], order: str | None, century: int | None) -> tuple[int, int, int]:
    first, between, second, other_between, third = date.group(4, 5, 6, 7, 8)
    if not first.isdigit():
        order, first, second = "dmy", second, first
    if not second.isdigit():
        order, second = "dmy", str(_MONTHS.get(second.lower().rstrip("."), ""))
    elif between[0] != other_between[0] or between[0] not in "-/.":
        raise Misfit("other")
    if not first.isdigit() or len(second) not in (1, 2):
        raise Misfit("other")
    day, month, year = int(first[:4]), int(second), int(third[:4])
    if len(first) == 4 and len(third) <= 2 and date[4].isdigit():
        return day, month, year
    if len(first) > 2 or len(third) not in (2, 4):
        raise Misfit("other")
    if (order is None and date_signs(date[0]) - {"short year"}) or (order == "ymd" and len(third) == 4):
        raise Misfit("order")
    if order == "mdy":
        day, month = month, day
    elif order == "ymd":
        day, year = year, day
    if len(third) == 4:
        return year, month, day
    if century is None:
        raise Misfit("short year")
    return century + (year - century) % 100, month, day


def _with_time(day: datetime.datetime, time: re.Match[str] | None) -> datetime.datetime:
    if time is None:
        raise Misfit("other")
    hour, _, minute, second, fraction, half, zone, sign, zone_hours, zone_minutes = time.groups("")
    if fraction[6:].strip("0"):
        raise Misfit("fine")
    if half and not 1 <= int(hour) <= 12:
        raise Misfit("calendar")
    offset = datetime.timedelta(hours=int(f"{sign}0{zone_hours}"), minutes=int(f"{sign}0{zone_minutes}"))
    return day.replace(hour=int(hour) % 12 + 12 * (half in "pP") if half else int(hour), minute=int(minute),
                       second=int(second or 0), microsecond=int(fraction[:6].ljust(6, "0")),
                       tzinfo=datetime.timezone(offset) if zone else None)


def date_signs(text: str) -> set[str]:
    """Return what a date shows about the order of day and month in its column, and whether its year is short."""
    date = _DATE.match(text)
    if date is None or date[1]:
        return set()
    first, between, second, other_between, year = date.group(4, 5, 6, 7, 8)
    if not (first + second).isdigit() or max(len(first), len(second)) > 2 or len(year) not in (2, 4) \
            or between[0] != other_between[0] or between[0] not in "-/.":
        return set()
    signs = {"short year"} if len(year) == 2 else set()
    if signs and between[0] != ".":             # Any part of 31/12/26 may be the year.
        return signs | {"order unsure"}
    if int(first) == int(second) or min(int(first), int(second)) > 12:
        return signs
    if max(int(first), int(second)) > 12:
        return signs | {"day first" if int(first) > 12 else "month first"}
    return signs | {"dots unsure" if between[0] == "." else "order unsure"}


def epoch_signs(text: str) -> set[str]:
    """Return what a JSON number shows about the unit of its timestamp column."""
    try:
        count = abs(_micros(text, "us"))
    except Misfit:
        return {"epoch unsure"}
    if count in _SURE_MICROS:
        return {"micros"}
    return {"epoch unsure"} if count >= _TINY_MICROS or is_compact_date(text) else set()


def is_compact_date(text: str) -> bool:
    """Whether a number also reads as a recent date, perhaps with a time: 20261231, 20261231235959."""
    try:
        return text.isdigit() and text.startswith(("19", "20")) and bool(moment(text))
    except Misfit:
        return False


def _micros(text: str, unit: str | None) -> int:
    """Convert a number of units since 1970."""
    count = number(text, ".")
    if unit is None:
        raise Misfit("number")
    micros = _EXACT.scaleb(_uncut(count), MICRO_POWERS[unit])
    if micros != micros.to_integral_value():
        raise Misfit("fine")
    if not MICROS.start <= micros < MICROS.stop:
        raise Misfit("range")
    return int(micros)


def _time(text: str, options: ReadOptions, is_literal: bool) -> datetime.datetime:
    if is_literal and not (options.dates == "ymd" and is_compact_date(text)):
        return EPOCH + _micros(text, options.epoch or (None if epoch_signs(text) else "us")) * MICROSECOND
    if options.epoch and not is_literal and not text.removeprefix("-").strip("0123456789."):
        return EPOCH + _micros(text, options.epoch) * MICROSECOND
    return moment(text, options.dates, options.century)


def _date(text: str, options: ReadOptions, is_literal: bool) -> datetime.date:
    """A number is the first that fits of a date (20261231), a midnight in the unit of `epoch`, and JSON's days.

    No date is also a midnight, which ends with two zeros in every unit, or a count of days, which has seven digits.
    """
    try:
        # pandas writes 20261231.0 in a column of integers that has missing values.
        found = moment(text.removesuffix(".0") if len(text) == 10 else text, options.dates, options.century)
        if found.time() != datetime.time() or found.utcoffset():
            raise Misfit("time of day")
        return found.date()
    except Misfit:
        if not (is_literal or options.epoch) or not _NUMBERS["."].fullmatch(text):
            raise
    try:
        days, rest = divmod(_micros(text, options.epoch), _MICROS_PER_DAY)
        if rest:
            raise Misfit("time of day")
    except Misfit as misfit:
        count = number(text, ".")
        if not (is_literal and DAYS.start <= count < DAYS.stop and count == count.to_integral_value()):
            raise Misfit("time of day" if str(misfit) == "fine" else str(misfit)) from None
        days = int(_uncut(count))
    return EPOCH.date() + datetime.timedelta(days)
