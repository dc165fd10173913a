"""Whether and when a failed replica is opened again. Pure."""
import math
from typing import Final

from kudu_storage.common.backoff import doubled_s
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import DirectoryFailed, NotFound

FIRST_DELAY_S: Final = 0.5
DELAY_MAX_S: Final = 10.0
# A replica that has run for this long since the last attempt starts again with the first delay.
_RESET_AFTER_S: Final = 60.0


def is_transient(error: BaseException | None) -> bool:
    """Whether another attempt could succeed. Corrupt or missing files and failed data directories need a repair."""
    if isinstance(error, (NotFound, DirectoryFailed)):
        return False
    return isinstance(error, OSError) or is_shortage(error)


class Backoff:
    """The delays between the attempts to open one replica, or to copy it."""

    def __init__(self) -> None:
        self._delay_s = 0.0
        self._attempt_at = -math.inf

    def is_waiting(self, now: float) -> bool:
        """Whether the last delay is still running."""
        return now < self._attempt_at

    def next_delay_s(self, error: BaseException, now: float) -> float:
        """Return the next delay. An I/O error other than a shortage gets the longest at once: re-replication to another
        disk is the better repair, and the leader needs time to have this replica evicted."""
        if not is_shortage(error):
            self._delay_s = DELAY_MAX_S
        elif now > self._attempt_at + _RESET_AFTER_S:
            self._delay_s = FIRST_DELAY_S
        else:
            self._delay_s = doubled_s(self._delay_s, DELAY_MAX_S)
        self._attempt_at = now + self._delay_s
        return self._delay_s
