"""Reads and writes the files of an archive, in a directory or in an object store. Does blocking I/O.

Paths are relative to the archive. Each failure is an OSError, which is never taken for a missing file.
"""
import contextlib
import errno
import fcntl
import os
import posixpath
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol

from kudu_storage._native.base import Disk, LockFile
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.limits import MIB
from kudu_storage.errors import DiskError
from kudu_storage.fs.files.permissions import Permissions, give_away, restrict
from kudu_storage.fs.files.presence import is_dir, is_file
from kudu_storage.fs.files.replacement import replacing
from kudu_storage.fs.object_stores.paths import RemotePath
from kudu_storage.wal.archive.layout import UNFINISHED
from kudu_storage.wal.reader import Segment

_log = get_logger(__name__)
PIECE_BYTES: Final = MIB
# Returns a file's content in pieces of PIECE_BYTES, anew for each call.
Content = Callable[[], Iterable[bytes]]
_LOOKUPS_MAX: Final = 16        # For more files than this, one listing is cheaper than a request for each,
_LISTED_PER_LOOKUP: Final = 200     # unless the directory has this many times as many.
_CHECKED_BYTES: Final = 256


def pieces_of(segment: Segment) -> Iterator[tuple[int, bytes]]:
    """Yield a segment's bytes as they are stored, in pieces with their offsets."""
    for offset in range(0, segment.file_size, PIECE_BYTES):
        yield offset, os.pread(segment.fd, PIECE_BYTES, offset)


class Store(Protocol):
    def names(self, directory: str) -> list[str]:
        """List a directory. One that does not exist is empty."""

    def is_dir(self, path: str) -> bool: ...

    def sizes(self, directory: str, names: list[str], file_count: int = 0) -> dict[str, int]:
        """Return the sizes of those files that exist. `file_count` estimates how many the directory has."""

    def read(self, path: str, offset: int, size: int) -> bytes: ...

    def prepare(self, directory: str) -> None:
        """Create a directory if necessary. It is then durable, with the files that a killed process has put there."""

    def add(self, directory: str, name: str, temporary: str, content: Content,
            model: Permissions | None = None) -> bool:
        """Create a file atomically and durably, and check it. Returns False, and changes nothing, if it exists.

        It may also return False while another writer adds other content, as its `temporary_name()` shows. In a
        directory, the file has no more readers than `model`.
        """

    def replace(self, directory: str, name: str, temporary: str, data: bytes, model: Permissions | None = None) -> None:
        """Replace a small file atomically. After a power loss it may be the previous one."""

    def drop_claims(self, directory: str) -> None:
        """Remove what a writer that was killed in add() has left, which would keep others from that name."""


class DirectoryStore:
    """An archive on a mounted file system. What it writes has no more readers than the directory `source`."""

    def __init__(self, root: str, disk: Disk, source: str | None = None) -> None:
        self._root, self._disk, self._source = root, disk, source
        self._has_warned = False

    def names(self, directory: str) -> list[str]:
        try:
            return os.listdir(os.path.join(self._root, directory))
        except FileNotFoundError:
            return []

    def is_dir(self, path: str) -> bool:
        return bool(self.sizes("", [path]))

    def sizes(self, directory: str, names: list[str], file_count: int = 0) -> dict[str, int]:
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
        self._restrict(path, None)
        self._disk.sync_dir(path)

    def _make(self, path: str) -> None:
        parent = os.path.dirname(path)
        if not os.path.isdir(path):
            self._make(parent)
            try:
                self._disk.make_dir(path)
                if self._source is not None:
                    give_away(path, Permissions.of(self._source))
            except DiskError:
                if not os.path.isdir(path):     # Another log may have made it.
                    raise
        elif not os.access(parent, os.R_OK | os.W_OK):
            return      # This user has not made it.
        self._disk.sync_dir(parent)

    def add(self, directory: str, name: str, temporary: str, content: Content,
            model: Permissions | None = None) -> bool:
        directory = os.path.join(self._root, directory)
        path, temporary = os.path.join(directory, name), os.path.join(directory, temporary)
        with contextlib.closing(_locked(directory)):
            is_new = not os.path.lexists(path) and self._create(path, temporary, content, model)
            self._disk.sync_dir(directory)
            return is_new

    def replace(self, directory: str, name: str, temporary: str, data: bytes, model: Permissions | None = None) -> None:
        path, temporary = (os.path.join(self._root, directory, one) for one in (name, temporary))
        self._write(path, temporary, lambda: [data], model, is_exclusive=False)

    def drop_claims(self, directory: str) -> None:
        """Do nothing: the directory's lock has ended with its process."""

    def _create(self, path: str, temporary: str, content: Content, model: Permissions | None) -> bool:
        """On NFS, the directory's lock does not exclude other machines."""
        try:
            self._write(path, temporary, content, model, is_exclusive=True)
        except DiskError as error:
            if error.errno == errno.EEXIST:
                return False
            raise
        return True

    def _write(self, path: str, temporary: str, content: Content, model: Permissions | None, *,
               is_exclusive: bool) -> None:
        if os.path.lexists(temporary):
            self._disk.unlink(temporary)
        with replacing(path, self._disk, temporary=temporary, is_exclusive=is_exclusive) as fd:
            self._restrict(fd, model)
            offset = 0
            for piece in content():
                self._disk.write(fd, piece, offset, temporary)
                offset += len(piece)
            if any(os.pread(fd, PIECE_BYTES, i * PIECE_BYTES) != piece for i, piece in enumerate(content())):
                raise DiskError("the copy differs from the original", path=temporary)

    def _restrict(self, file: str | int, model: Permissions | None) -> None:
        if self._source is not None:
            source = Permissions.reaching(self._source, seen_from=self._root)
            model = source if model is None else model.behind(source)._replace(user=model.user or source.user)
        try:
            if model is not None:
                restrict(file, model)
        except PermissionError:     # The directory is another user's, or the file system's modes are fixed.
            if isinstance(file, int) and not self._has_warned:
                self._has_warned = True
                _log.warning("archive %s: the permissions of its files cannot be changed, so it may have more readers "
                             "than the log", self._root)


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
        self._writer_mark = os.urandom(4).hex()

    def names(self, directory: str) -> list[str]:
        return [path.name for path in (self._root / directory if directory else self._root).iterdir()]

    def is_dir(self, path: str) -> bool:
        return is_dir(self._root / path)

    def sizes(self, directory: str, names: list[str], file_count: int = 0) -> dict[str, int]:
        place, wanted = self._root / directory, set(names)
        if len(names) > max(_LOOKUPS_MAX, file_count // _LISTED_PER_LOOKUP):
            return {path.name: path.stat().st_size for path in place.iterdir() if path.name in wanted and is_file(path)}
        return {name: size for name in names if (size := (place / name).file_size()) is not None}

    def read(self, path: str, offset: int, size: int) -> bytes:
        with (self._root / path).open("rb", size) as file:
            file.seek(offset)
            return file.read(size)

    def prepare(self, directory: str) -> None:
        """Do nothing: writing a file creates its directory."""

    def add(self, directory: str, name: str, temporary: str, content: Content,
            model: Permissions | None = None) -> bool:
        """pyarrow has no conditional writes, so an unfinished copy also claims its name.

        A writer looks for other claims after it has made its own, and then for the file. It keeps its claim until the
        file exists. So of two writers, at least one sees the other's claim or file.
        """
        # A stream stores what was written so far when it is closed or dropped, so it cannot have the final name.
        path, staging = (self._root / posixpath.join(directory, one) for one in (name, UNFINISHED))
        own, size, tail = staging / f"{temporary}.{self._writer_mark}", 0, b""
        with contextlib.closing(own.create()) as upload:
            for piece in content():
                upload.write(piece)
                size, tail = size + len(piece), piece[-_CHECKED_BYTES:]
        claims = [one for one in staging.iterdir() if one == own or one.name.startswith(f"{UNFINISHED}.{name}.")]
        if any(not claim.name.startswith(temporary) for claim in claims) or path.file_size() is not None:
            with contextlib.suppress(DiskError):
                own.unlink()
            return False
        try:
            with own.open("rb", _CHECKED_BYTES) as file:
                file.seek(size - len(tail))
                if own not in claims or file.read() != tail:
                    raise DiskError("the store does not list or return what was written", path=str(own))
            own.move_to(path)
        except DiskError:
            if own.file_size() is None and path.file_size() is not None:    # A clone has added the same content.
                return False
            raise
        for leftover in set(claims) - {own}:
            with contextlib.suppress(DiskError):
                leftover.unlink()
        return True

    def replace(self, directory: str, name: str, temporary: str, data: bytes, model: Permissions | None = None) -> None:
        (self._root / directory / name).write_bytes(data)

    def drop_claims(self, directory: str) -> None:
        for claim in (self._root / directory / UNFINISHED).iterdir():
            with contextlib.suppress(DiskError):
                claim.unlink()
