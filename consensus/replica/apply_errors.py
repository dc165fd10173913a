"""Tells the errors that an operation causes on every member from those of one member's machine. Pure.

A mistake in either direction is costly: a skipped operation makes a member diverge, and a deterministic error that
stops a member stops them all, at every start. So only errors that no operation can cause by itself count as local.
"""
from __future__ import annotations

import errno
from typing import Final

from kudu_storage.errors import DiskError, LogPoisoned, NoSpace, TabletFailed

# A state machine that keeps files, or models them, gets these for the names that its operations give.
_OF_NAMES: Final = frozenset({errno.ENOENT, errno.EEXIST, errno.ENOTDIR, errno.EISDIR, errno.ENOTEMPTY, errno.ELOOP,
                              errno.ENAMETOOLONG, errno.EINVAL, errno.EACCES, errno.EPERM})
# SQLite's primary result codes BUSY, NOMEM, READONLY, IOERR, CORRUPT, FULL and CANTOPEN.
_OF_SQLITES_FILES: Final = frozenset({5, 7, 8, 10, 11, 13, 14})


def is_deterministic(error: BaseException | None) -> bool:
    """Return whether neither the error nor one of its causes comes from this machine."""
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        if _is_local(error):
            return False
        seen.add(id(error))
        error = error.__cause__
    return True


def _is_local(error: BaseException) -> bool:
    if isinstance(error, MemoryError | DiskError | LogPoisoned | NoSpace | TabletFailed):
        return True
    if isinstance(error, OSError):      # Without a number it is the program's own, as PermissionError("not the owner").
        return error.errno in errno.errorcode and error.errno not in _OF_NAMES
    code = getattr(error, "sqlite_errorcode", None)
    return isinstance(code, int) and code & 0xff in _OF_SQLITES_FILES
