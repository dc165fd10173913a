"""Whether a file is there. Each function raises DiskError if that cannot be found out.

`os.path` and `pathlib` return False after any error, such as a denied permission or a failed disk.
A file that is then taken for missing is left out of a backup or of a key rotation.
"""
import errno
import os
import stat
from typing import Final, Protocol

from kudu_storage.errors import DiskError, PermissionDenied

_ABSENT: Final = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP})
type _LocalPath = str | os.PathLike[str]


class _RemotePath(Protocol):
    """A path in an object store, which raises its own errors."""

    def is_dir(self) -> bool: ...
    def is_file(self) -> bool: ...


def exists(path: _LocalPath, *, follow_symlinks: bool = True) -> bool:
    return status_of(path, follow_symlinks=follow_symlinks) is not None


def is_dir(path: _LocalPath | _RemotePath) -> bool:
    return stat.S_ISDIR(_mode(path)) if isinstance(path, str | os.PathLike) else path.is_dir()


def is_file(path: _LocalPath | _RemotePath) -> bool:
    return stat.S_ISREG(_mode(path)) if isinstance(path, str | os.PathLike) else path.is_file()


def is_symlink(path: _LocalPath) -> bool:
    return stat.S_ISLNK(_mode(path, follow_symlinks=False))


def status_of(path: _LocalPath, *, follow_symlinks: bool = True) -> os.stat_result | None:
    """Return None if there is no such file."""
    try:
        return os.stat(path, follow_symlinks=follow_symlinks)
    except ValueError:      # No file can have this name.
        return None
    except OSError as error:
        if error.errno in _ABSENT:
            return None
        error_class = PermissionDenied if isinstance(error, PermissionError) else DiskError
        failure = error_class(f"cannot access the path: {error.strerror}", path=os.fspath(path))
        failure.errno, failure.strerror, failure.filename = error.errno, error.strerror, error.filename
        raise failure from error


def read_if_present(path: str, what: str = "the file") -> bytes | None:
    """Return a file's bytes as they are stored, or None if it is missing. An error calls the file `what`."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise DiskError(f"cannot read {what}: {error.strerror}", path=path) from error


def _mode(path: _LocalPath, *, follow_symlinks: bool = True) -> int:
    status = status_of(path, follow_symlinks=follow_symlinks)
    return 0 if status is None else status.st_mode
