"""Replaces a file atomically: the new one is written under a temporary name, synced, and then renamed."""
import contextlib
import errno
import os
import stat
from collections.abc import Iterator
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage.errors import DiskError
from kudu_storage.fs.files.encryption import stored_form

_TEMPORARY_INFIX: Final = ".kudutmp."
_leftovers: dict[str, list[str]] = {}       # What a failing disk did not remove, by directory, for a later attempt.


@contextlib.contextmanager
def replacing(path: str, disk: Disk, *, temporary: str | None = None, durable: bool = True,
              is_exclusive: bool = False) -> Iterator[int]:
    """Yield the descriptor of a new file, which gets the name `path` at the end of the block. Raises DiskError.

    After any failure, `path` is unchanged and the new file is removed. The caller makes the name durable with
    `disk.sync_dir()`, because a failure of that leaves the new file in place.

    Args:
        temporary: The new file's path until then. By default it is `PATH.kudutmp.XXXXXXXX`, which Kudu cleans up too.
        is_exclusive: Fail with EEXIST instead of replacing a file. That is atomic where the file system has hard links.
    """
    directory = os.path.dirname(path)
    is_unique = temporary is None       # Any other name may soon belong to another attempt.
    temporary = temporary or path + _TEMPORARY_INFIX + os.urandom(4).hex()
    descriptor = disk.open(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL)
    try:
        try:
            yield descriptor
            if durable:
                disk.sync(descriptor, path)
        finally:
            disk.close(descriptor)
        if is_exclusive and _link(disk, temporary, path):
            _remove(disk, temporary)
        else:
            disk.rename(temporary, path)
    except BaseException:
        if not _remove(disk, temporary) and is_unique:
            _leftovers.setdefault(directory, []).append(temporary)
        raise
    for leftover in _leftovers.pop(directory, ()):
        if not _remove(disk, leftover):
            _leftovers.setdefault(directory, []).append(leftover)


def replace_file(path: str, data: bytes, *, durable: bool = True, disk: Disk | None = None,
                 verbatim: bool = False, mode: int | None = None) -> None:
    """Atomically replace `path` with a file that holds `data`.

    In an encrypted directory the file is encrypted, unless `verbatim`. `mode` sets its permissions regardless of the
    umask, and raises OSError if it cannot. Other failures raise DiskError, with the system's `errno`.
    """
    if not verbatim:
        data = stored_form(data, path)
    disk = Disk() if disk is None else disk
    with replacing(path, disk, durable=durable) as descriptor:
        if mode is not None and stat.S_IMODE(os.fstat(descriptor).st_mode) != mode:
            os.fchmod(descriptor, mode)
        disk.write(descriptor, data, 0, path)
    if durable:
        disk.sync_dir(os.path.dirname(path) or ".")


def sync_path(path: str | os.PathLike[str]) -> None:
    """Make a file or the entries of a directory durable, if they were not written through a Disk. Raises DiskError."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        kind = "directory" if os.path.isdir(path) else "file"
        raise DiskError(f"cannot sync the {kind}: {error.strerror}", path=os.fspath(path)) from error


def _link(disk: Disk, temporary: str, path: str) -> bool:
    """Return False if the name is free but cannot be linked."""
    try:
        disk.link(temporary, path)
    except DiskError as error:
        if error.errno != errno.EEXIST and not os.path.lexists(path):
            return False
        error.errno = errno.EEXIST
        raise
    return True


def _remove(disk: Disk, temporary: str) -> bool:
    try:
        disk.unlink(temporary)
    except DiskError as error:
        return error.errno == errno.ENOENT
    return True
