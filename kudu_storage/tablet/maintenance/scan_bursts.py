"""Tells whether a burst of large scans is going on, for which merge compactions wait. Pure."""
import math
from typing import Final

PAUSE_S: Final = 2.0            # Merges go on after so long without a large scan.
BURST_MAX_S: Final = 60.0       # Later scans are the usual load, until there was none for as long.


class ScanBursts:
    """One thread may note scans while others ask."""

    def __init__(self) -> None:
        self._began = self._last = -math.inf

    def note_scan(self, now: float) -> None:
        if now - self._last > BURST_MAX_S:
            self._began = now
        self._last = now

    def is_going_on(self, now: float) -> bool:
        return now - self._last <= PAUSE_S and now - self._began <= BURST_MAX_S
