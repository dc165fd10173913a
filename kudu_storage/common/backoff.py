"""Exponential backoff: a delay that doubles after each failure, up to a limit. Pure."""
from typing import Final

_DOUBLINGS_MAX: Final = 64      # Every delay has reached its limit long before; more could overflow a float.


def backoff_s(first_s: float, doubling_count: int, max_s: float) -> float:
    """Return `first_s` doubled `doubling_count` times, but at most `max_s`."""
    return min(first_s * (1 << min(doubling_count, _DOUBLINGS_MAX)), max_s)


def doubled_s(delay_s: float, max_s: float) -> float:
    """Return the delay that follows `delay_s`, for callers that keep their last delay and not a count."""
    return backoff_s(delay_s, 1, max_s)
