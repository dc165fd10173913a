"""Reads files from the disk at a limited rate, so that a verifier then sees the disk's bytes. Does blocking I/O."""
import os
import time
from collections.abc import Callable
from typing import Final

from kudu_storage.common.limits import MIB

# The kernel evicts only the folios that lie entirely within a range. With pages of 4 KiB, this is the largest.
_FOLIO_BYTES: Final = 2 * MIB
_READ_BYTES_MIN: Final = 16 * 1024      # A shorter read counts as this much, because it takes a seek too.
_READ_BYTES_MAX: Final = MIB
_READS_PER_S: Final = 8


class DiskReader:
    """One thread uses it.

    Args:
        bytes_per_s: None means no limit.
        pause: Called before each read with the seconds to wait, which may be 0. It may raise to end the work.
    """

    def __init__(self, bytes_per_s: int | None, pause: Callable[[float], object]) -> None:
        self._bytes_per_s, self._pause = bytes_per_s, pause
        self._chunk_bytes = _READ_BYTES_MAX if bytes_per_s is None else \
            min(max(bytes_per_s // _READS_PER_S, _READ_BYTES_MIN), _READ_BYTES_MAX)
        self._ready_at = 0.0
        self.read_bytes = 0

    def reload(self, path: str, offset: int = 0, size_bytes: int | None = None) -> None:
        """Replace a range of a file in the page cache with what the disk has. Raises OSError, which names the file.

        Dirty pages stay. The file is not open during a pause, so deleting it frees its space at once.
        """
        try:
            end = os.stat(path).st_size
            if size_bytes is not None:
                end = min(end, offset + size_bytes)
            for first in range(offset, end, self._chunk_bytes):
                size = min(self._chunk_bytes, end - first)
                self._wait_to_read(size)
                fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
                try:
                    if first == offset:
                        _evict(fd, offset, end)
                    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)        # Readahead would exceed the rate.
                    self.read_bytes += len(os.pread(fd, size, first))
                finally:
                    os.close(fd)
        except OSError as error:
            error.filename = path
            raise

    def _wait_to_read(self, size_bytes: int) -> None:
        self._pause(max(self._ready_at - time.monotonic(), 0.0))
        if self._bytes_per_s is not None:
            self._ready_at = time.monotonic() + max(size_bytes, _READ_BYTES_MIN) / self._bytes_per_s


def _evict(fd: int, first: int, end: int) -> None:
    first -= first % _FOLIO_BYTES
    os.posix_fadvise(fd, first, end + -end % _FOLIO_BYTES - first, os.POSIX_FADV_DONTNEED)
