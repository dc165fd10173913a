"""Passes a shared directory's write permissions on to its socket or lock file, so that the kernel enforces them."""
import contextlib
import os
import stat
import struct
from typing import Final, NamedTuple, Self

from kudu_storage._native.base import InheritingDisk
from kudu_storage.common.linux import O_PATH

_ACL: Final = "system.posix_acl_access"
_ACL_HEADER_BYTES: Final = 4
_ACL_ENTRY: Final = struct.Struct("<HHI")       # a tag, permissions, and the id of a user or group
_OWNING_USER, _OWNING_GROUP, _OTHERS = 0x01, 0x04, 0x20
_NAMED_USER, _NAMED_GROUP = 0x02, 0x08
_WRITE: Final = 2
_READ: Final = 4


class Rights(NamedTuple):
    """A file's owners, its mode, and its POSIX access control list, which is empty if it has none."""

    user: int
    group: int
    mode: int
    acl: bytes

    @classmethod
    def of(cls, file: str | int) -> Self:
        """Raises OSError."""
        found, acl = os.stat(file), b""
        with contextlib.suppress(OSError):
            acl = os.getxattr(file, _ACL)
        return cls(found.st_uid, found.st_gid, found.st_mode, acl)

    def granted_to_all(self) -> tuple[int, int]:
        """Return the rwx bits that every member of the group has, and those that every other user has."""
        mask = group = self.mode >> 3 & 0o7
        others = self.mode & 0o7
        for tag, permissions, _ in _ACL_ENTRY.iter_unpack(self.acl[_ACL_HEADER_BYTES:]):
            if tag in (_OWNING_GROUP, _NAMED_USER):
                group &= permissions
            if tag in (_NAMED_GROUP, _NAMED_USER):
                others &= permissions & mask
        return group, others

    def extend_to_file(self, fd: int) -> None:
        """Let those who may write this directory read and write a file, as far as this process may grant that."""
        found = os.fstat(fd)
        with contextlib.suppress(OSError):
            if found.st_uid == 0:
                os.fchown(fd, self.user, -1)
        with contextlib.suppress(OSError):
            if self.acl:
                os.fchown(fd, -1, self.group)
                os.setxattr(fd, _ACL, self.acl[:_ACL_HEADER_BYTES] + b"".join(
                    _ACL_ENTRY.pack(tag, _READ | _WRITE if permissions & _WRITE else permissions & _READ, who)
                    for tag, permissions, who in _ACL_ENTRY.iter_unpack(self.acl[_ACL_HEADER_BYTES:])))
            elif self.mode & stat.S_IWOTH:
                os.fchmod(fd, found.st_mode | 0o666)
            elif self.mode & stat.S_IWGRP:
                os.fchown(fd, -1, self.group)
                os.fchmod(fd, found.st_mode | 0o660)

    def admit_writers(self, address: str) -> None:
        """Where a socket cannot have the same rights, it gets fewer. Raises OSError."""
        has_group = True
        try:
            os.chown(address, self.user if os.geteuid() == 0 else -1, self.group, follow_symlinks=False)
        except OSError:
            has_group = False
        fd = os.open(address, O_PATH | os.O_NOFOLLOW)
        try:
            socket = f"/proc/self/fd/{fd}"      # Its name could be replaced by a link.
            with contextlib.suppress(OSError):
                os.removexattr(socket, _ACL)    # It may have inherited the directory's default.
            os.chmod(socket, self._socket_mode(has_group))
            if self.acl:
                with contextlib.suppress(OSError):
                    os.setxattr(socket, _ACL, self._socket_acl(has_group))
        finally:
            os.close(fd)

    def _socket_mode(self, has_group: bool) -> int:
        if self.acl:        # The bits of the group are then the mask, and an entry may deny what others may do.
            return stat.S_IWUSR
        shared = self.mode & (stat.S_IWGRP | stat.S_IWOTH)
        return stat.S_IWUSR | (shared if has_group or shared & stat.S_IWOTH else 0)

    def _socket_acl(self, has_group: bool) -> bytes:
        entries = list(_ACL_ENTRY.iter_unpack(self.acl[_ACL_HEADER_BYTES:]))
        replaced = {_OWNING_USER: _WRITE}
        if not has_group:       # Members of the directory's group count as others then.
            least = min(permissions & _WRITE for tag, permissions, _ in entries if tag in (_OWNING_GROUP, _OTHERS))
            replaced |= {_OWNING_GROUP: least, _OTHERS: least}
        return self.acl[:_ACL_HEADER_BYTES] + b"".join(
            _ACL_ENTRY.pack(tag, replaced.get(tag, permissions & _WRITE), who) for tag, permissions, who in entries)


def is_open_to_others(directory_mode: int) -> bool:
    """Return whether other users can enter a directory, except one that they may write, which is shared on purpose."""
    return directory_mode & (stat.S_IXOTH | stat.S_IWOTH) == stat.S_IXOTH


_disks: Final[dict[Rights, InheritingDisk]] = {}        # The tablets of a file system must use the same object.


def disk_for_owner_of(path: str | os.PathLike[str]) -> InheritingDisk | None:
    """If this process is root's and the file is another user's, return a disk whose new files belong to that user."""
    with contextlib.suppress(OSError):      # The store is new, or opening it reports the error.
        if not os.geteuid() and (found := Rights.of(os.fspath(path))).user:
            return _disks.setdefault(found, InheritingDisk(found.user, found.group, found.mode | 0o600, found.acl))
    return None
