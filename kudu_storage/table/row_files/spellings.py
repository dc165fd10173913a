"""Inference of each text column's number, date and time format from its values. Pure.

What one row decides holds for the entire column, wherever that row is. What no row decides raises an error that names
the option to set. Two conventions are assumed: a point followed by three digits is a decimal point, unless other
columns of the file have decimal commas; and dates with points have the day first.
"""
import contextlib
import datetime
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

lazy from pyarrow import compute

from kudu_storage.errors import Choice, RowFileError
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.table.row_files.cells import Fields, is_among, null_words, without
from kudu_storage.table.row_files.notation import (
    BLANKS,
    GROUP_MARKS,
    OTHER_MARK,
    SIGN,
    Misfit,
    date_signs,
    epoch_signs,
    is_compact_date,
    moment,
    unsure_number,
)
from kudu_storage.table.row_files.options import ReadOptions

_MARK_NAMES: Final = {".": "point", ",": "comma"}
_YEAR_LAST: Final = r"^(?P<date>\d\d?\D+\d\d?\D+\d+)"       # Only these show signs, and their times show none.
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
    """The evidence seen in a column, by sign name, and its conclusions: values of ReadOptions, and a description."""

    column: ColumnSchema
    seen: dict[str, Seen] = field(default_factory=dict)
    plan: dict[str, Any] = field(default_factory=dict)
    words: list[str] = field(default_factory=list)

    @property
    def is_open(self) -> bool:
        """Whether later rows may resolve an ambiguity that earlier ones left."""
        return any(any(sign in self.seen for sign in questions) and not any(sign in self.seen for sign in deciding)
                   for questions, deciding in _QUESTIONS)

    def weigh(self, fields: Fields, line_of: Callable[[int], int], options: ReadOptions) -> None:
        """Keep the first value that shows each sign."""
        if self.column.type.is_binary or self.column.type.name == "BOOL":
            return
        for sign, row in self._signs(fields, options):
            if row >= 0 and sign not in self.seen:
                self.seen[sign] = Seen(line_of(row), fields.text(row).strip(BLANKS))

    def _signs(self, fields: Fields, options: ReadOptions) -> Iterator[tuple[str, int]]:
        """Yield signs with the first row that shows each, or -1."""
        texts, words = compute.utf8_trim(fields.texts, BLANKS), null_words(self.column, options)
        is_word = is_among(texts, words)
        yield from (("null word", _first(is_word)), ("quoted empty", _first(is_among(fields.texts, [""]))))
        texts = without(is_word, texts)
        if self.column.type.name not in ("DATE", "UNIXTIME_MICROS"):
            yield from mark_signs(texts)
            return
        yield from _distinct_signs(compute.struct_field(compute.extract_regex(texts, _YEAR_LAST), "date"), date_signs)
        if fields.literals is not None and self.column.type.name != "DATE" and not options.epoch \
                and "micros" not in self.seen:
            def signs_of(text: str) -> set[str]:
                is_date = options.dates == "ymd" and is_compact_date(text)
                return epoch_signs(text) if text[-1].isdigit() and text not in words and not is_date else set()

            for sign, row in _distinct_signs(fields.literals, signs_of):
                yield sign, row
                if sign == "micros":        # No other number can change that.
                    return


def _first(mask: Any) -> int:
    return int(compute.indices_nonzero(mask)[0].as_py()) if mask.true_count else -1


def mark_signs(texts: Any) -> Iterator[tuple[str, int]]:
    """12.5, 1,234.5 and 1,234,567 prove the decimal point, while 1.234 leaves it unsure. So it is for the comma."""
    if not compute.match_substring_regex(texts, "[.,]").true_count:
        return
    for mark, other in OTHER_MARK.items():
        is_unsure = compute.match_substring_regex(texts, unsure_number(mark))
        fits = compute.match_substring_regex(texts, rf"^{SIGN}(\d[\d{GROUP_MARKS}{other}]*[{mark}]\d*|[{mark}]\d+"
                                                    rf"|\d+([{other}]\d+){{2,}})([eE][-+]?\d+)?$")
        yield f"{_MARK_NAMES[mark]} unsure", _first(is_unsure)
        yield _MARK_NAMES[mark], _first(compute.and_not(fits, is_unsure))


def _distinct_signs(texts: Any, signs_of: Callable[[str], set[str]]) -> Iterator[tuple[str, int]]:
    seen: set[str] = set()
    for text in texts.drop_null().unique().to_pylist():
        for sign in signs_of(text) - seen:
            seen.add(sign)
            yield sign, _first(is_among(texts, [text]))


def decide(spellings: Collection[Spelling], options: ReadOptions) -> None:
    """Derive plans from the evidence of all columns. Raises RowFileError, without the file's path, for what no row
    decides.
    """
    for spelling in spellings:
        spelling.words.clear()
        if "comma" in spelling.seen or "comma unsure" in spelling.seen or "point" in spelling.seen:
            _decide_mark(spelling, options, None)
    comma = next((other for other in spellings if other.plan.get("decimal") == ","), None)
    for spelling in spellings:
        if "point unsure" in spelling.seen and "decimal" not in spelling.plan:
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
        _set_mark(spelling, mark, f"by {seen[_MARK_NAMES[mark]]}")
    elif "comma unsure" in seen or comma is not None:
        doubt = seen.get("comma unsure") or seen["point unsure"]
        raise _question(spelling, doubt, "decimal",
                        *(Choice(mark, f"that is {_plainly(doubt.text, mark)}") for mark in ".,"))
    else:
        _set_mark(spelling, ".", f"by custom, as in {seen['point unsure']}")


def _plainly(number: str, mark: str) -> str:
    """Remove a number's thousands separators, and make its decimal mark a point."""
    return number.replace(OTHER_MARK[mark], "").replace(mark, ".")


def _set_mark(spelling: Spelling, mark: str, why: str) -> None:
    spelling.plan["decimal"] = mark
    spelling.words.append(f"decimal {_MARK_NAMES[mark]}, {why}")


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
        raise _question(spelling, doubt, "dates", *_possible_days(doubt.text, options.century))
    elif "dots unsure" in seen:
        _set_order(spelling, "dmy", f"by custom, as in {seen['dots unsure']}")


def _possible_days(text: str, century: int | None) -> Iterator[Choice]:
    for order in ("dmy", "mdy", "ymd"):
        with contextlib.suppress(Misfit):
            yield Choice(order, f"that is {moment(text, order, century).date().isoformat()}")


def _set_order(spelling: Spelling, order: str, why: str) -> None:
    spelling.plan["dates"] = order
    spelling.words.append(f"{'day' if order == 'dmy' else 'month'} first, {why}")


def _decide_epoch(spelling: Spelling, options: ReadOptions) -> None:
    seen = spelling.seen
    if options.epoch is not None or not ("micros" in seen or "epoch unsure" in seen):
        return
    if "micros" not in seen:
        doubt = seen["epoch unsure"]
        if is_compact_date(doubt.text):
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
            time = _EPOCH + datetime.timedelta(seconds=float(number) / per_second)
        except (OverflowError, ValueError):
            continue
        if not midnights:
            choices.append(Choice(unit, f"that is {time:%Y-%m-%dT%H:%M:%S}"))
        elif time.time() == datetime.time():
            choices.append(Choice(unit, f"that is {time.date().isoformat()}"))
    return choices
