"""Maps a shared log's lock file. A store to the mapping raises SIGBUS if the file system has no space for it."""
import os
from typing import Final

from kudu_storage._native.base import write_in_place
from kudu_storage._native.wal import SharedPage
from kudu_storage.errors import NoSpace
from kudu_storage.wal.lock_space import SETTINGS_OFFSET, reserve_lock_space

_FIRST_BLOCK_BYTES: Final = 4096


def map_page(fd: int, path: str) -> SharedPage:
    """`fd` must hold no locks. Raises NoSpace, OSError."""
    reserve_lock_space(fd)
    if os.fstat(fd).st_size < _FIRST_BLOCK_BYTES:
        # ftruncate() could shorten what another process has written meanwhile, and a full XFS refuses fallocate().
        os.pwrite(fd, b"\0", _FIRST_BLOCK_BYTES - 1)
    try:
        return SharedPage(fd, SETTINGS_OFFSET)
    except NoSpace as error:
        error.path = path
        raise


def stop_copy_on_write(fd: int) -> None:
    """Convert a lock file on btrfs that an earlier release or a copy has made. No process may be using its content."""
    if not write_in_place(fd):
        os.ftruncate(fd, 0)
        reserve_lock_space(fd)
        os.ftruncate(fd, _FIRST_BLOCK_BYTES)
