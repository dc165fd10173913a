"""Keeps root from writing into the directories of a service user, who could not open the new files.

Other users need no such guard: the kernel refuses them, unless the owner has chosen to share the directories.
Does blocking I/O.
"""
import os
import pwd
import stat
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.file_system import all_roots
from kudu_storage.fs.files.layout import INSTANCE, TEMPORARY_INFIX
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.roots import ServerRoots

_NO_LOGIN_SHELLS: Final = ("nologin", "false")


def check_owner(roots: ServerRoots) -> None:
    """Raise InvalidArgument if this process is root's, and one of the directories is another user's."""
    if os.geteuid():
        return
    is_new = not any(os.path.exists(root / INSTANCE) for root in all_roots(roots))
    for root in all_roots(roots):
        with suppress(OSError):     # opening the directory reports that
            directory = next(path for path in (root, *root.parents) if exists(path))
            _refuse_root(directory, intended_owner(directory) if is_new else (root / INSTANCE).stat().st_uid)


def check_owner_of(path: Path) -> None:
    """Raise InvalidArgument if this process is root's, and the file is another user's."""
    if not os.geteuid():
        with suppress(OSError):
            _refuse_root(path.parent, path.stat().st_uid)


def _refuse_root(directory: Path, owner: int) -> None:
    if owner and owner != _owner_of_new_files(directory):
        name = _name_of(owner)
        raise InvalidArgument(
            f"this directory belongs to user {name}, who could not open the files that root would write",
            path=str(directory), advice=f"run the command as that user, with `runuser -u {name} --`; or, to run the "
                                        "server as root from now on, chown -R root its directories")


def intended_owner(directory: Path) -> int:
    """Return the service user for whom a directory was prepared, or 0.

    A person's directory does not count, because a container's root usually gets its volumes from one.
    """
    found = directory.stat()
    with suppress(KeyError):
        if os.path.basename(pwd.getpwuid(found.st_uid).pw_shell) in _NO_LOGIN_SHELLS and \
                not found.st_mode & stat.S_IWOTH:
            return found.st_uid
    return 0


def _owner_of_new_files(directory: Path) -> int:
    """Some file systems give root's files to another user, as NFS does with root_squash."""
    with tempfile.TemporaryFile(prefix=INSTANCE + TEMPORARY_INFIX, dir=directory) as probe:
        return os.fstat(probe.fileno()).st_uid


def _name_of(uid: int) -> str:
    with suppress(KeyError):
        return pwd.getpwuid(uid).pw_name
    return str(uid)
