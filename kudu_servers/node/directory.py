"""A node's own files: its record, its arguments, and the lock that says which process serves it. Does blocking I/O.

- The process that holds the serving byte runs the servers, and is the only one that writes the record.
- `node run` also holds the dedicated byte. While it does, other processes give up the serving byte.
- Both files only repeat a program's arguments and the masters' Raft configuration. A corrupt one counts as missing.
"""
import contextlib
import fcntl
import json
import os
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from kudu_storage._native.base import LockFile
from kudu_storage.common import shell
from kudu_storage.common.disk_errors import disk_errors
from kudu_storage.errors import BadChecksum, BadFormat, DirectoryLocked, NoSpace
from kudu_storage.fs import Disk
from kudu_storage.fs.files.byte_locks import is_locked, set_lock
from kudu_storage.fs.files.checked_json import load_record, replace_record
from kudu_storage.fs.files.kinds import NODE, NODE_ARGUMENTS, NODE_LOCK
from kudu_storage.fs.ownership import check_owner_of
from kudu_storage.fs.set_aside import make_directories

_SERVING_BYTE, _DEDICATED_BYTE = 0, 1
_PRIVATE: Final = 0o600


@dataclass(frozen=True)
class Record:
    """What the serving process tells the other processes, the commands and its successors.

    Attributes:
        members: The names of the group's nodes by address. A name is empty until this node has learned it.
        trouble: Why the node's master does not run, which it cannot say itself.
    """

    name: str
    address: str
    members: Mapping[str, str] = field(default_factory=dict)
    trouble: str = ""


def read_record(directory: str) -> Record | None:
    """Raises DiskError or NewerVersion."""
    try:
        return load_record(NODE, NODE.path(directory), lambda value: Record(**value), "the node's record")
    except (BadChecksum, BadFormat):      # It only repeats what is known elsewhere.
        return None


def write_record(directory: str, record: Record) -> None:
    replace_record(NODE, NODE.path(directory), asdict(record), None, _PRIVATE)


def read_arguments(directory: str) -> dict[str, Any] | None:
    """Return those of the program that has last opened the node, for Settings.from_json(). Raises as read_record()."""
    try:
        return load_record(NODE_ARGUMENTS, NODE_ARGUMENTS.path(directory), dict, "the record of the node's arguments")
    except (BadChecksum, BadFormat):      # It only repeats the program's arguments.
        return None


def write_arguments(directory: str, arguments: Mapping[str, Any]) -> None:
    """A full disk does not keep a node from starting."""
    if read_arguments(directory) != json.loads(json.dumps(arguments)):
        with contextlib.suppress(NoSpace):
            replace_record(NODE_ARGUMENTS, NODE_ARGUMENTS.path(directory), arguments, None, _PRIVATE)


def command(action: str, directory: str, *arguments: str) -> str:
    """Return a `node` command for this directory, in backticks."""
    return shell.command("node", action, directory, *arguments)


class NodeLock:
    """One process's claim to serve a directory, which is created if it is missing. A forked child does not have it.

    Raises DiskError, or DirectoryLocked for a second dedicated process.
    """

    def __init__(self, directory: str, *, is_dedicated: bool) -> None:
        self._path, self._is_dedicated = NODE_LOCK.path(directory), is_dedicated
        check_owner_of(Path(NODE.path(directory)))
        with disk_errors("cannot use this path as a node's directory", directory):
            make_directories(directory, Disk())
            self._file = LockFile(self._path, os.O_RDWR | os.O_CREAT, _PRIVATE)
        if is_dedicated and not set_lock(self._file.fd, _DEDICATED_BYTE, fcntl.F_WRLCK):
            self._file.close()
            raise DirectoryLocked("another `kudu-storage node run` serves this directory", path=directory)

    @property
    def is_current(self) -> bool:
        """Whether the locked file is still the directory's. It may have been deleted, or a disk mounted over it."""
        try:
            return os.path.samestat(os.fstat(self._file.fd), os.stat(self._path))
        except OSError:
            return False

    @property
    def may_serve(self) -> bool:
        """Whether this process may serve the directory, which it leaves to `node run`."""
        return self.is_current and (self._is_dedicated or not is_locked(self._file.fd, _DEDICATED_BYTE))

    def acquire(self) -> bool:
        return self.may_serve and set_lock(self._file.fd, _SERVING_BYTE, fcntl.F_WRLCK)

    def release(self) -> None:
        set_lock(self._file.fd, _SERVING_BYTE, fcntl.F_UNLCK)

    def close(self) -> None:
        self._file.close()


def is_served(directory: str) -> bool:
    try:
        with LockFile(NODE_LOCK.path(directory), os.O_RDONLY) as file:
            return is_locked(file.fd, _SERVING_BYTE, 2)
    except OSError:
        return False
