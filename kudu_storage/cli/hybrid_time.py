"""Parses times on the command line: hybrid-time integers, dates and times, and ages."""
import re
from typing import Final, NamedTuple

import click

from kudu_storage.common.hybrid_time import TIMESTAMP_MAX, from_micros, parse_time, time_text
from kudu_storage.errors import InvalidArgument

ZONE_ADVICE: Final = "a time that ends with Z for UTC, or with an offset such as +02:00"
_HYBRID_DIGITS_MIN: Final = 19          # since 1977
# Unix time in nanoseconds has 19 digits too. Until 2092, it is a hybrid time before the year 2000.
_YEAR_2000: Final = from_micros(946_684_800_000_000)
_NUMBER_CAUSE: Final = "a number is a hybrid time, not Unix time or a date"
# Python would take any character for the separator, and so the offset in 2026-11-23+02:00 for a time of day.
_DATE: Final = re.compile(r"\d{4}-?(\d\d-?\d\d|W\d\d-?\d)([Tt _]\d.*)?")
# Python reads 14-15 as 14:00 with an offset.
_MISREAD_MINUTES: Final = re.compile(r"[Tt _]\d\d-\d\d$")


def is_clear_form(text: str) -> bool:
    """Whether a time is written so that it cannot be taken for another kind, such as Unix time or a date in digits."""
    return len(text) >= _HYBRID_DIGITS_MIN if text.isdecimal() else _DATE.fullmatch(text) is not None


class GivenTime(NamedTuple):
    """A time as the user wrote it. One without a time zone is `timestamp` in UTC, and `local_timestamp` locally."""

    text: str
    timestamp: int
    local_timestamp: int

    def doubt(self, option: str = "--at") -> str | None:
        """Say how the time is read and what to write instead, if the user may have meant another one."""
        if not is_clear_form(self.text):
            cause = _NUMBER_CAUSE if self.text.isdecimal() else "what follows the date is the time of day"
            return self.misread(option, cause)
        if _MISREAD_MINUTES.search(self.text):
            return self.misread(option, "only colons separate hours, minutes and seconds")
        if self.local_timestamp != self.timestamp:
            return f"{self._reading(option)}, not as local time, because it has no time zone; try: {ZONE_ADVICE}"
        return None

    def misread(self, option: str, cause: str) -> str:
        """Say how the time is read, and why."""
        return f"{self._reading(option)}, because {cause}; try: a time such as 2026-11-23T14:59:24Z"

    def _reading(self, option: str) -> str:
        time = "a time before 1970" if self.timestamp < 0 else "a time after 2112" if self.timestamp > TIMESTAMP_MAX \
            else time_text(self.timestamp)
        return f"{option} {self.text} is read as {time}"

    def warn(self) -> None:
        """Print the doubt, if there is one, to standard error."""
        if doubt := self.doubt():
            click.echo(f"warning: {doubt}", err=True)


def _given_time(text: str, param: click.Parameter | None, ctx: click.Context | None) -> GivenTime:
    try:
        return GivenTime(text.strip(), *parse_time(text))
    except InvalidArgument as error:
        raise click.BadParameter(error.detail, ctx, param) from None


class TimeAsGiven(click.ParamType):  # type: ignore[type-arg]
    """A hybrid-time integer, or a date and time (UTC unless it says otherwise). The command deals with any doubt."""

    name = "timestamp"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> GivenTime:
        given = _given_time(str(value), param, ctx)
        if not 0 <= given.timestamp <= TIMESTAMP_MAX:
            self.fail(f"{given.text} does not fit in 64 bits" if given.text.isdecimal()
                      else f"{given.text} is outside the range of hybrid time (1970 to 2112)", param, ctx)
        return given


def time_bound(ctx: click.Context, param: click.Parameter, text: str | None) -> int | None:
    """An option's callback. As HybridTime, but for one end of a range, which may lie before 1970 or after 2112."""
    if text is None:
        return None
    given, option = _given_time(text, param, ctx), param.opts[0]
    is_early_number = given.text.isdecimal() and given.timestamp < _YEAR_2000
    doubt = given.misread(option, _NUMBER_CAUSE) if is_early_number else given.doubt(option)
    if doubt and given.text != "0":         # Zero is the same time in every unit.
        click.echo(f"warning: {doubt}", err=True)
    return given.timestamp


class HybridTime(click.ParamType):  # type: ignore[type-arg]
    """As TimeAsGiven, but gives the hybrid time, and warns if the user may have meant another one."""

    name = "timestamp"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        given = TimeAsGiven().convert(value, param, ctx)
        given.warn()
        return given.timestamp
