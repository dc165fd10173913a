"""Keeps other users out of a new store, and gives a copy its source's owner and no more readers. Raises OSError.

Permissions are only taken away, so the umask holds too. A source's access control list is not copied: the users whom
only that list admits cannot read the copy.
"""
import contextlib
import errno
import os
import stat
from pathlib import Path
from typing import Final, NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.errors import DiskError
from kudu_storage.fs.files.rights import Rights, is_open_to_others

_SEARCH: Final = 0o1


class Permissions(NamedTuple):
    """A file's owners, and the rwx bits that every member of its group has, and that every other user has."""

    user: int
    group: int
    group_bits: int
    other_bits: int

    @classmethod
    def of(cls, file: str | os.PathLike[str] | int) -> Permissions:
        """Return those of a path or a descriptor, by its mode and its access control list."""
        rights = Rights.of(file if isinstance(file, int) else os.fspath(file))
        return cls(rights.user, rights.group, *rights.granted_to_all())

    @classmethod
    def reaching(cls, directory: str | os.PathLike[str], *, seen_from: str | os.PathLike[str]) -> Permissions:
        """Return the most that a directory's copy at `seen_from` may allow.

        That is nothing for other users, and nothing for those whom a parent keeps out that does not guard the copy too.
        """
        found, copy = cls.of(directory), Path(os.path.realpath(seen_from))
        for parent in Path(os.path.realpath(directory)).parents:
            if not copy.is_relative_to(parent):
                found = found.behind(cls.of(parent))
        return found._replace(other_bits=0)

    def behind(self, directory: Permissions) -> Permissions:
        """Return what is left for those who may search a directory."""
        group_bits, other_bits = directory.bits_for(self.group)
        return self._replace(group_bits=self.group_bits if group_bits & _SEARCH else 0,
                             other_bits=self.other_bits if other_bits & _SEARCH else 0)

    def bits_for(self, group: int | None) -> tuple[int, int]:
        """Return the bits of every member of any group, and of every user outside it."""
        everyone = self.group_bits & self.other_bits
        return (self.group_bits, self.other_bits) if group == self.group else (everyone, everyone)


def restrict(file: str | os.PathLike[str] | int, model: Permissions) -> None:
    """Take away the permissions that the model does not give. A file of root's gets the model's owner."""
    give_away(file, model)
    found = Rights.of(file if isinstance(file, int) else os.fspath(file))
    # With an inherited list, the group's bits are the mask, which limits every user and group that the list names.
    group_bits, other_bits = model.bits_for(None if found.acl else found.group)
    mode = stat.S_IMODE(found.mode)
    if (tighter := mode & (stat.S_ISGID | stat.S_IRWXU | group_bits << 3 | other_bits)) != mode:
        set_mode(file, tighter)


def keep_others_out(directory: str | os.PathLike[str]) -> None:
    """Take a new store's directory from other users. Its group and its access control list keep their rights."""
    with contextlib.suppress(OSError):      # It is another user's, who decides that.
        if is_open_to_others(mode := os.stat(directory).st_mode):
            os.chmod(directory, stat.S_IMODE(mode) & ~stat.S_IRWXO)


def give_away(file: str | os.PathLike[str] | int, model: Permissions) -> None:
    """If root has made a file for another user, make it that user's, unless the file system does not allow that."""
    if model.user and not os.geteuid() and not os.stat(file).st_uid:
        try:
            os.chown(file, model.user, model.group, follow_symlinks=isinstance(file, int))
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.EINVAL, errno.EOPNOTSUPP, errno.ENOSYS):
                raise


def make_parents(directory: str | os.PathLike[str], model: Permissions, disk: Disk) -> list[str]:
    """Durably create a directory and its missing parents for the model's owner. Returns them, the highest first."""
    path, made = Path(os.path.abspath(directory)), []
    for place in reversed([place for place in (path, *path.parents) if not os.path.isdir(place)]):
        try:
            disk.make_dir(str(place))
        except DiskError:
            if not os.path.isdir(place):        # Another process may have made it.
                raise
        else:
            give_away(place, model)
            made.append(str(place))
        disk.sync_dir(str(place.parent))
    return made


def set_mode(file: str | os.PathLike[str] | int, mode: int) -> None:
    try:
        os.chmod(file, mode)
    except OSError as error:
        # A file system without modes gives all files the mode with which they were mounted.
        if error.errno not in (errno.EOPNOTSUPP, errno.ENOSYS):
            raise
