"""A cache of open data files that readers share, with a limit on the number of idle ones."""
import os
from collections import OrderedDict
from dataclasses import dataclass

from kudu_storage._native.base import finalizer
from kudu_storage.fs.files.encryption import HEADER_BYTES, FileCipher
from kudu_storage.fs.files.server_keys import DirectoryKey


def open_data_file(path: str, key: DirectoryKey | None) -> tuple[int, FileCipher | None]:
    """Open a file of blocks for reading, and return its descriptor and cipher. Raises OSError or BadFormat."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return fd, None if key is None else key.server_key.cipher_of(os.pread(fd, HEADER_BYTES, 0), path)
    except BaseException:
        os.close(fd)
        raise


@dataclass(slots=True)
class _OpenFile:
    fd: int
    cipher: FileCipher | None
    users: int = 0


class OpenFiles:
    """Descriptors by path. Not thread-safe: its owner's lock guards it."""

    def __init__(self, idle_max: int) -> None:
        self._idle_max = idle_max
        self._used: dict[str, _OpenFile] = {}
        self._idle: OrderedDict[str, _OpenFile] = OrderedDict()     # the longest idle one first
        self._forgotten: set[str] = set()

    @property
    def count(self) -> int:
        """The number of open descriptors."""
        return len(self._used) + len(self._idle)

    def acquire(self, path: str, key: DirectoryKey | None) -> tuple[int, FileCipher | None]:
        """Like open_data_file(), with a descriptor that readers share."""
        file = self._used.get(path) or self._idle.pop(path, None) or _OpenFile(*open_data_file(path, key))
        file.users += 1
        self._used[path] = file
        return file.fd, file.cipher

    def release(self, path: str) -> None:
        """Release one use of the file."""
        file = self._used[path]
        file.users -= 1
        if file.users:
            return
        del self._used[path]
        if path in self._forgotten:
            self._forgotten.discard(path)
            os.close(file.fd)
            return
        self._idle[path] = file
        while len(self._idle) > self._idle_max:
            os.close(self._idle.popitem(last=False)[1].fd)

    def forget(self, path: str) -> None:
        """Record that the file was removed. Its space is freed when the last user releases it."""
        file = self._idle.pop(path, None)
        if file is not None:
            os.close(file.fd)
        elif path in self._used:
            self._forgotten.add(path)

    def close(self) -> None:
        """Close idle files now, and the others when they are released."""
        self._idle_max = 0
        while self._idle:
            os.close(self._idle.popitem()[1].fd)

    @finalizer
    def __del__(self) -> None:
        """A reader that dropped the store without closing it must not leave its idle files open."""
        self.close()
