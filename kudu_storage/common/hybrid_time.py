"""Hybrid time: Kudu's timestamps (clock/hybrid_clock.cc). An int: microseconds since 1970 << 12 | logical counter."""
import operator
import time
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from kudu_storage.errors import InvalidArgument, WrongType

LOGICAL_BITS: Final = 12
# Kudu's Timestamp::kMax. A snapshot at this time holds every operation.
TIMESTAMP_MAX: Final = 2**64 - 1
# A timestamp further ahead than this is a broken clock or an attack: a process that took it would give timestamps of
# the future from then on, and make all others do so. Kudu's --max_clock_sync_error_usec (clock/hybrid_clock.cc).
AHEAD_US_MAX: Final = 10_000_000
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def from_micros(micros: int, logical: int = 0) -> int:
    """The hybrid time of a wall-clock time in microseconds."""
    return (micros << LOGICAL_BITS) | logical


def now() -> int:
    """The hybrid time of this machine's wall clock, which may go back."""
    return from_micros(time.time_ns() // 1000)


def to_micros(timestamp: int) -> int:
    """The wall-clock part of a hybrid time, in microseconds since 1970."""
    return timestamp >> LOGICAL_BITS


def to_datetime(timestamp: int) -> datetime:
    """The wall-clock part of a hybrid time as an aware datetime (UTC). Raises OverflowError beyond the year 9999."""
    return _EPOCH + timedelta(microseconds=to_micros(timestamp))


def time_text(timestamp: int) -> str:
    """The wall-clock part of a hybrid time in UTC, as `--at` takes it."""
    return f"{to_datetime(timestamp):%Y-%m-%dT%H:%M:%S.%f}Z"


def hybrid_time_of(at: int | datetime) -> int:
    """Convert a hybrid time or a datetime with a time zone to a hybrid time. Raises InvalidArgument."""
    if not isinstance(at, datetime):
        if isinstance(at, bool) or not hasattr(at, "__index__"):
            raise WrongType(f"{at!r:.80} is not a valid snapshot time",
                            advice="a hybrid time, or a datetime with a time zone")
        return operator.index(at)
    if at.utcoffset() is None:
        raise InvalidArgument(f"{at!r} has no time zone",
                              advice="value.replace(tzinfo=UTC) for UTC, or value.astimezone() for local time")
    return from_micros((at - _EPOCH) // timedelta(microseconds=1))


class ParsedTime(NamedTuple):
    """A time as a hybrid time. One without a time zone is `timestamp` in UTC, and `local_timestamp` locally."""

    timestamp: int
    local_timestamp: int


def parse_time(text: str) -> ParsedTime:
    """Parse a hybrid-time integer or an ISO 8601 time, which may lie outside 64 bits. Raises InvalidArgument."""
    try:
        if text.strip().isdecimal():
            return ParsedTime(int(text), int(text))
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise InvalidArgument(
            f"{text!r} is neither a hybrid-time integer nor a time such as 2026-11-23T14:59:24Z") from None
    timestamp = hybrid_time_of(moment.replace(tzinfo=moment.tzinfo or UTC))
    is_local = moment.tzinfo is None and 0 <= timestamp <= TIMESTAMP_MAX
    offset = (moment.astimezone().utcoffset() if is_local else None) or timedelta()
    return ParsedTime(timestamp, timestamp - from_micros(offset // timedelta(microseconds=1)))
