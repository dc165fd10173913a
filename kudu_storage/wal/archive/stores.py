"""Reads and writes the files of an archive, in a directory or in an object store. Does blocking I/O.

Paths are relative to the archive. Each failure is an OSError, which is never taken for a missing file.
"""
from __future__ import annotations

import contextlib
import fcntl
import os
import posixpath
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, Protocol

from kudu_storage._native.base.disk import Disk
from kudu_storage._native.base.lock_file import LockFile
from kudu_storage.common.limits import MIB
from kudu_storage.errors import DiskError
from kudu_storage.fs.files.presence import exists, is_dir, is_file
from kudu_storage.fs.files.replacement import replacing
from kudu_storage.fs.object_stores.paths import RemotePath

PIECE_BYTES: Final = MIB
# Returns a file's content in pieces of PIECE_BYTES, anew for each call.
Content = Callable[[], Iterable[bytes]]
_LOOKUPS_MAX: Final = 16        # For more files than this, one listing is cheaper than a request for each.


class Store(Protocol):
    def names(self, directory: str) -> list[str]:
        """List a directory. One that does not exist is empty."""

    def is_dir(self, path: str) -> bool: ...

    def device(self) -> int:
        """Return the number of the file system in which the archive is or would be created, or 0 for a URL."""

    def sizes(self, directory: str, names: list[str]) -> dict[str, int]:
        """Return the sizes of those files that exist."""

    def read(self, path: str, offset: int, size: int) -> bytes: ...

    def prepare(self, directory: str) -> None:
        """Create a directory if necessary. It is then durable, with the files that a killed process has put there."""

    def add(self, directory: str, name: str, temporary: str, content: Content) -> bool:
        """Create a file atomically and durably, and check it. Returns False, and changes nothing, if it exists."""

    def replace(self, directory: str, name: str, temporary: str, data: bytes) -> None:
        """Replace a small file atomically. After a power loss it may be the previous one."""


class DirectoryStore:
    """An archive on a mounted file system."""

    def __init__(self, root: str, disk: Disk) -> None:
        self._root, self._disk = root, disk

    def names(self, directory: str) -> list[str]:
        try:
            return os.listdir(os.path.join(self._root, directory))
        except FileNotFoundError:
            return []

    def is_dir(self, path: str) -> bool:
        return bool(self.sizes("", [path]))

    def device(self) -> int:
        root = Path(self._root)
        return next(place for place in (root, *root.parents) if exists(place)).stat().st_dev

    def sizes(self, directory: str, names: list[str]) -> dict[str, int]:
        found = {}
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                found[name] = os.stat(os.path.join(self._root, directory, name)).st_size
        return found

    def read(self, path: str, offset: int, size: int) -> bytes:
        fd = os.open(os.path.join(self._root, path), os.O_RDONLY | os.O_NONBLOCK)
        try:
            return os.pread(fd, size, offset)
        finally:
            os.close(fd)

    def prepare(self, directory: str) -> None:
        path = os.path.join(self._root, directory)
        self._make(path)
        self._disk.sync_dir(path)

    def _make(self, path: str) -> None:
        parent = os.path.dirname(path)
        if not os.path.isdir(path):
            self._make(parent)
            try:
                self._disk.make_dir(path)
            except DiskError:
                if not os.path.isdir(path):     # Another log may have made it.
                    raise
        elif not os.access(parent, os.R_OK | os.W_OK):
            return      # This user has not made it.
        self._disk.sync_dir(parent)

    def add(self, directory: str, name: str, temporary: str, content: Content) -> bool:
        directory = os.path.join(self._root, directory)
        path, temporary = os.path.join(directory, name), os.path.join(directory, temporary)
        with contextlib.closing(_locked(directory)):
            is_new = not os.path.lexists(path)
            if is_new:
                self._write(path, temporary, content)
            self._disk.sync_dir(directory)
            return is_new

    def replace(self, directory: str, name: str, temporary: str, data: bytes) -> None:
        path, temporary = (os.path.join(self._root, directory, one) for one in (name, temporary))
        self._write(path, temporary, lambda: [data])

    def _write(self, path: str, temporary: str, content: Content) -> None:
        if os.path.lexists(temporary):
            self._disk.unlink(temporary)
        with replacing(path, self._disk, temporary=temporary) as fd:
            offset = 0
            for piece in content():
                self._disk.write(fd, piece, offset, temporary)
                offset += len(piece)
            if any(os.pread(fd, PIECE_BYTES, i * PIECE_BYTES) != piece for i, piece in enumerate(content())):
                raise DiskError("the copy differs from the original", path=temporary)


def _locked(directory: str) -> LockFile:
    """Keep another copy of the log from creating a file between this one's check and its rename."""
    lock = LockFile(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(lock.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        lock.close()
        raise DiskError("another process is archiving a copy of this log", path=directory) from None
    except OSError:
        pass        # Some network file systems cannot lock a directory.
    return lock


class ObjectStore:
    """An archive at an s3://, gs:// or hdfs:// URL."""

    def __init__(self, root: RemotePath) -> None:
        self._root = root

    def names(self, directory: str) -> list[str]:
        return [path.name for path in (self._root / directory if directory else self._root).iterdir()]

    def is_dir(self, path: str) -> bool:
        return is_dir(self._root / path)

    def device(self) -> int:
        return 0

    def sizes(self, directory: str, names: list[str]) -> dict[str, int]:
        place, wanted = self._root / directory, set(names)
        paths = place.iterdir() if len(names) > _LOOKUPS_MAX else [(place / name).looked_up() for name in names]
        return {path.name: path.stat().st_size for path in paths if path.name in wanted and is_file(path)}

    def read(self, path: str, offset: int, size: int) -> bytes:
        with (self._root / path).open("rb", size) as file:
            file.seek(offset)
            return file.read(size)

    def prepare(self, directory: str) -> None:
        """Do nothing: writing a file creates its directory."""

    def add(self, directory: str, name: str, temporary: str, content: Content) -> bool:
        # A stream stores what was written so far when it is closed or dropped, so it cannot have the final name.
        unfinished, size = self._root / posixpath.join(directory, temporary), 0
        with contextlib.closing(unfinished.create()) as upload:
            for piece in content():
                upload.write(piece)
                size += len(piece)
        if unfinished.stat().st_size != size:
            raise DiskError("the copy has another size than the original", path=str(unfinished))
        if self.sizes(directory, [name]):
            unfinished.unlink()
            return False
        unfinished.rename(name)
        return True

    def replace(self, directory: str, name: str, temporary: str, data: bytes) -> None:
        (self._root / directory / name).write_bytes(data)
