"""Tells a directory from its copies, which have the same content and may get the same path. Read-only."""
import errno
import os
import struct
from typing import Final
lazy import ctypes

_STATX_BTIME: Final = 0x800
_STATX_BYTES: Final = 256
_MASK_AND_BIRTH: Final = struct.Struct("=I76xqI")       # stx_mask and stx_btime, as in statx(2)
_AT_FDCWD: Final = -100
# After these, the next call would give another identity. A sandbox that forbids statx() always does, with any error.
_TRANSIENT: Final = frozenset({errno.EIO, errno.ENOMEM, errno.ESTALE})


def identity_of(path: str) -> str:
    """Return a text that survives a rename, a change of the owner and a reboot, but not a copy. Raises OSError.

    A new directory often gets the inode of one that was just removed, so the time of birth is part of it where the file
    system has one. Device numbers change between boots. A snapshot of the whole volume has the same identity.
    """
    inode, status = os.stat(path).st_ino, ctypes.create_string_buffer(_STATX_BYTES)
    if (statx := getattr(ctypes.CDLL(None, use_errno=True), "statx", None)) is not None:
        if statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, status) == 0:
            mask, seconds, nanoseconds = _MASK_AND_BIRTH.unpack_from(status.raw)
            if mask & _STATX_BTIME:
                return f"{inode:016x}-{seconds:010d}.{nanoseconds:09d}"
        elif (code := ctypes.get_errno()) in _TRANSIENT:
            raise OSError(code, os.strerror(code), path)
    return f"{inode:016x}"
