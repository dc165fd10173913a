"""Writes a user's output file atomically: the path holds either the complete new file or the old one.

    open_output()       writes a temporary file beside it, syncs and renames; a pipe or device is written directly
    require_writable()  reports what would go wrong, before the work that produces the file's contents

May not touch: a server's files, which have their own writers.
"""
import contextlib
import errno
import os
import re
import secrets
import stat
from collections.abc import Iterator
from typing import BinaryIO, Final

from kudu_storage.common.shell import shell_command
from kudu_storage.errors import DiskError, InvalidArgument, KuduStorageError, NotFound
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.replacement import sync_path

_NO_ROOM: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
# Segments, metadata, column files, snapshots, journals and all encrypted files begin so. Rows written over one would
# destroy what they are read from.
_STORAGE_MAGICS: Final = (b"kudulogf", b"kuducntr", b"kuducfl2", b"kuducfil", b"kuduraft", b"kuducopy", b"kuduenc")
# These have no magic number: a container's data may begin with a hole.
_STORAGE_NAME: Final = re.compile(r"[0-9a-f]{32}\.data|index\.[0-9]{9}|\.kudu-(storage|metadata)\..+|" + "|".join(
    re.escape(os.path.basename(kind.name)) for kind in (kinds.UNFINISHED_BLOCKS, kinds.MANIFEST, kinds.FORMAT)))
_NAME_CHARACTERS_KEPT: Final = 40       # of the name, in that of the temporary file: names end at 255 bytes


@contextlib.contextmanager
def open_output(path: str | os.PathLike[str]) -> Iterator[BinaryIO]:
    """Yield a binary file for writing `path`. It is renamed into place when the block ends, or removed if the block
    raises. Other users cannot read a new file, and one that exists keeps its mode.

    Raises InvalidArgument for a file of a log or tablet, DiskError with the system's `errno` if a system call fails,
    and whatever the block raises.
    """
    name = os.fspath(path)
    try:
        if is_stream(name):
            with open(name, "wb") as stream:
                yield stream
        else:
            with _renamed_at_the_end(os.path.realpath(name)) as stream:
                yield stream
    except (KuduStorageError, BrokenPipeError):
        raise
    except OSError as error:
        raise _failed(name, error) from error


@contextlib.contextmanager
def _renamed_at_the_end(target: str) -> Iterator[BinaryIO]:
    temporary, descriptor = _temporary_beside(target)
    try:
        try:
            with contextlib.suppress(FileNotFoundError):
                os.fchmod(descriptor, stat.S_IMODE(os.stat(target).st_mode))
            # Parquet's writer closes what it is given; the descriptor is still needed to sync.
            with open(descriptor, "wb", closefd=False) as stream:
                yield stream
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
        os.replace(temporary, target)
    except BaseException:
        with contextlib.suppress(OSError):      # the error that brought us here is the one to report
            os.unlink(temporary)
        raise
    sync_path(os.path.dirname(target))


def _temporary_beside(target: str) -> tuple[str, int]:
    """Create the file that is to replace `target`. Raises InvalidArgument if that must not be replaced."""
    if _is_storage(target):
        raise InvalidArgument("this file belongs to a log or a tablet", path=target, advice="another name")
    directory, base = os.path.split(target)
    temporary = os.path.join(directory, f".{base[:_NAME_CHARACTERS_KEPT]}.{secrets.token_hex(4)}.tmp")
    return temporary, os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o660)


def is_stream(path: str | os.PathLike[str]) -> bool:
    """Return whether the path is a pipe, a device, or a process's open file (/dev/stdout, /dev/fd/3)."""
    name = os.path.abspath(path)
    if name in ("/dev/stdout", "/dev/stderr") or name.startswith(("/dev/fd/", "/proc/")):
        return True
    try:
        mode = os.stat(name).st_mode
    except (FileNotFoundError, NotADirectoryError):
        return False
    return not stat.S_ISREG(mode) and not stat.S_ISDIR(mode)


def require_writable(path: str | os.PathLike[str]) -> None:
    """Check that an output file can be written, by creating and removing an empty file beside it. No other test is
    certain.

    Raises InvalidArgument if the path is a directory or a file of a log or tablet, NotFound if its directory is
    missing, and DiskError without permission.
    """
    name = os.fspath(path)
    try:
        if os.path.isdir(name):
            raise InvalidArgument("the output path is a directory", path=name, advice="the name of a file in it")
        target = os.path.realpath(name)
        if not is_stream(name) and not os.path.isdir(os.path.dirname(target)):
            raise NotFound("the output file's directory does not exist", path=name,
                           advice=shell_command("mkdir", "-p", os.path.dirname(target)))
        if os.path.exists(target) and not os.access(target, os.W_OK):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
        if not is_stream(name):
            temporary, descriptor = _temporary_beside(target)
            os.close(descriptor)
            os.unlink(temporary)
    except KuduStorageError:
        raise
    except OSError as error:
        raise _failed(name, error) from error


def _is_storage(target: str) -> bool:
    try:
        with open(target, "rb") as file:
            start = file.read(8)
    except OSError:         # not there, or written only
        return False
    return start.startswith(_STORAGE_MAGICS) or _STORAGE_NAME.fullmatch(os.path.basename(target)) is not None


def _failed(name: str, error: OSError) -> DiskError:
    advice = "another directory, or free disk space there" if error.errno in _NO_ROOM else "another directory"
    failed = DiskError(f"cannot write the output file: {error.strerror or error}", path=name, advice=advice,
                       intact=None if _is_stream_quietly(name) else "any existing file of this name is unchanged")
    failed.errno = error.errno
    return failed


def _is_stream_quietly(path: str) -> bool:
    """Like is_stream(), but return False if the path cannot be examined."""
    try:
        return is_stream(path)
    except OSError:
        return False
