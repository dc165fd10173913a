"""Finds or creates a log's directory and locks it against other writers."""
import contextlib
import fcntl
import os
import stat
from typing import Final

from kudu_storage._native.base import Disk, InheritingDisk, LockFile
from kudu_storage.common import arguments
from kudu_storage.errors import DiskError, InvalidArgument, KuduStorageError, LogLocked, NotFound
from kudu_storage.fs.files.byte_locks import is_locked
from kudu_storage.fs.files.layout import INSTANCE, WALS
from kudu_storage.fs.files.presence import status_of
from kudu_storage.fs.files.rights import Rights, disk_for_owner_of, is_open_to_others
from kudu_storage.fs.files.server_keys import DirectoryKey
from kudu_storage.wal.lock_space import reserve_lock_space
from kudu_storage.wal.missing_log import LOCK_NAME, no_log
from kudu_storage.wal.reader import list_segments

# The system's path length limit, less the longest file name in a log directory.
_PATH_BYTES_MAX: Final = 4095 - 64


class LogDirectory:
    """A log directory that this process has locked until close(). The lock belongs to an open file, so it ends with the
    process.

    Create it in an `uninterrupted` block, or an exception from a signal handler could leak the lock.

    Args:
        create: Create the log if there is none.
        is_shared: Share the lock with the other processes of a shared log.

    Raises:
        NotFound, LogLocked, DiskError.
    """

    def __init__(self, path: str, create: bool, disk: Disk, *, is_shared: bool = False) -> None:
        self.path = path
        self.disk = disk
        self.key: DirectoryKey | None = None        # set by the opener of an encrypted log
        self.lock = _lock(path, create, disk, fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX)
        self.identity = _identity(os.fstat(self.lock.fd))
        # A directory that existed may hold other files too, so it keeps its mode, and the segments keep others out.
        if type(disk) is Disk and _is_exposed(path) and not (model := Rights.of(self.lock.fd)).mode & stat.S_IROTH:
            self.disk = InheritingDisk(*model)
        if not _is_replicas(path):      # A replica's log is never shared.
            reserve_lock_space(self.lock.fd)

    @property
    def is_own(self) -> bool:
        """Whether the path is known to still refer to the locked directory."""
        try:
            return not self.is_replaced()
        except DiskError:
            return False

    def is_replaced(self) -> bool:
        """Whether the locked directory was removed or replaced. Raises DiskError if it cannot be accessed."""
        status = status_of(os.path.join(self.path, LOCK_NAME))
        return status is None or _identity(status) != self.identity

    def close(self) -> None:
        """Release the lock."""
        self.lock.close()


def directory_path(path: str | os.PathLike[str]) -> str:
    """Return a log directory's absolute path. Raises InvalidArgument for an invalid path."""
    directory = arguments.directory(path, "the log's path must be a string or a path-like object")
    if len(os.fsencode(directory)) > _PATH_BYTES_MAX:
        raise InvalidArgument(f"a path of {len(directory)} characters is too long", advice="a shorter path")
    return directory


def default_disk(directory: str) -> Disk:
    """Return the disk for a log. What root adds to another user's log belongs to that user."""
    model = os.path.join(directory, LOCK_NAME)
    if not os.geteuid() and not os.path.exists(model):      # A copy may have only segments.
        with contextlib.suppress(KuduStorageError, OSError, IndexError):
            model = str(list_segments(directory)[-1].path)
    return disk_for_owner_of(model) or Disk()


def ensure_directory(directory: str, create: bool, disk: Disk) -> None:
    """Durably create the directory if it is missing. Raises NotFound (without `create`), InvalidArgument (a file),
    DiskError.
    """
    if os.path.exists(directory):       # Another process may create it between any two checks.
        if os.path.isdir(directory):
            return
        raise InvalidArgument("the path is a file, but a log is a directory", path=directory)
    if not create:
        raise NotFound("the directory does not exist", path=directory, advice="create=True to create it")
    missing = []
    parent = directory
    while not os.path.isdir(parent):
        missing.append(parent)
        parent = os.path.dirname(parent)
    try:
        os.makedirs(directory, 0o777 if _is_replicas(directory) else 0o770, exist_ok=True)
    except OSError as error:
        raise DiskError(f"cannot create the log's directory: {error.strerror}", path=directory) from error
    for made in reversed(missing):
        disk.sync_dir(os.path.dirname(made))


def _is_replicas(directory: str) -> bool:
    return os.path.basename(os.path.dirname(directory)) == WALS


def _is_exposed(directory: str) -> bool:
    """Return whether other users can enter a log's directory. A replica's lies in one that keeps them out."""
    return not _is_replicas(directory) and is_open_to_others(os.stat(directory).st_mode)


def require_log(directory: str, create: bool) -> None:
    """Raise NotFound if the directory holds no log, unless one is to be created. Raises DiskError."""
    if not os.path.exists(os.path.join(directory, LOCK_NAME)) and not list_segments(directory):
        if not create:
            raise no_log(directory, "create=True to create a log")
        if os.path.exists(os.path.join(directory, INSTANCE)):
            raise InvalidArgument("the directory belongs to tablets or a replica, and cannot be a log too",
                                  path=directory, advice="a directory of its own")


def _lock(directory: str, create: bool, disk: Disk, kind: int) -> LockFile:
    """Lock the directory against other writers, in this process and in others.

    The lock file is never removed: it marks a log even without segments (nothing appended yet, or all truncated).
    """
    name = os.path.join(directory, LOCK_NAME)
    try:
        there = os.path.exists(name)
        if not there:
            require_log(directory, create)
            if isinstance(disk, InheritingDisk):
                disk.close(disk.open(name, os.O_RDWR | os.O_CREAT))
        mode = 0o640 if _is_exposed(directory) else 0o644
        lock = LockFile(name, os.O_RDWR if there else os.O_RDWR | os.O_CREAT, mode)
    except OSError as error:
        if isinstance(error, KuduStorageError):
            raise
        rule = "; only users who may write that file can append" if isinstance(error, PermissionError) else ""
        raise DiskError(f"cannot open the log's directory for writing: {LOCK_NAME}: {error.strerror}{rule}",
                        path=directory) from error
    try:
        fcntl.flock(lock.fd, kind | fcntl.LOCK_NB)
        if kind == fcntl.LOCK_EX and _is_shared(directory):
            raise lock_was_removed(directory)
        if not os.access(directory, os.W_OK, effective_ids=True):       # The next segment would poison the log.
            raise DiskError("cannot create segments in the log's directory: Permission denied", path=directory,
                            advice="write permission for the directory, or read_only=True")
        if not there:
            disk.sync_dir(directory)
    except BaseException as error:
        lock.close()
        if isinstance(error, BlockingIOError):
            raise LogLocked("the log is open for writing elsewhere", path=directory,
                            advice="shared=True in every process that opens it, read_only=True, or close the other "
                                   "writer") from error
        raise
    return lock


def _is_shared(directory: str) -> bool:
    """The processes of a shared log also lock bytes of its directory (wal/shared/layout.py)."""
    try:
        with LockFile(directory, os.O_RDONLY | os.O_DIRECTORY) as opened:
            return is_locked(opened.fd, 0, 0)
    except OSError:     # The file system has no such locks, or the next step meets the same error.
        return False


def lock_was_removed(directory: str) -> LogLocked:
    return LogLocked(f"other processes have the log open, but their {LOCK_NAME} was removed", path=directory,
                     advice="restart those processes")


def _identity(found: os.stat_result) -> tuple[int, int]:
    """Return (device, inode), which identifies a file and is not reused while the file is open."""
    return found.st_dev, found.st_ino
