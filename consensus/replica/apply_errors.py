"""Recognizes the errors of apply() that come from one member's disk, memory or network. Pure.

Such an error stops the member before it counts as an outcome, also if most members meet it, as when their disks fill up
together. Any other error is an outcome, which the members compare (comparison.py).
"""
from __future__ import annotations

import errno
from collections.abc import Iterator
from typing import Final

from kudu_storage.errors import DiskError, LogPoisoned, NoSpace, TabletFailed

_LOCAL_ERRNOS: Final = frozenset({
    errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EROFS, errno.ESTALE,
    errno.ENOMEM, errno.ENOBUFS, errno.EMFILE, errno.ENFILE,
    errno.ECONNREFUSED, errno.ECONNRESET, errno.ECONNABORTED, errno.EPIPE, errno.ETIMEDOUT, errno.ENETDOWN,
    errno.ENETUNREACH, errno.EHOSTDOWN, errno.EHOSTUNREACH})
# SQLite's primary result codes BUSY, NOMEM, READONLY, IOERR, CORRUPT, FULL and CANTOPEN.
_OF_SQLITES_FILES: Final = frozenset({5, 7, 8, 10, 11, 13, 14})


def is_deterministic(error: BaseException | None) -> bool:
    """Return whether none of the errors that a traceback would show comes from this machine."""
    return not any(map(_is_local, _chain(error)))


def detach(error: BaseException, outer: BaseException | None) -> None:
    """Drop `outer` from the error's context. A program that runs its loop in an `except` block gives it to all."""
    for link in _chain(error):
        if link.__context__ is outer:
            link.__context__ = None


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ if error.__suppress_context__ else error.__context__


def _is_local(error: BaseException) -> bool:
    if isinstance(error, MemoryError | DiskError | LogPoisoned | NoSpace | TabletFailed):
        return True
    if isinstance(error, OSError):
        return error.errno in _LOCAL_ERRNOS
    code = getattr(error, "sqlite_errorcode", None)
    return isinstance(code, int) and code & 0xff in _OF_SQLITES_FILES
