"""How much space the disk of a directory has, and how much of that lies beyond a reserve. Does blocking I/O."""
import os
from typing import Final, NamedTuple

# The value of --fs_wal_dir_reserved_bytes and --fs_data_dirs_reserved_bytes that reserves 1% of the disk.
ONE_PERCENT: Final = -1


class DiskSpace(NamedTuple):
    """A disk's size and free space. `free_bytes` is what unprivileged writers may use."""

    free_bytes: int
    capacity_bytes: int

    def reserve_bytes(self, reserved_bytes: int) -> int:
        """Return the size of the reserve that this flag value stands for."""
        return self.capacity_bytes // 100 if reserved_bytes == ONE_PERCENT else reserved_bytes

    def usable_bytes(self, reserved_bytes: int) -> int:
        """Free space beyond the reserve; negative if some of the reserve is in use."""
        return self.free_bytes - self.reserve_bytes(reserved_bytes)


def disk_space(path: str | os.PathLike[str]) -> DiskSpace:
    """Return the space of a path's disk. Both sizes are 0 if the file system does not report them."""
    try:
        found = os.statvfs(path)
    except OSError:
        return DiskSpace(0, 0)
    return DiskSpace(found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize)
