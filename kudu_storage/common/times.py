"""Durations and times as people write and read them. Pure. Hybrid times are in hybrid_time.py."""
import datetime
import re
from typing import Final, Literal

Duration = float | str | datetime.timedelta
AGE_MAX_S: Final = 1000 * 365 * 86_400
DURATION_EXAMPLES: Final = "500ms, 90s, 15min, 12h, 30d or 2w"
# There is no "m": a user who meant months would lose nearly all data.
_UNIT_SECONDS: Final = {"ms": 1e-3, "s": 1, "min": 60, "h": 3600, "d": 86_400, "w": 7 * 86_400}
_DURATION: Final = re.compile(rf"([0-9]+\.?[0-9]*|\.[0-9]+) ?({'|'.join(_UNIT_SECONDS)})")
_SHOWN_UNITS: Final = ((86400, "d", 3600, "h"), (3600, "h", 60, "m"), (60, "m", 1, "s"))


def duration_seconds(duration: object) -> float | None:
    """Return the seconds of a number, a timedelta or a text such as "30d". Returns None for anything else."""
    if isinstance(duration, str):
        match = _DURATION.fullmatch(duration) if len(duration) < 100 else None
        return None if match is None else float(match[1]) * _UNIT_SECONDS[match[2]]
    if isinstance(duration, datetime.timedelta):
        return duration.total_seconds()
    return duration if isinstance(duration, int | float) and not isinstance(duration, bool) else None


def duration_text(seconds: float) -> str:
    """The two largest units: 3d4h, 5m2s, 0.25s. A clock that went back gives 0s."""
    for size, unit, rest_size, rest_unit in _SHOWN_UNITS:
        if seconds >= size:
            whole, rest = divmod(int(seconds), size)
            return f"{whole}{unit}{rest // rest_size}{rest_unit}"
    return f"{max(seconds, 0):.3g}s"


def utc_text(seconds: float, precision: Literal["seconds", "milliseconds"] = "seconds") -> str:
    """Format seconds since 1970 as 2025-01-31T12:00:00Z, or as a number if they are outside the calendar's range."""
    try:
        moment = datetime.datetime.fromtimestamp(seconds, datetime.UTC)
    except (OverflowError, ValueError, OSError):
        return f"{seconds:.3f} s"
    return moment.isoformat(timespec=precision).replace("+00:00", "Z")
