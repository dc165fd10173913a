"""Divides time into numbered periods of one calendar unit. Pure. Times are seconds since 1970."""
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, tzinfo
from typing import Final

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
