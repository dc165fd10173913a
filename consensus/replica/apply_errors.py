"""Recognizes the errors of apply() that come from one member's disk, memory or network. Pure.

Such an error stops the member before it counts as an outcome, also if most members meet it, as when their disks fill up
together. Any other error is an outcome, which the members compare (agreement.py).
"""
import errno
from traceback import walk_tb
from typing import Final

from kudu_storage import errors

_LOCAL_ERRNOS: Final = frozenset({
    errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EROFS, errno.ESTALE,
    errno.ENOMEM, errno.ENOBUFS, errno.EMFILE, errno.ENFILE,
    errno.ECONNREFUSED, errno.ECONNRESET, errno.ECONNABORTED, errno.EPIPE, errno.ETIMEDOUT, errno.ENETDOWN,
    errno.ENETUNREACH, errno.EHOSTDOWN, errno.EHOSTUNREACH})
# SQLite's primary result codes BUSY, NOMEM, READONLY, IOERR, CORRUPT, FULL and CANTOPEN.
_OF_SQLITES_FILES: Final = frozenset({5, 7, 8, 10, 11, 13, 14})
_SQLITE_CORRUPT: Final = 11
# These usually come from this member's Log or Tablet. But an operation can cause them too, and must not stop a group.
_OF_STORAGE: Final = (errors.CorruptionError, errors.NoSuchBlock, errors.MemoryBackpressure, errors.LogBackpressure,
                      errors.WaitTimeout, errors.TabletClosed, errors.LogClosed)
_CHAIN_MAX: Final = 16


def is_deterministic(error: BaseException | None) -> bool:
    """Return whether neither the error nor one of its explicit causes comes from this machine."""
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        if _is_local(error):
            return False
        seen.add(id(error))
        error = error.__cause__
    return True


def is_suspect(error: BaseException) -> bool:
    """Return whether this machine may have caused the error. A handler around the event loop does not count."""
    chain = _handled_with(error)
    return any(map(_is_local, chain[1:])) or any(isinstance(one, _OF_STORAGE) for one in chain)


def corruption_in(error: BaseException) -> BaseException | None:
    """Return the error about a corrupt Log, Tablet or SQLite database that has led to this one, or None."""
    return next((one for one in _handled_with(error) if isinstance(one, errors.CorruptionError | errors.NoSuchBlock)
                 or (_sqlite_code(one) == _SQLITE_CORRUPT and not _is_of_virtual_table(one))), None)


def _is_of_virtual_table(error: BaseException) -> bool:
    """SQLite also calls a full-text index corrupt that operations have let differ from its content."""
    return getattr(error, "sqlite_errorname", None) == "SQLITE_CORRUPT_VTAB"


def _handled_with(error: BaseException) -> list[BaseException]:
    chain = [error]
    while len(chain) < _CHAIN_MAX and (context := chain[-1].__context__) is not None \
            and (caught := context.__traceback__) is not None \
            and any(frame is caught.tb_frame for one in chain for frame, _ in walk_tb(one.__traceback__)):
        chain.append(context)
    return chain


def _is_local(error: BaseException) -> bool:
    if isinstance(error, MemoryError | errors.DiskError | errors.LogPoisoned | errors.NoSpace | errors.TabletFailed):
        return True
    if isinstance(error, OSError):
        return error.errno in _LOCAL_ERRNOS
    return _sqlite_code(error) in _OF_SQLITES_FILES


def _sqlite_code(error: BaseException) -> int:
    code = getattr(error, "sqlite_errorcode", None)
    return code & 0xff if isinstance(code, int) else 0
