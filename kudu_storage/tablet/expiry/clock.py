"""The time by which a tablet's rows expire: the earlier of the wall clock and a retention clock in its superblock.

- The retention clock starts at the tablet's last write. It runs while the machine does, also if the tablet is closed.
- It misses the time in which the machine is off, which looks like a jump of the wall clock. So a wall clock that is
  ahead is doubted, and trusted once it has stayed ahead for the rows' age, or for a day if that is longer. The rows
  that were written before the jump have then expired by either clock.
- Each start of the machine counts as a tenth of that time, so rows also expire on machines that run only briefly.
- A wall clock that the kernel reports as synchronized, as by NTP, is trusted at once.
"""
import contextlib
import time
from pathlib import Path
from typing import Final
lazy import ctypes

from kudu_storage._native.base import StepLock
from kudu_storage.common import retention_clock
from kudu_storage.common.protos import pb
from kudu_storage.common.retention_clock import STORE_INTERVAL_S, RetentionClock
from kudu_storage.errors import NoSpace
lazy from kudu_storage.tablet.maintenance.operations import Maintenance

_DOUBT_S_MIN: Final = 86_400.0
_STARTS_IN_DOUBT: Final = 10
# Of a step backwards that does not count, and of a gap that is trusted where the clock cannot be continued.
_TOLERANCE_S: Final = 60.0
_NTP_TIME_WORDS, _TIME_ERROR = 9, 5


def wall_s() -> float:
    return time.time()


def synchronized_s() -> float:
    """Return the kernel's time if it is synchronized with a time source, and otherwise 0. See ntp_gettimex(3)."""
    reading = (ctypes.c_long * _NTP_TIME_WORDS)()
    return reading[0] if 0 <= ctypes.CDLL(None).ntp_gettimex(reading) < _TIME_ERROR else 0


def boot_id() -> str:
    """Name the machine's present run, or return "" if that is unknown."""
    with contextlib.suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return ""


class ExpiryClock:
    """It is thread-safe. `written_s` is the time of the tablet's last write, or 0."""

    def __init__(self, maintenance: Maintenance, age_s: float, written_s: float) -> None:
        self._maintenance, self._boot_id, self._doubt_s = maintenance, boot_id(), max(age_s, _DOUBT_S_MIN)
        self._lock = StepLock("a reading of the retention clock", held_long=True)
        stored = maintenance.expiry_clock
        time_s, since_s = stored.retention_time or written_s or wall_s(), stored.doubted_since
        passed_s = retention_clock.elapsed_s() - stored.elapsed_time
        if passed_s < 0 or not self._boot_id or stored.boot_id != self._boot_id:
            passed_s = gap_s if 0 < (gap_s := wall_s() - time_s) < _TOLERANCE_S else 0
            since_s -= self._doubt_s / _STARTS_IN_DOUBT
        self._trusted = RetentionClock.showing(0, time_s + passed_s)
        self._doubted = RetentionClock.showing(since_s, stored.doubted_time + passed_s) if stored.doubted_time else None
        self.advance()

    @property
    def ahead_s(self) -> float:
        """By how much the wall clock is ahead."""
        return max(0.0, wall_s() - self._trusted.now_s())

    def advance(self) -> float:
        """Return the time by which rows expire now. It stores a reading if that is due."""
        with self._lock:
            if self.ahead_s > 1 and abs(synchronized_s() - (now_s := wall_s())) < _TOLERANCE_S:
                self._trusted, self._doubted = RetentionClock.showing(0, now_s), None
            if self._doubted is not None and wall_s() < self._doubted.now_s() - _TOLERANCE_S:
                self._doubted = None
            if self._doubted is not None and self._trusted.now_s() >= self._doubted.start_s + self._doubt_s:
                self._trusted, self._doubted = self._doubted, None
            if self._doubted is None and self.ahead_s > 1:
                self._doubted = RetentionClock.showing(self._trusted.now_s(), wall_s())
            reading = pb.ExpiryClockPB(boot_id=self._boot_id, elapsed_time=retention_clock.elapsed_s(),
                                       retention_time=self._trusted.now_s())
            if self._doubted is not None:
                reading.doubted_time, reading.doubted_since = self._doubted.now_s(), self._doubted.start_s
            stored = self._maintenance.expiry_clock
            if (stored.boot_id, stored.doubted_since) != (reading.boot_id, reading.doubted_since) \
                    or reading.retention_time - stored.retention_time >= STORE_INTERVAL_S:
                with contextlib.suppress(NoSpace):      # An older reading only keeps rows for longer.
                    self._maintenance.store_expiry_clock(reading)
            return min(wall_s(), reading.retention_time)
