"""Locks on bytes of a file or a directory. They belong to an open file description, and not to a process."""
import contextlib
import errno
import fcntl
import os
import struct
from collections.abc import Iterator
from typing import Final

from kudu_storage.common.linux import F_OFD_GETLK, F_OFD_SETLK
from kudu_storage.errors import LogClosed

_FLOCK: Final = struct.Struct("hhqqi4x")        # struct flock: type, whence, start, length, pid


def set_lock(fd: int, byte: int, kind: int) -> bool:
    """Lock or unlock one byte for an open file description. Returns False if another one holds it. Raises OSError."""
    try:
        fcntl.fcntl(fd, F_OFD_SETLK, _FLOCK.pack(kind, os.SEEK_SET, byte, 1, 0))
    except OSError as error:
        if error.errno not in (errno.EAGAIN, errno.EACCES):
            raise
        return False
    return True


def is_locked(fd: int, byte: int, count: int = 1) -> bool:
    """Return whether another open file description has locked any of these bytes. A count of 0 has no end.

    Raises OSError, or LogClosed if another thread has closed the descriptor.
    """
    return locked_byte(fd, byte, count) is not None


def locked_byte(fd: int, byte: int, count: int) -> int | None:
    """Like is_locked(), but return the first byte of any one such lock, or None."""
    with _unless_closed(fd):
        found = fcntl.fcntl(fd, F_OFD_GETLK, _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, byte, count, 0))
    kind, _, start, _, _ = _FLOCK.unpack(found)
    return None if kind == fcntl.F_UNLCK else int(start)


def read_beside_locks(fd: int, size: int, offset: int) -> bytes:
    """Read a lock file without holding a lock. Raises as is_locked()."""
    with _unless_closed(fd):
        return os.pread(fd, size, offset)


@contextlib.contextmanager
def _unless_closed(fd: int) -> Iterator[None]:
    """Closing a log waits only for the threads that hold a lock, so others may find its descriptor closed."""
    try:
        if fd >= 0:
            yield
            return
    except OSError as error:
        if error.errno != errno.EBADF:
            raise
    raise LogClosed("the log is closed")
