"""Inference of each text column's number, date and time format from its values. Pure.

S1  What one row decides holds for the entire column, wherever that row is.
S2  What no row decides raises an error that names the option to set. Two conventions are assumed: a point followed by
    three digits is a decimal point, unless other columns of the file have decimal commas; and dates with points have
    the day first.
"""
import datetime
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from kudu_storage._native.row_files import SIGNS, moment
from kudu_storage.errors import Choice, RowFileError
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.table.row_files.options import ReadOptions

ALL_SIGNS: Final = 0xFFFFFFFF
_EPOCH: Final = datetime.datetime(1970, 1, 1)
# Signs that leave an ambiguity, and those that resolve it.
_QUESTIONS: Final = ((("point unsure", "comma unsure"), ("point", "comma")),
                     (("order unsure", "dots unsure"), ("day first", "month first")),
                     (("epoch unsure",), ("micros",)))


@dataclass(frozen=True, slots=True)
class Seen:
    """A value that gives evidence about its column's format."""

    line: int
    text: str

    def __str__(self) -> str:
        return f"{self.text!r} in line {self.line}"


@dataclass(slots=True)
class Spelling:
    """The evidence seen in a column, by sign name, and its conclusions: arguments for TextRows.plan(), and a
    description.
    """

    column: ColumnSchema
    seen: dict[str, Seen] = field(default_factory=dict)
    plan: dict[str, Any] = field(default_factory=dict)
    words: list[str] = field(default_factory=list)

    @property
    def known(self) -> int:
        """The signs that are no longer of interest, as bits."""
        if self.column.type.is_binary or self.column.type.name == "BOOL":
            return ALL_SIGNS
        return sum(SIGNS[name] for name in self.seen) | SIGNS["value"]

    @property
    def is_open(self) -> bool:
        """Whether later rows may resolve an ambiguity that earlier ones left."""
        return any(any(sign in self.seen for sign in questions) and not any(sign in self.seen for sign in deciding)
                   for questions, deciding in _QUESTIONS)

    def add(self, signs: int, line: int, text: bytes) -> None:
        for name, bit in SIGNS.items():
            if signs & bit:
                self.seen.setdefault(name, Seen(line, text.decode("utf-8", "replace").strip()))


def decide(spellings: Sequence[Spelling], options: ReadOptions) -> None:
    """Derive plans from the evidence of all columns. Raises RowFileError, without the file's path, for what no row
    decides.
    """
    for spelling in spellings:
        spelling.words.clear()
        if "comma" in spelling.seen or "comma unsure" in spelling.seen or "point" in spelling.seen:
            _decide_mark(spelling, options, None)
    comma = next((other for other in spellings if other.plan.get("decimal_mark") == ","), None)
    for spelling in spellings:
        if "point unsure" in spelling.seen and "decimal_mark" not in spelling.plan:
            _decide_mark(spelling, options, comma)
        _decide_order(spelling, options)
        _decide_epoch(spelling, options)


def _refusal(spelling: Spelling, line: int, why: str, **more: Any) -> RowFileError:
    column = spelling.column
    return RowFileError(f"column {column.name!r} ({column.type.name}): {why}", line=line, column=column.name, **more)


def _question(spelling: Spelling, doubt: Seen, option: str, *choices: Choice) -> RowFileError:
    return _refusal(spelling, doubt.line, f"{doubt.text!r} can be read in several ways, and no row of the column shows "
                                          "which is right",
                    option=option, choices=choices)


def _contradiction(spelling: Spelling, one: Seen, other: Seen, what: str) -> RowFileError:
    return _refusal(spelling, max(one.line, other.line), f"{one} and {other} are in different formats",
                    advice=f"write all {what} of the column in the same way")


def _decide_mark(spelling: Spelling, options: ReadOptions, comma: Spelling | None) -> None:
    """`comma`: another column with a decimal comma, which makes it doubtful what 1.234 is here."""
    seen = spelling.seen
    if options.decimal is not None:
        _set_mark(spelling, options.decimal, "as the option says")
    elif "point" in seen and "comma" in seen:
        raise _contradiction(spelling, seen["point"], seen["comma"], "numbers")
    elif "point" in seen or "comma" in seen:
        mark = "." if "point" in seen else ","
        _set_mark(spelling, mark, f"by {seen['point' if mark == '.' else 'comma']}")
    elif "comma unsure" in seen or comma is not None:
        doubt = seen.get("comma unsure") or seen["point unsure"]
        raise _question(spelling, doubt, "decimal",
                        *(Choice(mark, f"that is {_plainly(doubt.text, mark)}") for mark in ".,"))
    else:
        _set_mark(spelling, ".", f"by custom, as in {seen['point unsure']}")


def _plainly(number: str, mark: str) -> str:
    """Remove a number's thousands separators, and make its decimal mark a point."""
    return number.replace(",.".replace(mark, ""), "").replace(mark, ".")


def _set_mark(spelling: Spelling, mark: str, why: str) -> None:
    spelling.plan["decimal_mark"] = mark
    spelling.words.append(f"decimal {'point' if mark == '.' else 'comma'}, {why}")


def _decide_order(spelling: Spelling, options: ReadOptions) -> None:
    seen = spelling.seen
    if "short year" in seen and options.century is None:
        short = seen["short year"]
        raise _refusal(spelling, short.line, f"{short.text!r} has a year of two digits, and no century",
                       option="century", choices=[Choice(1950, "years are from 1950 to 2049")])
    if options.dates is not None:
        return                                          # planned for all columns
    if "day first" in seen and "month first" in seen:
        raise _contradiction(spelling, seen["day first"], seen["month first"], "dates")
    if "day first" in seen or "month first" in seen:
        is_day = "day first" in seen
        _set_order(spelling, "dmy" if is_day else "mdy", f"by {seen['day first' if is_day else 'month first']}")
    elif "order unsure" in seen:
        doubt = seen["order unsure"]
        raise _question(spelling, doubt, "dates", *_possible_days(doubt.text, options.century or 0))
    elif "dots unsure" in seen:
        _set_order(spelling, "dmy", f"by custom, as in {seen['dots unsure']}")


def _possible_days(text: str, century: int) -> Iterator[Choice]:
    for order in ("dmy", "mdy", "ymd"):
        found = moment(text.encode(), order, century)
        if not isinstance(found, str):
            yield Choice(order, f"that is {(_EPOCH + datetime.timedelta(days=found[0])).date().isoformat()}")


def _set_order(spelling: Spelling, order: str, why: str) -> None:
    spelling.plan["date_order"] = order
    spelling.words.append(f"{'day' if order == 'dmy' else 'month'} first, {why}")


def _decide_epoch(spelling: Spelling, options: ReadOptions) -> None:
    seen = spelling.seen
    if options.epoch is not None or not ("micros" in seen or "epoch unsure" in seen):
        return
    if "micros" not in seen:
        doubt = seen["epoch unsure"]
        if doubt.text[:2] in ("19", "20") and not isinstance(moment(doubt.text.encode(), "ymd", 0), str):
            raise _refusal(spelling, doubt.line, f"{doubt.text!r} may be a date or a Unix timestamp (for a timestamp, "
                           "set the option epoch to its unit)",
                           option="dates", choices=[Choice("ymd", "it is a date")])
        raise _question(spelling, doubt, "epoch", *epochs_of(doubt.text))
    spelling.plan["epoch"] = "us"
    spelling.words.append(f"microseconds since 1970, by {seen['micros']}")


def epochs_of(number: str, *, midnights: bool = False) -> list[Choice]:
    """Return the possible meanings of a number in a timestamp column, or with `midnights` in a date column."""
    choices = []
    for unit, per_second in (("s", 1), ("ms", 10**3), ("us", 10**6), ("ns", 10**9)):
        try:
            moment = _EPOCH + datetime.timedelta(seconds=float(number) / per_second)
        except (OverflowError, ValueError):
            continue
        if not midnights:
            choices.append(Choice(unit, f"that is {moment:%Y-%m-%dT%H:%M:%S}"))
        elif moment.time() == datetime.time():
            choices.append(Choice(unit, f"that is {moment.date().isoformat()}"))
    return choices


def basic_plan(column: ColumnSchema, options: ReadOptions, *, is_json: bool,
               zone: Sequence[tuple[int, int, str]]) -> Mapping[str, Any]:
    """Return the parsing settings for a column that are known before any row is read."""
    is_text = column.type.is_binary
    nulls = [word.encode() for word in options.null or ()]
    if not is_text:
        nulls += _NULL_WORDS if column.type.name in ("FLOAT", "DOUBLE") else [*_NULL_WORDS, *_NOT_A_VALUE]
    plan: dict[str, Any] = {"nulls": nulls, "quoted_empty_is_null": options.empty == "null", "zone": zone,
                            "backslash": options.escape is not None}
    if is_json or options.empty == "null" or (options.empty is None and column.nullable):
        plan["empty"] = "null"
    else:
        plan["empty"] = "missing" if column.is_key and options.empty is None else "text"
    if is_text:
        plan |= {"guarded": not (is_json or options.raw_text), "binary": options.binary}
    for name, value in (("decimal_mark", options.decimal), ("date_order", options.dates), ("century", options.century),
                        ("epoch", options.epoch)):
        if value is not None:
            plan[name] = value
    return plan


# Words that stand for NULL where they cannot be text. In columns of real numbers NaN is a number.
_NULL_WORDS: Final = [b"NULL", b"null", b"Null", b"\\N", b"NA", b"N/A", b"n/a", b"#N/A", b"None", b"none"]
_NOT_A_VALUE: Final = [b"NaN", b"nan", b"NaT"]
