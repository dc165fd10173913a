"""A range policy, and the extra configuration properties that state it. Pure, except that it loads time zones."""
import re
import zoneinfo
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Final

from kudu_storage.errors import InvalidArgument

# -- numbered periods, of seconds since 1970 ---------------------------------------------------------------------------
UNITS: Final = ("hour", "day", "week", "month", "year")
_HOUR_S: Final = 3600


@dataclass(frozen=True, slots=True)
class Periods:
    """Each period ends where the next begins. A day that the time zone has skipped is empty."""

    unit: str
    zone: tzinfo

    def number_at(self, time_s: float) -> int:
        """Return the number of the period that contains a time."""
        day = datetime.fromtimestamp(time_s, self.zone).date()
        number = {"hour": int(time_s // _HOUR_S), "day": day.toordinal(), "week": (day.toordinal() - 1) // 7,
                  "month": day.year * 12 + day.month - 1, "year": day.year}[self.unit]
        while self.start_s(number) > time_s:
            number -= 1
        while self.start_s(number + 1) <= time_s:
            number += 1
        return number

    def start_s(self, number: int) -> int:
        """Return the time at which a period begins. Of a midnight that occurs twice, that is the first."""
        if self.unit != "hour":
            return int(datetime.combine(self.first_day(number), time(), self.zone).timestamp())
        offset = datetime.fromtimestamp(number * _HOUR_S, self.zone).utcoffset() or timedelta()
        return number * _HOUR_S - offset.seconds % _HOUR_S

    def first_day(self, number: int) -> date:
        """Return the first day of a period that is no hour. Weeks begin on Monday."""
        if self.unit in ("day", "week"):
            return date.fromordinal(number if self.unit == "day" else number * 7 + 1)
        return date(number // 12, number % 12 + 1, 1) if self.unit == "month" else date(number, 1, 1)


# -- policies ----------------------------------------------------------------------------------------------------------
PREFIX: Final = "kudu_storage.ranges."
UNIT: Final = PREFIX + "unit"
TIME_ZONE: Final = PREFIX + "time_zone"
AHEAD: Final = PREFIX + "ahead"
KEEP: Final = PREFIX + "keep"
PAUSED: Final = PREFIX + "paused"
CONFIRMED_TIME: Final = PREFIX + "confirmed_time"       # it sets the retention clock, and is not stored
STORED: Final = (UNIT, TIME_ZONE, AHEAD, KEEP, PAUSED)

_AHEAD_MAX: Final = 400
_KEEP_MAX: Final = 10_000
_KEEP_YEARS_MAX: Final = 1000       # the calendar begins with the year 1
_ZONE_NAME: Final = re.compile(r"[A-Z][\w+-]{0,30}(/[\w+-]{1,30}){0,2}", re.ASCII)


@dataclass(frozen=True, slots=True)
class RangePolicy:
    """`ahead` and `keep` count the periods after and before the current one. Without `keep`, nothing expires."""

    periods: Periods
    ahead: int
    keep: int | None
    is_paused: bool


def policy_configs(configs: Mapping[str, str]) -> dict[str, str]:
    """Return the part of an extra configuration that concerns the range policy."""
    return {name: str(configs[name]) for name in configs if str(name).startswith(PREFIX)}


def parse_policy(configs: Mapping[str, str]) -> RangePolicy:
    """Return the policy that an extra configuration states. Raises InvalidArgument."""
    if UNIT not in configs:
        raise InvalidArgument(f"a range policy needs {UNIT}, so set that property first")
    unit = _choice(UNIT, configs[UNIT], UNITS)
    keep_max = _KEEP_YEARS_MAX if unit == "year" else _KEEP_MAX
    return RangePolicy(Periods(unit, _zone(configs.get(TIME_ZONE, "UTC"))),
                       _count(AHEAD, configs.get(AHEAD, "3"), 1, _AHEAD_MAX),
                       _count(KEEP, configs[KEEP], 1, keep_max) if KEEP in configs else None,
                       _choice(PAUSED, configs.get(PAUSED, "false"), ("true", "false")) == "true")


def _choice(name: str, text: str, choices: tuple[str, ...]) -> str:
    if text.lower() not in choices:
        raise InvalidArgument(f"{name} must be {', '.join(choices[:-1])} or {choices[-1]}, not {text!r:.80}")
    return text.lower()


def _count(name: str, text: str, least: int, most: int) -> int:
    if not re.fullmatch(r"[0-9]{1,9}", text) or not least <= int(text) <= most:
        raise InvalidArgument(f"{name} must be an integer from {least} to {most}, not {text!r:.80}")
    return int(text)


def _zone(name: str) -> tzinfo:
    if name == "UTC":       # which needs no time zone database
        return UTC
    if _ZONE_NAME.fullmatch(name):      # and not "localtime", which may differ between masters
        with suppress(zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
            return zoneinfo.ZoneInfo(name)
    raise InvalidArgument(f"{TIME_ZONE} must be a name in the installed time zone database, such as Europe/Paris, not "
                          f"{name!r:.80}")
