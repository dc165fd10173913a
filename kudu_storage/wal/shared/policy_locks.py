"""The retention policies of a shared log's processes. Log GC follows the strictest of each limit.

A process shows a limit by locking the byte of the lock file that lies so far into the limit's range. That needs no disk
space, and ends with the process.
"""
import fcntl
import math
from typing import Final

from kudu_storage.fs.files.byte_locks import locked_byte, set_lock
from kudu_storage.wal.retention import RetentionPolicy

_VALUE_MAX: Final = 1 << 60
_SEGMENTS_MIN: Final = 2 << 60
_MICROSECONDS_MIN: Final = 4 << 60


def show_policy(fd: int, policy: RetentionPolicy) -> bool:
    """Show a policy until `fd` is closed. Returns whether it retains more than all others. Raises OSError."""
    is_stricter = False
    for start, value, least in [(_SEGMENTS_MIN, policy.segments_min, 1),
                                (_MICROSECONDS_MIN, policy.seconds_min * 1e6, 0)]:
        if (shown := math.ceil(min(value, _VALUE_MAX))) > least:
            is_stricter |= shown > _highest(fd, start)
            set_lock(fd, start + shown, fcntl.F_RDLCK)
    return is_stricter


def strictest_policy(fd: int, own: RetentionPolicy) -> RetentionPolicy:
    """Combine a policy with those that other processes show. Raises OSError, LogClosed."""
    segments_min = max(_highest(fd, _SEGMENTS_MIN), own.segments_min)
    return RetentionPolicy(segments_min, max(segments_min, own.segments_max),
                           max(_highest(fd, _MICROSECONDS_MIN) / 1e6, own.seconds_min))


def _highest(fd: int, start: int) -> int:
    highest = 0
    while highest < _VALUE_MAX and (byte := locked_byte(fd, start + highest + 1, _VALUE_MAX - highest)) is not None:
        # A lock that begins earlier is another program's, and may hide any value.
        highest = byte - start if byte > start + highest else _VALUE_MAX
    return highest
