"""Keeps the files of a replica that is replaced, since they may be the only copy of some data. Does blocking I/O.

    ROOT/set-aside/<tablet id>/<number>/        has the layout of ROOT, so that the offline commands can read it
    ROOT/set-aside/<tablet id>.tail/<number>/   likewise, with only a segment that was truncated at a hole
    ROOT/set-aside/<tablet id>.repair/<number>/ likewise, with the files that a repair or an opening has taken out
    LOG/set-aside/log/<number>/                 the same for a log that belongs to no root
"""
import contextlib
import errno
import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage.common.limits import MIB
from kudu_storage.fs.files.layout import INSTANCE, LOG_INSTANCE, TEMPORARY_INFIX, WALS, tablet_id_by_path
from kudu_storage.fs.files.presence import exists, is_dir, is_file, status_of

SET_ASIDE: Final = "set-aside"
COPIES_MAX: Final = 2       # of each tablet: the oldest one, and the newest
TAIL_SUFFIX: Final = ".tail"
REPAIR_SUFFIX: Final = ".repair"
_UNFINISHED: Final = "unfinished"
_PAGE_BYTES: Final = 4096


def copies_set_aside(root: str, tablet_id: str) -> list[str]:
    """Return the directories with earlier files of a replica, the oldest first."""
    parent = os.path.join(root, SET_ASIDE, tablet_id)
    names = os.listdir(parent) if is_dir(parent) else []
    return [os.path.join(parent, name) for name in sorted(filter(str.isdecimal, names), key=int)]


def tablets_set_aside(root: str) -> list[str]:
    """Return the ids of the tablets that have, or had, copies below a root."""
    parent = os.path.join(root, SET_ASIDE)
    return sorted(os.listdir(parent)) if is_dir(parent) else []


def set_aside(root: str, tablet_id: str, paths: Iterable[str], disk: Disk) -> str:
    """Durably move those of these files and directories below `root` that exist, in order. Returns their new root.

    Each leaves its place atomically, even if it must be copied from another file system. Of a symbolic link, the
    contents are copied and the link is removed. Raises OSError.
    """
    copy = _next_copy(root, tablet_id)
    try:
        for path in filter(exists, paths):
            target = os.path.join(copy, _relative(path, root))
            make_directories(os.path.dirname(target), disk)
            if stat.S_ISLNK(os.lstat(path).st_mode) or not _rename(path, target, disk):
                _move_by_copying(path, target, os.path.join(os.path.dirname(copy), _UNFINISHED), disk)
    except OSError:
        with contextlib.suppress(OSError):
            remove_unfinished_copy(root, tablet_id, disk)
            if not any(names for _, _, names in os.walk(copy)):     # It would be kept in place of a real copy.
                remove_tree(copy, disk)
        raise
    return copy


def set_aside_from_log(directory: str, paths: Iterable[str], disk: Disk) -> str:
    """Like set_aside(), for files that a log in this directory, or its tablet, goes on without."""
    root, name = _place_for(directory)
    _add_instance(root, copy := set_aside(root, name, paths, disk), disk)
    return copy


def link_aside(directory: str, paths: Iterable[str], disk: Disk) -> str:
    """Like set_aside_from_log(), for files that stay until they are replaced. Without hard links they are copied."""
    root, name = _place_for(directory)
    with new_copy(root, name, disk) as copy:
        for path in paths:
            target = os.path.join(copy, _relative(path, root))
            make_directories(os.path.dirname(target), disk)
            try:
                disk.link(os.path.realpath(path), target)
            except OSError:
                copy_file(Path(path), target, disk)
            disk.sync_dir(os.path.dirname(target))
        _add_instance(root, copy, disk)
    return copies_set_aside(root, name)[-1]


def _add_instance(root: str, copy: str, disk: Disk) -> None:
    """It has the key of encrypted files, which the store's own file loses at a rotation."""
    for name in INSTANCE, LOG_INSTANCE:
        if is_file(source := Path(root, name)) and not exists(target := os.path.join(copy, name)):
            with contextlib.suppress(OSError):      # A full disk must not keep the store from going on.
                copy_file(source, target, disk)


def _place_for(directory: str) -> tuple[str, str]:
    if (tablet_id := tablet_id_by_path(directory)) is not None:
        return os.path.dirname(os.path.dirname(os.path.abspath(directory))), tablet_id.decode() + REPAIR_SUFFIX
    return directory, "root" if is_dir(os.path.join(directory, WALS)) else "log"


def _relative(path: str, root: str) -> str:
    """Return the place of a file in a copy. It may be in another root of the same file system."""
    relative = os.path.relpath(path, root)
    return os.path.join(*Path(path).parts[-2:]) if relative.startswith(os.pardir + os.sep) else relative


def copy_aside(root: str, tablet_id: str, paths: Iterable[str], disk: Disk) -> str:
    """Like set_aside(), for files that also stay in their place."""
    with new_copy(root, tablet_id, disk) as copy:
        for path in paths:
            target = os.path.join(copy, os.path.relpath(path, root))
            make_directories(os.path.dirname(target), disk)
            copy_file(Path(path), target, disk)
            disk.sync_dir(os.path.dirname(target))
    return copies_set_aside(root, tablet_id)[-1]


def _rename(path: str, target: str, disk: Disk) -> bool:
    """Rename durably, or return False if the target is on another file system."""
    try:
        disk.rename(path, target)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        return False
    disk.sync_dir(os.path.dirname(target))
    disk.sync_dir(os.path.dirname(path))
    return True


def _move_by_copying(path: str, target: str, unfinished: str, disk: Disk) -> None:
    discarded = os.path.join(os.path.dirname(path), f".{os.path.basename(path)}{TEMPORARY_INFIX}")
    for leftover in unfinished, discarded:
        remove_tree(leftover, disk)
    _copy_tree(path, unfinished, disk)
    for old, new in (unfinished, target), (path, discarded):
        disk.rename(old, new)
        disk.sync_dir(os.path.dirname(new))
    remove_tree(discarded, disk)


def _copy_tree(source: str, target: str, disk: Disk) -> None:
    if is_dir(source):
        disk.make_dir(target)
        for name in sorted(os.listdir(source)):
            _copy_tree(os.path.join(source, name), os.path.join(target, name), disk)
        disk.sync_dir(target)
    elif is_file(source):
        copy_file(Path(source), target, disk)


def copy_file(source: Path, target: str, disk: Disk) -> None:
    """Copy and sync a file, with zeros in place of unreadable pages."""
    with source.open("rb", buffering=0) as file:
        size_bytes = os.fstat(file.fileno()).st_size
        fd = disk.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
        try:
            for offset in range(0, size_bytes, MIB):
                if data := _read(file.fileno(), offset, MIB).rstrip(b"\0"):     # Preallocated space becomes a hole.
                    disk.write(fd, data, offset, target)
            disk.truncate(fd, size_bytes)
            disk.sync(fd, target)
        finally:
            disk.close(fd)


def _read(fd: int, offset: int, size_bytes: int) -> bytes:
    try:
        return os.pread(fd, size_bytes, offset)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
    if size_bytes == _PAGE_BYTES:
        return bytes(_PAGE_BYTES)
    return b"".join(_read(fd, at, _PAGE_BYTES) for at in range(offset, offset + size_bytes, _PAGE_BYTES))


@contextlib.contextmanager
def new_copy(root: str, tablet_id: str, disk: Disk) -> Iterator[str]:
    """Yield an empty directory to fill and sync, which becomes the newest copy unless the block raises."""
    unfinished = os.path.join(root, SET_ASIDE, tablet_id, _UNFINISHED)
    remove_unfinished_copy(root, tablet_id, disk)
    make_directories(unfinished, disk)
    try:
        yield unfinished
        disk.rename(unfinished, _next_copy(root, tablet_id))
        disk.sync_dir(os.path.dirname(unfinished))
    finally:
        with contextlib.suppress(OSError):
            remove_unfinished_copy(root, tablet_id, disk)


def remove_unfinished_copy(root: str, tablet_id: str, disk: Disk) -> None:
    """Remove what a crash within new_copy() has left."""
    remove_tree(os.path.join(root, SET_ASIDE, tablet_id, _UNFINISHED), disk)


def remove_copy(copy: str, disk: Disk) -> None:
    """Remove one copy. What a crash leaves of it goes with remove_unfinished_copy()."""
    unfinished = os.path.join(os.path.dirname(copy), _UNFINISHED)
    remove_tree(unfinished, disk)
    disk.rename(copy, unfinished)
    remove_tree(unfinished, disk)


def remove_surplus_copies(root: str, tablet_id: str, disk: Disk) -> None:
    """Remove the copies beyond COPIES_MAX. Call it only if the replica has caught up since the last one was made."""
    for copy in copies_set_aside(root, tablet_id)[COPIES_MAX - 1:-1]:
        remove_tree(copy, disk)


def _next_copy(root: str, tablet_id: str) -> str:
    earlier = copies_set_aside(root, tablet_id)
    return os.path.join(root, SET_ASIDE, tablet_id, str(int(os.path.basename(earlier[-1])) + 1 if earlier else 1))


def remove_tree(top: str, disk: Disk) -> None:
    """Remove a directory or a file, if it exists. Symbolic links are not followed."""
    if (status := status_of(top, follow_symlinks=False)) is None:
        return
    if stat.S_ISDIR(status.st_mode):
        for name in sorted(os.listdir(top)):
            remove_tree(os.path.join(top, name), disk)
        disk.remove_dir(top)
    else:
        disk.unlink(top)


def make_directories(directory: str, disk: Disk) -> None:
    if not is_dir(directory):
        make_directories(os.path.dirname(directory), disk)
        try:
            disk.make_dir(directory)
        except OSError:
            if not is_dir(directory):       # Otherwise another process was faster.
                raise
        disk.sync_dir(os.path.dirname(directory))
