"""Options for reading a row file, for whatever cannot be detected from the file. Validated on construction."""
import codecs
import datetime
import re
import zoneinfo
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, get_args

from kudu_storage.common.arguments import bounded, items, text
from kudu_storage.errors import InvalidArgument, WrongType

Format = Literal["csv", "tsv", "jsonl", "parquet", "arrow"]
FORMATS: Final[tuple[Format, ...]] = get_args(Format)
SEPARATORS: Final = (",", ";", "\t", "|")
_WORDS: Final[Mapping[str, tuple[str, ...]]] = {
    "decimal": (".", ","), "dates": ("dmy", "mdy", "ymd"), "epoch": ("s", "ms", "us", "ns"), "empty": ("null", "text"),
    "binary": ("base64", "hex", "text"), "escape": ("\\",)}


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """Options for reading a row file.

    An option that is None is detected from the file. If the file is ambiguous, opening it raises an error that names
    the option.

    Args:
        encoding: The text encoding, by any name that Python knows.
        separator: The character that separates fields.
        header: The number of the line with the column names, counted from 1, or False if there is no header.
        columns: A mapping from names in the file to table columns, with None to skip a field; matching names need no
            entry. For a file without a header, a sequence of table columns in the order of the fields.
        skip_unknown: Skip columns of the file that the table does not have.
        decimal: The decimal mark, "." or ",".
        dates: The order of day, month and year: "dmy", "mdy" or "ymd".
        century: The first year of the range that two-digit years fall in: 1950 means 1950 to 2049.
        zone: The time zone of timestamps that have none, such as "Europe/Berlin" or "+01:00". Local times that a
            clock change skipped or repeated are rejected. It is required for such timestamps, unless
            the machine is in UTC.
        epoch: The unit of numbers in timestamp and date columns, counted from 1970: "s", "ms", "us" or "ns". For a
            date, the number must fall on midnight UTC. Like `zone`, it also applies to Parquet and Arrow files.
        null: Words that mean NULL, in string columns too. Pass () if no word means NULL in string columns.
        empty: What an empty field of a string column means, quoted or not: "null" or "text".
        binary: The encoding of binary values: "base64", "hex", or "text" for the field's own bytes.
        escape: A backslash, if quotes inside quoted fields are escaped with one instead of being doubled.
        short_rows: Accept rows whose trailing fields are missing.
        raw_text: Keep an apostrophe before = + - @ instead of removing it as a spreadsheet escape.
        errors_max: The number of unreadable rows to skip and record as errors. One more ends the read.
    """

    encoding: str | None = None
    separator: str | None = None
    header: int | Literal[False] | None = None
    columns: Mapping[str, str | None] | Sequence[str | None] | None = None
    skip_unknown: bool = False
    decimal: str | None = None
    dates: str | None = None
    century: int | None = None
    zone: str | None = None
    epoch: str | None = None
    null: Sequence[str] | None = None
    empty: str | None = None
    binary: str = "base64"
    escape: str | None = None
    short_rows: bool = False
    raw_text: bool = False
    errors_max: int = 0

    def __post_init__(self) -> None:
        for name, words in _WORDS.items():
            value = getattr(self, name)
            if value is not None and value not in words:
                raise InvalidArgument(f"invalid value for the option {name}: {value!r:.80}",
                                      advice=" or ".join(map(repr, words)))
        if self.encoding is not None:
            _known_encoding(self.encoding)
        if self.separator is not None and (not isinstance(self.separator, str) or len(self.separator.encode()) != 1
                                           or self.separator in '"\r\n'):
            raise InvalidArgument(f"invalid value for the option separator: {self.separator!r:.80}",
                                  advice="one ASCII character")
        if self.header is not None and self.header is not False:
            bounded(self.header, "the line of the header", 1)
        if self.century is not None:
            bounded(self.century, "the option century", 1, 9900)
        if self.null is not None:
            _check_words(items(self.null, "the option null"))
        if isinstance(self.columns, str):
            raise WrongType("the option columns must be a mapping or a list of names, not a string")
        if self.zone is not None:
            zone_named(self.zone)
        bounded(self.errors_max, "the number of errors", 0)


def _known_encoding(name: Any) -> None:
    try:
        if codecs.lookup(text(name, "an encoding"))._is_text_encoding:
            return
    except LookupError:
        pass
    raise InvalidArgument(f"unknown encoding {name!r:.80}",
                          advice="'utf-8', 'windows-1252', 'utf-16' and the like")


def _check_words(words: list[Any]) -> None:
    for word in words:
        if not 0 < len(text(word, "a word for NULL").encode()) < 256:
            raise InvalidArgument(f"{word!r:.80} is not a valid word for NULL: it must have 1 to 255 bytes",
                                  advice="the option empty, for empty fields")


def zone_named(name: Any) -> datetime.tzinfo:
    """Return a system time zone, or one for an offset such as "+01:00". Raises InvalidArgument."""
    text(name, "a time zone")
    try:
        if offset := re.fullmatch(r"([-+])(\d\d):?(\d\d)?", name):
            sign, hours, minutes = offset.groups("0")
            return datetime.timezone(datetime.timedelta(hours=int(sign + hours), minutes=int(sign + minutes)))
        return datetime.UTC if name in ("UTC", "Z") else zoneinfo.ZoneInfo(name)
    except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
        raise InvalidArgument(f"unknown time zone {name!r:.80}",
                              advice="a name such as 'Europe/Berlin', or hours east of UTC such as '+01:00'") from None
