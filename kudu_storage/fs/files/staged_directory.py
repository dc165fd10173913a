"""Builds a directory beside its final path, and then puts it there atomically. Does blocking I/O.

    PARENT/.NAME.kudu-storage.staging/lock    held by the one process that may replace PARENT/NAME
    PARENT/.NAME.kudu-storage.staging/new     the directory that is being built, and after an exchange the replaced one
    PARENT/.NAME.kudu-storage.staging/old     the replaced one, where the file system cannot exchange two names
    PARENT/.NAME.kudu-storage.staging/scratch the builder's temporary files

A directory that must stay, such as a mount point, is filled from NAME/.kudu-storage.staging instead. The file `moving`
there lists the entries while they are moved.

- The path holds the old directory or the complete new one. Without an atomic exchange it is missing for a moment, and
  after a crash in that moment the next run moves the old directory back.
- All of the new directory is durable before it gets the path, and that is durable before the old one is removed.
- No other user can read the new directory while it is built, and none of its modes is looser than that of its model.
- Entries are moved in the caller's order, and the first and the last are durable in that order. Until the last has
  moved, the next run takes the others back.
"""
import contextlib
import errno
import fcntl
import os
import stat
from collections.abc import Iterator, Sequence
from typing import Final, Self

from kudu_storage._native.base import Disk, LockFile, uninterrupted
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.errors import DirectoryLocked, DiskError, InvalidArgument
from kudu_storage.fs.files.permissions import Permissions, restrict, set_mode

INNER_STAGING: Final = ".kudu-storage.staging"
_NAME_BYTES_MAX: Final = 255 - len(INNER_STAGING) - 1
_CANNOT_EXCHANGE: Final = frozenset({errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP})
_LOCK_TRIES: Final = 10
_log = get_logger("kudu_storage")


def staging_path(path: str) -> str:
    """Return the hidden directory in which the next version of `path` is built."""
    parent, name = os.path.split(path)
    return os.path.join(parent, f".{os.fsdecode(os.fsencode(name)[:_NAME_BYTES_MAX])}{INNER_STAGING}")


class StagedDirectory:
    """The next version of `path`, which is built in `new`. Use it in a `with` block. Raises DiskError or OSError."""

    def __init__(self, path: str, disk: Disk, *, is_inside: bool = False) -> None:
        self.path, self.disk, self.is_inside = path, disk, is_inside
        self._staging = os.path.join(path, INNER_STAGING) if is_inside else staging_path(path)
        self.scratch = os.path.join(self._staging, "scratch")
        self._moving = os.path.join(self._staging, "moving")
        self.new = os.path.join(self._staging, "new")
        self._old = os.path.join(self._staging, "old")
        self._lock_path = os.path.join(self._staging, "lock")
        self._lock: LockFile | None = None
        self._directories: list[str] = []       # of the new version

    def __enter__(self) -> Self:
        """Raises DirectoryLocked if another thread or process is replacing the path."""
        with uninterrupted:
            try:
                self._take_lock()
                self._restore()
            except BaseException:
                self._unlock()
                raise
        return self

    def __exit__(self, *_: object) -> None:
        try:
            if self._directories:
                self.remove_leftovers()
        finally:
            self._unlock()

    # -- building ------------------------------------------------------------------------------------------------------
    def begin(self, model: Permissions) -> None:
        """Remove what an earlier run has left, and create `new`. The caller has checked that the path is its own."""
        self._remove_versions()
        self.make_dir(self.new, model)
        if os.path.exists(self.path):
            restrict(self.new, Permissions.of(self.path))

    def make_dir(self, path: str, model: Permissions) -> None:
        """Create a directory of the new version."""
        self.disk.make_dir(path)
        self.add_dir(path, model)

    def add_dir(self, path: str, model: Permissions) -> None:
        """Adopt a directory that other code has created in the new version."""
        self._directories.append(path)
        restrict(path, model)

    @contextlib.contextmanager
    def new_file(self, path: str, model: Permissions) -> Iterator[int]:
        """Yield the descriptor of a new file, and sync the file at the end of the block."""
        fd = self.disk.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
        try:
            restrict(path, model)
            yield fd
            self.disk.sync(fd, path)
        finally:
            self.disk.close(fd)

    def write_file(self, path: str, data: bytes, model: Permissions) -> None:
        """Create a file with exactly these bytes."""
        with self.new_file(path, model) as fd:
            self.disk.write(fd, data, 0, path)

    def link(self, source: str, path: str, model: Permissions) -> bool:
        """Add a file of the old version by a hard link. Returns False if the file system refuses."""
        if os.path.islink(source):
            return False
        try:
            self.disk.link(source, path)
        except DiskError:
            return False
        restrict(path, model)
        fd = self.disk.open(path, os.O_RDONLY)
        try:
            self.disk.sync(fd, path)        # The old version may be a copy that `cp` has just made.
        finally:
            self.disk.close(fd)
        return True

    # -- replacing -----------------------------------------------------------------------------------------------------
    def publish(self, *, replace: bool) -> None:
        """Durably move the new version to the path. Without `replace`, that fails unless it is missing or empty."""
        for directory in reversed(self._directories):
            self.disk.sync_dir(directory)
        with uninterrupted:
            if replace:
                self._swap()
            else:
                self.disk.rename(self.new, self.path)
            self._sync_names()

    def publish_entries(self, names: Sequence[str]) -> None:
        """Durably move these entries of the new version into the path, where they replace their namesakes."""
        self.write_file(self._moving, b"".join(os.fsencode(name) + b"/" for name in names) + b"/",
                        Permissions.of(self._staging))
        self.disk.sync_dir(self.new)
        self._sync_names()
        with uninterrupted:
            for number, name in enumerate(names):
                if number in (1, len(names) - 1):
                    self.disk.sync_dir(self.path)
                if os.path.lexists(target := os.path.join(self.path, name)):
                    self._remove_tree(target)
                self.disk.rename(os.path.join(self.new, name), target)
            self.disk.sync_dir(self.path)
            self.disk.sync_dir(self.new)

    def _take_entries_back(self) -> None:
        with open(self._moving, "rb") as file:
            listed = os.fsdecode(file.read())
        names = listed[:-2].split("/") if listed.endswith("//") else []     # Nothing moves before the list is complete.
        if names and os.path.lexists(os.path.join(self.new, names[-1])) \
                and not os.path.lexists(os.path.join(self.new, names[0])) \
                and not os.path.lexists(os.path.join(self.path, names[-1])):
            for name in reversed(names):
                if name == names[0]:
                    self.disk.sync_dir(self.path)
                if name not in ("", ".", "..") and os.path.lexists(target := os.path.join(self.path, name)):
                    self._remove_tree(target)
            self.disk.sync_dir(self.path)
        self.disk.unlink(self._moving)

    def _swap(self) -> None:
        try:
            self.disk.exchange(self.new, self.path)
        except DiskError as error:
            if error.errno not in _CANNOT_EXCHANGE:
                raise
            self._sync_names()      # The staging directory must outlast a crash while it holds the only version.
            self.disk.rename(self.path, self._old)
            self._sync_names()
            self.disk.rename(self.new, self.path)

    def _sync_names(self) -> None:
        self.disk.sync_dir(self._staging)
        self.disk.sync_dir(os.path.dirname(self._staging))

    def _restore(self) -> None:
        """Undo the first of two renames, or some of many."""
        if os.path.lexists(self._moving):
            self._take_entries_back()
        if os.path.isdir(self._old) and is_vacant(self.path) and os.path.isdir(self.new):
            self.disk.rename(self._old, self.path)
            self._sync_names()

    # -- cleaning up ---------------------------------------------------------------------------------------------------
    def remove_leftovers(self) -> None:
        """Remove the version that is not at the path. A failure is logged, and left to the next run."""
        self._directories = []
        try:
            self._restore()
            self._remove_versions()
        except OSError as error:
            _log.warning("%s: cannot remove the staging directory now: %s", self._staging, error)

    def _remove_versions(self) -> None:
        # `old` goes first, because _restore() takes it for complete while `new` is there too.
        for directory in filter(os.path.lexists, (self._old, self.new, self.scratch)):
            self._sync_names()      # A killed run, or a failed sync, may have left the last rename in doubt.
            self._remove_tree(directory)

    def _remove_tree(self, path: str) -> None:
        if not stat.S_ISDIR(os.lstat(path).st_mode):
            self.disk.unlink(path)
            return
        for name in sorted(os.listdir(path)):
            self._remove_tree(os.path.join(path, name))
        self.disk.remove_dir(path)

    # -- locking -------------------------------------------------------------------------------------------------------
    def _take_lock(self) -> None:
        for _ in range(_LOCK_TRIES):
            with contextlib.suppress(FileNotFoundError):        # The holder before has just removed the directory.
                self._make_staging()
                lock = LockFile(self._lock_path, os.O_RDWR | os.O_CREAT, 0o600)
                try:
                    fcntl.flock(lock.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    if os.path.samestat(os.fstat(lock.fd), os.stat(self._lock_path)):
                        self._lock = lock
                        return
                except BlockingIOError:
                    break
                finally:
                    if self._lock is None:
                        lock.close()
        raise DirectoryLocked("another backup to this path is in progress, or a rebuild", path=self.path,
                              advice="wait for it to finish, or use another path")

    def _make_staging(self) -> None:
        try:
            self.disk.make_dir(self._staging)
        except DiskError as error:
            if error.errno != errno.EEXIST:
                error.advice = "a path in a directory in which you can create and rename directories"
                raise
        if not stat.S_ISDIR(os.lstat(self._staging).st_mode):
            raise InvalidArgument("the name of the staging directory is taken by a file or a symbolic link",
                                  path=self._staging, advice="move it away")
        set_mode(self._staging, stat.S_IRWXU)

    def _unlock(self) -> None:
        lock, self._lock = self._lock, None
        if lock is not None:
            with uninterrupted:
                with lock, contextlib.suppress(OSError):
                    os.unlink(self._lock_path)
                with contextlib.suppress(OSError):      # It has leftovers, or the next holder's lock.
                    self.disk.remove_dir(self._staging)


def is_vacant(path: str) -> bool:
    """Return whether the path is missing or an empty directory."""
    return not os.path.lexists(path) or (os.path.isdir(path) and not os.listdir(path))
