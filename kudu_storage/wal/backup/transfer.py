"""Copies and compares ranges of files in pieces, at the throttle's pace, and reports the progress."""
from collections.abc import Callable
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage.common.backup_results import BackupProgress, Phase, Progress
from kudu_storage.common.limits import KIB
from kudu_storage.errors import WrongType
from kudu_storage.fs.files.encryption import FileCipher, apply_cipher, read_at
from kudu_storage.wal.backup.throttle import Throttle

# A writer's sync waits for all that its disk was given earlier, so beside writers no more than this is left unsynced.
_PIECE_BYTES: Final = 512 * KIB

type Reader = Callable[[int, int], bytes]     # returns the plaintext at an offset, of a size


class Transfer:
    """The work of one backup. Its memory does not depend on the size of the files."""

    def __init__(self, throttle: Throttle, progress: Progress | None, disk: Disk) -> None:
        if progress is not None and not callable(progress):
            raise WrongType(f"progress must be a function or None, not {progress!r:.80}",
                            advice="a function that takes a BackupProgress")
        self.throttle, self._progress, self._disk = throttle, progress, disk
        self.copied_bytes = 0
        self._phase: Phase = "copying"
        self._done_bytes = self._total_bytes = 0
        self._unsynced_bytes = 0

    # -- progress ------------------------------------------------------------------------------------------------------
    def expect(self, phase: Phase, left_bytes: int) -> None:
        """Say how much of a phase is left."""
        if phase != self._phase:
            self._phase, self._done_bytes = phase, 0
        self._total_bytes = self._done_bytes + left_bytes
        self.advance(0)

    def advance(self, size: int) -> None:
        """Count some bytes as done. It may sleep, and raises what the progress function raises."""
        self._done_bytes = min(self._done_bytes + size, self._total_bytes)
        if self._progress is not None:
            self._progress(BackupProgress(self._phase, self._done_bytes, self._total_bytes))
        self.throttle.step()

    def finish(self) -> None:
        """Report the end of the current phase."""
        self.advance(self._total_bytes - self._done_bytes)

    # -- bytes ---------------------------------------------------------------------------------------------------------
    def copy(self, read: Reader, length: int, fd: int, cipher: FileCipher | None, offset: int, path: str) -> None:
        """Write `length` bytes of the source at an offset of the file `path`, which is open as `fd`."""
        for at in range(0, length, _PIECE_BYTES):
            piece = apply_cipher(cipher, read(at, min(_PIECE_BYTES, length - at)), offset + at)
            self._disk.write_behind(fd, piece, offset + at, path)
            self.copied_bytes += len(piece)
            self._unsynced_bytes += len(piece)
            if self.throttle.is_busy and self._unsynced_bytes >= _PIECE_BYTES:
                self._unsynced_bytes = 0
                self._disk.sync(fd, path)
            self.advance(len(piece))

    def is_equal(self, read: Reader, length: int, fd: int, cipher: FileCipher | None, offset: int) -> bool:
        """Return whether a file has the source's bytes at an offset. One that cannot be read does not."""
        for at in range(0, length, _PIECE_BYTES):
            piece = read(at, min(_PIECE_BYTES, length - at))
            try:
                is_same = read_at(fd, cipher, len(piece), offset + at) == piece
            except OSError:
                is_same = False
            if not is_same:
                self._total_bytes += at     # These bytes were counted, and are now copied after all.
                return False
            self.advance(len(piece))
        return True
