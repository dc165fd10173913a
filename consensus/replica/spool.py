"""A temporary file that collects the chunks of an incoming snapshot, so that they are not held in memory.

It need not survive a crash: a file left by an earlier process is overwritten. The event loop touches no file. An
encrypted replica gives each chunk a key that exists only in memory, because an offset can be written again.
"""
import os
import secrets
from functools import partial
from itertools import pairwise

from kudu_storage.common.background.blocking import in_thread
from kudu_storage.errors import DiskError
from kudu_storage.fs import Disk
from kudu_storage.fs.files.encryption import FileCipher


class SpoolFile:
    """Implements consensus.transport.snapshot_transfer.Spool. One call at a time."""

    def __init__(self, path: str, disk: Disk, *, is_encrypted: bool = False) -> None:
        self.path = path
        self._disk = disk
        self._is_encrypted = is_encrypted
        self._ciphers: dict[int, FileCipher] = {}       # by the offsets of the chunks, in ascending order

    async def write(self, offset: int, data: bytes) -> None:
        """Write at `offset`, and discard whatever followed it."""
        await in_thread(partial(self._write, offset, data))

    async def read(self) -> bytes:
        return bytes(await in_thread(self._read))

    async def clear(self) -> None:
        await in_thread(self._clear)

    def _write(self, offset: int, data: bytes) -> None:
        if self._is_encrypted:
            self._ciphers = {start: cipher for start, cipher in self._ciphers.items() if start < offset}
            self._ciphers[offset] = FileCipher(secrets.token_bytes(32))
            data = self._ciphers[offset].apply(data, 0)
        descriptor = self._disk.open(self.path, os.O_WRONLY | os.O_CREAT)
        try:
            self._disk.truncate(descriptor, offset)
            self._disk.write(descriptor, data, offset, self.path)
        finally:
            self._disk.close(descriptor)

    def _read(self) -> bytes:
        try:
            with open(self.path, "rb") as file:
                if not self._is_encrypted:
                    return file.read()
                chunks = pairwise([*self._ciphers, os.fstat(file.fileno()).st_size])
                return b"".join(self._ciphers[start].apply(file.read(max(end - start, 0)), 0) for start, end in chunks)
        except OSError as error:
            raise DiskError(f"cannot read the snapshot received from the leader: {error.strerror}",
                            path=self.path) from error

    def _clear(self) -> None:
        if os.path.exists(self.path):
            self._disk.unlink(self.path)
