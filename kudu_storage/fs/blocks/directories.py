"""The data directories of a server: their instance files, locks and failures, and the directory groups of tablets.

- A directory opened for writing is locked as Kudu locks it, with a record lock on `block_manager_instance`, so we and a
  running Kudu server exclude each other. Reading takes no lock.
- A failed directory stays failed until it is reopened, and every use raises an error that names it.
- Lack of space is not a directory failure.
- A directory that was deleted, or replaced by another of the same name, has failed. The new one is not written to.
- New blocks avoid full and failed directories as long as the tablet's group has another.

A directory that is missing or unreadable at startup has failed; any others continue. One with a corrupt instance file
is still read, but not written to. Thread-safe. Does blocking I/O.
"""
import contextlib
import copy
import errno
import fcntl
import os
import random
import struct
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from kudu_storage._native.base import Disk, LockFile
from kudu_storage.common.linux import F_OFD_SETLK
from kudu_storage.common.protos import pb
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import (
    BadFormat,
    CorruptionError,
    DirectoryFailed,
    DirectoryLocked,
    DiskError,
    InvalidArgument,
    KuduStorageError,
    NoSpace,
    NotFound,
    Unsupported,
)
from kudu_storage.fs.files.layout import TEMPORARY_INFIX
from kudu_storage.fs.files.pb_container import read_single, write_single
from kudu_storage.fs.files.server_keys import DirectoryKey
from kudu_storage.fs.files.space import ONE_PERCENT, disk_space

DATA: Final = "data"
INSTANCE_FILE: Final = "block_manager_instance"
TYPE: Final = "kudu.DirInstanceMetadataPB"
_TYPE_BEFORE_1_12: Final = "kudu.PathInstanceMetadataPB"    # the same fields under other names
LOG, FILE = "log", "file"
_ELSEWHERE = ("--fs_data_dirs if the data directories are elsewhere, or kudu-storage fs format to create a new "
              "file system")
_AFTER_FAILURE = ("mount or repair the disk, then close and reopen all tablets of this file system, or restore the "
                  "affected tablets from a copy; tablets without blocks in this directory keep running")
# The errors that indicate a failed disk, not just a failed call (Kudu's Status::IsDiskFailure).
_FAILURES: Final = frozenset({errno.EIO, errno.ENODEV, errno.ENXIO, errno.EROFS})
_NO_SPACE: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
# Local file systems have 4 KiB; network storage has as much as it likes to send at once.
_FS_BLOCK_BYTES_MIN: Final = 512
_FS_BLOCK_BYTES_MAX: Final = 1 << 30
_LOCK: Final = struct.pack("@hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)


@dataclass(slots=True, eq=False)
class DataDirectory:
    """One data directory. `failure` is written once, by the thread that sees it first, and read by all."""

    path: Path                      # the `data` directory below the root
    uuid: str
    index: int                      # in all_uuids: the file kind's ids start with it
    block_size: int = 4096          # of the file system, by the instance file
    dir_type: str = LOG
    all_uuids: tuple[str, ...] = ()
    failure: DirectoryFailed | None = None
    lock: LockFile | None = field(default=None, repr=False)
    reserved_bytes: int = ONE_PERCENT       # of its disk, left to others; a server changes it while it runs
    key: DirectoryKey | None = field(default=None, repr=False)      # if its blocks are encrypted

    @property
    def lock_fd(self) -> int:
        """The locked instance file, or -1 if the directory is read-only or closed, or this is a forked child."""
        return -1 if self.lock is None else self.lock.fd

    def check(self) -> None:
        """Raise DirectoryFailed if the directory has failed."""
        if self.failure is not None:
            raise DirectoryFailed(self.failure.detail, path=self.failure.path, advice=self.failure.advice)

    def check_place(self) -> None:
        """Verify that the path is still this directory, before creating a file by name. Raises DirectoryFailed."""
        self.check()
        try:
            found = os.stat(self.path / INSTANCE_FILE)
            if self.lock_fd < 0 or os.path.samestat(found, os.fstat(self.lock_fd)):
                return
            text = "the data directory was replaced by another directory"
        except FileNotFoundError:
            text = "the data directory was deleted"
        except OSError as error:
            raise self.classify(error) from error
        self.failure = DirectoryFailed(text, path=str(self.path), advice=_AFTER_FAILURE)
        self.check()

    def classify(self, error: DiskError | OSError) -> KuduStorageError:
        """Classify a file operation's error as NoSpace, as the directory's failure, or as only that error.

        The result is always a new error. One that is stored, or is its own cause, would keep the callers' frames,
        and with them rowsets whose blocks are due to be deleted.
        """
        if error.errno in _NO_SPACE:
            return NoSpace(f"no space is left for blocks: {_reason(error)}", path=str(self.path),
                           advice="free disk space, or add a data directory (kudu-storage fs update_dirs)")
        if error.errno in _FAILURES:
            if self.failure is None:
                self.failure = DirectoryFailed(
                    f"the data directory failed ({_reason(error)})", path=str(self.path),
                    advice=_AFTER_FAILURE)
                self.failure.errno = error.errno
            return copy.copy(self.failure)
        if isinstance(error, KuduStorageError):
            return copy.copy(error)
        judged = DiskError(f"{error.strerror}", path=error.filename or str(self.path))
        judged.errno = error.errno
        return judged

    def free_bytes(self) -> int:
        """Return the space available to unprivileged writers, or 0 if it is unknown."""
        return disk_space(self.path).free_bytes

    def usable_bytes(self) -> int:
        """Return the free space beyond the reserve, or 0 if it is unknown."""
        return disk_space(self.path).usable_bytes(self.reserved_bytes)

    def is_full(self) -> bool:
        """Return whether other directories should be preferred. Also True if the free space is unknown."""
        return self.usable_bytes() <= 0


def _reason(error: DiskError | OSError) -> str:
    return error.detail if isinstance(error, DiskError) else str(error.strerror)


class DataDirectories:
    """All data directories of a server, in the order of --fs_data_dirs."""

    def __init__(self, directories: Sequence[DataDirectory], *, read_only: bool, disk: Disk) -> None:
        self.all = tuple(directories)
        self.read_only = read_only
        self.disk = disk
        self._by_uuid = {directory.uuid: directory for directory in directories}
        self._random = random.Random()

    @property
    def dir_type(self) -> str:
        """"log" or "file"; all directories agree. Raises DirectoryFailed if all have failed."""
        directory = (self.healthy() or self.all)[0]
        directory.check()
        return directory.dir_type

    @property
    def count(self) -> int:
        """The number of the file system's directories, including those that the caller did not specify."""
        return len({uuid for directory in self.healthy() for uuid in directory.all_uuids} |
                   {directory.uuid for directory in self.all})

    def healthy(self) -> list[DataDirectory]:
        return [directory for directory in self.all if directory.failure is None]

    def by_uuid(self, uuid: str) -> DataDirectory:
        """Return a directory. Raises InvalidArgument, listing the existing ones, for an unknown uuid."""
        if uuid not in self._by_uuid:
            raise InvalidArgument(f"no data directory has the uuid {uuid}", path=str(self.all[0].path),
                                  advice=f"one of {', '.join(self._by_uuid)}")
        return self._by_uuid[uuid]

    def candidates(self, group: Sequence[str] | None) -> list[DataDirectory]:
        """Return a group's directories in the order in which a new block should try them.

        Of two random ones, that with more space comes first, which spreads load and space. Full ones come last. Raises
        DirectoryFailed if all of them have failed.
        """
        group_or_all = self.all if group is None else [self.by_uuid(uuid) for uuid in group]
        members = [directory for directory in group_or_all if directory.failure is None]
        if not members:
            for directory in group_or_all:
                directory.check()
            raise InvalidArgument("the tablet's data directory group is empty")
        if len(members) > 1:
            self._random.shuffle(members)
            if members[0].free_bytes() < members[1].free_bytes():
                members[0], members[1] = members[1], members[0]
            members.sort(key=DataDirectory.is_full)
        return members

    def place[Placed](self, group: Sequence[str] | None, attempt: Callable[[DataDirectory], Placed]) -> Placed:
        """Try the group's candidates until one raises no NoSpace."""
        *preferred, last = self.candidates(group)
        for directory in preferred:
            with contextlib.suppress(NoSpace):      # A stored error would hold its callers' rowsets and their blocks.
                return attempt(directory)
        return attempt(last)

    def renewed_group(self, group: Sequence[str]) -> tuple[str, ...]:
        """Return the group for a tablet's next blocks, with one more directory if none of the others has space.

        Superblocks of old servers have no group, so their blocks may be in any directory. Raises DirectoryFailed if all
        directories failed, InvalidArgument for an unknown uuid.
        """
        if not group:
            return self.create_group(0)
        usable = [member for member in map(self.by_uuid, group) if member.failure is None]
        if all(member.is_full() for member in usable):
            others = [other for other in self.candidates(None) if other not in usable]
            return *group, *(other.uuid for other in others[:1] if not usable or not other.is_full())
        return tuple(group)

    def describe(self, group: Sequence[str]) -> list[dict[str, Any]]:
        """Return the path, free space and any failure of each of a tablet's directories, ready for json.dumps."""
        return [{"uuid": d.uuid, "path": str(d.path), "free_bytes": 0 if d.failure else d.free_bytes(),
                 "failure": d.failure and str(d.failure)} for d in self.all if d.uuid in group]

    def check_group(self, group: Sequence[str]) -> None:
        """Raise DirectoryFailed if a directory of the group has failed, or InvalidArgument for an unknown uuid."""
        if not group:
            raise InvalidArgument("the tablet's data directory group is empty")
        for uuid in group:
            self.by_uuid(uuid).check()

    def create_group(self, size: int) -> tuple[str, ...]:
        """Choose the directory uuids for a new tablet. A size of 0 means all healthy ones."""
        return tuple(directory.uuid for directory in self.candidates(None)[:size or None])

    def remove_temporaries(self) -> None:
        """Remove the temporary files that a crash left. Only locked directories are cleaned."""
        for directory in self.healthy():
            try:
                for name in os.listdir(directory.path):
                    if TEMPORARY_INFIX in name:
                        self.disk.unlink(str(directory.path / name))
            except OSError as error:
                directory.classify(error)

    def close(self) -> None:
        for directory in self.all:
            if directory.lock is not None:
                directory.lock.close()


# -- opening -----------------------------------------------------------------------------------------------------------
def open_directories(data_roots: Iterable[str | os.PathLike[str]], *, read_only: bool, disk: Disk) -> DataDirectories:
    """Open the data directories in these roots, and lock them unless `read_only`.

    Raises NotFound or DirectoryFailed if none can be used, DirectoryLocked, Unsupported for an unknown kind of block
    manager, BadFormat if the instance files contradict each other, and read_single's errors for corruption.
    """
    paths = [Path(os.path.abspath(root)) / DATA for root in data_roots]
    if not paths:
        raise InvalidArgument("no data directory was specified", advice="those in the server's --fs_data_dirs")
    opened: list[DataDirectory | DirectoryFailed] = []
    try:
        opened += (_open_one(path, read_only) for path in paths)
        found = [directory for directory in opened if isinstance(directory, DataDirectory)]
        _name_nameless(found)
        if not found:
            first = next(directory for directory in opened if isinstance(directory, DirectoryFailed))
            raise NotFound(first.detail, path=first.path, advice=_ELSEWHERE) if first.errno == errno.ENOENT else first
        _check_set(found)
    except BaseException:
        for directory in opened:
            if isinstance(directory, DataDirectory) and directory.lock is not None:
                directory.lock.close()
        raise
    unused = [uuid for uuid in found[0].all_uuids if uuid not in {directory.uuid for directory in found}]
    directories = [directory if isinstance(directory, DataDirectory) else _failed(path, directory, unused)
                   for path, directory in zip(paths, opened, strict=True)]
    for directory in directories:
        if directory.uuid in found[0].all_uuids:
            directory.index = found[0].all_uuids.index(directory.uuid)
    return DataDirectories(directories, read_only=read_only, disk=disk)


def _open_one(path: Path, read_only: bool) -> DataDirectory | DirectoryFailed:
    instance = path / INSTANCE_FILE
    lock = None
    try:
        if not read_only:
            lock = lock_instance(instance)
        message = read_directory_instance(instance)
    except CorruptionError:
        if read_only:
            return _without_instance(path)
        if lock is not None:
            lock.close()
        raise
    except (NotFound, DiskError, OSError) as error:
        if lock is not None:
            lock.close()
        if isinstance(error, DirectoryLocked) or is_shortage(error):
            raise
        failure = DirectoryFailed(f"there is no usable data directory here ({error})", path=str(path),
                                  advice=_AFTER_FAILURE)
        failure.errno = errno.ENOENT if isinstance(error, NotFound | FileNotFoundError) else error.errno
        return failure
    except BaseException:
        if lock is not None:
            lock.close()
        raise
    try:
        return _from_message(message, path, lock)
    except BaseException:
        if lock is not None:
            lock.close()
        raise


def read_directory_instance(path: Path) -> pb.DirInstanceMetadataPB:
    """The DirInstanceMetadataPB of a data directory, whichever release wrote it. Raises as read_single()."""
    return read_single(path, pb.DirInstanceMetadataPB, former_name=_TYPE_BEFORE_1_12)


def _from_message(message: pb.DirInstanceMetadataPB, path: Path, lock: LockFile | None) -> DataDirectory:
    if message.dir_type not in (LOG, FILE):
        raise Unsupported(f"block manager type {message.dir_type!r} is not supported", path=str(path / INSTANCE_FILE),
                          advice="Apache Kudu's own kudu tool" if message.dir_type == "logr" else None)
    block_size = message.filesystem_block_size_bytes or 4096
    if block_size & (block_size - 1) or not _FS_BLOCK_BYTES_MIN <= block_size <= _FS_BLOCK_BYTES_MAX:
        raise BadFormat("the data directory's instance file has an invalid file system block size of "
                        f"{block_size} bytes", path=str(path / INSTANCE_FILE))
    all_uuids = tuple(uuid.decode("latin-1") for uuid in message.dir_set.all_uuids)
    return DataDirectory(path=path, uuid=message.dir_set.uuid.decode("latin-1"), index=0, block_size=block_size,
                         dir_type=message.dir_type, all_uuids=all_uuids, lock=lock)


def _without_instance(path: Path) -> DataDirectory:
    """Infer a directory's type from its files if its instance file is unreadable. That is enough for reading."""
    is_log = any(path.glob("*.metadata"))
    return DataDirectory(path=path, uuid="", index=0, dir_type=LOG if is_log else FILE)


def lock_instance(instance: Path) -> LockFile:
    """Take Kudu's lock on an instance file. It is an open file description lock, so it excludes this process too."""
    lock = LockFile(str(instance), os.O_RDWR)
    try:
        fcntl.fcntl(lock.fd, F_OFD_SETLK, _LOCK)
    except OSError as error:
        lock.close()
        if error.errno in (errno.EAGAIN, errno.EACCES):
            raise DirectoryLocked("the data directory is open for writing elsewhere", path=str(instance),
                                  advice="stop the server, close the tablets that use the directory, or open them with "
                                         "shared=True in every process") from error
        raise
    return lock


def _name_nameless(found: list[DataDirectory]) -> None:
    """Assign the listed but unclaimed uuids to the directories that have no instance file."""
    listed = next((directory.all_uuids for directory in found if directory.uuid), ())
    unused = [uuid for uuid in listed if uuid not in {directory.uuid for directory in found}]
    for directory in found:
        if not directory.uuid:
            directory.uuid = unused.pop(0) if unused else f"unknown: {directory.path}"
            directory.all_uuids = listed or (directory.uuid,)


def _check_set(found: list[DataDirectory]) -> None:
    """Raise BadFormat unless the directories' instance files are consistent with each other."""
    for directory in found:
        if directory.uuid not in directory.all_uuids:
            raise BadFormat(f"the data directory's uuid {directory.uuid} is missing from the list of directories in "
                            "its instance file",
                            path=str(directory.path / INSTANCE_FILE))
        if directory.dir_type != found[0].dir_type:
            raise BadFormat(f"the data directory has block manager type {directory.dir_type!r}, but {found[0].path} "
                            f"has type {found[0].dir_type!r}",
                            path=str(directory.path / INSTANCE_FILE))
    uuids = [directory.uuid for directory in found]
    twice = next((uuid for uuid in uuids if uuids.count(uuid) > 1), None)
    if twice is not None:
        raise BadFormat(f"two data directories have the uuid {twice}", path=str(found[0].path))


def _failed(path: Path, failure: DirectoryFailed, unused: list[str]) -> DataDirectory:
    """Return a failed directory whose uuid is unreadable. As in Kudu, it gets a listed uuid that no other has."""
    return DataDirectory(path=path, uuid=unused.pop(0) if unused else f"unknown: {path}", index=-1, failure=failure)


# -- laying out --------------------------------------------------------------------------------------------------------
def create_directories(data_roots: Sequence[Path], uuids: Sequence[str], dir_type: str, disk: Disk, *,
                       others: Sequence[str] = ()) -> None:
    """Durably create the `data` directories, with their instance files, in existing roots.

    `others` has the uuids of the directories that already exist.
    """
    for root, uuid in zip(data_roots, uuids, strict=True):
        disk.make_dir(str(root / DATA))
        write_directory(root / DATA, uuid, (*uuids, *others), dir_type, disk)
        disk.sync_dir(str(root))


def write_directory(path: Path, uuid: str, all_uuids: Iterable[str], dir_type: str, disk: Disk) -> None:
    """Durably replace the instance file of a data directory."""
    message = pb.DirInstanceMetadataPB(dir_type=dir_type, filesystem_block_size_bytes=os.stat(path).st_blksize)
    message.dir_set.uuid = uuid.encode()
    message.dir_set.all_uuids.extend(sorted(other.encode() for other in all_uuids))
    write_single(path / INSTANCE_FILE, message, disk=disk)
    of_files = os.stat(path / INSTANCE_FILE).st_blksize
    if of_files != message.filesystem_block_size_bytes:     # a server wants the size for files, not directories
        message.filesystem_block_size_bytes = of_files
        write_single(path / INSTANCE_FILE, message, disk=disk)
