"""The file `latest` of a timeline, which names its last segment and that segment's writer. Pure.

It is one line, such as `wal-000000012 5d0c9a1e77b3f204`, and is replaced after that segment is durable.
"""
import re
from typing import Final, NamedTuple

from kudu_storage.fs.files.layout import segment_name

LATEST: Final = "latest"
_LINE: Final = re.compile(rb"wal-([0-9]{9,18}) ([0-9a-f]{16})\s*")


class Latest(NamedTuple):
    """`writer_id` is 0 for a segment without a writer (wal/segment_writers.py)."""

    sequence: int
    writer_id: int

    def to_bytes(self) -> bytes:
        return f"{segment_name(self.sequence)} {self.writer_id:016x}\n".encode()


def parse_latest(data: bytes) -> Latest | None:
    """Return what the file says, or None if it is corrupt."""
    found = _LINE.fullmatch(data)
    return None if found is None else Latest(int(found[1]), int(found[2], 16))
