"""What a store's scrub remembers across restarts, in a hidden file beside the segments. Does blocking I/O.

The first line has a CRC-32 as eight hexadecimal digits, and then `Progress` as a JSON array. It is overwritten in place
and never synced, because losing it only starts a new pass. The checksum begins with the file's inode number, so that a
copy of the store does not count as scrubbed.
"""
import json
import os
import zlib
from collections.abc import Mapping
from typing import Final, NamedTuple

from kudu_storage.common.limits import MIB
from kudu_storage.fs.files import kinds

FILE: Final = kinds.SCRUB.name
_BYTES_MAX: Final = MIB


class Progress(NamedTuple):
    """Times are seconds since 1970.

    Attributes:
        problems: The description of each bad item, by its key.
        began_at: The start of the latest pass.
        position: The key of the last item that this pass has verified, or None if it is complete.
        completed_at: The end of the last complete pass.
    """

    problems: Mapping[str, str]
    began_at: float | None = None
    position: str | None = None
    completed_at: float | None = None


def read_progress(fd: int) -> Progress | None:
    """Return None if the file is new, torn or copied. Raises OSError."""
    line = os.pread(fd, min(os.fstat(fd).st_size, _BYTES_MAX), 0).partition(b"\n")[0]
    return Progress(*json.loads(line[8:])) if line[:8] == _checksum(fd, line[8:]) else None


def write_progress(fd: int, progress: Progress) -> None:
    """Raises OSError."""
    body = json.dumps(progress).encode()
    os.pwrite(fd, _checksum(fd, body) + body + b"\n", 0)


def _checksum(fd: int, body: bytes) -> bytes:
    return b"%08x" % zlib.crc32(b"%d %b" % (os.fstat(fd).st_ino, body))
