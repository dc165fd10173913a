"""Limits the rate at which tablet copies download. Runs on one loop's thread.

A chunk is no larger than the rate allows in one period. So each wait is short even at a low rate: the source's session
does not expire, and a copy soon notices a new rate, its cancellation or the end of its server.
"""
import asyncio
import math
import time
from typing import Final

from kudu_storage.errors import InvalidArgument

_PERIOD_S: Final = 0.1      # the refill period of Kudu's throttler, which is the unit of the burst factor


class Throttler:
    """One limit for all tablet copies whose `CopyOptions` have this object.

    Args:
        bytes_per_s: The highest average rate, or 0 for no limit.
        burst_factor: For how many periods of 100 ms an unused rate can be saved up.
    """

    def __init__(self, bytes_per_s: int = 0, burst_factor: float = 1.0) -> None:
        self._paid_until = -math.inf
        self.set_rate(bytes_per_s, burst_factor)

    def set_rate(self, bytes_per_s: int, burst_factor: float = 1.0) -> None:
        """Change the limit, also for the copies in progress. Raises InvalidArgument."""
        if not (0 <= bytes_per_s < math.inf and 0 <= burst_factor < math.inf):
            raise InvalidArgument("the rate and the burst factor of a tablet copy must be finite and not negative, but "
                                  f"are {bytes_per_s} and {burst_factor}")
        self._bytes_per_s, self._burst_s = bytes_per_s, burst_factor * _PERIOD_S

    def chunk_bytes(self, wanted_bytes: int) -> int:
        """Return how many of these bytes one RPC may request."""
        return min(wanted_bytes, math.ceil(self._bytes_per_s * _PERIOD_S) or wanted_bytes)

    async def take(self, size_bytes: int) -> None:
        """Account for a chunk that has arrived, and wait until the next one may be requested."""
        if self._bytes_per_s:
            # A larger chunk was requested before the rate was lowered, and could take hours to pay for.
            now, cost_s = time.monotonic(), self.chunk_bytes(size_bytes) / self._bytes_per_s
            self._paid_until = max(self._paid_until, now - self._burst_s) + cost_s
            await asyncio.sleep(self._paid_until - now)
