"""Validates the timeout of a request to a member. Pure."""
import math
from typing import Any

from kudu_storage.common import arguments
from kudu_storage.errors import Timeout, WrongType


def seconds_of(timeout: Any) -> float | None:
    """Return a request's timeout in seconds, or None for no timeout.

    A replica is stricter than common.arguments.seconds(): it rejects a bool, and raises Timeout for a negative timeout
    before anything is proposed.
    """
    if type(timeout) is float and 0 <= timeout < math.inf:
        return timeout
    if isinstance(timeout, bool):
        raise WrongType(f"timeout must be a number of seconds or None, not {timeout}")
    seconds = arguments.seconds(timeout, "timeout")
    if seconds is not None and seconds < 0:
        raise Timeout(f"the timeout expired {-seconds:g} s ago, so nothing was done", maybe_applied=False)
    return None if seconds == math.inf else seconds
